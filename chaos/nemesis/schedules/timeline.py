"""The schedule that a user writes: each fault at a fixed time, even if that takes down a majority.

The history gets the event `TIMELINE_START` when the timeline's clock shows zero, and every step carries the position of
its entry. A fault that cannot be injected when it is due, such as the kill of a dead node, is recorded as `SKIPPED`.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import takewhile
from math import inf
from random import Random
from typing import NamedTuple

from tenfold.chaos.nemesis.aiming import NodeChooser, create_fault, random_for, shuffled_cycle
from tenfold.chaos.nemesis.catalog import has_effect
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.entry import Entry, NodeChoice
from tenfold.chaos.nemesis.fault import NodeFault
from tenfold.chaos.nemesis.faults.holders import TIMED_HOLDER_FAULTS, TimedHolders, ZoneHolders
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.nemesis.schedules.staged import TimelineProbes
from tenfold.chaos.nemesis.target import Target
from tenfold.cluster.errors import Code, TenfoldError

TIMELINE_START = "timeline"
SKIPPED = "skipped"
POLL_S = 0.02
LATE_S = 1.0
"""A fault waits until its target has been found, which takes less than this unless the host or the cluster is busy."""
SAME_TIME_S = 0.2
"""Faults that are due together begin within about this time of each other."""
PROBE_LEAD_S = 2.0
"""How long before a fault its probes begin to prepare their data."""
LENGTH_S = (1.0, 2.5)
RECOVERY_S = 2.0
"""The time in which a node usually restarts and catches up."""
CLEARANCE_S = 5.0
"""A random fault that begins this long before a fault of the timeline is usually over in time."""


async def due_times(entry: Entry, elapsed_s: Callable[[], float], until_s: float = inf) -> AsyncIterator[float]:
    """Yield each of an entry's times once the clock `elapsed_s` reaches it, unless the next one is due already."""
    for at_s in entry.times_s():
        if at_s >= until_s:
            return
        if entry.every_s is None or elapsed_s() <= at_s + entry.every_s:
            await asyncio.sleep(at_s - elapsed_s())
            yield at_s


def draw_times(
    requested: Sequence[Entry], timeline: Sequence[Entry], duration_s: float, seed: int, first_s: float = 0.0
) -> Iterator[Entry]:
    """Yield the requested faults in turn at random times, clear of each other and of the timeline's outages."""
    generator = random_for(seed, "times")
    outages = sorted(
        (at_s, at_s + (entry.for_s or inf))
        for entry in timeline
        if has_effect(entry.kind, Effect.TAKES_DOWN)
        for at_s in takewhile(lambda at_s: at_s < duration_s, entry.times_s())
    )
    at_s = first_s + generator.random()
    for entry in shuffled_cycle(requested, generator):
        for_s = entry.for_s or draw_length_s(generator)
        for start_s, end_s in outages:
            if start_s - RECOVERY_S - for_s < at_s < end_s + RECOVERY_S:
                at_s = end_s + RECOVERY_S
        if round(at_s, 2) >= duration_s:
            return
        yield replace(entry, at_s=round(at_s, 2), for_s=for_s)
        at_s += for_s + RECOVERY_S * (1 + generator.random())


def draw_length_s(generator: Random) -> float:
    """Draw how long a random fault lasts: long enough for an election, and well below a request's timeout."""
    return round(generator.uniform(*LENGTH_S), 2)


class Timeline:
    """Injects the `entries` within `duration_s`. Call `run` and `settle`, and finally heal the nemesis."""

    def __init__(
        self,
        nemesis: Nemesis,
        entries: Sequence[Entry],
        duration_s: float,
        seed: int,
        probes: TimelineProbes | None = None,
        holders: TimedHolders | None = None,
    ) -> None:
        self._holders = holders
        self._nemesis = nemesis
        self._probes = probes
        self._target = nemesis.target
        self._entries = entries
        self._duration_s = duration_s
        self._chooser = NodeChooser(nemesis.target, seed)
        self._started_at = inf
        self._planned_ends_s: dict[NodeFault, float] = {}  # of the faults that are in effect
        self._injecting = asyncio.Lock()  # Each fault must see which nodes the one before it has stopped.
        self._recoveries: list[asyncio.Task[None]] = []

    def _elapsed_s(self) -> float:
        return asyncio.get_running_loop().time() - self._started_at

    async def run(self) -> None:
        """Start the clock, and return once every fault has been injected and undone. Raises RecoveryError."""
        if not self._entries:
            return
        self._nemesis.log.record_fault("info", TIMELINE_START)
        self._started_at = asyncio.get_running_loop().time()
        positions = range(len(self._entries))
        await asyncio.gather(*(self._nemesis.start_task(self._follow(position), "timeline") for position in positions))

    async def settle(self) -> None:
        """Wait until the nodes of all faults have caught up. Raises RecoveryError."""
        await asyncio.gather(*self._recoveries)

    def takes_node_down_soon(self) -> bool:
        """Return whether a random fault should wait, because it could cost a majority together with the next entry."""
        now_s = self._elapsed_s()
        for entry in self._entries:
            next_s = next((at_s for at_s in entry.times_s() if at_s > now_s - LATE_S), inf)
            if has_effect(entry.kind, Effect.TAKES_DOWN) and next_s < min(now_s + CLEARANCE_S, self._duration_s):
                return True
        return False

    async def _follow(self, position: int) -> None:
        is_of_holder = self._entries[position].kind in TIMED_HOLDER_FAULTS
        await (self._follow_holder(position) if is_of_holder else self._follow_nodes(position))

    async def _follow_holder(self, position: int) -> None:
        assert self._holders is not None, "the experiment file requires the lock workload"
        entry = self._entries[position]
        async for at_s in due_times(entry, self._elapsed_s, self._duration_s):
            try:
                await self._holders.hit_holder(position, min(entry.for_s or inf, self._duration_s - at_s))
            except TenfoldError as error:
                self._nemesis.log.record_fault("info", SKIPPED, entry=position, note=error.message)

    async def _follow_nodes(self, position: int) -> None:
        entry = await self._prepare_probes(position)
        async for at_s in due_times(entry, self._elapsed_s, self._duration_s):
            for_s = min(entry.for_s or inf, self._duration_s - at_s)
            try:
                fault = await self._inject(replace(entry, at_s=at_s, for_s=for_s), position)
            except TenfoldError as error:
                self._nemesis.log.record_fault("info", SKIPPED, entry=position, note=error.message)
                continue
            finally:
                if self._probes is not None:
                    self._probes.release(position)
            self._planned_ends_s[fault] = at_s + for_s
            note_reconnection = self._note_cut_off(fault)
            is_late = self._elapsed_s() - at_s > min(LATE_S, for_s / 2)  # Ending on time would then leave too little.
            await asyncio.sleep(for_s if is_late else at_s + for_s - self._elapsed_s())
            while _lacks_running_node(self._target, entry.kind):
                await asyncio.sleep(POLL_S)
            await self._nemesis.undo(fault)
            note_reconnection()
            del self._planned_ends_s[fault]
            self._recoveries.append(self._nemesis.start_task(self._nemesis.recover(fault, position), "recovery"))

    def _note_cut_off(self, fault: NodeFault) -> Callable[[], None]:
        holders = self._holders
        return holders.note_cut_off(fault.client_zones) if isinstance(holders, ZoneHolders) else lambda: None

    async def _prepare_probes(self, position: int) -> Entry:
        """Start the probes shortly before an entry's first time. Return the entry, with a random target now chosen."""
        entry = self._entries[position]
        is_random = not {"", NodeChoice.RANDOM}.isdisjoint(entry.targets)
        is_predictable = len(entry.targets) == 1 and not (is_random and entry.every_s)
        if self._probes is None or not is_predictable or entry.at_s < PROBE_LEAD_S / 2:
            return entry
        await asyncio.sleep(entry.at_s - PROBE_LEAD_S - self._elapsed_s())
        with suppress(TenfoldError, TimeoutError):
            async with asyncio.timeout(PROBE_LEAD_S / 2):
                names = await self._chooser.choose(entry)
                entry = entry.aimed_at(names) if is_random else entry
                await self._probes.prepare(create_fault(self._target, entry, names), position)
        return entry

    async def _inject(self, entry: Entry, position: int) -> NodeFault:
        """Inject an entry that is due. Raises a TenfoldError that says why that is not possible."""
        nodes = self._target.expand(await self._chooser.choose(entry))
        while self._are_returning(nodes, entry.at_s):
            await asyncio.sleep(POLL_S)
        async with self._injecting:
            fault = create_fault(self._target, entry, susceptible_nodes(self._target, entry.kind, nodes))
            await (self._probes or self._nemesis).inject(fault, position)
        return fault

    def _are_returning(self, nodes: Collection[str], at_s: float) -> bool:
        """Return whether one of the nodes should be running again by `at_s`, but is not yet."""
        overdue = [fault for fault, end_s in self._planned_ends_s.items() if round(end_s - at_s, 6) <= 0]
        return any(node in nodes for fault in overdue if fault.effects & Effect.STOPS for node in fault.nodes)


def _lacks_running_node(target: Target, kind: str) -> bool:
    """Return whether this kind of fault needs a node that accepts rules, and none is running."""
    return not has_effect(kind, Effect.STOPS) and {*target.killed, *target.paused}.issuperset(target.nodes)


def susceptible_nodes(target: Target, kind: str, nodes: Sequence[str]) -> list[str]:
    """Return those of the nodes that can get this kind of fault now. Raises a TenfoldError that says why none can."""
    if _lacks_running_node(target, kind):
        raise TenfoldError(Code.UNAVAILABLE, "no node was running")
    immune = set(target.killed if has_effect(kind, Effect.STOPS) else ())
    immune.update(target.paused if has_effect(kind, Effect.FREEZES) else ())
    if immune.issuperset(nodes):
        raise TenfoldError(Code.UNAVAILABLE, f"{_were(nodes)} already down")
    if has_effect(kind, Effect.DAMAGES_FILES):
        target.check_damage(nodes)
    return [node for node in nodes if node not in immune]


class Occurrence(NamedTuple):
    """One injection of a fault of nodes, with its times on any one clock."""

    kind: str
    nodes: Sequence[str]
    peers: Sequence[str]
    start_s: float
    end_s: float
    cut_links: Sequence[tuple[str, str]] = ()

    def explain_no_effect(self, occurrences: Iterable[Occurrence]) -> str:
        """Return why this could have no effect, or else "".

        It had none if other `occurrences` kept one of its sides down, or one end of every link that it cut.
        """
        if has_effect(self.kind, Effect.STOPS):
            return ""
        margin_s = min(SAME_TIME_S, (self.end_s - self.start_s) / 4)
        down: set[str] = set()
        for other in occurrences:
            covers_this = other.start_s <= self.start_s + margin_s and other.end_s >= self.end_s - margin_s
            if covers_this and has_effect(other.kind, Effect.STOPS):
                down.update(other.nodes)
        side = next((side for side in (self.nodes, self.peers) if side and down.issuperset(side)), None)
        if side is None and not any(map(down.isdisjoint, self.cut_links)):
            side = sorted({node for link in self.cut_links for node in link} & down)
        return f"{_were(side)} down for as long as it lasted" if side else ""


def _were(nodes: Sequence[str]) -> str:
    return f"{' and '.join(nodes)} {'was' if len(nodes) == 1 else 'were'}"
