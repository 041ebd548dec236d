"""KIP-447: a worker that has lost its partitions cannot commit, and its successor waits for open transactions."""

import asyncio

import pytest
from kio.schema.errors import ErrorCode

from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.node.engines.two_phase_commit.recovery import sweep_once
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamQuery
from tests.client.deliveries import processed
from tests.extensions.kafka.protocols.kafka_world import SECOND, Kafka, kafka_world, offsets
from tests.node.cluster_world import ClusterWorld

pytestmark = pytest.mark.virtual_time


async def send_offset(kafka, producer, member, offset=1, version=3):
    member = member | {"generation_id_or_member_epoch": member.get("generation_id", -1)}
    return await kafka.error(ApiKey.TXN_OFFSET_COMMIT, version, **producer, **member, topics=offsets(offset))


async def test_a_member_that_was_replaced_cannot_commit_offsets_in_a_transaction():
    async with kafka_world() as kafka:
        stalled = await kafka.join()
        producer = await kafka.begin("a")
        successor = await kafka.join()
        assert await send_offset(kafka, producer, stalled) == ErrorCode.unknown_member_id
        earlier_generation = successor | {"generation_id": stalled["generation_id"]}
        assert await send_offset(kafka, producer, earlier_generation) == ErrorCode.illegal_generation
        assert not await kafka.error(ApiKey.END_TXN, **producer, committed=True)
        assert (await kafka.committed(require_stable=True)).committed_offset == -1
        assert not await send_offset(kafka, await kafka.begin("b"), successor)


async def test_a_restarted_static_member_fences_its_predecessor():
    async with kafka_world() as kafka:
        old = await kafka.join(group_instance_id="i")
        producer = await kafka.begin("a")
        new = await kafka.join(group_instance_id="i")
        assert new["generation_id"] == old["generation_id"]
        assert await send_offset(kafka, producer, old) == ErrorCode.fenced_instance_id
        assert await send_offset(kafka, producer, new | {"group_instance_id": "other"}) == ErrorCode.unknown_member_id
        assert not await send_offset(kafka, producer, new)


@pytest.mark.parametrize("version", [0, 3])
async def test_a_producer_that_names_no_member_commits_as_before(version):
    async with kafka_world() as kafka:
        await kafka.join()
        assert not await send_offset(kafka, await kafka.begin("a"), {"group_id": "g"}, version=version)


@pytest.mark.parametrize("commits", [False, True])
async def test_a_stable_fetch_waits_for_the_end_of_the_transaction(commits):
    async with kafka_world() as kafka:
        assert not await kafka.commit(3)
        producer = await kafka.begin("a")
        assert not await send_offset(kafka, producer, await kafka.join(), 5)
        row = await kafka.committed(require_stable=True)
        assert (row.error_code, row.committed_offset) == (ErrorCode.unstable_offset_commit, -1)
        assert (
            await kafka.error(ApiKey.OFFSET_FETCH, 7, group_id="g", topics=None, require_stable=True) == row.error_code
        )
        assert not await kafka.error(ApiKey.OFFSET_FETCH, group_id="other", topics=None, require_stable=True)
        assert (await kafka.committed()).committed_offset == 3
        assert not await kafka.error(ApiKey.END_TXN, **producer, committed=commits)
        assert (await kafka.committed(require_stable=True)).committed_offset == (5 if commits else 3)


async def test_a_transaction_does_not_replace_an_offset_that_was_committed_after_its_own():
    async with kafka_world() as kafka:
        producer = await kafka.begin("a")
        assert not await send_offset(kafka, producer, {"group_id": "g"}, 9)
        assert not await kafka.commit(10)
        assert not await kafka.error(ApiKey.END_TXN, **producer, committed=True)
        assert (await kafka.committed(require_stable=True)).committed_offset == 10


async def test_offsets_need_an_open_transaction_of_the_current_epoch():
    async with kafka_world() as kafka:
        group = {"group_id": "g"}
        first = await kafka.begin("a", "other")
        assert await send_offset(kafka, first, group) == ErrorCode.invalid_txn_state
        second = await kafka.begin("a")
        assert await send_offset(kafka, first, group) == ErrorCode.invalid_producer_epoch
        misnamed = second | {"transactional_id": "b"}
        assert await send_offset(kafka, misnamed, group) == ErrorCode.invalid_producer_id_mapping


@pytest.mark.parametrize("arrives_late", [False, True])
async def test_pending_offsets_of_a_dead_producer_expire(arrives_late):
    """The transaction has no records, so nothing else would end it, and the group would wait for ever."""
    async with kafka_world() as kafka:
        producer = await kafka.begin("a")
        if arrives_late:
            assert not await kafka.error(ApiKey.END_TXN, **producer, committed=False)
            late = StreamOp(kind=StreamOp.OFFSET, name="g", topic="in", offset=1, producer=producer["producer_id"])
            await kafka.stream._topics.run(1, late)
        else:
            assert not await send_offset(kafka, producer, {"group_id": "g"})

        async def client():
            return kafka

        for seconds, error in (0, ErrorCode.unstable_offset_commit), (61, 0):
            await kafka.world.advance_time(seconds)
            assert await sweep_once(kafka.broker.node, client, {})
            row = await kafka.committed(require_stable=True)
            assert (row.error_code, row.committed_offset) == (error, -1)
        assert await kafka.error(ApiKey.END_TXN, **producer, committed=True) == ErrorCode.producer_fenced


async def test_the_native_consumer_waits_for_a_kafka_transaction_of_its_group():
    async with kafka_world() as kafka:
        for value in "ab":
            await kafka.stream.produce("in", value)
        producer = await kafka.begin("a")
        assert not await send_offset(kafka, producer, {"group_id": "g"})

        async def consume():
            return [record.value for record in await processed(kafka.stream.consume("in", group="g", idle=1))]

        consuming = asyncio.ensure_future(consume())
        await kafka.world.advance_time(3)
        assert not await kafka.error(ApiKey.END_TXN, **producer, committed=True)
        assert await consuming == [b"b"]


async def test_a_producer_is_not_fenced_by_its_own_delayed_request_to_a_former_coordinator():
    async with ClusterWorld() as world, world.client() as client:
        leader = Kafka(world, client, await world.wait_for_leader())
        follower = Kafka(world, client, await world.follower())
        try:
            await world.until(lambda: leader.broker.local_leader(b"a"), "the coordinator is ready")
            producer = await leader.begin("a")
            error = await follower.error(ApiKey.INIT_PRODUCER_ID, transactional_id="a", transaction_timeout=SECOND)
            assert not await leader.error(ApiKey.END_TXN, **producer, committed=True)
            assert error == ErrorCode.not_coordinator
        finally:
            leader.coordinator.close()
            follower.coordinator.close()


async def test_a_sweep_of_pending_offsets_does_not_add_their_partition_to_the_transaction():
    async with kafka_world() as kafka:
        producer = await kafka.begin("a")
        assert not await send_offset(kafka, producer, {"group_id": "g"})
        await kafka.stream._finisher.sweep(1)
        assert await kafka.produce_as(producer) == ErrorCode.transaction_abortable
        assert not await kafka.error(ApiKey.END_TXN, **producer, committed=True)
        assert (await kafka.committed(require_stable=True)).committed_offset == 1


@pytest.mark.parametrize("has_next_begun", [False, True])
async def test_a_late_sweep_does_not_add_its_partition_to_the_next_transaction(has_next_begun):
    async with kafka_world() as kafka:
        producer = await kafka.begin("a")
        assert not await kafka.add_partition(producer) and not await kafka.produce_as(producer)
        (expire,) = (await kafka.stream._topics.ask(1, StreamQuery(kind=StreamQuery.LEFT))).rows
        assert not await kafka.error(ApiKey.END_TXN, **producer, committed=True)
        if has_next_begun:
            assert not await kafka.error(ApiKey.ADD_OFFSETS_TO_TXN, **producer, group_id="g")
        await kafka.stream._topics.run(1, expire)
        assert not await kafka.error(ApiKey.ADD_OFFSETS_TO_TXN, **producer, group_id="g")
        assert await kafka.produce_as(producer, sequence=1) == ErrorCode.transaction_abortable
        assert not await kafka.add_partition(producer)
        await kafka.stream._topics.run(1, expire)  # It does not take back what the producer has added.
        assert not await kafka.produce_as(producer, sequence=1)
