"""`Trace.Expire` ends what real clients hold on a real node. Their own timeouts are longer than any test waits."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import boto3
import pymemcache
import pytest
import redis
from confluent_kafka import Consumer, KafkaException, Producer

from tenfold import Client, SyncClient, SyncLocalCluster, TenfoldError
from tenfold.extensions.zookeeper.engine.model import Event, Mode, Op
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupResult, GroupTopic
from tenfold.proto.gen.trace_pb2 import ExpireRequest
from tenfold.proto.gen.txn_pb2 import TxnOp
from tests.extensions.zookeeper.protocols.frames import FrameClient, create
from tests.process.command import LIMIT_S, wait_until
from tests.process.gates import open_gate

HELD_S = 600


class Requests:
    """A gate that lets everything pass, for tests with blocking clients."""

    def __init__(self, run, gate):
        self._run = run
        self._gate = gate

    def so_far(self):
        return [request.id for request in self._gate.requests]

    def wait_for_more_than(self, ids):
        wait_until(lambda: len(self.so_far()) > len(ids), "no further request arrived")

    def expire(self, ids=None):
        request = ExpireRequest(ids=self.so_far() if ids is None else ids)
        reply = self._run(self._gate.channel.call("Trace", "Expire", request, timeout_s=LIMIT_S))
        return list(reply.holdings)


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=1, shards=2) as cluster:
        yield cluster


@pytest.fixture
def requests(cluster):
    cluster.reset()
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner, ThreadPoolExecutor(1) as thread:
        loop = runner.get_loop()

        def run(coroutine):
            return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

        thread.submit(loop.run_forever)
        try:
            gate = open_gate(cluster.addresses["n1"])
            yield Requests(run, run(gate.__aenter__()))
            run(gate.__aexit__(None, None, None))
        finally:
            loop.call_soon_threadsafe(loop.stop)


@pytest.fixture
def native(cluster, requests):
    with SyncClient(cluster.addresses, principal="worker", deadline_s=LIMIT_S) as client:
        yield client


@pytest.fixture(params=[0, 1, 15])
def database(cluster, requests, request):
    with redis.Redis.from_url(f"{cluster.env()['REDIS_URL']}/{request.param}", socket_timeout=60) as database:
        yield database


@pytest.fixture
def kafka(cluster):
    return {"bootstrap.servers": cluster.env()["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}


@pytest.mark.long
@pytest.mark.parametrize("name", ["jobs", "jobs.fifo"])
def test_sqs_redelivers_only_a_message_that_is_still_held_and_wakes_a_long_poll(cluster, requests, name):
    env = cluster.env()
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name=env["AWS_REGION"])
    fifo = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if name.endswith(".fifo") else {}
    with closing(session.client("sqs", endpoint_url=env["AWS_ENDPOINT_URL"])) as sqs, ThreadPoolExecutor() as threads:
        url = sqs.create_queue(QueueName=name, Attributes={"VisibilityTimeout": str(HELD_S), **fifo})["QueueUrl"]

        def receive():
            return sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20, AttributeNames=["All"])["Messages"][0]

        for body in ("done", "held"):
            sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="g")
        sqs.delete_message(QueueUrl=url, ReceiptHandle=receive()["ReceiptHandle"])
        sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=receive()["ReceiptHandle"], VisibilityTimeout=0)
        first_worker = requests.so_far()
        receive()
        assert requests.expire(first_worker) == []

        second_worker = requests.so_far()
        poll = threads.submit(receive)
        requests.wait_for_more_than(second_worker)
        assert requests.expire(second_worker) == [f"a message of queue {name}"]
        assert (poll.result()["Body"], poll.result()["Attributes"]["ApproximateReceiveCount"]) == ("held", "3")


def test_native_message(native, requests):
    native.queue.create("jobs", partitions=2)
    native.queue.send("jobs", "held")
    native.queue.receive("jobs", visibility=HELD_S, wait=LIMIT_S)
    assert requests.expire() == ["a message of queue jobs"]
    assert native.queue.receive("jobs", wait=LIMIT_S).body == b"held"


def test_native_lock_goes_to_its_waiter(cluster, native, requests):
    native.lock.acquire("released", ttl=HELD_S).release()
    held = native.lock.acquire("leader", ttl=HELD_S)
    holder = requests.so_far()
    with SyncClient(cluster.addresses) as other, ThreadPoolExecutor() as threads:
        waiter = threads.submit(other.lock.acquire, "leader", ttl=HELD_S, wait=LIMIT_S)
        requests.wait_for_more_than(holder)
        assert requests.expire(holder) == ["the lock leader"]
        assert waiter.result().token > held.token
    with pytest.raises(TenfoldError, match="no longer valid"):
        held.release()


def test_native_key_expires_only_if_it_is_a_lease(native, requests):
    for key, ttl in (("lease", HELD_S), ("rewritten", HELD_S), ("marker", HELD_S + 1)):
        native.kv.put(key, "me", ttl=ttl, if_version=0)
    native.kv.put("rewritten", "done", ttl=HELD_S)
    assert requests.expire() == ["the lease lease"]
    assert [key for key in ("lease", "rewritten", "marker") if native.kv.get(key)] == ["rewritten", "marker"]


async def test_native_group_moves_the_partitions(cluster, requests):
    async with Client(cluster.addresses) as client:

        async def count_partitions(member):
            beat = GroupOp(member=member, silent_ms=HELD_S * 1000, topics=[GroupTopic(topic="events", partitions=2)])
            result = await client.txn.run_one(TxnOp(layer="stream", key=b"billing", body=beat.SerializeToString()))
            return len(GroupResult.FromString(result).parts)

        assert [await count_partitions("first"), await count_partitions("first")] == [2, 2]
        first = requests.so_far()
        assert await count_partitions("second") == 0
        assert requests.expire(first) == ["a membership of group billing"]
        assert await count_partitions("second") == 2


def test_redis_leases_expire_however_they_were_taken(database, requests):
    database.lock("lock", timeout=HELD_S).acquire()
    database.eval("return redis.call('set', KEYS[1], 'me', 'ex', ARGV[1])", 1, "script", HELD_S)
    database.pipeline().set("multi", "me", nx=True, ex=HELD_S).execute()
    database.setnx("two steps", "me")
    database.expire("two steps", HELD_S)
    assert requests.expire() == [f"the lease {key}" for key in ("lock", "script", "multi", "two steps")]
    assert database.keys() == []


def test_redis_keys_stay_unless_they_are_still_the_clients_leases(database, requests):
    database.set("marker", 1, nx=True, ex=HELD_S + 60)
    database.set("cached", 1, ex=HELD_S)
    for key in ("cached", "finished", "prolonged", "persisted", "taken over"):
        database.set(key, 1, nx=True, ex=HELD_S)
    database.set("finished", "done", ex=HELD_S)
    database.expire("prolonged", 86400)
    database.persist("persisted")
    database.delete("taken over")
    first = requests.so_far()
    database.set("taken over", 1, nx=True, ex=HELD_S)
    assert (requests.expire(first), database.dbsize()) == ([], 6)


def test_redis_stream_entries_can_be_claimed(database, requests):
    database.xgroup_create("jobs", "workers", mkstream=True)
    done, held = (database.xadd("jobs", {"n": n}) for n in range(2))
    database.xreadgroup("workers", "first", {"jobs": ">"}, block=1000)
    database.xack("jobs", "workers", done)
    for successor in ("second", "third"):
        assert requests.expire() == ["entries of stream jobs"]
        assert database.xautoclaim("jobs", "workers", successor, HELD_S * 1000, justid=True) == [held]
    database.xack("jobs", "workers", held)
    assert requests.expire() == []


def test_memcached_lease(cluster, requests):
    with closing(pymemcache.Client(cluster.env()["MEMCACHED_SERVERS"], default_noreply=False)) as memcached:
        for key, ttl in (("lease", HELD_S), ("marker", 0), ("replaced", HELD_S)):
            memcached.add(key, "me", ttl)
        memcached.set("replaced", "me", HELD_S)
        assert requests.expire() == ["the lease lease"]
        assert sorted(memcached.get_many(["lease", "marker", "replaced"])) == ["marker", "replaced"]


@pytest.mark.long
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_kafka_member_that_stopped_polling_loses_its_partition(native, kafka, requests, protocol):
    native.stream.produce("events", "one")
    settings = kafka | {
        "group.id": "billing",
        "group.protocol": protocol,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    }
    with closing(Consumer(settings)) as stalled, closing(Consumer(settings)) as successor:
        stalled.subscribe(["events"], on_revoke=lambda *_: None)  # With a callback, it rejoins only in `poll`.
        assert stalled.poll(LIMIT_S).value() == b"one"
        assert requests.expire() == ["a membership of group billing"]
        successor.subscribe(["events"])
        assert successor.poll(LIMIT_S).value() == b"one"


@pytest.mark.long
def test_kafka_transaction_is_aborted_and_its_producer_fenced(native, kafka, requests):
    producer = Producer(kafka | {"transactional.id": "billing", "transaction.timeout.ms": HELD_S * 1000})
    native.stream.create("events", partitions=1)
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce("events", "committed")
    producer.commit_transaction(LIMIT_S)
    assert requests.expire() == []

    producer.begin_transaction()
    producer.produce("events", "abandoned")
    producer.flush(LIMIT_S)
    native.stream.produce("events", "later")
    assert requests.expire() == ["a transaction of billing"]
    with closing(Consumer(kafka | {"group.id": "audit", "auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe(["events"])
        assert [message.value() for message in consumer.consume(2, LIMIT_S)] == [b"committed", b"later"]
    with pytest.raises(KafkaException, match="FENCED"):
        producer.commit_transaction(LIMIT_S)


def test_a_zookeeper_session_expires_only_while_it_has_its_ephemeral_znode(cluster, requests):
    address = cluster.env()["ZOOKEEPER_HOSTS"]
    with closing(FrameClient(address)) as holder, closing(FrameClient(address)) as waiter:
        waiter.call(*create("/lock", Mode.EPHEMERAL))
        waiter.call(Op.DELETE, "/lock", -1)
        holder.call(*create("/lock", Mode.EPHEMERAL))
        waiter.call(Op.EXISTS, "/lock", True)
        assert requests.expire() == ["a ZooKeeper session"]
        assert waiter.next_event() == (Event.DELETED, "/lock")
        assert waiter.call(*create("/lock"))[0] == 0
        with pytest.raises(ConnectionError):
            holder.receive()
