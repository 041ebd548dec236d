"""The sentences of the report.

Each topic has a fixed explanation of the mechanism, which is true of any run, and findings that are computed from the
figures. A finding calls two figures different only if `Results.differ` does, so noise is not reported as a cost.

A ratio is the quotient of the two figures as they are printed, so that a reader who divides them gets the same.

`Setup()` is the baseline: three replicas without faults. Each case has one figure, which all findings quote.

A finding that quotes a single kind of write uses the plan's first, which is the put by default. The plan's other lists
are in ascending order, so `rtts_ms[-1]` is the longest round trip.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from tenfold.bench.harness.ratios import Figure
from tenfold.bench.harness.text import divide_ms, format_ms, format_replicas
from tenfold.bench.studies.replication.cases import (
    BASE_REPLICAS,
    ERASURE_CODING_NODES_MIN,
    SLOW_FOLLOWER_MS,
    Case,
    Followers,
    Setup,
    Work,
    erasure_code,
)
from tenfold.bench.studies.replication.follower_faults import SLOW_BY_MS
from tenfold.bench.studies.replication.modes import DATABASES, LEVELS, Tally
from tenfold.bench.studies.replication.plan import COMBINED_TOPIC, MANY_CALLERS, Metric, format_size
from tenfold.bench.studies.replication.recovery import PAIR_BYTES, PUTS_PER_S
from tenfold.bench.studies.replication.results import TOLERANCE_MS, TOLERANCE_SHARE, TOO_NOISY, Results
from tenfold.bench.studies.replication.testbed import BLOB_BYTES
from tenfold.cluster.formats.counts import join_names

NO_CLEAR_DIFFERENCE = "and the rounds show no clear difference"
UNCONFIRMED = "but the rounds vary too much to confirm that difference"
LARGE_RATIO = 1.25
"""Medians that are this far apart may well differ, even if the rounds cannot show it."""
TOLERANCE = f"{TOLERANCE_SHARE:.0%} or {TOLERANCE_MS:g} ms"
NOISY_SHARE = 0.025
"""If a larger share of the puts is slow without a fault, the counts say nothing about the faults."""
WAITED_SHARE_MIN = 0.25
"""A request has waited for a delayed node if it has become slower by at least this share of the delay."""


class Topic(NamedTuple):
    """A section of the report. `find` returns its findings as sentences, of which the first answers the question."""

    question: str
    explanation: str
    find: Callable[[Results], list[str]]


def _divide_rates(rate: float, baseline: float) -> float:
    return round(rate) / (round(baseline) or baseline)


def _compare_latencies(figure: Figure, baseline: Figure, *, differ: bool) -> str:
    """Return a phrase such as "3.0 ms instead of 2.0 ms (50% longer)"."""
    if not differ:
        return f"{format_ms(figure.median)} against {format_ms(baseline.median)}, {_caveat(figure, baseline)}"
    change = _describe_change(divide_ms(figure.median, baseline.median), "longer", "shorter", "as long")
    return f"{format_ms(figure.median)} instead of {format_ms(baseline.median)} ({change})"


def _compare_times(figure: Figure, baseline: Figure) -> str:
    return _compare_latencies(figure, baseline, differ=figure.differs_from(baseline))


def compare_cases(results: Results, case: Case, baseline: Case) -> str:
    return _compare_latencies(results.figure(case), results.figure(baseline), differ=results.differ(case, baseline))


def _compare_rates(results: Results, case: Case, baseline: Case) -> str:
    """Return a phrase such as "3,000 puts per second instead of 4,000 (25% fewer)"."""
    rate, before = results.figure(case, Metric.THROUGHPUT), results.figure(baseline, Metric.THROUGHPUT)
    if not results.differ(case, baseline, Metric.THROUGHPUT):
        return f"{rate.median:,.0f} puts per second against {before.median:,.0f}, {_caveat(rate, before)}"
    change = _describe_change(_divide_rates(rate.median, before.median), "more", "fewer", "as many")
    return f"{rate.median:,.0f} puts per second instead of {before.median:,.0f} ({change})"


def _caveat(figure: Figure, baseline: Figure) -> str:
    """Return what to say about two figures whose rounds do not show a difference."""
    lower, higher = sorted((figure.median, baseline.median))
    return UNCONFIRMED if higher > LARGE_RATIO * lower else NO_CLEAR_DIFFERENCE


def _describe_change(ratio: float, above: str, below: str, multiple: str) -> str:
    """Put a ratio in words, such as "50% longer", "25% shorter" or, from 2 on, "3.0 times as long".

    `above`, `below` and `multiple` are the closing words of these three forms.
    """
    if ratio >= 2:
        decimals = 1 if ratio < 10 else 0
        return f"{ratio:.{decimals}f} times {multiple}"
    if ratio > 1:
        return f"{ratio - 1:.0%} {above}"
    return f"{1 - ratio:.0%} {below}"


def describe_anomalies(mode: str, tally: Tally) -> str:
    return f"{tally.anomalies:,} of {tally.requests:,} {'lost' if mode in DATABASES else 'stale'}"


def _quote_work_names(works: Sequence[Work]) -> str:
    return ", ".join(f"“{work}”" for work in works)


def _compare_setups(results: Results, work: Work, setup: Setup, baseline: Setup) -> str:
    """Return a phrase that compares one caller's median latency for `work` in `setup` with that in `baseline`."""
    return compare_cases(results, Case(work, setup), Case(work, baseline))


def _describe_slowed_writes(results: Results, setup: Setup, baseline: Setup, delay_ms: float, node: str) -> str:
    """Return a sentence on which writes became slower by a large part of `delay_ms`, the delay of one node.

    `node` describes that node in words, such as "one slow follower".
    """
    slower = []
    for work in results.plan.writes:
        case, before = Case(work, setup), Case(work, baseline)
        added_ms = results.figure(case).median - results.figure(before).median
        if results.differ(case, before) and added_ms >= WAITED_SHARE_MIN * delay_ms:
            slower.append(work)
    threshold = format_ms(WAITED_SHARE_MIN * delay_ms)
    if not slower:
        return f"With {node}, no kind of write was clearly slower, meaning by {threshold} or more."
    return f"With {node}, these were slower by {threshold} or more: {_quote_work_names(slower)}."


def _findings_on_replicas(results: Results) -> list[str]:
    """Return the latency at each replication factor, what each step up costs, and what erasure coding costs."""
    plan = results.plan
    steps = list(pairwise(plan.replicas))
    findings = [_summarize_replicas(results), *(_describe_more_replicas(results, *step) for step in steps)]
    if plan.includes("rtt") and not plan.is_quick and (rtt_ms := plan.rtts_ms[-1]):
        fewer, more = steps[-1]
        puts = _compare_setups(results, Work.PUT, Setup(more, rtt_ms=rtt_ms), Setup(fewer, rtt_ms=rtt_ms))
        findings.append(f"Over links of {rtt_ms:g} ms, a put to {more} replicas instead of {fewer} takes {puts}.")
    if Work.BLOB_CODED in plan.writes:
        for nodes in plan.replicas:
            if nodes >= ERASURE_CODING_NODES_MIN:
                findings.append(_describe_erasure_coding(results, nodes))
    return findings


def _summarize_replicas(results: Results) -> str:
    """Return the latency of the first kind of write, and of a lock, at every replication factor."""
    plan = results.plan
    sentences = []
    for work in plan.writes:
        if work in (plan.writes[0], Work.LOCK):
            latencies = [
                f"{format_ms(results.figure(Case(work, Setup(replicas))).median)} with {format_replicas(replicas)}"
                for replicas in plan.replicas
            ]
            sentences.append(f"A {work} takes {join_names(latencies)}.")
            cases = {format_replicas(replicas): Case(work, Setup(replicas)) for replicas in plan.replicas}
            sentences += _describe_unclear_steps(results, cases)
    tolerated = join_names([str((replicas - 1) // 2) for replicas in plan.replicas])
    return " ".join([*sentences, f"The number of nodes that may fail is {tolerated}."])


def _describe_unclear_steps(results: Results, cases: Mapping[str, Case]) -> list[str]:
    """Return a sentence for each two neighbours among the labelled `cases` whose latencies do not clearly differ."""
    return [
        f"The difference between {label_before} and {label} is within the noise."
        for (label_before, before), (label, case) in pairwise(cases.items())
        if not results.differ(case, before)
    ]


def _findings_on_combination(results: Results) -> list[str]:
    """Return the latencies along each line of the chart that applies the user's settings together."""
    (sweep,) = results.plan.sweeps()[COMBINED_TOPIC]
    findings = []
    for label, line in sweep.lines.items():
        cases = {tick: case for tick, case in zip(sweep.ticks, line, strict=True) if case.is_possible}
        latencies = [f"{format_ms(results.figure(case).median)} with {tick}" for tick, case in cases.items()]
        sentences = [f"“{label}” takes {join_names(latencies)}.", *_describe_unclear_steps(results, cases)]
        findings.append(" ".join(sentences))
    return findings


def _describe_more_replicas(results: Results, fewer: int, more: int) -> str:
    """Return how `more` replicas instead of `fewer` change latency, throughput, disk space and fault tolerance."""
    work = results.plan.writes[0]
    latency = _compare_setups(results, work, Setup(more), Setup(fewer))
    busy, busy_baseline = (Case(Work.PUT, Setup(replicas), MANY_CALLERS) for replicas in (more, fewer))
    rates = (
        "" if results.plan.is_quick else f"{MANY_CALLERS} callers get {_compare_rates(results, busy, busy_baseline)}. "
    )
    return (
        f"With {more} replicas instead of {fewer}, a {work} takes {latency}. {rates}"
        f"The data takes {more / fewer:.1f} times the disk space, and the number of nodes that may fail goes from "
        f"{(fewer - 1) // 2} to {(more - 1) // 2}."
    )


def _describe_erasure_coding(results: Results, nodes: int) -> str:
    """Return how erasure coding on `nodes` nodes compares with full copies, in disk space and in latency."""
    data, parity = erasure_code(nodes)
    coded, copies = Case(Work.BLOB_CODED, Setup(nodes)), Case(Work.BLOB_COPIES, Setup(nodes))
    return (
        f"On {nodes} nodes, {data}+{parity} erasure coding stores {nodes / data:.1f} times an object's size, "
        f"and copies store {nodes} times. Compared with copies, writing {format_size(BLOB_BYTES)} takes "
        f"{compare_cases(results, coded, copies)}."
    )


def _describe_delay(results: Results, setup: Setup, delay_ms: float, cause: str, unit: str) -> list[str]:
    """Return what the delay of `setup` costs the first kind of write, and how many times each kind incurs it.

    `cause` describes the delay in words. `unit` is the plural of what is delayed by `delay_ms`, such as "fsyncs".
    """
    checks = [results.check(Case(work, setup)) for work in results.plan.writes]
    first = checks[0]
    delays_paid = "; ".join(
        f"{check.case.work} {(check.measured_ms - check.undelayed_ms) / delay_ms:.1f}"
        if results.differ(check.case, check.case.without_faults)
        else f"{check.case.work} within the noise"
        for check in checks
    )
    return [
        f"With {cause}, a {first.case.work} takes {_compare_setups(results, first.case.work, setup, Setup())}. "
        f"The theoretical minimum is {format_ms(first.case.minimum_ms(results.disk_fsync_ms))}. "
        f"A caller that waits for each reply gets about {1000 / first.measured_ms:,.0f} writes per second.",
        f"The added latency, counted in {unit} of {delay_ms:g} ms: {delays_paid}.",
    ]


def _findings_on_rtt(results: Results) -> list[str]:
    """Return what the longest round trip between the nodes costs a write."""
    rtt_ms = results.plan.rtts_ms[-1]
    cause = f"a round trip of {rtt_ms:g} ms between the nodes"
    return _describe_delay(results, Setup(rtt_ms=rtt_ms), rtt_ms, cause, "round trips")


def _findings_on_fsync(results: Results) -> list[str]:
    """Return what the longest delay of an fsync costs a write."""
    fsync_ms = results.plan.fsyncs_ms[-1]
    cause = f"{fsync_ms:g} ms added to each fsync"
    return _describe_delay(results, Setup(fsync_ms=fsync_ms), fsync_ms, cause, "fsyncs")


def _findings_on_zones(results: Results) -> list[str]:
    """Return what one and two far followers cost, and which writes a single far follower slows down."""
    near, mixed, far = results.plan.zone_layouts.values()
    work = results.plan.writes[0]
    return [
        f"Near is a round trip of {near.rtt_ms:g} ms, and far one of {far.rtt_ms:g} ms. With one follower far away, "
        f"a {work} takes {_compare_setups(results, work, mixed, near)}. "
        f"With both far away, it takes {format_ms(results.figure(Case(work, far)).median)}.",
        _describe_slowed_writes(results, mixed, near, far.rtt_ms - near.rtt_ms, "one far follower"),
    ]


def _findings_on_followers(results: Results) -> list[str]:
    """Return what one slow follower, two slow followers and one dead follower cost."""
    work = results.plan.writes[0]
    slow, all_slow, dead = (
        Setup(followers=followers) for followers in (Followers.ONE_SLOW, Followers.ALL_SLOW, Followers.ONE_DEAD)
    )
    findings = [
        f"With one follower's disk {SLOW_FOLLOWER_MS:g} ms slower, a {work} takes "
        f"{_compare_setups(results, work, slow, Setup())}. With both slow, every majority includes a slow one, and it "
        f"takes {_compare_setups(results, work, all_slow, Setup())}.",
        _describe_slowed_writes(results, slow, Setup(), SLOW_FOLLOWER_MS, "one slow follower"),
    ]
    if results.plan.is_quick:
        return findings
    healthy, *faults = results.follower_faults
    noise = f", so this host was {TOO_NOISY}" if healthy.slow_puts > NOISY_SHARE * healthy.puts else ""
    return [
        *findings,
        f"With one follower dead, a {work} takes {_compare_setups(results, work, dead, Setup())}.",
        f"In the worst trial of a follower that became slow or was paused, {max(fault.slow_puts for fault in faults)} "
        f"of the next {healthy.puts} puts were delayed by {SLOW_BY_MS:g} ms or more. Without a fault, "
        f"{healthy.slow_puts} puts were that slow{noise}.",
    ]


def _findings_on_reads(results: Results) -> list[str]:
    """Return what the longest round trip costs a read at each consistency level."""
    far = Setup(rtt_ms=results.plan.rtts_ms[-1])
    costs = [f"“{work}” takes {_compare_setups(results, work, far, Setup())}" for work in results.plan.reads]
    return [f"With a round trip of {far.rtt_ms:g} ms, {'; '.join(costs)}."]


def _findings_on_batches(results: Results) -> list[str]:
    """Return how one caller's throughput and latency differ between the largest and the smallest batch."""
    smallest, *_, largest = (Case(Work.PUT, batch=size) for size in results.plan.batches)
    rates = _compare_rates(results, largest, smallest)
    return [
        f"With batches of {largest.batch:,} instead of {smallest.batch:,}, one caller gets {rates}. "
        f"A request takes {compare_cases(results, largest, smallest)}."
    ]


def _findings_on_values(results: Results) -> list[str]:
    """Return, for each replication factor, the latency of a put of the largest value against that of the smallest."""
    smallest, *_, largest = results.plan.value_sizes
    findings = []
    for replicas in results.plan.replicas:
        large, small = (Case(Work.PUT, Setup(replicas), value_bytes=size) for size in (largest, smallest))
        findings.append(
            f"With {format_replicas(replicas)}, a put of {format_size(largest)} instead of {format_size(smallest)} "
            f"takes {compare_cases(results, large, small)}."
        )
    return findings


def _findings_on_recovery(results: Results) -> list[str]:
    """Return how the larger rebuild compares with a copy and with the smaller one, and what clients noticed."""
    small, large = results.recovery
    return [
        f"Rebuilding {large.data_mib} MiB instead of {small.data_mib} MiB takes "
        f"{_compare_times(large.rebuild_ms, small.rebuild_ms)}. Meanwhile, {large.failures:,} puts failed.",
        f"Compared with a plain copy, a rebuild without clients takes "
        f"{_compare_times(large.idle_rebuild_ms, large.copy_ms)}.",
    ]


def _findings_on_bandwidth(results: Results) -> list[str]:
    """Return how the rebuild at each limit compares with that without one, the narrowest first."""
    unlimited, *limited = results.bandwidth
    return [
        f"Rebuilding {row.data_mib} MiB over a link of {row.limit_mib_per_s} MiB/s takes "
        f"{_compare_times(row.rebuild_ms, unlimited.rebuild_ms)}."
        for row in reversed(limited)
    ]


def _findings_on_counts(results: Results) -> list[str]:
    """Return what one put costs with the base replication factor, alone and among many."""
    alone, shared = (results.counts[Case(Work.PUT, callers=callers)] for callers in (1, MANY_CALLERS))
    return [
        f"With {BASE_REPLICAS} replicas, one caller's put costs {alone.messages:.1f} Raft messages and "
        f"{alone.fsyncs:.1f} fsyncs. With {MANY_CALLERS} callers, a put costs {shared.messages:.2f} messages and "
        f"{shared.fsyncs:.2f} fsyncs."
    ]


def _findings_on_modes(results: Results) -> list[str]:
    """Compare each weaker mode with the strongest of its kind: first the writes, then the reads."""
    by_mode = {result.mode: result for result in results.modes}
    findings = []
    for modes, anomaly in ((DATABASES, "lost {:,} acknowledged writes"), (LEVELS, "returned {:,} stale values")):
        strongest, *weaker = (by_mode[mode] for mode in modes)
        sentences = [f"In two failovers, “{strongest.mode}” {anomaly.format(strongest.anomalies)}."]
        for result in weaker:
            sentences.append(f"“{result.mode}” {anomaly.format(result.anomalies)}.")
        findings.append(" ".join(sentences))
    return findings


def summarize_checks(results: Results) -> str:
    """Return a sentence on how many latencies with injected delay are as the theory expects."""
    checks = results.checks()
    if not checks:
        return "No latency was compared with the theoretical minimum."
    within = sum(check.is_within for check in checks)
    noisy = sum(check.verdict == TOO_NOISY for check in checks)
    noise = f" For {noisy} more, the run was {TOO_NOISY}." if noisy else ""
    return (
        f"{within} of {len(checks)} commit latencies with injected delay are within {TOLERANCE} of the theoretical "
        f"minimum plus the latency without delay.{noise}"
    )


TOPICS = {
    COMBINED_TOPIC: Topic(
        "What do your settings cost together?",
        "The replicas, round trips and fsync times that you gave apply together here, to each request that you named. "
        "Each of the other sections varies one setting. The load is one caller.",
        _findings_on_combination,
    ),
    "replicas": Topic(
        "What do more replicas cost?",
        "A write commits when a majority of the replicas has it on disk: 2 of 3, or 3 of 5. The leader sends it to "
        "its followers in parallel, so more of them add work but no further round trip. "
        "Here all replicas share one host's cores and "
        "disk, so that work costs more latency and throughput than it would on separate hosts.",
        _findings_on_replicas,
    ),
    "counts": Topic(
        "How much work is one write?",
        "A follower needs an append, an fsync and a reply. Concurrent writes share them, and so do the writes that "
        "reach a follower outside the fastest majority, which gets them in batches. Only the size of these batches "
        "depends on the machine. The bytes exclude the framing of gRPC and TCP.",
        _findings_on_counts,
    ),
    "modes": Topic(
        "What do weaker modes buy and lose?",
        "Latency is that of one caller at a healthy leader. Then a client of each mode at each node sends up to 100 "
        "requests a second, while the leader is killed, or cut off from its followers but not from its clients. "
        "A write is lost if it was acknowledged and its key is missing afterwards. A read is stale if it misses a "
        "write that was acknowledged before it began, which also happens at a healthy follower.",
        _findings_on_modes,
    ),
    "rtt": Topic(
        "What does a slow link cost?",
        "The leader cannot acknowledge a write before a follower has confirmed it, so every commit pays one round "
        "trip. The delay is injected only between nodes. The client is next to all of them, and sends a blob's data "
        "directly to each.",
        _findings_on_rtt,
    ),
    "zones": Topic(
        "What does a replica in a far zone cost?",
        "The leader waits for the nearest majority. One near follower is enough, and the far one catches up in the "
        "background. The far link counts once every majority has to cross it, as after the near follower fails.",
        _findings_on_zones,
    ),
    "followers": Topic(
        "What does a slow or dead follower cost?",
        "A commit needs only a majority, and the leader and the faster follower are two of three. The leader sends to "
        "that follower first, and to the other as soon as a commit is overdue. The table of faults counts every put "
        "after a fault, which each follower gets in turn. Erasure coding is the exception: a write needs "
        "every fragment, so it waits for a slow node, and falls back on copies while a node is dead.",
        _findings_on_followers,
    ),
    "recovery": Topic(
        "How long does it take to rebuild a lost replica?",
        "A follower loses its disk and starts again. The time counts from then until its new replica has caught up "
        "and votes. The leader sends a snapshot key by key, and pauses often to serve its clients, which send "
        f"{PUTS_PER_S} puts a second. A key and its value have {format_size(PAIR_BYTES)}. The plain copy sends as many "
        "bytes from a file over TCP to another file, and syncs that.",
        _findings_on_recovery,
    ),
    "bandwidth": Topic(
        "How does the bandwidth decide the time to rebuild a replica?",
        "All of the replica's data must cross the link from its leader, so a rebuild takes at least the size divided "
        "by the bandwidth. On a fast link, the CPUs and the disks decide instead. Until the rebuild ends, the shard "
        "survives one failure fewer. The cluster is idle here.",
        _findings_on_bandwidth,
    ),
    "fsync": Topic(
        "What does a slow disk cost?",
        "A Raft leader syncs its log while its followers sync theirs, so a commit pays for one fsync. Blobs need two "
        "in a row, for the data and then the metadata. So does Postgres, whose primary sends only what it has synced.",
        _findings_on_fsync,
    ),
    "reads": Topic(
        "What does read consistency cost?",
        "For a linearizable read, the leader asks a majority whether it still leads, which takes a round trip but no "
        "fsync. A lease read trusts the clocks instead. A stale read takes whatever one replica has.",
        _findings_on_reads,
    ),
    "batches": Topic(
        "What does batching gain?",
        "The puts of a batch share one request, one round trip and one fsync.",
        _findings_on_batches,
    ),
    "values": Topic(
        "What do large values cost?",
        "Every byte is sent to each replica and written to its disk, so size costs more with more replicas.",
        _findings_on_values,
    ),
}
