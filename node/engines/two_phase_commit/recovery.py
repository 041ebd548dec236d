"""A background task with which each shard's leader finishes what transactions have left behind.

Such work consists of the intents (prepared operations) of coordinators that crashed, undelivered outbox entries and
expired decisions. Each periodic check, called a *sweep*, inspects only the node's local state. The task creates a
client and sends requests only when it finds work.

A *cleanup* is a task that finishes one kind of work in one shard. Sweeps do not wait for cleanups, and the intents of
each primary have their own, so a shard that is down holds up only the work that needs it.

An *outbox entry* is an operation that one shard has enqueued for another. A *decision* is the stored outcome of a
two-phase commit (see participant.py). A shard has several state machines: its SQLite database (`DatabaseMachine`),
which every sweep checks, and others such as that of streams, which only a *full* sweep checks.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol, cast

import structlog

from tenfold.cluster.periodic import until_due, wait_until_due
from tenfold.cluster.ports import ReadView
from tenfold.cluster.telemetry.deliveries import BacklogKind
from tenfold.cluster.telemetry.logged_errors import error_fields
from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.host import HostNode
from tenfold.node.engines.two_phase_commit.backlogs import Backlogs
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.state_machine.interface import StateMachine
from tenfold.proto.gen.txn_pb2 import Intent, TxnAnswer, TxnQuery

if TYPE_CHECKING:
    from tenfold.client.client import Client  # Imported late to keep the node's start-up fast.

log = structlog.get_logger("transactions")

SWEEP_INTERVAL_S = 0.5
FULL_SWEEP_INTERVAL_S = 10.0
"""The interval for state machines other than the database, which have to be scanned for unfinished work."""

SWEEPS_BEFORE_CLEANUP = 2
"""How many sweeps in a row must find an outbox entry or an expired decision before it is cleaned up.

Work that only one sweep finds may still be finished by its own client.
"""
SWEEPS_BEFORE_ABORT = 3
"""How many sweeps in a row must find an intent before it is resolved, with an abort if it is undecided.

By then its age has reached `ABORT_AFTER_S`, so the cleanup does not wait for a decision.
"""
FULL_SWEEPS_BEFORE_CLEANUP = 1
"""The open transactions of streams are handed to the client as soon as a full sweep finds them."""

GetClient = Callable[[], Awaitable["Client"]]


class Kind(Enum):
    """A kind of unfinished work."""

    OUTBOX_ENTRY = auto()
    INTENT = auto()
    EXPIRED_DECISIONS = auto()
    OPEN_TRANSACTIONS = auto()
    """Those of streams."""


class Work(NamedTuple):
    """A piece of unfinished work. Outbox entries and intents have an `id`, and intents also a `primary` shard."""

    kind: Kind
    id: bytes = b""
    primary: int = 0


class Cleanup(NamedTuple):
    """Identifies a cleanup. `primary` is that of the intents that it resolves."""

    shard: int
    service: str
    kind: Kind
    primary: int


class Background(NamedTuple):
    """The cleanups that outlast their sweep, and where they report their errors."""

    tasks: dict[Cleanup, asyncio.Task[None]]
    backlogs: Backlogs


class ReportsUnfinishedWork(Protocol):
    """The state machine of streams, which has transactions of its own."""

    def has_open_transactions(self, view: ReadView) -> object:
        """Return a true value if there is unfinished work."""


class Observation(NamedTuple):
    """What the last sweep found in one state machine."""

    applied_index: int
    sweeps_left: dict[Work, int]
    """For each piece of unfinished work, the number of sweeps until it is cleaned up."""


Observations = dict[tuple[int, str], Observation]
"""The last observation of each state machine, by shard number and service name."""


async def sweep(node: HostNode, get_client: GetClient) -> None:
    """Sweep forever. When nothing is unfinished, sleep until a shard may have changed."""
    observations: Observations = {}
    background = Background({}, Backlogs(node))
    node.reports.status["backlogs"] = background.backlogs.report
    now = asyncio.get_running_loop().time
    next_full_sweep_at = 0.0
    try:
        while True:
            await wait_until_due(SWEEP_INTERVAL_S)
            is_full_sweep = now() >= next_full_sweep_at
            if is_full_sweep:
                next_full_sweep_at = now() + until_due(now(), FULL_SWEEP_INTERVAL_S)
            if not await sweep_once(node, get_client, observations, full=is_full_sweep, background=background):
                await node.ready_loop.wait_for_activity(until_due(now(), FULL_SWEEP_INTERVAL_S))
    finally:
        for task in background.tasks.values():
            task.cancel()


async def sweep_once(
    node: HostNode,
    get_client: GetClient,
    observations: Observations,
    *,
    full: bool = True,
    background: Background | None = None,
) -> bool:
    """Clean up overdue work in the shards that this node leads. Return whether any work was unfinished.

    Without `full`, only the shard databases are checked. `observations` is updated for the next sweep. The cleanups
    are added to `background`, unless they still run there. Without that argument, the call waits for them.
    """
    tasks, backlogs = background or Background({}, Backlogs(node))
    any_unfinished = False
    for shard, replica in list(node.shards.replicas.items()):
        if not replica.leading:
            continue
        for service, machine in replica.applier.machines.items():
            is_checked = isinstance(machine, DatabaseMachine) or (full and hasattr(machine, "has_open_transactions"))
            if not is_checked:
                continue
            observation = _observe(machine, replica, observations.get((shard, service)))
            observations[shard, service] = observation
            if observation.sweeps_left:
                any_unfinished = True
                overdue = (work for work, sweeps in observation.sweeps_left.items() if sweeps <= 0)
                for cleanup, ids in _group_into_cleanups(shard, service, overdue).items():
                    if cleanup not in tasks or tasks[cleanup].done():
                        tasks[cleanup] = asyncio.create_task(_clean_up(get_client, cleanup, ids, backlogs))
    if background is None:
        await asyncio.gather(*tasks.values())
    return any_unfinished


def _observe(machine: StateMachine, replica: Replica, previous: Observation | None) -> Observation:
    """Count down the sweeps for a machine's unfinished work. `previous` is None on the first sweep.

    A machine is not read again if it had no such work and its replica has applied nothing since.
    """
    applied_index = replica.state.applied_index
    if previous is not None and previous.applied_index == applied_index and not previous.sweeps_left:
        return previous
    countdowns = previous.sweeps_left if previous is not None else {}
    unfinished = _list_unfinished_work(machine, replica)
    sweeps_left = {work: countdowns.get(work, initial_sweeps) - 1 for work, initial_sweeps in unfinished.items()}
    return Observation(applied_index, sweeps_left)


def _list_unfinished_work(machine: StateMachine, replica: Replica) -> dict[Work, int]:
    """Return each piece of unfinished work, with the number of sweeps that must find it before cleanup."""
    view = replica.state.view(machine.name)
    if not isinstance(machine, DatabaseMachine):
        has_work = cast(ReportsUnfinishedWork, machine).has_open_transactions(view)
        return {Work(Kind.OPEN_TRANSACTIONS): FULL_SWEEPS_BEFORE_CLEANUP} if has_work else {}
    if not machine.used(view):
        return {}
    unfinished_work_query = TxnQuery(kind=TxnQuery.LEFT)
    answer: TxnAnswer = machine.query(unfinished_work_query, view, replica.applier.time_ms)
    work = {Work(Kind.OUTBOX_ENTRY, b"%d" % number): SWEEPS_BEFORE_CLEANUP for number in answer.numbers}
    if answer.decisions:
        work[Work(Kind.EXPIRED_DECISIONS)] = SWEEPS_BEFORE_CLEANUP
    for intent in answer.intents:
        work[Work(Kind.INTENT, intent.id, intent.home)] = SWEEPS_BEFORE_ABORT
    return work


def _group_into_cleanups(shard: int, service: str, unfinished: Iterable[Work]) -> dict[Cleanup, list[bytes]]:
    """Return the cleanups that finish this work, each with the IDs of its pieces."""
    cleanups: dict[Cleanup, list[bytes]] = {}
    for work in unfinished:
        cleanups.setdefault(Cleanup(shard, service, work.kind, work.primary), []).append(work.id)
    return cleanups


async def _clean_up(
    get_client: GetClient, cleanup: Cleanup, ids: list[bytes], backlogs: Backlogs | None = None
) -> None:
    """Have a client finish the work with these IDs. An error is only logged: a later sweep retries.

    A sweep passes `backlogs`, which gets the errors. Otherwise the delivery of an outbox waits for slow targets too.
    """
    shard = cleanup.shard
    try:
        client = await get_client()
        match cleanup.kind:
            case Kind.OUTBOX_ENTRY if backlogs is not None:
                on_error = partial(backlogs.note_failure, BacklogKind.DELIVERIES, shard)
                await client.txn.deliver_to_reachable_shards(shard, on_error)
            case Kind.OUTBOX_ENTRY:
                await client.txn.deliver_outbox(shard)
            case Kind.INTENT:
                intents = [Intent(id=txn_id, home=cleanup.primary) for txn_id in ids]
                await client.txn.resolve_intents(shard, intents, abort_after_s=0)
            case Kind.EXPIRED_DECISIONS:
                await client.txn.delete_expired_decisions(shard)
            case Kind.OPEN_TRANSACTIONS:
                await client.stream._finisher.sweep(shard)
    except Exception as error:
        log.warning("cleanup failed", shard=shard, **error_fields(error))
        if cleanup.kind is Kind.INTENT and backlogs is not None:
            backlogs.note_failure(BacklogKind.TRANSACTIONS, shard, cleanup.primary, error)


async def finish_now(replica: Replica, get_client: GetClient) -> bool:
    """Clean up a shard without waiting for a sweep. Return whether its database had outbox entries or intents.

    Undecided intents are aborted. A stream's transaction stays open until it is decided or times out.
    """
    had_work = False
    for service, machine in list(replica.applier.machines.items()):
        is_database = isinstance(machine, DatabaseMachine)
        if not is_database and not hasattr(machine, "has_open_transactions"):
            continue
        unfinished = _list_unfinished_work(machine, replica)
        unfinished.pop(Work(Kind.EXPIRED_DECISIONS), None)
        cleanups = _group_into_cleanups(replica.shard, service, unfinished).items()
        await asyncio.gather(*(_clean_up(get_client, cleanup, ids) for cleanup, ids in cleanups))
        had_work |= is_database and bool(unfinished)
    return had_work
