"""Finds in a history the periods in which a shard could not answer, whether or not a client was asking.

Such a period is an *obstacle*. It rests on the recorded faults, voters and leaders:

* There is no majority while the faults leave no voter that can lead; see `shard_health.py`.
* An election lasts from the fault of the leader until the next leader is seen, or else until that fault ends. If the
  leader had no fault, it begins two election timeouts before the next leader is seen. That needs a recorded campaign,
  because the change of leader may otherwise have been a planned transfer, which has no election.
  An election explains only `ELECTION_TIMEOUTS_MAX` timeouts from its start, and from each return of the majority.
* The clients are cut off while a fault keeps them from a leader that can lead, or from all voters. A partition
  `with_clients` cuts off only those of its zones.
* A shard is slow while a fault delays its leader, or so many voters that the others are no majority.
* The host is overloaded while such nodes mostly wait for a CPU, or the experiment's process or the host's disk is late.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from tenfold.chaos.base.outage import OutageCause
from tenfold.chaos.nemesis.catalog import CLOSED_PORT_NOTE, SILENT
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.faults.disk import SlowDisk
from tenfold.chaos.nemesis.target import failover_unit_s
from tenfold.chaos.selftest.checkers.disturbances import Leadership, find_leaderships
from tenfold.chaos.selftest.checkers.excuses import SECOND_NS
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_fault_periods
from tenfold.chaos.selftest.checkers.leaders import DELAYS_ALLOWED, UNRECORDED_DELAY_MS, Interval, lag_intervals
from tenfold.chaos.selftest.checkers.node_health import STARVED, VoterSets, is_majority
from tenfold.chaos.selftest.checkers.shard_health import ShardHealth, assess_shard
from tenfold.chaos.selftest.checkers.stability import CAMPAIGN, Cause
from tenfold.chaos.selftest.history import History
from tenfold.cluster.topology import DEFAULT_TOPOLOGY
from tenfold.cluster.types import META_SHARD

# The states of a node. Each completes "n1 was".
DOWN = "down"
PAUSED = "paused"
UNRESPONSIVE = "hung"
UNWRITABLE = "unable to write to disk"
RESTARTING = "restarting"
CUT_OFF = "cut off"
REPLACED = "replaced as leader"
UNREACHABLE = "unreachable"
HELD_BACK = "kept idle"
SLOW_TO_SYNC = "slow to sync"
BEHIND_SLOW_LINKS = "behind slow links"
SHORT_OF_CPU = "short of CPU"

BROKEN_LINKS = "broken-links"
"""The event of `CLUSTER` with which `chaos watch` records the `links` that the nodes report as broken from now on."""
CONTENDED = "contended"
"""The event of `CLUSTER` that says that `node` has mostly waited for a CPU since `occurred_ns`.

Unlike `STARVED`, it does not need the node to be late, so it explains an outage but excuses no broken guarantee."""
SILENCE_TIMEOUTS = 2
"""A follower campaigns after at most this many election timeouts without its leader."""
ELECTION_TIMEOUTS_MAX = 5
"""Enough for a split vote. If a shard with a majority takes longer, something else is wrong."""


class Obstacle(NamedTuple):
    """A period in which a shard could not answer. `states` says what was wrong with each node that is to blame."""

    cause: OutageCause
    interval: Interval
    states: Mapping[str, str]
    successor: str = ""
    """The node that won the election, if one did."""


class _Voters(NamedTuple):
    time_ns: int
    sets: VoterSets


class _Stretch(NamedTuple):
    """A period in which no fault begins or ends."""

    interval: Interval
    failures: Mapping[str, str]
    lost_peers: Mapping[str, set[str]]
    isolated: set[str]
    """The targets of partitions."""
    unreachable: frozenset[str]
    """The nodes that the clients cannot reach."""
    is_held: bool
    """Whether the experiment holds its clients back, so that a fault finds the shards idle."""
    delays: Sequence[FaultPeriod]


class OutageEvidence:
    """The obstacles of one history."""

    def __init__(self, history: History) -> None:
        self._end_ns = history.end_ns
        self._operations = history.operations
        timeout_s = history.header.cluster.get("election_timeout_s") or DEFAULT_TOPOLOGY.election_timeout_s
        self._silence_ns = round(SILENCE_TIMEOUTS * timeout_s * SECOND_NS)
        self._election_ns_max = round(ELECTION_TIMEOUTS_MAX * failover_unit_s(timeout_s) * SECOND_NS)
        self._voters = _read_voters(history)
        self._leaderships = find_leaderships(history)
        self._elections = {
            (event.shard, event.term)
            for event in history.cluster_events
            if (event.f, event.type) == (CAMPAIGN, "ok") and event.value != Cause.TRANSFER
        }
        nodes = {node for voters in self._voters.values() for seen in voters for group in seen.sets for node in group}
        self._stretches = list(_split_at_faults(history, nodes))
        self._obstacles: dict[int, list[Obstacle]] = {}
        self._zone_cuts = [fault for fault in find_fault_periods(history) if fault.client_zones]
        self._overloads = [(interval, "") for interval in lag_intervals(history)]
        self._overloads += [
            (Interval(event.occurred_ns or 0, event.until_ns or event.time), event.node or "")
            for event in history.cluster_events
            if event.f in (STARVED, CONTENDED)
        ]

    def obstacles(self, shard: int | None, wait: Interval, cut_zone: str = "") -> list[Obstacle]:
        """Return the obstacles that overlap a wait, for clients that may be in a `cut_zone`.

        A request without a shard may have needed any data shard.
        """
        overloads = [(interval, node) for interval, node in self._overloads if overlap_ns(interval, wait)]
        starved = {node for _, node in overloads}
        failed = {node for one in self._stretches if overlap_ns(one.interval, wait) for node in one.failures}
        obstacles = [Obstacle(OutageCause.OVERLOAD, interval, {}) for interval, node in overloads if not node]
        for needed in self._voters.keys() - {META_SHARD} if shard is None else self._voters.keys() & {shard}:
            if needed not in self._obstacles:
                self._obstacles[needed] = self._find_obstacles(needed)
            slow = self._holding_up(needed, wait, starved, failed)
            obstacles += [
                *(
                    Obstacle(OutageCause.OVERLOAD, time, {node: SHORT_OF_CPU})
                    for time, node in overloads
                    if node in slow
                ),
                *self._obstacles[needed],
                *self._find_delays(needed, wait),
                *self._find_cuts(needed, cut_zone),
            ]
        return [obstacle for obstacle in obstacles if overlap_ns(obstacle.interval, wait)]

    def _holding_up(self, shard: int, wait: Interval, slow: set[str], failed: set[str]) -> set[str]:
        """Return the `slow` nodes that a shard waits for: its leader, or all its voters if the rest are no majority."""
        voter_sets = self._voters_at(shard, wait.start_ns)
        voters = {voter for voters in voter_sets for voter in voters}
        if not is_majority(voters - slow - failed, voter_sets):
            return slow & voters
        return slow & {leadership.node for leadership, _, term in self._terms(shard) if overlap_ns(term, wait)}

    def _find_cuts(self, shard: int, zone: str) -> Iterator[Obstacle]:
        for cut in self._zone_cuts:
            if zone in cut.client_zones:
                voters = {voter for voters in self._voters_at(shard, cut.start_ns) for voter in voters}
                beyond = dict.fromkeys((node for node in voters if (cut.target, node) in cut.cut_links), UNREACHABLE)
                yield Obstacle(OutageCause.CLIENTS_CUT_OFF, Interval(cut.start_ns, cut.end_ns), beyond)

    def _find_delays(self, shard: int, wait: Interval) -> Iterator[Obstacle]:
        """A fault explains no more of a wait than `DELAYS_ALLOWED` times its delay."""
        for stretch in self._stretches:
            if not stretch.delays or not overlap_ns(stretch.interval, wait):
                continue
            delayed = {node for fault in stretch.delays for node in fault.target.split(", ")}
            slow = self._holding_up(shard, wait, delayed, set(stretch.failures))
            for fault in stretch.delays:
                if nodes := slow & {*fault.target.split(", ")}:
                    is_disk = fault.kind == SlowDisk.name
                    start_ns = max(fault.start_ns, wait.start_ns)
                    length_ns = round(DELAYS_ALLOWED * (fault.delay_ms or UNRECORDED_DELAY_MS) * 1e6)
                    yield Obstacle(
                        OutageCause.SLOW_DISK if is_disk else OutageCause.SLOW_LINK,
                        Interval(start_ns, min(start_ns + length_ns, fault.end_ns + length_ns // DELAYS_ALLOWED)),
                        dict.fromkeys(nodes, SLOW_TO_SYNC if is_disk else BEHIND_SLOW_LINKS),
                    )

    def _find_obstacles(self, shard: int) -> list[Obstacle]:
        health = []
        obstacles = []
        for stretch in self._stretches:
            voter_sets = self._voters_at(shard, stretch.interval.start_ns)
            assessment = self._assess(shard, stretch, voter_sets)
            health.append((stretch.interval, assessment))
            if not assessment.has_majority:
                obstacles.append(Obstacle(OutageCause.NO_MAJORITY, stretch.interval, assessment.troubles))
            elif stretch.unreachable:
                obstacles += self._find_cut_clients(shard, stretch, voter_sets, assessment)
        returns_ns = [obstacle.interval.end_ns for obstacle in obstacles if obstacle.cause is OutageCause.NO_MAJORITY]
        for leadership, successor, term in self._terms(shard):
            for election in self._find_elections(shard, leadership, successor, term, health):
                start_ns, end_ns = election.interval
                obstacles += [
                    election._replace(interval=Interval(since_ns, min(end_ns, since_ns + self._election_ns_max)))
                    for since_ns in (start_ns, *returns_ns)
                    if start_ns <= since_ns < end_ns
                ]
        return obstacles

    def _assess(self, shard: int, stretch: _Stretch, voter_sets: VoterSets) -> ShardHealth:
        """During a move, the history does not say which set of voters is in force. An answer rules out a stoppage.

        Answers in the second half of the stretch do not count, because a node is back before that is recorded.
        """

        def assess(sets: VoterSets) -> ShardHealth:
            return assess_shard(sets, stretch.failures, stretch.lost_peers, CUT_OFF, stretch.isolated)

        health = assess(voter_sets)
        if health.has_majority or len(voter_sets) == 1:
            return health
        start_ns, middle_ns = stretch.interval.start_ns, sum(stretch.interval) // 2
        if any(
            (request.shard, request.type) == (shard, "ok")
            and start_ns < request.invoked_ns < request.done_ns < middle_ns
            for request in self._operations
        ):
            return max((assess([voters]) for voters in voter_sets), key=attrgetter("has_majority"))
        return health

    def _voters_at(self, shard: int, time_ns: int) -> VoterSets:
        observations = self._voters[shard]
        return observations[max(0, bisect_right(observations, time_ns, key=attrgetter("time_ns")) - 1)].sets

    def _terms(self, shard: int) -> Iterator[tuple[Leadership, Leadership | None, Interval]]:
        """Yield each leadership with the next one, and the time between their starts."""
        leaderships = self._leaderships.get(shard, [])
        for leadership, successor in zip(leaderships, [*leaderships[1:], None], strict=False):
            yield leadership, successor, Interval(leadership.time_ns, successor.time_ns if successor else self._end_ns)

    def _find_elections(
        self,
        shard: int,
        leadership: Leadership,
        successor: Leadership | None,
        term: Interval,
        health: Sequence[tuple[Interval, ShardHealth]],
    ) -> Iterator[Obstacle]:
        """Yield the periods of a term in which its leader could not lead, and the election that ended it."""
        leader = leadership.node
        losses: list[Obstacle] = []
        for interval, assessment in health:
            if not overlap_ns(interval, term) or (assessment.has_majority and leader not in assessment.troubles):
                continue
            states = {leader: assessment.troubles[leader]} if leader in assessment.troubles else assessment.troubles
            start_ns = max(interval.start_ns, term.start_ns)
            if losses and (losses[-1].interval.end_ns == start_ns or losses[-1].states.get(leader) == DOWN):
                continued = losses.pop()  # A node that was down does not lead again without an election.
                start_ns, states = continued.interval.start_ns, dict(continued.states)
            loss = Interval(start_ns, min(interval.end_ns, term.end_ns))
            losses.append(Obstacle(OutageCause.ELECTION, loss, states))
        if successor is not None:
            last = Obstacle(OutageCause.ELECTION, Interval(term.end_ns - self._silence_ns, term.end_ns), {})
            if losses and (losses[-1].interval.end_ns >= last.interval.start_ns or DOWN in losses[-1].states.values()):
                last = losses.pop()
            if last.states or (shard, successor.term) in self._elections:
                interval = Interval(last.interval.start_ns, term.end_ns)
                yield Obstacle(last.cause, interval, last.states or {leader: REPLACED}, successor.node)
        yield from losses

    def _find_cut_clients(
        self, shard: int, stretch: _Stretch, voter_sets: VoterSets, health: ShardHealth
    ) -> Iterator[Obstacle]:
        voters = {voter for voters in voter_sets for voter in voters}
        if voters <= stretch.unreachable:
            states = dict.fromkeys(voters, HELD_BACK if stretch.is_held else UNREACHABLE)
            yield Obstacle(OutageCause.CLIENTS_CUT_OFF, stretch.interval, states)
            return
        for leadership, _, term in self._terms(shard):
            if leadership.node in stretch.unreachable - health.troubles.keys() and overlap_ns(term, stretch.interval):
                start_ns, end_ns = stretch.interval
                interval = Interval(max(start_ns, term.start_ns), min(end_ns, term.end_ns))
                yield Obstacle(OutageCause.CLIENTS_CUT_OFF, interval, {leadership.node: UNREACHABLE})


def overlap_ns(interval: Interval, other: Interval) -> int:
    return max(0, min(interval.end_ns, other.end_ns) - max(interval.start_ns, other.start_ns))


def _read_voters(history: History) -> dict[int, list[_Voters]]:
    """Return the observations of each shard's voters, in order."""
    voters: defaultdict[int, list[_Voters]] = defaultdict(list)
    for shard, nodes in history.header.cluster.get("replicas", {}).items():
        voters[int(shard)].append(_Voters(0, [nodes]))
    for event in history.cluster_events:
        if event.voters and event.shard is not None:
            voters[event.shard].append(_Voters(event.time, event.voters))
    return dict(voters)


def _split_at_faults(history: History, nodes: set[str]) -> Iterator[_Stretch]:
    """Yield, in order, the stretches in which a fault was in force. A move of replicas also ends a stretch."""
    faults = [(fault, _in_force(fault, history.end_ns)) for fault in find_fault_periods(history) if fault.step.effects]
    faults += _read_broken_links(history)
    holds = [
        Interval(fault.start_ns, fault.injected_ns or fault.end_ns)
        for fault, _ in faults
        if fault.step.needs_idle_shards
    ]
    times_ns = {time_ns for interval in (*holds, *(interval for _, interval in faults)) for time_ns in interval}
    for observations in _read_voters(history).values():
        times_ns |= {later.time_ns for earlier, later in pairwise(observations) if earlier.sets != later.sets}
    for interval in map(Interval._make, pairwise(sorted(times_ns))):
        active = [fault for fault, in_force in faults if overlap_ns(in_force, interval)]
        is_held = any(overlap_ns(hold, interval) for hold in holds)
        if not active and not is_held:
            continue
        unreachable = {fault.target for fault in active if _cuts_all_clients_off(fault)}
        if is_held:
            unreachable = nodes
        failures = {
            node: state for fault in active if (state := _state_during(fault)) for node in fault.target.split(", ")
        }
        lost_peers = _find_lost_peers(active, nodes, failures)
        partitions = [fault for fault in active if fault.cut_links or fault.step.effects & Effect.ISOLATES]
        isolated = {node for fault in partitions for node in fault.target.split(", ")}
        delays = [fault for fault in active if fault.step.effects & Effect.DELAYS]
        yield _Stretch(interval, failures, lost_peers, isolated, frozenset(unreachable), is_held, delays)


def _read_broken_links(history: History) -> Iterator[tuple[FaultPeriod, Interval]]:
    """Yield the partitions that were only observed, such as those of a firewall."""
    events = [event for event in history.cluster_events if event.f == BROKEN_LINKS]
    for event, end_ns in zip(events, [*(later.time for later in events[1:]), history.end_ns], strict=False):
        if event.links:
            yield (
                FaultPeriod(BROKEN_LINKS, "", "", event.time, end_ns, cut_links=event.links),
                Interval(event.time, end_ns),
            )


def _in_force(fault: FaultPeriod, end_ns: int) -> Interval:
    """Some faults first hold the clients back. A node that has lost its files does not vote until it has caught up."""
    if fault.step.needs_idle_shards:
        return Interval(fault.injected_ns or fault.end_ns, fault.end_ns)
    has_lost_files = fault.step.effects & Effect.DAMAGES_FILES and fault.step.undo_step
    return Interval(fault.start_ns, (fault.recovered_ns or end_ns) if has_lost_files else fault.end_ns)


def _cuts_all_clients_off(fault: FaultPeriod) -> bool:
    return fault.note == CLOSED_PORT_NOTE or bool(fault.step.effects & Effect.CUTS_CLIENTS and not fault.client_zones)


def _state_during(fault: FaultPeriod) -> str:
    """Return the state in which a fault leaves its node, or "" if the node still works, as far as is known."""
    if fault.note == CLOSED_PORT_NOTE:
        return ""
    effects = fault.step.effects
    if effects & Effect.KILLS:
        return DOWN
    if effects & Effect.BLOCKS_WRITES:
        return UNWRITABLE
    if effects & Effect.FREEZES:
        return UNRESPONSIVE if fault.step is SILENT else PAUSED
    return RESTARTING if effects & Effect.STOPS_CLEANLY else ""


def _find_lost_peers(
    faults: Sequence[FaultPeriod], nodes: set[str], failures: Mapping[str, str]
) -> dict[str, set[str]]:
    """Raft needs both directions of a link, so a cut in either breaks it."""
    lost_peers = {node: set(failures) for node in nodes - failures.keys()}
    for fault in faults:
        links = fault.cut_links
        if not links and fault.step.effects & Effect.ISOLATES:
            links = [(fault.target, peer) for peer in nodes - {fault.target}]
        for source, destination in links:
            if source in lost_peers and destination in lost_peers:
                lost_peers[source].add(destination)
                lost_peers[destination].add(source)
    return lost_peers
