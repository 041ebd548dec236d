"""Turns the events of the process `SEQUENCE` into the results of guarantees.

An event's `f` is the service. Its `key` names the sequence, and its `result` is a `Comparison`. The types are:

invoke  the service's sequences begin, or with a `note`, why the run has none
ok      a step was answered; whether the cluster's reply is the allowed one is decided here
info    a step could not be compared, for the reason in `note`; with `final`, no fault explains that
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.checkers.disturbances import Disturbances
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee
from tenfold.chaos.selftest.checkers.occasions import ANY_EFFECT, NodeFaults, faults_of_service
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.history import Event, History, HistoryError, line_of_event
from tenfold.chaos.selftest.sequences.guarantee import CONFORMS, TRANSPARENT
from tenfold.chaos.selftest.sequences.replies import reports_loss
from tenfold.chaos.selftest.sequences.steps import CONTENTS, TOO_OLD, Comparison, Script
from tenfold.chaos.selftest.sequences.story import FailedSequence, RecordedStep, find_node_faults


class Findings(NamedTuple):
    rows: list[Assessment]
    violations: list[Witness]
    """One for each sequence that differs. The shortest of a service comes first."""
    undecided: list[str]
    scripts: list[Script]
    """The sequence of each violation."""
    losses: list[Comparison]
    """The differing steps that have proved an acknowledged write to be lost."""
    low_confidence_reasons: list[str]


def add_sequence_findings(check: CheckResult, history: History, guarantees: Iterable[Guarantee]) -> CheckResult:
    """Return a workload's result with the findings of the sequences that check these guarantees."""
    findings = check_sequences(history, guarantees)
    if findings.violations or findings.undecided:
        lost = len(findings.losses)  # Steps are no operations of the history, so these have not been counted yet.
        result = msgspec.structs.replace(check.result, acknowledged=check.result.acknowledged + lost)
        check = replace(check, result=result).with_findings(findings.violations, findings.undecided, lost=lost)
    if findings.low_confidence_reasons:
        reasons = [*check.low_confidence_reasons, *findings.low_confidence_reasons]
        check = replace(check, result=msgspec.structs.replace(check.result, weak=True), low_confidence_reasons=reasons)
    return replace(check, guarantees=[*check.guarantees, *findings.rows])


def check_sequences(history: History, guarantees: Iterable[Guarantee]) -> Findings:
    """Compare the recorded replies. A history of an earlier release has none. Raises HistoryError."""
    findings = Findings([], [], [], [], [], [])
    for guarantee in guarantees:
        name = guarantee.full_name("")
        events = [event for event in history.sequences if event.f == guarantee.service]
        required = history.header.options.get("require", ())
        if guarantee.name == CONFORMS:  # Earlier releases had no specifications.
            is_assessed = name in required or any(_parse(e).comparison.is_specified for e in events if e.type == "ok")
        else:
            is_assessed = bool(events) or name in required or TRANSPARENT in required
        if is_assessed:
            advice = (events[0].note or guarantee.advice) if events else "the history has no generated sequences"
            _check_service(guarantee._replace(name=name, advice=advice), events, history, findings)
    return findings


def _check_service(guarantee: Guarantee, events: Sequence[Event], history: History, findings: Findings) -> None:
    sequences: dict[str | None, list[RecordedStep]] = {}
    for event in events:
        if event.type == "ok":
            sequences.setdefault(event.key, []).append(_parse(event))
    differing = [
        steps
        for steps in map(_up_to_difference, sequences.values())
        if steps and guarantee.name.endswith(steps[-1].violated)
    ]
    disturbances = Disturbances(history)
    for steps in sorted(differing, key=len):
        last = steps[-1].comparison
        faults = find_node_faults(history, disturbances, last.shards)
        findings.violations.append(FailedSequence(steps, faults).witness(guarantee.name))
        findings.scripts.append(Script(last.table, last.number, tuple(step.comparison.step for step in steps)))
        if reports_loss(last.cluster):
            findings.losses.append(last)
    if guarantee.name.endswith(CONFORMS):
        allowed = sum(step.comparison.is_specified for steps in sequences.values() for step in steps)
        evidence = f"{format_count(allowed, 'step')} got replies that the specification allows"
        findings.rows.append(guarantee.assess(allowed, evidence, findings.violations))
        return
    unanswered = [
        f"after healing, {_parse(event)} of the sequence {event.key} failed: {event.note}"
        for event in events
        if event.final
    ]
    findings.undecided.extend(f"{guarantee.name}: {question}" for question in unanswered[:1])
    hits = faults_of_service(history, guarantee.service, ANY_EFFECT)
    occasions = sum(_count_occasions(steps, hits) for steps in sequences.values())
    evidence = (
        f"{format_count(sum(map(len, sequences.values())), 'step')} of {format_count(len(sequences), 'sequence')} "
        f"matched, with {format_count(occasions, 'comparison')} of the contents after a fault"
    )
    if too_old := sum(event.note == TOO_OLD for event in events):
        dropped = f"{format_count(too_old, 'sequence')} grew too old to be compared to the end"
        evidence += f"; {dropped}"
        findings.low_confidence_reasons.append(f"{dropped}; use a host that is less busy")
    findings.rows.append(guarantee.assess(occasions, evidence, findings.violations, unanswered))


def _parse(event: Event) -> RecordedStep:
    try:
        return RecordedStep(event, msgspec.convert(event.result, Comparison))
    except msgspec.ValidationError as error:
        raise HistoryError(line_of_event(event.index), f"not a step of a sequence: {error}") from None


def _up_to_difference(steps: Sequence[RecordedStep]) -> Sequence[RecordedStep]:
    """Return the steps up to the first that differs, or none if all agree."""
    return next((steps[:count] for count, step in enumerate(steps, 1) if step.differs), ())


def _count_occasions(steps: Sequence[RecordedStep], faults: NodeFaults) -> int:
    """Count the comparisons of the contents that were the first after a fault, and had operations before that."""
    first = next((step for step in steps if step.comparison.step.operation != CONTENTS), None)
    if first is None:
        return 0
    fault_counts = {
        step.comparison.faults
        for step in steps
        if step.comparison.step.operation == CONTENTS and not faults.have_spared_data(first.event.time, step.event.time)
    }
    return sum(count > first.comparison.faults for count in fault_counts)
