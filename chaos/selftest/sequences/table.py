"""The base of the tables of operations.

A table is a class whose methods are marked with `@operation`. An instance is one sequence on one side. It keeps what
differs between the sides, such as receipts, and returns replies that must not differ.

Beside a twin, timers are zero or a multiple of `LONG_S`, which no sequence outlasts. An operation that starts
background work waits for it, or forces it. A table with a specification has neither limit; see `specified_table.py`.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from enum import Enum, auto
from types import MappingProxyType
from typing import Any, ClassVar, NamedTuple

from tenfold.chaos.selftest.sequences.call_log import CallLog
from tenfold.chaos.selftest.sequences.dice import Conditions, Maybe, Source, count_back
from tenfold.chaos.selftest.sequences.leaders import Leaders
from tenfold.chaos.selftest.sequences.lost_replies import LostReplies
from tenfold.chaos.selftest.sequences.replies import Normaliser, refusal_or_raise, to_json
from tenfold.chaos.selftest.sequences.steps import NAME_PREFIX
from tenfold.client.client import Client
from tenfold.cluster.errors import TenfoldError

LONG_S = 10_000
VARIANTS = 6
"""A table may choose settings by a sequence's number. Numbers that are equal modulo this get the same ones."""
RETRIES_AT_EACH_END = 3
"""A step retries the oldest calls, which have met the most faults and removals, and the newest."""
POLLS_MAX = 200
POLL_S = 0.03


class Role(Enum):
    FILLS = auto()
    DRAINS = auto()
    CHANGES = auto()
    READS = auto()
    """It changes nothing, so the sequence can go on if it fails."""


class Operation(NamedTuple):
    name: str
    role: Role
    weight: float
    arguments: Mapping[str, Source | Maybe]
    is_possible: Callable[[Conditions], bool]


def operation[Method: Callable[..., Awaitable[object]]](
    role: Role,
    weight: float = 1,
    is_possible: Callable[[Conditions], bool] = lambda conditions: True,
    /,
    **arguments: Source | Maybe,
) -> Callable[[Method], Method]:
    """Add a method to its table. `arguments` say how its keyword arguments are drawn."""

    def mark(method: Method) -> Method:
        vars(method)["operation"] = Operation(method.__name__, role, weight, arguments, is_possible)
        return method

    return mark


def on_real_nodes(conditions: Conditions) -> bool:
    return not conditions.is_simulated


def with_true_clocks(conditions: Conditions) -> bool:
    return not conditions.has_clock_faults


class Side(NamedTuple):
    """The cluster or its twin."""

    client: Client
    is_twin: bool
    conditions: Conditions
    variables: Mapping[str, str] = MappingProxyType({})
    """What `tenfold env` prints."""
    leaders: Leaders = Leaders(time.monotonic)
    """The clock of a specification. The default has seen no leader, so it allows timers to be late."""


class Table:
    """The objects of one sequence on one side. Their names contain `prefix`."""

    name: ClassVar[str]
    service: ClassVar[str]
    sequences: ClassVar[int] = 24
    """How many run at once, if a run has no other service."""
    opening: ClassVar[tuple[str, ...]] = ()
    """The operations with which every sequence begins."""
    routine: ClassVar[str] = ""
    """The operation whose replies or effects depend most on the objects' own settings."""
    emptying: ClassVar[str] = ""
    """The operation that removes all data, but keeps the objects, so that they must still recognise retries."""
    normalisers: ClassVar[Mapping[str, Normaliser]] = MappingProxyType({})
    """For each field of a reply that may differ without a fault, what is compared instead."""
    excluded: ClassVar[Mapping[str, str]] = MappingProxyType({})
    """Why the table lacks a `method`, a `method.parameter` or a command. A key may list several."""
    uses_native_requests: ClassVar[bool] = True
    """Whether `lost_replies.py` can reach its requests."""

    def __init__(self, side: Side, number: int, shared: Any = None) -> None:
        self.side = side
        self.number = number
        self.shared = shared
        """The result of `prepare`."""
        self.prefix = f"{NAME_PREFIX}{self.name}-{number}-"
        self.calls = CallLog(is_enabled=not side.is_twin)
        self.client = self.calls.follow(side.client, "client")
        """The client of the current step. A step that loses its reply has one of its own."""
        self.lost_replies = LostReplies()
        self.retries: list[tuple[Callable[[], Awaitable[object]], object]] = []
        """The calls that `retry` may repeat, with their replies. A table removes those that are no longer safe."""

    @classmethod
    def operations(cls) -> dict[str, Operation]:
        members = (getattr(cls, name) for name in dir(cls))
        return {member.operation.name: member.operation for member in members if hasattr(member, "operation")}

    @classmethod
    async def prepare(cls, side: Side) -> object:
        """Set up what the table's sequences share, before the first fault."""
        return None

    async def contents(self) -> object:
        """Read all objects, without changing them."""
        raise NotImplementedError

    async def remove(self) -> object:
        """Delete all objects, and return what only that reveals."""
        raise NotImplementedError

    def shards(self) -> set[int]:
        """Return all shards that the operations may use, for the story of a difference. Empty means any."""
        return set()

    def _shards_of(self, *names: str) -> set[int]:
        return {self.side.client.txn.shard_of(name.encode()) for name in names}

    def use_client(self, client: Client) -> None:
        self.client = self.calls.follow(client, "client")
        self.forget_metadata()

    def forget_metadata(self) -> None:
        """Empty the client's caches of these objects' settings, which another client may have changed."""

    async def close(self) -> None:
        """Release what the sequence holds in this process."""

    async def idempotent[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Make a call that the manual allows a program to repeat after a lost reply, and keep it for `retry`."""
        reply = await call()
        self.retries.append((call, reply))
        return reply

    def can_retry(self) -> bool:
        return bool(self.retries or self.lost_replies.writes)

    async def retry(self, position: int | None = None) -> object:
        """Repeat earlier requests, up to the first whose reply changes. The twin has lost no reply, and repeats none.

        Saved cases may have a `position`, which chooses one call.
        """
        await self.lost_replies.send_again(self.side.client)
        chosen = list(self.retries)
        del chosen[RETRIES_AT_EACH_END:-RETRIES_AT_EACH_END]
        if chosen and position is not None:
            chosen = [count_back(self.retries, position)]
        replies = {}
        for number, (call, first_reply) in enumerate(chosen, 1):
            reply = first_reply if self.side.is_twin else await reply_of(call())
            replies[f"the reply to retry {number}"] = reply
            if to_json(reply, self.normalisers) != to_json(first_reply, self.normalisers):
                break
        return replies


async def reply_of[T](call: Awaitable[T]) -> T | str:
    """Return the result of a call or its refusal, so that a step can go on after either."""
    try:
        return await call
    except TenfoldError as error:
        return refusal_or_raise(error)


async def replies_of[T](calls: Iterable[Awaitable[T]]) -> list[T | str]:
    """Make calls at once, and return their results or refusals. Any other error is raised after all have ended."""
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    return [refusal_or_raise(outcome) if isinstance(outcome, BaseException) else outcome for outcome in outcomes]


async def all_of[T](calls: Iterable[Awaitable[T]]) -> list[T]:
    """Make calls at once, and return their results. The first one's error is raised after all have ended."""
    results = []
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


async def eventually(is_done: Callable[[], Awaitable[bool]]) -> bool:
    """Wait for background work, and return whether it was done.

    The limit counts answers and not time. If `is_done` commits a write, neither an outage nor a slow host can reach it.
    """
    for _ in range(POLLS_MAX):
        if await is_done():
            return True
        await asyncio.sleep(POLL_S)
    return False


def long_timers(seconds: float) -> int:
    """Return what remains of a timer, rounded to `LONG_S`, because the sides start and read it at different times."""
    return round(seconds / LONG_S) * LONG_S
