"""Write the HTML report of `tenfold chaos run`: the verdict, its proof, charts of the run, and how to repeat it.

The inputs are the history, which is the record of all client operations and faults, and the `CheckResult` with the
checkers' findings about that history. A witness is one violation together with the few operations that prove it.
"""

import re
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import replace
from operator import attrgetter
from pathlib import Path

import msgspec

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline, leaders_section
from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    badge,
    details,
    element,
    format_count,
    format_duration,
    omission,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import Heading, Page, Span
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.catalog import runs_in_rounds
from tenfold.chaos.selftest.checkers.fault_periods import find_reported_faults
from tenfold.chaos.selftest.checkers.outages import LONG_OUTAGE_MS
from tenfold.chaos.selftest.checkers.result import CheckResult, Result, Witness
from tenfold.chaos.selftest.checkers.settings import describe_settings
from tenfold.chaos.selftest.checkers.situations import situation_events
from tenfold.chaos.selftest.history import Event, Header, History
from tenfold.chaos.selftest.report.cases import by_turns, find_case
from tenfold.chaos.selftest.report.guarantee_table import guarantees_section
from tenfold.chaos.selftest.report.lock_waits import lock_waits_section
from tenfold.chaos.selftest.report.lost_writes import lost_writes_section
from tenfold.chaos.selftest.report.node_faults import (
    count_all_faults,
    describe_faults,
    faults_section,
    merge_by_entry,
    of_nodes,
)
from tenfold.chaos.selftest.report.outage_lines import outage_lines
from tenfold.chaos.selftest.report.outage_sections import clients_section, outages_section
from tenfold.chaos.selftest.report.recoveries import recoveries_section
from tenfold.chaos.selftest.report.services import SERVICE_COLUMNS, describe_lock_expiry, service_of, service_rows
from tenfold.chaos.selftest.report.timeline_table import timeline_section
from tenfold.chaos.selftest.report.violations import Explanation, explain_violations
from tenfold.chaos.selftest.report.witnesses import draw_witness
from tenfold.chaos.selftest.report.zones import zones_section
from tenfold.chaos.selftest.verdict import workload_names
from tenfold.chaos.selftest.workloads.registry import shown_workload_name
from tenfold.cluster.topology import Topology

# These limits keep the page small, however long the run was and however many violations it had.
WITNESSES_MAX = 3
"""More are drawn if it takes more to give each service one."""
WITNESSES_SEARCHED_MAX = 2000
"""Only this many witnesses are examined in the search for ones of different kinds."""
FINDINGS_MAX = 100
NOTES_MAX = 5
EXPLANATIONS_MAX = 10
FINDING_CHARACTERS_MAX = 400
SENTENCE_CHARACTERS_MAX = 220
TONES = {"ok": "good", "violation": "bad", "unknown": "warning"}


def write_experiment_report(path: Path, history: History, check: CheckResult, timeline: ClusterTimeline) -> None:
    """Write the report of a checked history to `path`. `timeline` has the shards' leaders and the cluster's events."""
    faults = find_reported_faults(history)
    node_faults = of_nodes(faults)
    # The clients of a workload file are what it tests.
    shaded = merge_by_entry(faults if history.program else node_faults)
    page = Page(history.end_ns / 1e9, [Span(fault.start_ns / 1e9, fault.end_ns / 1e9, fault.label) for fault in shaded])
    witnesses = _one_of_each_kind(check.witnesses())
    recoveries = recoveries_section(page, history)
    may_blame_recovery = bool(check.violations) and not history.program  # A workload file's story comes first.
    explanations = [] if history.program else explain_violations(check)
    clients = clients_section(page, history)
    sections = [
        zones_section(page, history, check.zones),
        None if history.program else clients,
        None if history.program else summary_section(check, explanations),
        lock_waits_section(check),
        outages_section(history, check.outages),
        faults_section(page, history.header.cluster.get("nodes", ()), node_faults),
        guarantees_section(check.guarantees),
        timeline_section(history, check.timeline),
        lost_writes_section(page, check, node_faults),
        _violations_section(page, replace(check, faults=faults), witnesses, situation_events(history)),
        recoveries if may_blame_recovery else None,
        *check.page_sections(page),
        clients if history.program else None,
        leaders_section(page, timeline),
        None if may_blame_recovery else recoveries,
        _run_section(history.header, check),
    ]
    heading = _heading(history, check, witnesses, timeline)
    if not history.program:
        heading = heading._replace(account=give_account(check, describe_faults(node_faults), explanations))
    page.write(path, heading, sections)


def summary_section(check: CheckResult, explanations: Sequence[Explanation]) -> Block:
    """Return what the terminal's last screen says: a row for each service, lock expiry, and the violations."""
    rows: list[list[Content]] = [
        [element("strong", row.service), badge(row.result, TONES.get(row.result, "muted")), row.guarantees, row.writes]
        for row in service_rows(check)
    ]
    expiry = describe_lock_expiry(check)
    violations = [
        element("li", explanation.sentence, element("p.muted", explanation.faults))
        for explanation in explanations[:EXPLANATIONS_MAX]
    ]
    return section(
        "Summary",
        "",
        table(SERVICE_COLUMNS, rows),
        element("p", f"Lock expiry: {expiry}.") if expiry else None,
        element("ul", violations) if violations else None,
    )


def _heading(
    history: History,
    check: CheckResult,
    witnesses: Sequence[Witness],
    timeline: ClusterTimeline,
) -> Heading:
    """Return the top of the report: the verdict, the settings, and the main figures."""
    workloads = ", ".join(map(shown_workload_name, workload_names(history.header)))
    parts = [f"Tenfold under faults · workload {workloads}", describe_settings(history.header)]
    subject = " · ".join(filter(None, [*parts, format_duration(history.end_ns / 1e9), f"seed {check.result.seed}"]))
    if history.program:
        outages = [("Outages", _sentences(outage_lines(check.outages)))] if check.outages else []
        return workload_file_heading(subject, check)._replace(account=outages)
    return verdict_heading(subject, check, witnesses, _main_figures(history, check.result, timeline))


def give_account(check: CheckResult, faults: str, explanations: Sequence[Explanation]) -> list[tuple[str, list[str]]]:
    """Return what broke, for how long and why, and what became of the data. `faults` describes those of the nodes."""
    outages = outage_lines(check.outages) or [f"none of {LONG_OUTAGE_MS} ms or more"]
    account = [
        ("Faults", _sentences([faults or "no node had a fault"])),
        ("Outages", _sentences(outages)),
        ("Data", _sentences([_describe_data(check)])),
    ]
    if explanations and not check.explanation:  # That is a note of the heading, and says more.
        first = explanations[0]
        account.append(
            ("Violation", [shorten(text, SENTENCE_CHARACTERS_MAX) for text in (first.sentence, first.faults)])
        )
    return account


def _sentences(clauses: Iterable[str]) -> list[str]:
    return [f"{clause[:1].upper()}{clause[1:]}." for clause in clauses]


def _describe_data(check: CheckResult) -> str:
    """Say that nothing was lost only if every write was read back, and no violation may be a loss of another kind."""
    result = check.result
    writes = format_count(result.acknowledged, "acknowledged write")
    if result.acknowledged_lost:
        return f"{result.acknowledged_lost:,} of {writes} {'was' if result.acknowledged_lost == 1 else 'were'} lost"
    if result.acknowledged_unverified:
        return f"{result.acknowledged_unverified:,} of {writes} could not be read back, so their fate is unknown"
    if not result.acknowledged:
        return "no write was acknowledged"
    if check.violations:
        return f"of {writes}, none is counted as lost, but see the violation"
    return f"none of {writes} was lost" if result.verdict is Verdict.OK else f"no loss was found among {writes}"


def workload_file_heading(subject: str, check: CheckResult) -> Heading:
    """A workload file's operations need not be writes, and its assertions are not the cluster's guarantees."""
    figures = [(name.capitalize(), str(value)) for name, value in check.figures if name != "seed"]
    return verdict_heading(subject, check, list(check.witnesses()), figures)


def verdict_heading(
    subject: str, check: CheckResult, witnesses: Sequence[Witness], figures: Sequence[tuple[str, str]]
) -> Heading:
    """Return the heading that states a verdict. `subject` says what ran."""
    result = check.result
    notes = [check.explanation] if check.explanation else []
    notes += [
        f"{check.low_confidence_label.capitalize()}: {reason}."
        for reason in check.shown_low_confidence_reasons[:NOTES_MAX]
    ]
    notes += [f"Undecided: {shorten(reason, FINDING_CHARACTERS_MAX)}." for reason in check.undecided[:NOTES_MAX]]
    if result.verdict is Verdict.OK:
        sentence = f"{check.promise[:1].upper()}{check.promise[1:]}."  # `capitalize` would lower-case the rest
        return Heading(subject, "Passed", "good", sentence, notes, figures)
    if result.verdict is Verdict.UNKNOWN:
        sentence = "No violation was found, but the run does not show that the guarantees held."
        return Heading(subject, "Inconclusive", "warning", sentence, notes, figures)
    first = witnesses[0] if witnesses else Witness(check.violations[0])
    sentence = shorten(first.headline or f"A guarantee was broken: {first.text}", SENTENCE_CHARACTERS_MAX) + "."
    violation_count = ("Violations", f"{len(check.violations):,}")
    return Heading(subject, "Violation", "bad", sentence, notes, [violation_count, *figures])


def _main_figures(history: History, result: Result, timeline: ClusterTimeline) -> list[tuple[str, str]]:
    """Return the labels and values that the heading shows for any verdict."""
    figures = [
        ("Operations", f"{result.operations:,}"),
        ("Acknowledged writes", f"{result.acknowledged:,}"),
    ]
    if result.acknowledged_lost or not result.acknowledged_unverified:
        figures.append(("Lost", f"{result.acknowledged_lost:,}"))
    if result.acknowledged_unverified:
        figures.append(("Not read back", f"{result.acknowledged_unverified:,}"))
    figures.append(("Unknown outcomes", f"{result.unknown:,}"))
    figures.append(("Faults of nodes", f"{count_all_faults(find_reported_faults(history)):,}"))
    if timeline.leaderships:
        figures.append(("Elections", f"{timeline.elections:,}"))
    if result.max_unavailable_ms:
        figures.append(("Longest outage", format_duration(result.max_unavailable_ms / 1000)))
    return figures


def _violations_section(
    page: Page,
    check: CheckResult,
    witnesses: Sequence[Witness],
    recoveries: Sequence[Event],
) -> Block | None:
    """Return a chart for each witness and the list of all violations, or None if there is no violation."""
    if not check.violations:
        return None
    findings = [element("li", shorten(line, FINDING_CHARACTERS_MAX)) for line in check.violations[:FINDINGS_MAX]]
    introduction = (
        "Each bar is an operation, from its request to its response. The axis keeps the order of events, but is not to "
        "scale."
    )
    return section(
        "The proof",
        introduction if witnesses else "",
        [draw_witness(page, witness, find_case(witness, check).faults, recoveries) for witness in witnesses],
        details(
            format_count(len(check.violations), "violation") + " in all",
            element("ul", findings),
            omission(len(findings), len(check.violations), "violations"),
            is_open=not witnesses,
        ),
    )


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


def _run_section(header: Header, check: CheckResult) -> Block:
    """Return the commands that repeat the run and its check, and all figures of the checker."""
    skipped = header.options.get("skipped", {})  # the kinds of fault that could not be injected, with the reasons
    rows = [(label, str(value)) for label, value in check.figures]
    rows += [(f"skipped: {kind}", reason) for kind, reason in skipped.items()]
    return section(
        "Repeat this run",
        "The faults were caused by hand, and have to be repeated by hand."
        if header.is_of_watcher
        else "The seed fixes the workload and the schedule of faults. How they interleave depends on the machine.",
        element("pre", repeat_command(header)),
        element("p.muted", "To check the recorded history again:"),
        element("pre", shlex.join(["tenfold", "chaos", "check", check.result.history])),
        details("All figures of the checker", table(["figure", "value"], rows)),
    )


def repeat_command(header: Header) -> str:
    """Return the command line for the options and the seed in a history's header."""
    options = header.options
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
