"""Turns the silences of a history into outages, each with its cause.

A silence is explained by the obstacles of its shard, which `outage_evidence.py` finds, if they cover nearly all of it.
A fault that merely coincides with it is mentioned, but is not its cause.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from tenfold.chaos.base.outage import Outage, OutageCause, describe_effect, name_shards, name_some
from tenfold.chaos.base.outage_meter import Silence
from tenfold.chaos.base.report.clock import shown_s
from tenfold.chaos.base.report.markup import format_duration
from tenfold.chaos.selftest.checkers.excuses import SECOND_NS
from tenfold.chaos.selftest.checkers.fault_reach import FaultReach
from tenfold.chaos.selftest.checkers.leaders import Interval, clip_intervals, covered_ms
from tenfold.chaos.selftest.checkers.outage_evidence import HELD_BACK, REPLACED, Obstacle, OutageEvidence, overlap_ns
from tenfold.chaos.selftest.checkers.outages import LONG_OUTAGE_MS, SHORT_OUTAGE_MS, measure_silences
from tenfold.chaos.selftest.history import History
from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.grouping import group_by_key

CATCH_UP_NS = 2 * SECOND_NS
"""After it has lost its leader, a client may need this long to give up its attempt, and to find the next one."""
UNPLACED_CATCH_UP_NS = SECOND_NS // 2
"""Requests that name no shard may have waited for something else, such as a Postgres failover, so they get less."""
EXPLAINED_SHARE_MIN = 0.75
OVERLOADED_SHARE_MIN = 0.5
"""Starvation is sampled, and short spells are not recorded. As for `cluster-available`, half of the time suffices."""
MAIN_SHARE_MIN = 0.25
LEADERLESS = (OutageCause.NO_MAJORITY, OutageCause.ELECTION)
STOPPAGES = (*LEADERLESS, OutageCause.CLIENTS_CUT_OFF)


def explain_outages(history: History, name_workload: Callable[[str], str] = str) -> list[Outage]:
    """Return the outages in order. Call this within `counting_from`. `name_workload` translates a stored name."""
    explainer = Explainer(history, name_workload)
    outages = (one for zone, silences in measure_silences(history).items() for one in explainer.explain(silences, zone))
    return sorted(outages, key=lambda outage: outage.start_s)


class Explainer:
    """Explains silences from the faults and the observations of a history. It does not read the requests."""

    def __init__(self, history: History, name_workload: Callable[[str], str] = str) -> None:
        self._evidence = OutageEvidence(history)
        self._reach = FaultReach(history)
        self._name_workload = name_workload

    def explain(self, silences: Iterable[Silence], zone: str = "") -> list[Outage]:
        """Return the silences that are outages. With a `zone`, they are those of the clients cut off there."""
        outages = []
        for silence, obstacles in self._match(silences, zone):
            shard, wait = _locate(silence)
            cause = _choose_cause(obstacles, wait, UNPLACED_CATCH_UP_NS if shard is None else CATCH_UP_NS, zone)
            own = [obstacle for obstacle in obstacles if obstacle.cause is cause]
            if silence.length_ns < LONG_OUTAGE_MS * 1e6 and not (cause in LEADERLESS and _is_due_to_fault(own)):
                continue
            reason = _give_reason(cause, own) if own else self._describe_circumstances(shard, wait, obstacles)
            name = self._name_workload(str(silence.part)) if shard is None and silence.part else "the service"
            subject = name if shard is None else name_shards([shard])
            outages.append(
                Outage(
                    start_s=round(shown_s(silence.start_ns), 6),
                    duration_s=round(silence.length_ns / SECOND_NS, 6),
                    shards=[] if shard is None else [shard],
                    nodes=list(_states(own)),
                    cause=cause,
                    description=_describe(cause, subject, wait, own, reason, zone),
                    reason=reason,
                    zone=zone,
                )
            )
        return outages

    def _match(self, silences: Iterable[Silence], zone: str) -> Iterator[tuple[Silence, list[Obstacle]]]:
        """Yield the silences that may be outages, with their obstacles.

        A new leader is seen some time after it has begun to answer. An election therefore explains only the silence
        that it overlaps most.
        """
        candidates = (silence for silence in silences if silence.length_ns >= SHORT_OUTAGE_MS * 1e6)
        obstacles = {silence: self._evidence.obstacles(*_locate(silence), zone) for silence in candidates}
        elections = group_by_key(
            ((silence.part, one.interval), (overlap_ns(one.interval, _locate(silence)[1]), silence))
            for silence, own in obstacles.items()
            for one in own
            if one.cause is OutageCause.ELECTION
        )
        explained = {(max(overlaps)[1], interval) for (_, interval), overlaps in elections.items()}
        for silence, own in obstacles.items():
            kept = [one for one in own if one.cause is not OutageCause.ELECTION or (silence, one.interval) in explained]
            yield silence, kept

    def _describe_circumstances(self, shard: int | None, wait: Interval, obstacles: Sequence[Obstacle]) -> str:
        """Say what the history shows of the time of an unexplained outage."""
        if of_faults := [obstacle for obstacle in obstacles if obstacle.cause is not OutageCause.OVERLOAD]:
            explained = format_duration(_share(of_faults, wait) * (wait.end_ns - wait.start_ns) / SECOND_NS)
            return f"; only {explained} of that is explained, when {_describe_states(of_faults)}"
        if labels := list(dict.fromkeys(fault.label for fault in self._reach.faults_touching(shard, *wait))):
            return f"; the cause is unknown, and it was during or just after {name_some(labels)}"
        return "; no fault explains it"


def _locate(silence: Silence) -> tuple[int | None, Interval]:
    """Return the shard, if the silence is that of one, and the time."""
    return silence.part if isinstance(silence.part, int) else None, Interval(silence.start_ns, silence.end_ns)


def _share(obstacles: Iterable[Obstacle], wait: Interval, catch_up_ns: int = 0) -> float:
    """Return how much of a wait the obstacles cover, if each stoppage lasts `catch_up_ns` longer."""
    intervals = (
        Interval(one.interval.start_ns, one.interval.end_ns + (catch_up_ns if one.cause in STOPPAGES else 0))
        for one in obstacles
    )
    return 1e6 * covered_ms(clip_intervals(intervals, *wait)) / (wait.end_ns - wait.start_ns)


def _choose_cause(obstacles: Sequence[Obstacle], wait: Interval, catch_up_ns: int, zone: str) -> OutageCause:
    """Return the first cause that covers `MAIN_SHARE_MIN` of the wait, or else the one that covers most.

    A cause comes before its consequences. No election can be won without a majority, none helps clients that are cut
    off with their zone, and a leader that is replaced without a fault may have been slow or starved.
    """
    by_cause = group_by_key((obstacle.cause, obstacle) for obstacle in obstacles)
    shares = {cause: _share(by_cause[cause], wait) for cause in OutageCause if cause in by_cause}
    is_overloaded = shares.get(OutageCause.OVERLOAD, 0) >= OVERLOADED_SHARE_MIN
    if _share(obstacles, wait, catch_up_ns) < EXPLAINED_SHARE_MIN and not is_overloaded:
        return OutageCause.UNEXPLAINED
    if zone and OutageCause.CLIENTS_CUT_OFF in shares:
        return OutageCause.CLIENTS_CUT_OFF
    ranked = sorted(shares, key=lambda cause: cause is OutageCause.ELECTION and not _is_due_to_fault(by_cause[cause]))
    main = (cause for cause in ranked if shares[cause] >= MAIN_SHARE_MIN)
    return next(main, max(shares, key=shares.__getitem__))


def _is_due_to_fault(obstacles: Iterable[Obstacle]) -> bool:
    return any(state != REPLACED for obstacle in obstacles for state in obstacle.states.values())


def _give_reason(cause: OutageCause, obstacles: Sequence[Obstacle]) -> str:
    states = _states(obstacles)
    if cause is OutageCause.OVERLOAD:
        return ", because the host was busy"
    if cause is OutageCause.CLIENTS_CUT_OFF:
        if HELD_BACK in states.values():
            return ", because the next fault needed idle shards"
        return f", because they were cut off from {join_names(list(states))}"
    if not _is_due_to_fault(obstacles):
        return ", although the old one had no fault"
    return f", because {_describe_states(obstacles)}"


def _describe(
    cause: OutageCause, subject: str, wait: Interval, obstacles: Sequence[Obstacle], reason: str, zone: str
) -> str:
    """Name the winner of an election, and say so if the requests still waited for long after a stoppage had ended."""
    if cause is OutageCause.ELECTION:
        winners = _in_order({obstacle.successor for obstacle in obstacles} - {""})
        reason += f"; {_with_verb(winners)} elected" if winners else "; no other leader was elected meanwhile"
    length_s = (wait.end_ns - wait.start_ns) / SECOND_NS
    resume_s = (wait.end_ns - max(one.interval.end_ns for one in obstacles)) / SECOND_NS if cause in STOPPAGES else 0
    length = format_duration(length_s)
    if resume_s >= 1 and 2 * resume_s < length_s:
        length += f" (including {format_duration(resume_s)} to resume)"
    elif resume_s >= 1:
        length, reason = format_duration(length_s - resume_s), f"{reason}, but requests waited {length}"
    return describe_effect(cause, subject, length, zone) + reason


def _states(obstacles: Sequence[Obstacle]) -> dict[str, str]:
    """Return the first state of each node to blame. Leaders that had no fault count only if there is no other."""
    states: dict[str, str] = {}
    for obstacle in sorted(obstacles, key=lambda obstacle: obstacle.interval, reverse=True):
        states |= {node: state for node, state in obstacle.states.items() if state != REPLACED}
    states = states or {node: REPLACED for obstacle in obstacles for node in obstacle.states}
    return {node: states[node] for node in _in_order(states)}


def _describe_states(obstacles: Sequence[Obstacle]) -> str:
    """Return a clause such as `n1 and n2 were down and n3 was cut off`."""
    by_state = group_by_key((state, node) for node, state in _states(obstacles).items())
    return join_names([f"{_with_verb(nodes)} {state}" for state, nodes in by_state.items()])


def _with_verb(nodes: Sequence[str]) -> str:
    return f"{join_names(nodes)} {'was' if len(nodes) == 1 else 'were'}"


def _in_order(nodes: Iterable[str]) -> list[str]:
    """Sort n2 before n10."""
    return sorted(nodes, key=lambda node: (len(node), node))
