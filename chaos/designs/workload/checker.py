"""Decides the verdict of a workload file from its history. `program.py` describes the events.

It is a violation if an assertion failed, or if the operations are not linearizable under the file's model. The verdict
is unknown if the file raised an unexpected exception, or if its evidence has a gap (see `evidence.py`).
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from msgspec.structs import asdict

from tenfold.chaos.base.report.markup import format_count, page_only
from tenfold.chaos.designs.models.check import ModelCheck, check_model
from tenfold.chaos.designs.models.operation import Operation
from tenfold.chaos.designs.models.page import Run
from tenfold.chaos.designs.workload.evidence import Evidence, collect_evidence, count_held_assertions, events, line_of
from tenfold.chaos.designs.workload.program import BUILT_IN_MODELS, EVENT_TYPES
from tenfold.chaos.designs.workload.story.narration import tell_story
from tenfold.chaos.designs.workload.story.page import workload_sections
from tenfold.chaos.designs.workload.story.periods import find_faults, find_leases
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee
from tenfold.chaos.selftest.checkers.result import CheckResult, Result, Witness, build_result
from tenfold.chaos.selftest.history import Event, History

LINEARIZABLE = Guarantee(
    "linearizable",
    "The recorded operations are linearizable under the file's model.",
    "The model compares a result.",
    advice="define a `model`, and record operations with results",
    service="workload",
)
ASSERTIONS = Guarantee(
    "assertions",
    "The file's assertions hold.",
    "An assertion runs in `step` or `check`.",
    advice="no assertion ran in `step` or `check`",
    service="workload",
)
GUARANTEES = (LINEARIZABLE, ASSERTIONS)
OUTCOMES = {event_type: outcome for outcome, event_type in EVENT_TYPES.items()}
MODEL_MISSING = "the history does not contain the file's model; name the file with --model"


class FileResult(Result):
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class FileCheck(CheckResult):
    evidence: Evidence


def check_history(history: History, path: Path) -> CheckResult:
    """Check a workload file's history, which may be unfinished."""
    return check_and_draw(history, path)[0]


def check_and_draw(history: History, path: Path) -> tuple[CheckResult, Run]:
    """Return the result of the check, and what a page shows of the history."""
    operations = to_operations(history)
    model_check = _check_model(history, operations)
    failed_assertions = [
        Witness(_describe(event), guarantee=ASSERTIONS.name) for event in failures(history, "assertion")
    ]
    contradictions = [Witness(found.text, guarantee=LINEARIZABLE.name) for found in model_check.violations]
    violations = [*contradictions, *failed_assertions]
    errors = [_describe(event) for event in failures(history, "error")]
    assertions = count_held_assertions(history)
    has_ended_early = bool(errors or any(event.client for event in failures(history, "assertion")))
    has_ended_early |= bool(failed_assertions) and not events(history, "load")
    evidence = collect_evidence(history, model_check)
    undecided = errors or list(model_check.undecided)
    if not errors and not violations:
        undecided = [*dict.fromkeys([*evidence.gaps(), *undecided])]
    rows: list[Assessment] = []
    if any(event.note for event in events(history, "load")):
        compared = f"{format_count(model_check.observations, 'result')} on {format_count(model_check.keys, 'key')}"
        rows.append(
            LINEARIZABLE.assess(model_check.observations, f"the model agrees with {compared}", violations, undecided)
        )
    if assertions or failed_assertions or not rows:
        rows.append(
            ASSERTIONS.assess(assertions, f"{format_count(assertions, 'assertion')} held", violations, undecided)
        )
    check = build_result(
        history,
        path,
        "the workload's model and assertions found no violation",
        acknowledged=1,  # Whether there was anything to check is decided above.
        lost=0,
        keys=1,
        violations=(),
        undecided=(),
        linearizable=False if contradictions else None if undecided or not model_check.observations else True,
        guarantees=rows,
    ).with_findings(violations, undecided, lost=0)
    check.result.acknowledged = sum(operation.outcome == "ok" for operation in operations)
    check.result.keys_checked = model_check.keys
    run = Run(operations, model_check.violations, list(find_faults(history)), list(find_leases(history)))
    evidence.client_faults = sum(fault.client is not None for fault in run.faults)
    evidence.leases, evidence.expired_leases = len(run.leases), sum(lease.expired for lease in run.leases)
    warnings = [] if violations else evidence.ignored_names if errors else list(evidence.warnings())
    check.result.weak = bool(warnings)
    check = replace(
        check,
        figures=list(_figures(history, run, evidence)),
        result=FileResult(**asdict(check.result), warnings=warnings),
        low_confidence_reasons=warnings,
        low_confidence_label="warning",
        is_of_program=True,
        ended_early=has_ended_early,
        witnesses=lambda: _with_story(violations, history, run),
        sections=lambda page: page_only(workload_sections(page, history, run)),
    )
    return FileCheck(**vars(check), evidence=evidence), run


def failures(history: History, f: str) -> list[Event]:
    """Return the first event for each line at which an "assertion" has failed, or an "error" has occurred."""
    by_line: dict[str, Event] = {}
    for event in events(history, f):
        by_line.setdefault(line_of(event), event)
    return list(by_line.values())


def to_operations(history: History) -> list[Operation]:
    """Return the operations as models and `check` see them."""
    return [
        Operation(
            operation.f,
            operation.key,
            operation.argument,
            operation.result,
            OUTCOMES[operation.type],
            client=operation.client,
            invoked=operation.invoked,
            completed=operation.completed,
            invoked_ns=operation.invoked_ns,
            completed_ns=operation.completed_ns,
            error=operation.error or "",
        )
        for operation in history.operations
    ]


def _describe(failure: Event) -> str:
    return f"{failure.note} (client {failure.client})" if failure.client else failure.note or ""


def _check_model(history: History, operations: list[Operation]) -> ModelCheck:
    name = next((event.note for event in events(history, "load")), None)
    model = history.model or (BUILT_IN_MODELS[name]() if name in BUILT_IN_MODELS else None)
    if model is not None:
        return check_model(model, operations)
    return ModelCheck(undecided=[MODEL_MISSING] if name else [])


def _figures(history: History, run: Run, evidence: Evidence) -> Iterator[tuple[str, object]]:
    steps = Counter(step.type for step in events(history, "step"))
    outcomes = Counter(operation.outcome for operation in run.operations)
    of_clients = sum(fault.client is not None for fault in run.faults)
    yield "steps", f"{steps['ok']} returned, {steps['info']} raised"
    yield "operations", f"{outcomes['ok']} ok, {outcomes['failed']} failed, {outcomes['unknown']} unknown"
    if evidence.writes_by_line:
        count, line = min((count, line) for line, count in evidence.writes_by_line.items())
        yield "rarest write", f"{format_count(count, 'time')} at {line}"
    yield "faults", f"{len(run.faults) - of_clients} of nodes, {of_clients} of clients"
    if run.leases:
        yield "locks", f"{len(run.leases)} held, {sum(lease.expired for lease in run.leases)} ran out"
    yield "seed", history.header.seed


def _with_story(violations: list[Witness], history: History, run: Run) -> list[Witness]:
    story = tell_story(history, run)
    if story is None:
        return violations
    return [violations[0]._replace(headline=story.headline, story=story.sentences), *violations[1:]]
