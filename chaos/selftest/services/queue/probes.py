"""The guarantees of queues, and the probes of those that need a staged moment of a fault."""

import asyncio
import itertools
from functools import partial

from tenfold.chaos.selftest.checkers import delivery
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios import steps
from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, OnFailover, Scenario, expect
from tenfold.chaos.selftest.scenarios.steps import ADD_FAILOVERS, ENDLESS_S
from tenfold.chaos.selftest.scenarios.trial import CALL_DEADLINE_S, Trial
from tenfold.chaos.selftest.services.queue.background import BACKGROUND_PROBES
from tenfold.chaos.selftest.tap.connections import Tap, without_shard
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.client.client import Client
from tenfold.client.queue.operations import Message

MAX_RECEIVES = 2
"""One delivery before the failover, and one after it."""
MOVE_PAUSE_S = 0.3
RECEIVE_WAIT_S = 6.0

queue_guarantee = partial(Guarantee, service="queue", advice=ADD_FAILOVERS)

DURABLE = delivery.DURABLE._replace(bug="commits-alone", service="queue")
DEAD_LETTERS = delivery.DEAD_LETTERS._replace(
    occasion=f"{delivery.DEAD_LETTERS.occasion} The deliveries of one such message span a failover.",
    bug="queues-give-up-early",
    service="queue",
)
MOVED_ONCE = queue_guarantee(
    "moved-once",
    "A move to or from a dead-letter queue neither loses nor duplicates a message.",
    "A message becomes a dead letter just before a failover, and is redriven after it. Others become dead letters "
    "while the shard of their dead-letter queue has no leader.",
    bug="queues-lose-dead-letters",
)
REPLACED_PROBES = {
    queue_guarantee(name, promise, "", bug=""): observed
    for name, promise, observed in (
        ("in-flight", "A message in flight stays hidden.", "a message stayed hidden and was then acknowledged"),
        ("redelivered", "An abandoned message returns in time.", "abandoned messages returned, and none early"),
        ("delayed", "A delayed message arrives in time.", "delayed messages arrived, and none early"),
        ("sent-once", "A repeated send is stored once.", "a retried and a repeated send were stored once"),
        ("result-once", "`ack` writes a result once.", "only the timely worker's result was written, once"),
        ("priority", "Higher priorities are delivered first.", "waiting messages kept their priorities"),
    )
}
"""Stored histories have their trials. The specification covers them."""


async def _receive(trial: Trial, queue: str) -> Message:
    """Receive the message that a probe needs for its next step. Without one, another guarantee is at stake."""
    message = await trial.client.queue.receive(queue, visibility=ENDLESS_S, wait=RECEIVE_WAIT_S)
    if message is None:
        raise NoOccasion(f"{queue} delivered no message")
    return message


async def _receive_all(trial: Trial, queue: str) -> list[str]:
    return [
        message.body.decode() for message in await trial.client.queue.receive(queue, count=100, visibility=ENDLESS_S)
    ]


async def _delivers(trial: Trial, queue: str) -> bool:
    return bool(await _receive_all(trial, queue))


async def _count(trial: Trial, queue: str) -> int:
    """Return how many messages a queue has."""
    state = await trial.client.queue.state(queue)
    return state.ready + state.in_flight + state.delayed


async def write_during_slow_syncs(trial: Trial) -> None:
    await steps.check_waits_for_syncs(trial, {"message": partial(trial.client.queue.send, trial.new_name())})


async def send_to_doomed_leader(trial: Trial) -> None:
    queue = trial.new_name()
    accepted = await steps.write_through_failover(trial, [partial(trial.client.queue.send, queue)])
    delivered: set[str] = set()
    while not delivered.issuperset(accepted) and (bodies := await _receive_all(trial, queue)):
        if delivered.issuperset(bodies):
            raise NoOccasion(f"{queue} keeps delivering the same messages")
        delivered.update(bodies)
    steps.require_all(accepted, delivered)


async def exhaust_deliveries(trial: Trial) -> None:
    """The workload's consumers abandon messages at random, so a short run may have no dead letter without this one."""
    queues = trial.client.queue
    queue = trial.new_name()
    dead_letters = f"{queue}-dead"
    deliveries = 0

    async def deliver_and_release() -> None:
        nonlocal deliveries
        if message := await queues.receive(queue, visibility=ENDLESS_S):
            deliveries += 1
            await queues.release(message, delay=0)

    async def is_exhausted() -> bool:
        await deliver_and_release()
        return deliveries > MAX_RECEIVES or await _count(trial, dead_letters) > 0

    await queues.create(dead_letters)
    await queues.create(queue, max_receives=MAX_RECEIVES, dead_letters=dead_letters)
    await queues.send(queue, "job")
    await deliver_and_release()
    await trial.fail_over()
    await steps.eventually(is_exhausted, f"the message from {queue} was not in {dead_letters}")
    expect(deliveries, MAX_RECEIVES, f"across a failover, the number of deliveries of the message in {queue}")


async def move_dead_letters(trial: Trial) -> None:
    """The failover hits the source of one move, and the target of others."""
    if trial.stage.shards == 1:
        return await _move_out_of_failing_shard(trial)
    async with trial.stage.new_client(CALL_DEADLINE_S) as client:  # The trial's own client loses replies.
        await run_together([_move_out_of_failing_shard(trial), _move_into_failing_shard(trial, client)])
        await _move_past_unreachable_shard(trial, client)


def _name_in(client: Client, shard: int, prefix: str) -> str:
    names = (f"{prefix}-{number}" for number in itertools.count())
    return next(name for name in names if client.txn.shard_of(name.encode()) == shard)


async def _move_past_unreachable_shard(trial: Trial, client: Client) -> None:
    """Two workers move messages through one outbox, and exit. Both reach only one of the two targets."""
    queues = trial.calls.follow(client).queue
    shards = range(1, trial.stage.shards + 1)
    source_shard, unreachable = trial.rng.sample(shards, 2)
    reachable = trial.rng.choice([shard for shard in shards if shard != unreachable])
    targets = {
        _name_in(client, source_shard, trial.new_name()): _name_in(client, shard, trial.new_name())
        for shard in (unreachable, reachable)
    }
    for source, dead_letters in targets.items():
        await queues.create(dead_letters)
        await queues.create(source, max_receives=1, dead_letters=dead_letters)
        await queues.send(source, "job")
        await queues.receive(source, visibility=0)
    for source in targets:
        worker = trial.stage.new_client(CALL_DEADLINE_S)
        Tap(worker, without_shard(unreachable))
        async with worker:
            await trial.calls.follow(worker).queue.receive(source, visibility=0)
            await worker.txn.deliver_to_reachable_shards(source_shard)

    async def has_arrived(source: str) -> bool:
        await queues.receive(source, visibility=0)
        await client.txn.deliver_outbox(source_shard)
        return (await queues.state(targets[source])).ready > 0

    for source, dead_letters in targets.items():
        subject = f"after workers without access to shard {unreachable} had moved it, the message from {source}"
        await steps.eventually(partial(has_arrived, source), f"{subject} was not in {dead_letters}")
        expect((await queues.state(dead_letters)).ready, 1, f"the number of messages from {source} in {dead_letters}")


async def _move_into_failing_shard(trial: Trial, client: Client) -> None:
    queues = trial.calls.follow(client).queue
    dead_letters = trial.new_name()
    names = (f"{dead_letters}-source-{number}" for number in itertools.count())
    target_shard = client.txn.shard_of(dead_letters.encode())
    source = next(name for name in names if client.txn.shard_of(name.encode()) != target_shard)
    sent = 0

    async def have_all_arrived() -> bool:
        await queues.receive(source, count=100, visibility=0)
        if trial.stage.is_simulated:  # Its nodes deliver no outbox.
            await client.txn.deliver_outbox(client.txn.shard_of(source.encode()))
        return (await queues.state(dead_letters)).ready >= sent

    await queues.create(dead_letters)
    await queues.create(source, max_receives=1, dead_letters=dead_letters)
    while not trial.has_failed_over:
        await queues.send(source, "job")
        sent += 1
        await queues.receive(source, count=100, visibility=0)  # It also moves the message of the last turn.
        await asyncio.sleep(MOVE_PAUSE_S)
    await steps.eventually(have_all_arrived, f"some of the {sent} messages from {source} were not in {dead_letters}")
    expect((await queues.state(dead_letters)).ready, sent, f"the number of messages from {source} in {dead_letters}")


async def _move_out_of_failing_shard(trial: Trial) -> None:
    queues = trial.client.queue
    queue = trial.new_name()
    dead_letters = f"{queue}-dead"  # It is usually in another shard.

    async def check_move(source: str, target: str) -> None:
        async def has_arrived() -> bool:
            return await _count(trial, target) > 0

        await steps.eventually(has_arrived, f"the message from {source} was not in {target}")
        counts = await _count(trial, source), await _count(trial, target)
        expect(counts, (0, 1), f"the number of messages in {source} and {target}")

    await queues.create(dead_letters)
    await queues.create(queue, max_receives=1, dead_letters=dead_letters)
    await queues.send(queue, "job")
    await queues.release(await _receive(trial, queue), delay=0)
    if await trial.lose_reply_in_failover(_delivers(trial, queue)):
        raise NoOccasion(f"the message of {queue} did not become a dead letter")
    await check_move(queue, dead_letters)
    await queues.redrive(dead_letters)
    await check_move(dead_letters, queue)


PROBES = (
    Scenario(
        DURABLE,
        send_to_doomed_leader,
        "the messages that a failing leader accepted were delivered",
        OnFailover(needs_crash=True, may_ask_deposed=True),
    ),
    Scenario(DEAD_LETTERS, exhaust_deliveries, f"a message became a dead letter after {MAX_RECEIVES} deliveries"),
    Scenario(MOVED_ONCE, move_dead_letters, "a message moved to the dead-letter queue and back"),
    Scenario(DURABLE, write_during_slow_syncs, steps.WAITED_FOR_SYNCS, steps.DURING_SLOW_SYNCS),
    Scenario(DURABLE, send_to_doomed_leader, steps.KEPT_WITHOUT_LEADER, steps.BEFORE_POWER_CUT),
    *BACKGROUND_PROBES,
)
