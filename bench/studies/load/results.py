"""The results of a run as JSON, as sentences, and as the rows of tables."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import groupby
from operator import attrgetter
from statistics import fmean

import msgspec

from tenfold.bench.harness.drivers.workloads import Load
from tenfold.bench.harness.host import describe_busy_host
from tenfold.bench.harness.report import QUICK_CAUTION
from tenfold.bench.harness.text import format_ms
from tenfold.bench.studies.load.advice import advise
from tenfold.bench.studies.load.capacity import Capacity, Comparison, Sizing, compare, format_rate, size_clusters
from tenfold.bench.studies.load.costs import median_costs
from tenfold.bench.studies.load.curve import SATURATED_FACTOR, Curve, Setup, Step
from tenfold.bench.studies.load.limits import find_limit
from tenfold.bench.studies.load.plot import CapacityChart
from tenfold.bench.studies.load.spread import advise_spreading, find_few_shards
from tenfold.bench.studies.load.zones import TOLERANCE_MS, TOLERANCE_SHARE, Placement, ZoneLatency
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.topology import RoundTrip

OVERLOAD_SHARE_MIN = 0.8
"""At twice its peak, a cluster should still serve this share of it."""
STEP_COLUMNS = ("offered/s", "served/s", "p50", "p99", "failed", "generator", "node", "host", "fsync")
STEP_LEGEND = (
    "The last four columns are the share of the time in which the busiest generator and node ran, the host's cores "
    "were busy, and a node synced its log."
)
CAPACITY_COLUMNS = ("nodes", "replicas", "peak/s", "range", "ideal", "limit", "p50", "p99", "CPU", "leader", "follower")
COMMON_RATE_SHARE = 0.5
"""Latencies are compared at up to this share of the lowest peak, where few requests queue."""


def format_peak(capacity: Capacity) -> str:
    return ("≥ " if capacity.is_lower_bound else "") + format_rate(capacity.curve.peak_per_s)


def format_step(step: Step) -> list[str]:
    """Return the cells of a step, in the order of STEP_COLUMNS."""
    shares = step.utilization.to_document()
    return [
        format_rate(step.offered_per_s),
        format_rate(step.served_per_s),
        *(format_ms(latency_ms) if step.has_latencies else "-" for latency_ms in (step.p50_ms, step.p99_ms)),
        f"{sum(step.failures.values()):,}",
        *(f"{shares[name]:.0%}" for name in ("generator_cpu", "node_cpu", "host_cpu", "disk")),
    ]


def format_zone_latency(latency: ZoneLatency) -> str:
    """Return the median with its minimum, such as "12.4 ms (10)", and an asterisk if it is beyond the tolerance."""
    mark = "" if latency.is_within else " *"
    return f"{format_ms(latency.measured.median)} ({latency.minimum_ms:g}){mark}"


def group_by_zone(placement: Placement) -> dict[str, list[ZoneLatency]]:
    """Return the latencies of each client zone, in the order of REQUESTS."""
    return {zone: list(latencies) for zone, latencies in groupby(placement.latencies, attrgetter("zone"))}


def has_collapsed(curve: Curve) -> bool:
    return curve.overload_share is not None and curve.overload_share < OVERLOAD_SHARE_MIN


def _describe_overload(curve: Curve, step: Step) -> str:
    """Return what a step beyond the peak served. If that exceeds the peak, it shows only that the speed varied."""
    offered = f"Offered {format_rate(step.offered_per_s)} a second"
    if step.served_per_s > SATURATED_FACTOR * curve.peak.high:
        return (
            f"{offered}, it served {format_rate(step.served_per_s)}, which is more than in any round. Its speed varied "
            "during the run, so the peak is uncertain."
        )
    if step.served_per_s > curve.peak_per_s:
        return f"{offered}, it still serves its peak."
    return f"{offered}, it serves {'only ' if has_collapsed(curve) else ''}{curve.overload_share:.0%} of its peak."


@dataclass(frozen=True)
class Results:
    """`workload` is the load in words. `load` has its settings, and is None for a workload file."""

    workload: str
    load: Load | None
    curves: Sequence[Curve]
    placements: Sequence[Placement] = ()
    target_per_s: float | None = None
    options: Mapping[str, str | None] = field(default_factory=dict)
    """What the user has passed to the command."""
    is_quick: bool = False

    @cached_property
    def capacities(self) -> list[Capacity]:
        logged_share = self.load.logged_share if self.load else 1.0
        return [
            Capacity(curve, find_limit(curve, is_built_in=self.load is not None), logged_share) for curve in self.curves
        ]

    @cached_property
    def comparisons(self) -> list[Comparison]:
        return compare(self.capacities)

    @property
    def sizings(self) -> list[Sizing]:
        return size_clusters(self.capacities, self.target_per_s) if self.target_per_s else []

    @property
    def conditions(self) -> str:
        """The workload, the clients and the size of the nodes, in sentences."""
        setup = self.curves[0].setup
        clients = f", from {format_count(setup.clients, 'separate client')}" if setup.clients else ""
        if setup.clients_per_node:
            clients = f", from {format_count(setup.clients_per_node, 'separate client')} for each node"
        share = f" Each node has {100 * setup.node_cpu:g}% of a core." if setup.node_cpu else ""
        distances = ", ".join(f"{trip.zone} to {trip.other} {trip.ms:g} ms" for trip in self.round_trips)
        return f"Workload: {self.workload}{clients}.{share}" + (f" Round trips: {distances}." if distances else "")

    @property
    def round_trips(self) -> Sequence[RoundTrip]:
        """They are the same in all clusters of a run."""
        return self.placements[0].round_trips if self.placements else ()

    @property
    def charts(self) -> list[CapacityChart]:
        return [CapacityChart.of(comparison, self.conditions) for comparison in self.comparisons]

    @property
    def has_curves(self) -> bool:
        """Whether several rates were offered, which `--peak-only` prevents."""
        return any(len(curve.steps) > 1 for curve in self.curves)

    @cached_property
    def common_rate(self) -> float:
        """The rate at which latencies are compared. All curves have begun with the same rate, so there is one."""
        shared = set.intersection(*({step.offered_per_s for step in curve.steps} for curve in self.curves))
        highest = COMMON_RATE_SHARE * min(curve.peak_per_s for curve in self.curves)
        return max((rate for rate in shared if rate <= highest), default=min(shared))

    def list_answers(self) -> list[str]:
        """Return the run's conclusions, the most specific first."""
        answers = [sizing.summary for sizing in self.sizings]
        answers += [f"{group.title}: {group.conclusion}." for group in self.comparisons if group.conclusion]
        largest = max(self.capacities, key=lambda member: member.curve.setup.nodes)
        caution = QUICK_CAUTION if self.is_quick else ""
        return list(filter(None, [self.warn_about_host(), *answers, self._explain_spread(largest), caution]))

    def _explain_spread(self, capacity: Capacity) -> str:
        """Return whether the load was in few shards or had a hot one, and what would spread it. Otherwise return ""."""
        nodes, shards = capacity.curve.setup.nodes, len(capacity.curve.shards)
        spread = find_few_shards(capacity.curve)
        sentences = [spread.describe(nodes) if spread else "", capacity.explain_hot_shard()]
        if capacity.hot_shard or (spread and spread.used_shards < shards):
            sentences.append(advise_spreading(self.load, shards))
        if spread and shards < nodes:
            sentences.append(f"Every node can lead a shard only in a cluster with at least --shards {nodes}.")
        return " ".join(filter(None, sentences))

    def warn_about_host(self) -> str:
        """A node that shares its core does less in the same CPU time, so even small nodes need a quiet host."""
        share = fmean(step.utilization.other_programs for curve in self.curves for step in curve.peak_steps)
        return "" if self.curves[0].setup.is_remote else describe_busy_host(share)

    def advise(self) -> str:
        """Return a warning about lower bounds, and on a second line a better command. Without any, return ""."""
        bounded = next((member for member in self.capacities if member.limit.is_outside_cluster), None)
        if bounded is None:
            return ""
        advice = advise(bounded.curve, bounded.limit.resource, self.curves, self.options)
        return f"A peak with ≥ is a lower bound, because the cluster was not its limit. {advice}"

    def format_capacities(self, comparison: Comparison) -> list[list[str]]:
        """Return a row for each cluster, in the order of CAPACITY_COLUMNS."""
        rows = []
        for member in comparison.members:
            curve, ideal_per_s = member.curve, comparison.ideal_per_s(member)
            _, _, p50, p99, *_ = format_step(
                next(step for step in curve.steps if step.offered_per_s == self.common_rate)
            )
            costs_us = (curve.cpu_us_per_request, *(median_costs(curve.probes) or (None, None)))
            rows.append(
                [
                    str(curve.setup.nodes),
                    str(curve.setup.replicas),
                    format_peak(member),
                    f"{format_rate(curve.peak.low)}-{format_rate(curve.peak.high)}",
                    format_rate(ideal_per_s) if ideal_per_s else "-",
                    member.limit.resource.value,
                    p50,
                    p99,
                    *(f"{cost_us:,.0f} µs" if cost_us else "-" for cost_us in costs_us),
                ]
            )
        return rows

    def describe_columns(self) -> str:
        pauses = ", and include the pauses of the CPU limit" if self.curves[0].setup.node_cpu else ""
        return (
            "A peak is the median of its rounds. The ideal grows with the nodes, and charges a write to every replica "
            f"alike. All latencies are at {format_rate(self.common_rate)} requests a second{pauses}. CPU is what a "
            "request costs all nodes at the peak. The last two columns are what a single request, outside any batch, "
            "costs its leader and each follower."
        )

    def describe(self, capacity: Capacity) -> str:
        """Return where a curve saturates, why, and what happens beyond that."""
        curve = capacity.curve
        if not curve.peak_per_s:
            return f"No request was served. {capacity.limit.explanation}"
        verb = "Serves at least" if capacity.is_lower_bound else "Saturates at"
        sentences = [f"{verb} {format_rate(curve.peak_per_s)} requests a second.", capacity.limit.explanation]
        if curve.overloaded:
            sentences.append(_describe_overload(curve, curve.overloaded))
        if curve.elections:
            sentences.append(f"Its shards held {format_count(curve.elections, 'election')} during the measurement.")
        return " ".join(sentences)

    def name_placement(self, placement: Placement) -> str:
        has_one_cluster = len(self.curves) == 1
        return (
            placement.describe()
            if has_one_cluster
            else f"{Setup(placement.nodes, placement.replicas).describe()}, {placement.describe()}"
        )

    def describe_zones(self) -> str:
        latencies = [latency for placement in self.placements for latency in placement.latencies]
        distances = ", ".join(map(str, self.round_trips))
        return (
            (f"The round trips are {distances}. " if distances else "The zones are at no distance from each other. ")
            + "The theoretical minimum, in parentheses, counts only the round trips, and no CPU time or fsync. "
            f"{sum(latency.is_within for latency in latencies)} of {len(latencies)} median latencies are within "
            f"{TOLERANCE_SHARE:.0%} or {TOLERANCE_MS:g} ms of it. Any others have an asterisk."
        )

    def to_document(self) -> dict[str, object]:
        return {
            "workload": self.workload,
            "points": [
                {"nodes": curve.setup.nodes, "replicas": curve.setup.replicas, **step.to_document()}
                for curve in self.curves
                for step in curve.steps
            ],
            "curves": [self._curve_document(member, group) for group in self.comparisons for member in group.members],
            "common_rate_per_s": self.common_rate,
            "answers": self.list_answers(),
            "advice": self.advise() or None,
            "sizing": [sizing._asdict() for sizing in self.sizings],
            "charts": msgspec.to_builtins(self.charts),
            "round_trips": msgspec.to_builtins(self.round_trips),
            "zones": [document for placement in self.placements for document in placement.to_documents()],
        }

    def _curve_document(self, capacity: Capacity, comparison: Comparison) -> dict[str, object]:
        curve, hot_shard, spread = capacity.curve, capacity.hot_shard, find_few_shards(capacity.curve)
        leader_us, follower_us = median_costs(curve.probes) or (None, None)
        figures = {
            "ideal_per_s": comparison.ideal_per_s(capacity),
            "overload_share": curve.overload_share,
            "cpu_us_per_request": curve.cpu_us_per_request,
            "leader_cpu_us": leader_us,
            "follower_cpu_us": follower_us,
            "requests_per_sync": curve.requests_per_sync,
            "generator_waiting": fmean(
                max(loop.waiting for loop in step.utilization.generators) for step in curve.peak_steps
            ),
            "calls_per_entry": curve.calls_per_entry,
            "generator_cpu": fmean(step.utilization.to_document()["generator_cpu"] for step in curve.peak_steps),
        }
        return {
            "nodes": curve.setup.nodes,
            "replicas": curve.setup.replicas,
            "clients": curve.setup.clients,
            "peak_per_s": round(curve.peak_per_s, 2),
            "is_lower_bound": capacity.is_lower_bound,
            "limit": capacity.limit.resource.value,
            **{name: figure and round(figure, 3) for name, figure in figures.items()},
            "cpu_by_node": {node: round(share, 4) for node, share in curve.cpu_by_node.items()},
            "hot_shard": hot_shard._asdict() if hot_shard else None,
            "few_shards": spread._asdict() if spread else None,
            "elections": curve.elections,
            "summary": f"{self.describe(capacity)} {comparison.explain(capacity)}".rstrip(),
            "rounds_per_s": [round(step.served_per_s, 2) for step in curve.rounds],
            "ranges": {"peak_per_s": [round(curve.peak.low, 2), round(curve.peak.high, 2)]},
        }
