"""The settings of a run, and the sweeps that they give. A sweep varies one setting and becomes one chart.

The grid is the report's table of key operations, whose rows the JSON calls `cells`. A topic is one question of the
report, such as what a slow disk costs, and has one or two sweeps. The topic "combined" is the exception to
varying one setting: it applies the settings that the user gave together.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from itertools import product, starmap
from typing import Any

from tenfold.bench.harness.cluster import VALUE_BYTES
from tenfold.bench.harness.text import format_replicas
from tenfold.bench.studies.replication.cases import READS, Case, Followers, Setup, Work
from tenfold.cluster.formats.counts import format_count

GRID_CALLERS = (1, 64)
GRID_BATCH = 100
MANY_CALLERS = 64
SWEPT_TOPICS = ("replicas", "rtt", "zones", "followers", "fsync", "reads", "batches", "values")
"""The topics that have sweeps, in the order of the report."""
SELECTABLE_TOPICS = (*SWEPT_TOPICS, "recovery", "bandwidth")
HEADLINE_TOPICS = ("replicas", "rtt", "followers")
"""The questions that a report answers first, and the only ones of a quick run."""
COMBINED_TOPIC = "combined"
COMBINED_LINES_MAX = 8
"""A chart has this many colours."""


class Metric(Enum):
    """What a sweep shows: the median latency, its 99th percentile, or operations per second."""

    P50 = auto()
    P99 = auto()
    THROUGHPUT = auto()


@dataclass(frozen=True, slots=True)
class Sweep:
    """The cases of one chart. `lines` maps each line's label to its cases, one for each tick of the horizontal axis."""

    title: str
    ticks: Sequence[str]
    lines: Mapping[str, Sequence[Case]]
    metric: Metric = Metric.P50
    positions: Sequence[float] = ()
    """The places of the ticks on a linear axis. Without them, the ticks are evenly spaced."""
    minimums: Mapping[str, Sequence[Case]] = field(default_factory=dict)
    """Lines that show the theoretical minimum of their cases. These need no measurement."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The values of each setting, in ascending order, and the time spent on a case.

    `replicas` contains BASE_REPLICAS, `writes` is not empty, and both lists of delays start with 0.
    """

    writes: tuple[Work, ...]
    reads: tuple[Work, ...]
    replicas: tuple[int, ...]
    rtts_ms: tuple[float, ...]
    fsyncs_ms: tuple[float, ...]
    batches: tuple[int, ...]
    value_sizes: tuple[int, ...]
    callers: tuple[int, ...]
    rounds: int
    seconds: float
    only: tuple[str, ...] = ()
    """If not empty, only these of `SELECTABLE_TOPICS` are measured, without the grid."""
    is_quick: bool = False
    combined_options: tuple[str, ...] = ()
    """The options that the user gave, such as "--rtt", which are also measured together."""

    def includes(self, topic: str) -> bool:
        return not self.only or topic in self.only

    @property
    def zone_layouts(self) -> dict[str, Setup]:
        """Three placements of the followers. It is empty if no round trip is added.

        Far is the longest round trip, and near is the second longest.
        """
        if len(self.rtts_ms) < 2:
            return {}
        near_ms, far_ms = self.rtts_ms[-2:]
        return {
            "both near": Setup(rtt_ms=near_ms),
            "one near, one far": Setup(rtt_ms=near_ms, far_rtt_ms=far_ms),
            "both far": Setup(rtt_ms=far_ms),
        }

    def counted_cases(self) -> list[Case]:
        """Return the cases whose messages, bytes and fsyncs are counted."""
        return [Case(Work.PUT, Setup(replicas), callers) for callers in GRID_CALLERS for replicas in self.replicas]

    def grid(self) -> list[Case]:
        """Return the cases of the report's `cells`: keys by replication factor, operation and number of callers."""
        if self.only:
            return []
        cases: list[Case] = []
        for setup in map(Setup, self.replicas):
            cases += [Case(Work.PUT, setup, callers) for callers in self.callers]
            cases += [Case(Work.PUT, setup, callers, batch=GRID_BATCH) for callers in GRID_CALLERS]
            cases += [Case(work, setup, callers) for work in self.reads for callers in GRID_CALLERS]
        return cases

    def sweeps(self) -> dict[str, list[Sweep]]:
        """Return the sweeps of each topic. A topic whose setting has nothing to vary is left out."""
        topics = {
            "replicas": _sweep_replicas(self),
            "rtt": _sweep_rtts(self),
            "zones": _sweep_zones(self),
            "followers": _sweep_followers(self),
            "fsync": _sweep_fsyncs(self),
            "reads": _sweep_reads(self),
            "batches": _sweep_batches(self),
            "values": _sweep_values(self),
        }
        included = {topic: topics[topic] for topic in SWEPT_TOPICS if self.includes(topic)}
        varied = {topic: sweeps for topic, sweeps in included.items() if len(sweeps[0].ticks) > 1 and sweeps[0].lines}
        combined = _sweep_combination(self)
        return {COMBINED_TOPIC: [combined], **varied} if combined else varied

    def cases(self) -> list[Case]:
        """Return every case that the report needs, once."""
        lines = [line for sweeps in self.sweeps().values() for sweep in sweeps for line in sweep.lines.values()]
        cases = [*self.grid(), *(case for line in lines for case in line)]
        return [case for case in dict.fromkeys(cases) if case.is_possible]


def format_callers(callers: int) -> str:
    return format_count(callers, "caller")


def format_size(size_bytes: int) -> str:
    return f"{size_bytes // 1024} KiB" if size_bytes % 1024 == 0 else f"{size_bytes:,} bytes"


def _build_lines[Line, Tick](
    lines: Mapping[str, Line], ticks: Sequence[Tick], build_case: Callable[[Line, Tick], Case]
) -> dict[str, list[Case]]:
    """Return, by label, the cases that `build_case` makes of each line's value and every tick."""
    return {label: [build_case(line, tick) for tick in ticks] for label, line in lines.items()}


def _lines_by_work(works: Sequence[Work], setups: Sequence[Setup]) -> dict[str, list[Case]]:
    """Return one line for each kind of request, with a case for each setup."""
    return _build_lines({work.value: work for work in works}, setups, Case)


def _setups_by_replicas(plan: Plan) -> dict[str, Setup]:
    """Return a fault-free setup for each replication factor, by its label, such as "3 replicas"."""
    return {format_replicas(replicas): Setup(replicas) for replicas in plan.replicas}


def _minimum_line(setups: Sequence[Setup]) -> dict[str, list[Case]]:
    """Return the `Sweep.minimums` for a put in each of these setups."""
    return {"theoretical minimum": [Case(Work.PUT, setup) for setup in setups]}


def _list_combined_settings(plan: Plan) -> dict[str, Sequence[float]]:
    """Return, by the field of `Setup`, the values of each cluster setting that the user changed from its baseline."""
    settings: dict[str, tuple[str, Sequence[float]]] = {
        "--replicas": ("replicas", plan.replicas),
        "--rtt": ("rtt_ms", plan.rtts_ms),
        "--fsync": ("fsync_ms", plan.fsyncs_ms),
    }
    given = (setting for option, setting in settings.items() if option in plan.combined_options)
    return {name: values for name, values in given if len(values) > 1}


def _list_combined_requests(plan: Plan) -> dict[str, Case]:
    """Return, by label, the requests that the user named by options other than `--service`."""
    requests = {
        "--consistency": {work.value: Case(work) for work in plan.reads},
        "--batch": {f"batch of {size:,}": Case(Work.PUT, batch=size) for size in plan.batches if size > 1},
        "--value-size": {
            f"put of {format_size(size)}": Case(Work.PUT, value_bytes=size)
            for size in plan.value_sizes
            if size != VALUE_BYTES
        },
    }
    given = (cases for option, cases in requests.items() if option in plan.combined_options)
    return {label: case for cases in given for label, case in cases.items()}


def _describe_setting(name: str, value: float) -> str:
    if name == "replicas":
        return format_replicas(int(value))
    return f"{value:g} ms round trip" if name == "rtt_ms" else f"{value:g} ms added per fsync"


def _sweep_combination(plan: Plan) -> Sweep | None:
    """Return the latency with the user's settings applied together, or None if another sweep already shows that.

    The first cluster setting is the horizontal axis. Each request has a line for every combination of the other
    settings, or only for their highest values if that would be too many lines. The highest values come first.
    """
    settings, requests = _list_combined_settings(plan), _list_combined_requests(plan)
    if not settings or (len(settings) == 1 and not requests):
        return None
    if "--service" in plan.combined_options:
        requests |= {work.value: Case(work) for work in plan.writes}
    requests = requests or {Work.PUT.value: Case(Work.PUT)}
    axis, *others = settings
    combinations = list(product(*(reversed(settings[name]) for name in others)))
    if len(combinations) * len(requests) > COMBINED_LINES_MAX:
        combinations = combinations[:1]
    lines = {}
    for values, (request, case) in product(combinations, requests.items()):
        fixed: dict[str, Any] = dict(zip(others, values, strict=True))
        label = ", ".join([request, *starmap(_describe_setting, fixed.items())])
        ticks: list[dict[str, Any]] = [{axis: value} for value in settings[axis]]
        lines[label] = [replace(case, setup=Setup(**fixed, **tick)) for tick in ticks]
    labels = [_describe_setting(axis, value) for value in settings[axis]]
    return Sweep("Median latency with your settings together", labels, lines, positions=settings[axis])


def _sweep_replicas(plan: Plan) -> list[Sweep]:
    """Return the latency of each kind of write by replication factor, and the throughput of puts by callers."""
    setups = _setups_by_replicas(plan)
    latencies = _lines_by_work(plan.writes, list(setups.values()))
    throughputs = _build_lines(setups, plan.callers, lambda setup, callers: Case(Work.PUT, setup, callers))
    latency = Sweep("Median latency of one caller", list(setups), latencies, minimums=_minimum_line([*setups.values()]))
    throughput = Sweep("Puts per second", list(map(format_callers, plan.callers)), throughputs, Metric.THROUGHPUT)
    return [latency] if plan.is_quick else [latency, throughput]


def _sweep_delays(title: str, works: Sequence[Work], setups: Mapping[float, Setup]) -> Sweep:
    """Return the latency of `works` on a linear axis of delays. `setups` maps each delay in milliseconds to a setup."""
    ticks = [f"{delay_ms:g} ms" for delay_ms in setups]
    lines = _lines_by_work(works, list(setups.values()))
    minimums = _minimum_line(list(setups.values()))
    if any(setup.fsync_ms for setup in setups.values()) and any(work.fsyncs == 2 for work in works):
        # All kinds of write with two fsyncs have the same minimum, so an insert stands for them.
        minimums["minimum with two fsyncs"] = [Case(Work.INSERT, setup) for setup in setups.values()]
    if any(setup.rtt_ms for setup in setups.values()) and Work.LOCK in works:
        minimums["minimum with two commits"] = [Case(Work.LOCK, setup) for setup in setups.values()]
    return Sweep(title, ticks, lines, positions=list(setups), minimums=minimums)


def _sweep_rtts(plan: Plan) -> list[Sweep]:
    """Return the latency by round trip: once for each kind of write, and once for each replication factor."""
    setups = {rtt_ms: Setup(rtt_ms=rtt_ms) for rtt_ms in plan.rtts_ms}
    by_service = _sweep_delays("Median latency by the round trip between nodes", plan.writes, setups)
    if plan.is_quick:
        return [by_service]
    lines = _build_lines(
        _setups_by_replicas(plan), plan.rtts_ms, lambda setup, rtt_ms: Case(Work.PUT, replace(setup, rtt_ms=rtt_ms))
    )
    return [by_service, replace(by_service, title="The same for a put, by replication factor", lines=lines)]


def _sweep_fsyncs(plan: Plan) -> list[Sweep]:
    """Return the latency of each kind of write by the delay of an fsync."""
    setups = {fsync_ms: Setup(fsync_ms=fsync_ms) for fsync_ms in plan.fsyncs_ms}
    return [_sweep_delays("Median latency by the time added to each fsync", plan.writes, setups)]


def _sweep_reads(plan: Plan) -> list[Sweep]:
    """Return the latency of each read consistency level by round trip."""
    setups = [Setup(rtt_ms=rtt_ms) for rtt_ms in plan.rtts_ms]
    ticks = [f"{rtt_ms:g} ms" for rtt_ms in plan.rtts_ms]
    minimums = {"one round trip": [Case(READS["linearizable"], setup) for setup in setups]}
    title = "Median latency by the round trip between nodes"
    return [Sweep(title, ticks, _lines_by_work(plan.reads, setups), positions=plan.rtts_ms, minimums=minimums)]


def _sweep_zones(plan: Plan) -> list[Sweep]:
    """Return the latency of each kind of write with none, one and both of the followers far away."""
    setups = list(plan.zone_layouts.values())
    title = "Median latency by where the two followers are"
    lines = _lines_by_work(plan.writes, setups)
    return [Sweep(title, list(plan.zone_layouts), lines, minimums=_minimum_line(setups))]


def _sweep_followers(plan: Plan) -> list[Sweep]:
    """Return the latency of each kind of write with healthy, slow and dead followers."""
    conditions = [followers for followers in Followers if not (plan.is_quick and followers is Followers.ONE_DEAD)]
    lines = _lines_by_work(plan.writes, [Setup(followers=followers) for followers in conditions])
    return [Sweep("Median latency by the condition of the two followers", list(map(str, conditions)), lines)]


def _sweep_batches(plan: Plan) -> list[Sweep]:
    """Return one caller's throughput by batch size, for each replication factor."""
    lines = _build_lines(_setups_by_replicas(plan), plan.batches, lambda setup, size: Case(Work.PUT, setup, batch=size))
    ticks = [f"{size:,}" for size in plan.batches]
    return [Sweep("Puts per second of one caller, by batch size", ticks, lines, Metric.THROUGHPUT)]


def _sweep_values(plan: Plan) -> list[Sweep]:
    """Return the latency of a put by value size, for each replication factor."""
    setups = _setups_by_replicas(plan)
    lines = _build_lines(setups, plan.value_sizes, lambda setup, size: Case(Work.PUT, setup, value_bytes=size))
    return [Sweep("Median latency of a put, by value size", list(map(format_size, plan.value_sizes)), lines)]
