"""Render the results of the quorum laboratory as a report and as JSON."""

from collections.abc import Sequence

import msgspec

from tenfold.bench.harness.points import Rows, every_field
from tenfold.bench.harness.report import Document, Report
from tenfold.bench.studies.quorums.results import Counterexample, Results, Row
from tenfold.bench.studies.quorums.scenarios import RATE_PER_S, SCENARIOS, Scenario
from tenfold.bench.studies.quorums.settings import CLIENTS, JITTER_S, LATENCY_S, SPARE_NODES, SYNC_S, TIMEOUT_S
from tenfold.chaos.base.report.document import Document as ReportDocument
from tenfold.chaos.base.report.markup import Block, Content, Table, badge, element, off_screen, section, table
from tenfold.chaos.base.report.page import Heading, Page
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.report.witnesses import draw_witness

LABEL = "Simulated: all times are virtual, and no service of Tenfold uses leaderless quorums."
LINEARIZABILITY = {
    Verdict.OK: "no anomaly in this run",
    Verdict.VIOLATION: "violated",
    Verdict.UNKNOWN: "undecided",
}
BADGE_TONES = {"yes": "good", "no": "bad", "no anomaly in this run": "muted", "violated": "bad", "undecided": "warning"}
"""A run can refute linearizability but never prove it, so its absence of anomalies is not green."""
LINEARIZABILITY_MEANING = (
    "Each request seems to take effect at one instant between its start and its reply, as if there were only one copy "
    "of the data. One anomaly refutes this. A run without any proves nothing, as the next may have one."
)
LESSONS = {
    "healthy": "Smaller quorums answer sooner. If R + W is at most N, a read can miss an acknowledged write, "
    "but on a healthy network it rarely does.",
    "slow-links": "Raft is as slow as its leader's links. A leaderless write is visible on one replica long before it "
    "is on the others, so reads can go back and forth, unless they read and repair a majority.",
    "partition": "Raft and strict quorums refuse the side that lacks a quorum. Raft's other side must first elect a "
    "leader, which takes one to two seconds, so it answers nothing in a shorter partition, such as that of --quick. "
    "Small and sloppy quorums answer on both sides, from data that diverges.",
    "lost-node": "A write that only the lost replica had is gone. A sloppy quorum also stored it on a stand-in, which "
    "hands it off after the partition.",
    "clock-skew": "Last write wins discards a write whose timestamp is below that of an earlier one, however large the "
    "quorums are. Raft orders writes by their place in the log.",
}
COUNTEREXAMPLE_TITLE = "R + W > N alone is not linearizable"
STALENESS_TITLE = "How often does a read miss the last write?"
STALENESS_METHOD = (
    "Each read follows an acknowledged write at once. If the write goes to only W random replicas, the read misses it "
    "with the probability C(N − W, R) / C(N, R). A real coordinator sends it to all, and most have it in time."
)


def _format_share(share: float | None) -> str:
    return "-" if share is None else f"{share:.0%}"


def _format_latency(p50_ms: float | None, p99_ms: float | None) -> str:
    return "-" if p50_ms is None else f"{p50_ms:.1f} / {p99_ms:.1f}"


def _tabulate_scenario(results: Results, scenario: Scenario) -> Table:
    def availability(row: Row) -> list[str]:
        if not scenario.is_partition:
            return [_format_share(row.answered)]
        return [
            f"{_format_share(row.minority_puts_answered)} / {_format_share(row.minority_gets_answered)}",
            f"{_format_share(row.majority_puts_answered)} / {_format_share(row.majority_gets_answered)}",
        ]

    answered = ["minority puts / gets", "majority puts / gets"] if scenario.is_partition else ["answered"]
    columns = [
        "store",
        "linearizability",
        "stale reads",
        "lost writes",
        *answered,
        "put ms p50 / p99",
        "get ms p50 / p99",
    ]
    rows = [
        [
            row.store,
            LINEARIZABILITY[row.linearizability],
            f"{row.stale_reads} of {row.reads}",
            f"{row.lost_writes} of {row.acknowledged_writes}",
            *availability(row),
            _format_latency(row.put_p50_ms, row.put_p99_ms),
            _format_latency(row.get_p50_ms, row.get_p99_ms),
        ]
        for row in results.rows
        if row.scenario == scenario.name
    ]
    return _render_table(columns, rows)


def _tabulate_staleness(results: Results) -> Table:
    rows = [
        [
            random.quorums.name,
            "yes" if random.agrees else "no",
            *(f"{share:.1%}" for share in (random.predicted, random.measured, to_all.measured)),
        ]
        for random, to_all in results.staleness
    ]
    return _render_table(["quorums", "agrees", "closed form", "sent to W replicas", "sent to all"], rows)


def _introduce(counterexample: Counterexample) -> str:
    quorums = counterexample.quorums
    return (
        f"With N={quorums.n} {quorums.name}, every read quorum overlaps every write quorum. Yet in the scenario "
        f"“{counterexample.scenario.title}”, the checker found no order for these operations."
    )


def _describe_method(results: Results) -> str:
    settings = results.settings
    return (
        f"Every store has {settings.quorums.n} replicas and {SPARE_NODES} spare nodes. Raft is Tenfold's production "
        "code with linearizable reads, and its leader starts on the first replica. On average, a message takes "
        f"{LATENCY_S * 1000:g} ms plus {JITTER_S * 1000:g} ms of jitter, and an fsync {SYNC_S * 1000:g} ms. Computing "
        f"takes no time. {CLIENTS} clients send {RATE_PER_S} requests a second in all, half of them gets, and give up "
        f"after {TIMEOUT_S:g} s. Each fault lasts {settings.seconds:g} s, and the skew is {settings.skew_ms} ms. "
        "Percentages are the shares of the requests during the fault that succeeded, and latencies are of those."
    )


def build_report(results: Results) -> Report:
    fields = to_document(results)
    points = every_field(fields, rows=Rows(names=("$scenario", "$store")), staleness=Rows(settings=("r", "w")))
    del points["witness"]  # Its numbers are no measurements.
    return Report(
        "quorums",
        fields,
        _build_document(results),
        points=points,
        failure=results.describe_failure(),
        is_virtual_time=True,
    )


def to_document(results: Results) -> Document:
    settings, counterexample = results.settings, results.counterexample
    return {
        "simulated": True,
        "seed": settings.seed,
        "seconds": settings.seconds,
        "replicas": settings.quorums.n,
        "skew_ms": settings.skew_ms,
        "rows": [row._asdict() for row in results.rows],
        "witness": None if counterexample is None else _witness_document(counterexample),
        "staleness": [
            {
                "r": random.quorums.r,
                "w": random.quorums.w,
                "trials": random.trials,
                "closed_form": round(random.predicted, 4),
                "random_writes": round(random.measured, 4),
                "writes_to_all": round(to_all.measured, 4),
                "agrees": random.agrees,
            }
            for random, to_all in results.staleness
        ],
    }


def _witness_document(counterexample: Counterexample) -> Document:
    fields = ("process", "f", "key", "value", "type", "invoked_ns", "completed_ns")
    operations = msgspec.to_builtins(counterexample.witness.operations)
    return {
        "scenario": counterexample.scenario.name,
        "store": counterexample.quorums.name,
        "operations": [{name: operation[name] for name in fields} for operation in operations],
    }


def _build_document(results: Results) -> ReportDocument:
    settings = results.settings
    page = Page()
    failure = results.describe_failure()
    heading = Heading(
        subject=LABEL,
        verdict="Leaderless quorums and Raft",
        tone="bad" if failure else "good",
        sentence="The same requests under the same faults.",
        notes=[failure] if failure else [],
        figures=[("replicas (N)", str(settings.quorums.n)), ("seed", str(settings.seed))],
    )
    scenarios = [
        section(
            scenario.title,
            "",
            element("p.muted", scenario.description),
            _tabulate_scenario(results, scenario),
            off_screen(element("p", LESSONS[scenario.name])),
        )
        for scenario in SCENARIOS
    ]
    sections: list[Content] = [
        off_screen(_render_designs()),
        scenarios,
        _render_counterexample(page, results.counterexample),
        section(STALENESS_TITLE, STALENESS_METHOD, _tabulate_staleness(results)),
        section("How this was simulated", _describe_method(results)),
    ]
    return ReportDocument(heading, sections, page)


def _render_designs() -> Block:
    terms = {
        "R and W": "Any node coordinates a request. It asks all N replicas, and answers once R of them have replied to "
        "a read, or W have synced a write. The latest timestamp wins.",
        "Read repair": "Before a read returns, it writes the newest value to the outdated replicas that replied.",
        "Sloppy": "A spare node stands in for a replica that does not answer, and later hands its writes to that "
        "replica (hinted handoff).",
        "Linearizability": LINEARIZABILITY_MEANING,
        "Stale read": "It returned a value that an acknowledged write had replaced before the read began.",
        "Lost write": "It was acknowledged, but an earlier write outranks it or no remaining replica has it.",
    }
    items = (element("li", element("strong", f"{term}. "), meaning) for term, meaning in terms.items())
    return section("Terms", None, element("ul", items))


def _render_table(columns: Sequence[str], texts: Sequence[Sequence[str]]) -> Table:
    """Return a table whose second column, a verdict, is coloured."""
    rows: list[list[Content]] = [
        [element("strong", name), badge(answer, BADGE_TONES[answer]), *cells] for name, answer, *cells in texts
    ]
    return table(columns, rows, numbers=columns[2:])


def _render_counterexample(page: Page, counterexample: Counterexample | None) -> Block:
    if counterexample is None:
        return section(COUNTEREXAMPLE_TITLE, "This run has no example of it. Try more --seconds, or other quorums.")
    explanation = (
        "The overlap guarantees only that a read sees the writes that were acknowledged. A write that is still under "
        "way is on some replicas and not on others. One read can return it, and a later read the value before it."
    )
    witness = draw_witness(page, counterexample.witness, faults=())
    is_by_clock = counterexample.scenario.name == "clock-skew"
    lesson = LESSONS["clock-skew"] if is_by_clock else explanation
    return section(COUNTEREXAMPLE_TITLE, "", element("p", _introduce(counterexample)), witness, element("p", lesson))
