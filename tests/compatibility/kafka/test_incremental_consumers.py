"""confluent-kafka's consumers with `group.protocol=consumer` (KIP-848) continue when their coordinator is killed."""

import asyncio
import time

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster

pytestmark = pytest.mark.compatibility

PARTITIONS = 6
WITHIN_S = 60


class Program:
    """Two consumers of one group, a producer and an admin client."""

    def __init__(self, servers):
        import confluent_kafka.admin

        self.kafka = confluent_kafka
        self.settings = {"bootstrap.servers": servers, "log_level": 0}
        self.admin = confluent_kafka.admin.AdminClient(self.settings)
        self.consumers = []
        self.revocations = []
        self.values = []

    def add_consumer(self, subscription):
        group = {"group.id": "billing", "group.protocol": "consumer", "enable.auto.commit": False}
        consumer = self.kafka.Consumer(self.settings | group | {"auto.offset.reset": "earliest"})
        consumer.subscribe([subscription], on_revoke=lambda _, partitions: self.revocations.append(len(partitions)))
        self.consumers.append(consumer)

    def poll_until(self, condition):
        deadline = time.monotonic() + WITHIN_S
        while not condition():
            assert time.monotonic() < deadline, (self.loads(), len(self.values))
            for consumer in self.consumers:
                for message in consumer.consume(100, 0.05):
                    assert not message.error(), message.error()
                    self.values.append(message.value())

    def loads(self):
        return [len(consumer.assignment()) for consumer in self.consumers]

    def send_and_receive(self, label):
        """Every record arrives once, and its offset is committed."""
        expected = sorted(b"%s %d" % (label, number) for number in range(300))
        producer = self.kafka.Producer(self.settings | {"enable.idempotence": True})
        for value in expected:
            producer.produce("orders", value, key=value)
        assert not producer.flush(WITHIN_S)
        self.values.clear()
        self.poll_until(lambda: len(self.values) >= len(expected))
        assert sorted(self.values) == expected
        for consumer in self.consumers:
            assert not any(partition.error for partition in consumer.commit(asynchronous=False))

    def before(self):
        """Start the group, and return the broker id of its coordinator."""
        self.admin.create_topics([self.kafka.admin.NewTopic("orders", PARTITIONS)])["orders"].result(WITHIN_S)
        assert len(self.admin.describe_cluster().result(WITHIN_S).nodes) == 3
        topic = self.admin.describe_topics(self.kafka.TopicCollection(["orders"]))["orders"].result(WITHIN_S)
        assert topic.topic_id.get_least_significant_bits()
        self.add_consumer("orders")
        self.poll_until(lambda: self.loads() == [6])
        self.add_consumer("^ord.*")
        self.poll_until(lambda: self.loads() == [3, 3])
        self.send_and_receive(b"before")
        group = self.admin.describe_consumer_groups(["billing"])["billing"].result(WITHIN_S)
        assert group.type == self.kafka.ConsumerGroupType.CONSUMER
        assert [len(member.target_assignment.topic_partitions) for member in group.members] == [3, 3]
        return group.coordinator.id

    def after(self):
        self.send_and_receive(b"after")
        assert self.revocations == [3], "the failover has caused no rebalance"
        self.consumers.pop().close()
        self.poll_until(lambda: self.loads() == [6])
        self.send_and_receive(b"alone")
        self.consumers.pop().close()


async def test_a_group_continues_without_a_rebalance_when_its_coordinator_is_killed():
    async with LocalCluster(nodes=3, shards=2, protocols=["kafka"]) as cluster:
        program = Program(cluster.env()["KAFKA_BOOTSTRAP_SERVERS"])
        coordinator = await asyncio.to_thread(program.before)
        await cluster.kill(f"n{coordinator}")
        await asyncio.to_thread(program.after)
