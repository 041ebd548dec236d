"""Measure how long each shard was unavailable after a kill or during a clean restart.

An outage lasts from the shard's last success before the kill to the first success of an operation that was invoked
after the kill. A response to an older request does not end it, because that response may have been in flight when the
node died. The figure is therefore an upper bound.

The input is a history, the record of all client operations and faults of a chaos run. Its times are nanoseconds since
the start of the run. `f` is the name of an operation or a fault. The `type` of an event is `invoke` when a step begins
and `ok` when it has succeeded.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain
from typing import NamedTuple

from tenfold.chaos.selftest.faults.schedule import CHUNK_FAULTS, FAULTS_BY_KIND, ROLL
from tenfold.chaos.selftest.history import Event, Operation

KILL = "kill"


class Outage(NamedTuple):
    """The interval in which `shard` served no request, around the kill of `node` at `killed_ns`."""

    shard: int
    node: str
    killed_ns: int
    from_ns: int
    to_ns: int

    @property
    def milliseconds(self) -> float:
        return (self.to_ns - self.from_ns) / 1e6


def injected_faults(events: Iterable[Event]) -> list[Event]:
    """Return one event for each fault that was injected into a node. Healing steps such as restarts are left out."""
    names = {*CHUNK_FAULTS, *chain.from_iterable(FAULTS_BY_KIND.values())}
    return [
        event
        for event in events
        if (event.type == "ok" and event.f in names) or (event.f, event.type) == (ROLL, "invoke")
    ]


def find_outages(operations: Iterable[Operation], faults: Iterable[Event], end_ns: int) -> list[Outage]:
    """Return an outage for each kill (or clean restart) and each shard that a client tried to use before healing.

    `end_ns` is the end of the history, where an outage ends if the shard never served another request.
    """
    kills = [event for event in faults if (event.f, event.type) in ((KILL, "ok"), (ROLL, "invoke"))]
    successes: dict[int, list[Operation]] = defaultdict(list)
    first_use_ns: dict[int, int] = {}
    for operation in operations:
        if operation.shard is None:
            continue
        if not operation.final:
            first_use_ns.setdefault(operation.shard, operation.invoked_ns)
        if operation.type == "ok":
            successes[operation.shard].append(operation)
    outages: list[Outage] = []
    for shard, start_ns in sorted(first_use_ns.items()):
        outages += _shard_outages(shard, successes[shard], kills, start_ns, end_ns)
    return outages


def _shard_outages(
    shard: int, successes: list[Operation], kills: Sequence[Event], start_ns: int, end_ns: int
) -> Iterator[Outage]:
    """Yield one outage of `shard` for each kill. `successes` are the successful operations on that shard.

    If no success precedes the kill, the outage starts with the kill or with the first request at `start_ns`, whichever
    is earlier. It ends at `end_ns` if no success follows.
    """
    successes = sorted(successes, key=lambda operation: operation.invoked_ns)
    invocations_ns = [operation.invoked_ns for operation in successes]
    completions_ns = sorted(operation.done_ns for operation in successes)
    # For each operation, the earliest completion among itself and the operations invoked later.
    completions_backwards_ns = (operation.done_ns for operation in reversed(successes))
    earliest_completions_ns = list(accumulate(completions_backwards_ns, min))
    earliest_completions_ns.reverse()
    for kill in kills:
        completed_before = bisect_left(completions_ns, kill.time)
        invoked_before = bisect_left(invocations_ns, kill.time)
        from_ns = completions_ns[completed_before - 1] if completed_before else min(start_ns, kill.time)
        to_ns = earliest_completions_ns[invoked_before] if invoked_before < len(successes) else end_ns
        yield Outage(shard, kill.node or "?", kill.time, from_ns, to_ns)
