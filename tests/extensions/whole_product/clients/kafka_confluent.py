"""confluent-kafka, which wraps librdkafka: the producer, a consumer group and the admin client."""

import os
import time

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

SETTINGS = (
    "bootstrap.servers",
    "security.protocol",
    "sasl.mechanism",
    "sasl.username",
    "sasl.password",
    "ssl.ca.location",
)
VARIABLES = {setting: "KAFKA_" + setting.upper().replace(".", "_") for setting in SETTINGS}
SERVERS = {setting: os.environ[name] for setting, name in VARIABLES.items() if name in os.environ}
PARTITIONS = 4
TIMEOUT_S = 120


def produce(values):
    failed = []
    producer = Producer({**SERVERS, "acks": "all", "enable.idempotence": True})
    for value in values:
        producer.produce("events", value, key=value, on_delivery=lambda error, _: error and failed.append(error))
    assert not producer.flush(TIMEOUT_S) and not failed, failed


def consume(expected):
    """Read `expected` from the committed offsets in a group of two, and commit. A rebalance may repeat records."""
    settings = {"group.id": "readers", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    group = [Consumer(SERVERS | settings) for _ in range(2)]
    for consumer in group:
        consumer.subscribe(["events"])
    seen = []
    deadline = time.monotonic() + TIMEOUT_S
    while not set(expected) <= set(seen) or not all(consumer.assignment() for consumer in group):
        assert time.monotonic() < deadline, (
            f"{len(seen)} of {len(expected)}, {[consumer.assignment() for consumer in group]}"
        )
        for consumer in group:
            message = consumer.poll(0.05)
            if message is not None:
                assert not message.error(), message.error()
                seen.append(message.value())
    assert set(seen) == set(expected), set(expected) ^ set(seen)
    admin = AdminClient(SERVERS)
    assert "readers" in {listing.group_id for listing in admin.list_consumer_groups().result(TIMEOUT_S).valid}
    description = admin.describe_consumer_groups(["readers"])["readers"].result(TIMEOUT_S)
    assert sorted(len(member.assignment.topic_partitions) for member in description.members) == [2, 2]
    for consumer in group:
        consumer.commit(asynchronous=False)
        consumer.close()


def transact(value):
    producer = Producer({**SERVERS, "transactional.id": value.decode()})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("events", value)
    producer.commit_transaction(TIMEOUT_S)


def before():
    admin = AdminClient(SERVERS)
    first = [b"first %d" % number for number in range(500)]
    admin.create_topics([NewTopic("events", PARTITIONS, 3, config={"min.insync.replicas": "2"})])["events"].result(
        TIMEOUT_S
    )
    error = admin.create_topics([NewTopic("safer", 1, 3, config={"min.insync.replicas": "3"})])["safer"].exception(
        TIMEOUT_S
    )
    assert "must be 1 to 2" in str(error)
    produce(first)
    consume(first)
    transact(b"whole")
    produce([b"kept %d" % number for number in range(500)])


def after():
    produce([b"last"])
    consume([b"kept %d" % number for number in range(500)] + [b"whole", b"last"])
