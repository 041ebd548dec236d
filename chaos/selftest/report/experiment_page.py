"""The whole report of a run: its summary, the proof of its verdict, charts, and how to repeat it.

The inputs are the history, which is the record of all client operations and faults, and the `CheckResult` with the
checkers' findings about that history. A witness is one violation together with the few operations that prove it.
"""

import re
import shlex
from collections.abc import Iterable, Sequence
from operator import attrgetter
from pathlib import Path

import msgspec

from tenfold.chaos.base.report.clock import counting_from, format_instant
from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline, leaders_section
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    bullets,
    capitalize,
    details,
    element,
    page_only,
    section,
    table,
    text_only,
)
from tenfold.chaos.base.report.page import HTML_REPORT, Page
from tenfold.chaos.nemesis.catalog import runs_in_rounds
from tenfold.chaos.selftest.checkers.result import CheckResult, Progress, Witness
from tenfold.chaos.selftest.checkers.situations import situation_events
from tenfold.chaos.selftest.history import Event, Header, History
from tenfold.chaos.selftest.report.cases import by_turns, find_case
from tenfold.chaos.selftest.report.lost_writes import lost_writes_section
from tenfold.chaos.selftest.report.node_faults import (
    fault_bands,
    faults_section,
    of_nodes,
)
from tenfold.chaos.selftest.report.outage_sections import clients_section, fault_waits_section
from tenfold.chaos.selftest.report.recoveries import recoveries_section
from tenfold.chaos.selftest.report.services import service_of
from tenfold.chaos.selftest.report.summary import build_heading, further_sections, leading_sections
from tenfold.chaos.selftest.report.witnesses import draw_witness
from tenfold.chaos.selftest.report.zones import zones_chart
from tenfold.chaos.selftest.verdict import workload_names
from tenfold.chaos.selftest.workloads.registry import shown_workload_name
from tenfold.cluster.topology import Topology

REPORT = "report.md"
# These limits keep the page small, however long the run was and however many violations it had.
WITNESSES_MAX = 3
"""More are drawn if it takes more to give each service one."""
WITNESSES_SEARCHED_MAX = 2000
"""Only this many witnesses are examined in the search for ones of different kinds."""


def write_reports(
    directory: Path, history: History, check: CheckResult, timeline: ClusterTimeline, progress: Progress
) -> None:
    """Write the Markdown report, the page and any plots. `timeline` has the leaders and the cluster's events."""
    with counting_from(check.zero_s):
        report = build_report(history, check, timeline)
        report.write_markdown(directory / REPORT)
        report.write_page(directory / HTML_REPORT)
    check.write_plots(directory, progress)


def build_report(history: History, check: CheckResult, timeline: ClusterTimeline) -> Document:
    """The caller must be `counting_from` the zero of `check` until it has written the report."""
    node_faults = of_nodes(check.faults)
    # A built-in workload hits its own holders so often that they would hide the faults of nodes.
    is_each_shaded = history.program or history.header.is_of_watcher
    shaded = [fault for fault in check.faults if is_each_shaded or fault.step.effects or fault.entry is not None]
    start_s = max(check.zero_s, check.earlier.since_ns / 1e9)
    page = Page(history.end_ns / 1e9, fault_bands(shaded, check.timeline), start_s=start_s)
    sections = [
        leading_sections(check),
        check.sections(page) if history.program else None,  # A workload file's story comes first.
        zones_chart(page, history) if check.zones else None,
        page_only(clients_section(page, history)),
        faults_section(page, history.header.cluster.get("nodes", ()), node_faults),
        lost_writes_section(page, check, node_faults),
        _proof_section(page, check, situation_events(history)),
        further_sections(check),
        fault_waits_section(history),
        None if history.program else check.sections(page),
        leaders_section(page, timeline),
        recoveries_section(page, history),
        _run_section(history, check),
    ]
    heading = build_heading(check)
    workloads = ", ".join(map(shown_workload_name, workload_names(history.header)))
    subject = " · ".join(filter(None, [f"Workload {workloads}", heading.subject, f"seed {check.result.seed}"]))
    elections = [("Elections", f"{timeline.elections:,}")] if timeline.leaderships and heading.figures else []
    return Document(heading._replace(subject=subject, figures=[*heading.figures, *elections]), sections, page)


def build_workload_report(subject: str, history: History, check: CheckResult, *further: Content) -> Document:
    """Return the report of a workload file that may have run in the simulator, which has no clients' charts."""
    page = Page(history.end_ns / 1e9, start_s=check.zero_s)
    findings = section("Findings", "", bullets(check.violations)) if check.violations else None
    heading = build_heading(check)._replace(
        subject=subject,
        account=[],
        figures=[(capitalize(name), str(value)) for name, value in check.figures if name != "seed"],
    )
    return Document(heading, [findings, check.sections(page), further], page)


def _proof_section(page: Page, check: CheckResult, recoveries: Sequence[Event]) -> Block | None:
    """Return the operations of a few violations, or None if no violation has any."""
    witnesses = _one_of_each_kind(check.witnesses()) if check.violations else []
    introduction = page_only(
        "Each bar is an operation, from its request to its response. The axis keeps the order of events, but is not to "
        "scale."
    )
    drawn = [draw_witness(page, witness, find_case(witness, check).faults, recoveries) for witness in witnesses]
    return section("The proof", introduction, drawn) if drawn else None


def _one_of_each_kind(witnesses: Iterable[Witness]) -> list[Witness]:
    """Return a few witnesses that have operations, each the first of its kind, and at least one of each service.

    Two witnesses are of the same kind if their texts differ only in words that contain a digit.
    """
    by_wording: dict[tuple[str, str], Witness] = {}
    drawable = by_turns((witness for witness in witnesses if witness.operations), attrgetter("guarantee"))
    count = max(WITNESSES_MAX, len({service_of(witness.guarantee) for witness in drawable}))
    for witness in drawable[:WITNESSES_SEARCHED_MAX]:
        wording = _without_numbered_words(witness.headline or witness.text)
        by_wording.setdefault((service_of(witness.guarantee), wording), witness)
        if len(by_wording) == count:
            break
    return list(by_wording.values())


def _without_numbered_words(text: str) -> str:
    """Return `text` without the words that contain a digit, such as `n3`, `key-7` and `12`."""
    return " ".join(word for word in text.split() if not re.search(r"\d", word))


def _run_section(history: History, check: CheckResult) -> Block:
    """Return the commands that repeat the run and its check, its options, and every step of its faults."""
    header = history.header
    skipped = header.options.get("skipped", {})  # the kinds of fault that could not be injected, with the reasons
    steps = [
        [format_instant(event.time, 3), event.f, event.type, event.node or "", event.error or event.note or ""]
        for event in history.faults
    ]
    return section(
        "Repeat this run",
        "The faults were caused by hand, and have to be repeated by hand."
        if header.is_of_watcher
        else "The seed fixes the workload and the schedule of faults. How they interleave depends on the machine.",
        element("pre", repeat_command(header)),
        element("p.muted", "To check the recorded history again:"),
        element("pre", shlex.join(["tenfold", "chaos", "check", check.result.history])),
        bullets(f"skipped: {kind}: {reason}" for kind, reason in skipped.items()),
        details("Options", element("pre", msgspec.json.encode(header.options).decode())),
        text_only(details("Every step of the faults", table(["time", "fault", "event", "node", "note"], steps))),
    )


def repeat_command(header: Header) -> str:
    """Return the command line for the options and the seed in a history's header."""
    options = header.options
    if command := options.get("command"):
        return str(command)
    if options.get("is_brief"):  # No flag of `chaos run` selects this.
        return "tenfold demo"
    if header.is_of_watcher:
        return "tenfold chaos watch"
    file = [options["file"]] if options.get("file") else []
    words = ["tenfold", "chaos", "run", *file, "--workload", ",".join(map(shown_workload_name, workload_names(header)))]
    faults = ",".join(options.get("faults") or ())
    if (faults or file) and not options.get("has_faults_of_file"):
        words += ["--faults", faults or "none"]
    has_rounds = any(map(runs_in_rounds, options.get("faults") or ()))  # A running cluster drops a preset's rounds.
    for name in ("nodes", "replicas", "shards", "rounds", "rate"):
        if options.get(name) and (name != "rounds" or has_rounds):
            words += [f"--{name}", str(options[name])]
    if "duration_s" in options:
        words += ["--duration", f"{options['duration_s']:g}s"]
    if options.get("zones"):
        words += ["--zones", ",".join(options["zones"])]
    words += msgspec.convert(options.get("topology", {}), Topology).options()
    if options.get("lock_ttl_ms"):
        words += ["--lock-ttl", f"{options['lock_ttl_ms'] / 1000:g}s"]
    words += [flag for name, flag in (("is_quick", "--quick"), ("fails_fast", "--fail-fast")) if options.get(name)]
    if options.get("strict_timing"):
        words.append("--strict-timing")
    if options.get("fencing") is False:
        words.append("--no-fencing")
    if options.get("sync") is False:
        words.append("--no-sync")
    if options.get("small_limits") is False and options.get("sync") is not False:
        words.append("--shipped-limits")
    if options.get("bug"):
        words += ["--bug", options["bug"]]
    if options.get("require"):
        words += ["--require", ",".join(options["require"])]
    return shlex.join([*words, "--seed", str(header.seed)])
