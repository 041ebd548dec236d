"""Every way to send to a queue with partitions chooses the partition as `Queue.send` does."""

from unittest.mock import AsyncMock

import pytest

from tenfold.client.queue import build_queue_op
from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import parse_grant
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.access.native import NativeGuard
from tenfold.node.engines.two_phase_commit import recovery
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.services.node_service import NodeService
from tenfold.proto.gen.queue_pb2 import QueueOp
from tests.node.cluster_world import ClusterWorld
from tests.node.engines.two_phase_commit.delivery_world import DeliveryWorld, name_in

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]

SHARDS = 4
GROUPS = [f"order {number}" for number in range(8)]


async def deliver_outboxes(client):
    while sum([await client.txn.deliver_outbox(shard) for shard in range(1, SHARDS + 1)]):
        pass


async def receive_all(client, queue):
    messages = []
    await client.queue.state(queue)  # This reads the current number of partitions.
    while batch := await client.queue.receive(queue, count=1, visibility=300):
        messages += batch
    return messages


async def send_in_transaction(client, body, group):
    async with client.transaction() as transaction:
        await transaction.put(body, "x")
        await transaction.send("steps", body, group=group)


async def send_as_dead_letter(client, body, group):
    await client.queue.create("source", fifo=True, max_receives=1, dead_letters="steps")
    await client.queue.send("source", body, group=group)
    await client.queue.release(await client.queue.receive("source"), delay=0)
    assert await client.queue.receive("source") is None
    await deliver_outboxes(client)


async def send_by_redrive(client, body, group):
    await client.queue.send("parked", body, group=group)
    await client.queue.redrive("parked", to="steps")


async def send_as_release_0_10_0(client, body, group):
    """Its transactions send to the first partition."""
    await client.queue._requests.run(build_queue_op(QueueOp.SEND, "steps", body=body.encode(), group=group))
    await deliver_outboxes(client)


@pytest.mark.parametrize("send", [send_in_transaction, send_as_dead_letter, send_by_redrive, send_as_release_0_10_0])
async def test_a_group_stays_in_order(send):
    async with ClusterWorld(nodes=1, shards=SHARDS) as world, world.client() as client, world.client() as other:
        await other.queue.create("steps", fifo=True, partitions=2)  # `other` remembers this outdated number.
        await client.queue.drop("steps")
        await client.queue.create("steps", fifo=True, partitions=4)
        for group in GROUPS:
            await client.queue.send("steps", f"{group}: created", group=group)
            await send(other, f"{group}: paid", group)
            await client.queue.send("steps", f"{group}: shipped", group=group)
        for step in "created", "paid", "shipped":
            messages = await receive_all(client, "steps")
            assert sorted(message.body.decode() for message in messages) == [f"{group}: {step}" for group in GROUPS]
            await client.queue.ack_all(messages)


async def test_a_repeated_transaction_is_applied_once_although_the_partitions_have_changed():
    async with ClusterWorld(nodes=1, shards=SHARDS) as world:
        for partitions in 2, 3, 4:
            async with world.client() as client:
                await client.queue.create("steps")
                await client.queue.change("steps", partitions=partitions)
                for group in [*GROUPS, "", "", ""]:
                    async with client.transaction(token=f"pay {group}") as transaction:
                        await transaction.send("steps", group, group=group)
                assert (await client.queue.state("steps")).ready == len(GROUPS) + 1


async def test_an_acknowledgement_sends_from_and_to_every_partition():
    async with ClusterWorld(nodes=1, shards=SHARDS) as world, world.client() as client:
        await client.queue.create("{a}jobs", partitions=4)
        await client.queue.create("{a}results", partitions=4, max_length=12)
        for number in range(8):
            await client.queue.send("{a}jobs", str(number))
        jobs = await receive_all(client, "{a}jobs")
        for job in jobs:
            assert await client.queue.ack(job, put={b"{a}" + job.body: "done"}, send={"{a}results": job.body})
        assert not await client.queue.ack(jobs[1], send={"{a}results": "again"})
        assert len({result.key for result in await receive_all(client, "{a}results")}) == 4


async def test_a_transaction_that_is_too_large_to_prepare_stays_in_one_partition():
    async with ClusterWorld(nodes=1, shards=SHARDS) as world, world.client() as client:
        await client.queue.create("steps", partitions=2)
        async with client.transaction() as transaction:
            for _ in range(600):
                await transaction.send("steps", "x")
        assert (await client.queue.state("steps")).ready == 600


async def test_a_message_on_its_way_to_a_partition_follows_a_recreated_queue():
    async with ClusterWorld(nodes=1, shards=SHARDS) as world, world.client() as client:
        await client.queue.create("steps", fifo=True, partitions=4)
        client.txn.start_outbox_delivery = lambda *shards: None
        for group in GROUPS:
            await client.queue._requests.run(build_queue_op(QueueOp.SEND, "steps", body=group.encode(), group=group))
        stored_count = (await client.queue.state("steps")).ready
        await client.queue.drop("steps")
        await client.queue.create("steps", fifo=True)
        await deliver_outboxes(client)
        assert len(await receive_all(client, "steps")) == len(GROUPS) - stored_count > 0


async def test_an_outdated_receipt_is_not_mistaken_for_an_outdated_route():
    async with ClusterWorld(nodes=1, shards=SHARDS) as world, world.client() as client:
        await client.queue.send("jobs", "x")
        await client.queue.ack(job := await client.queue.receive("jobs"))
        with pytest.raises(TenfoldError, match="queue 'jobs'") as raised:
            async with client.transaction() as transaction:
                await transaction.send("steps", "x", group="a")
                await transaction.ack(job)
        assert raised.value.code is Code.CONDITION_FAILED


async def send_with_key(client, queue, key, **options):
    async with client.transaction(**options) as transaction:
        await transaction.put(key, "x")
        await transaction.send(queue, "first", group="g")


async def test_a_commit_fails_if_its_message_has_not_reached_its_queue(monkeypatch):
    """The group's next message would overtake it."""
    async with DeliveryWorld() as world, world.client() as client:
        primary = max(shard for shard in range(1, SHARDS + 1) if world.leader(shard).config.node != world.victim)
        assert primary > world.lost
        queue = name_in(world.lost, "queue")
        await client.queue.create(queue, fifo=True)
        resolve = client.txn._resolve_intents

        async def crash_and_resolve(*arguments):
            await world.crash(world.victim)
            await resolve(*arguments)

        monkeypatch.setattr(client.txn, "_resolve_intents", crash_and_resolve)
        with pytest.raises(TenfoldError, match="committed, but some of its keys or messages") as raised:
            await send_with_key(client, queue, name_in(primary, "key"))
        assert not raised.value.definite


def restrict_to(monkeypatch, *grants):
    """Pass all calls through the nodes' guards, as those of a credential with these grants."""
    credential = Credential("app", "secret", map(parse_grant, grants), b"session key")
    serve = NodeService.call

    async def call(service, request, context):
        return await NativeGuard().call(credential, request, lambda allowed: serve(service, allowed, context))

    monkeypatch.setattr(NodeService, "call", call)


def store_tokens_as_0_11_0(monkeypatch):
    record = Participant._record_token

    def record_without_origin(participant, txn, result, now_ms):
        record(participant, txn, result, now_ms)
        participant.sql("UPDATE decision SET result=? WHERE id=?", (result.SerializeToString(), txn.token))

    monkeypatch.setattr(Participant, "_record_token", record_without_origin)


@pytest.mark.parametrize("is_old_token", [False, True])
@pytest.mark.parametrize("grants", [["admin:all"], ["write:kv", "admin:queue"]])
async def test_a_repetition_with_a_token_applies_the_message_of_the_first_attempt(monkeypatch, grants, is_old_token):
    restrict_to(monkeypatch, *grants)
    async with ClusterWorld(nodes=1, shards=SHARDS) as world, world.client() as client:
        queue, key = name_in(1, "queue"), name_in(SHARDS, "key")
        await client.queue.create(queue, fifo=True)
        if is_old_token:
            store_tokens_as_0_11_0(monkeypatch)
            world.nodes["n1"].ports.spawn(recovery.sweep(world.nodes["n1"], AsyncMock(return_value=client)), "sweep")
        with monkeypatch.context() as patch:
            patch.setattr(client.txn, "_resolve_intents", AsyncMock(side_effect=TenfoldError(Code.UNKNOWN_OUTCOME)))
            with pytest.raises(TenfoldError):
                await send_with_key(client, queue, key, token="once")
        started_s = world.loop.time()
        await send_with_key(client, queue, key, token="once")
        assert is_old_token or world.loop.time() - started_s < 0.1
        await client.queue.send(queue, "second", group="g")
        assert [message.body for message in await client.queue.receive(queue, count=9)] == [b"first", b"second"]
