"""Decide what a run means, by the rules in docs/explore.md. Nothing here does I/O or reads a clock.

Each excuse is one function, which returns its evidence as a clause, or "" if it does not apply. Evidence is something
that a trace or a dump shows. The names and the numbers that a program has chosen are never evidence.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Sequence
from dataclasses import dataclass
from functools import cached_property

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.programs.explore import evidence, vocabulary
from tenfold.chaos.programs.explore.comparison import Baseline, Change, Difference
from tenfold.chaos.programs.explore.evidence import CleanTraces
from tenfold.chaos.programs.explore.excuses import MAY_BE_INTENDED, Excuse, Rule
from tenfold.chaos.programs.explore.runs import FINDINGS, Result, Run
from tenfold.chaos.programs.explore.sentences import describe_actor, describe_failure, describe_request, describe_shape
from tenfold.chaos.programs.explore.skipped_ids import find_skipping_call
from tenfold.chaos.programs.gating.plan import HOLDS
from tenfold.chaos.programs.gating.trace import IncidentKind, Request
from tenfold.chaos.programs.gating.waiting_work import describe_wait
from tenfold.client.dump import Contract

INVARIANT = "invariant"
CHECKS = ("check", INVARIANT)


@dataclass(frozen=True)
class Criteria:
    """What the user has given to judge runs by."""

    has_check: bool = False
    has_invariant: bool = False
    strict: bool = False


@dataclass(frozen=True)
class Knowledge:
    """What earlier runs have shown."""

    clean: CleanTraces
    baseline: Baseline | None = None
    compensated: Collection[Hashable] = ()
    """The signatures of the differences that an error handler has left in a run in which it was not disturbed."""


@dataclass(frozen=True)
class Assessment:
    """The result of a run, with its evidence."""

    run: Run
    result: Result
    damage: Sequence[Difference] = ()
    excused: Sequence[tuple[Difference | None, Excuse]] = ()
    """The differences and the failures that do not count."""
    doubt: str = ""
    """For a run that differs, why that may be intended."""
    is_judged: bool = True
    """Whether anything was checked or compared, so that the run could have been a finding."""

    @property
    def excuses(self) -> list[Excuse]:
        return [excuse for _, excuse in self.excused]


@dataclass(frozen=True)
class _Case:
    run: Run
    knowledge: Knowledge
    differences: Sequence[Difference]
    """Those that no promise of a service explains."""

    @cached_property
    def compensation(self) -> evidence.Compensation | None:
        trace = self.run.trace
        found = (evidence.find_compensation(fault, trace, self.knowledge.clean) for fault in trace.hits)
        return next(filter(None, found), None)

    @cached_property
    def skipping_call(self) -> Request | None:
        run, baseline = self.run, self.knowledge.baseline
        if run.data is None or baseline is None:
            return None
        return find_skipping_call(run.trace, self.knowledge.clean.latest, run.data, baseline)

    @cached_property
    def repetition(self) -> str:
        """Why the program did some work again, or "" if nothing shows that it did."""
        trace = self.run.trace
        if restarts := trace.incidents(IncidentKind.RESTART):
            return f"{describe_actor(restarts[0].actor)} had started again"
        for fault, hit in trace.hits.items():
            if evidence.has_failed_for_caller(fault, trace) or fault.action.kind in HOLDS or hit.is_delivery:
                return f"{describe_request(hit)} was disturbed"
        clean = self.knowledge.clean
        receipts = (request for request in trace.requests if vocabulary.is_receipt(request))
        shapes = {request.point.shape for request in receipts}
        is_redelivered = any(
            all(trace.count_of(shape) > run.count_of(shape) for run in clean.traces) for shape in shapes
        )
        return "a message was delivered again" if is_redelivered else ""


def assess(run: Run, knowledge: Knowledge, criteria: Criteria) -> Assessment:
    """Judge a run. With a check, differences only help to explain a violation."""
    trace, baseline = run.trace, knowledge.baseline
    needs_comparison = not criteria.has_check or run.violation is not None
    differences = baseline.compare(run.data) if baseline and run.data is not None and needs_comparison else []
    damage, excused = _apply(PROMISES, _Case(run, knowledge, differences))
    case = _Case(run, knowledge, damage)
    doubt = ""
    if run.violation is None:
        unintended, intended = _apply(INTENTIONS, case)
        if not criteria.strict:
            damage, excused = unintended, [*intended, *excused]
        elif intended and not unintended:
            doubt = intended[0][1].evidence
        doubt = doubt or _may_be_a_log_of_attempts(case, damage) or _may_be_disposable(damage)
    else:
        excused = []  # The check has decided, so nothing needed an excuse.

    if run.obstacle or not trace.hits:
        return Assessment(run, _result_without_hit(run), is_judged=False)
    if run.violation or (criteria.strict and run.gave_up):
        result = Result.VIOLATION
    elif damage:
        result = Result.DIFFERS
    elif not trace.hits.keys() >= set(run.plan) and not trace.hits.keys() - set(run.plan):
        return Assessment(run, _result_without_hit(run), is_judged=False)
    else:
        result = Result.GAVE_UP if run.gave_up else Result.PASSED

    failures: list[Excuse] = list(run.excuses)
    if result in FINDINGS:
        subject = describe_failure(run.failure) if run.failure else damage[0].text
        if not criteria.strict and (waiting := _is_delayed(run, damage)):
            result, failures = Result.DELAYED, [Excuse(Rule.DELAYED, subject, waiting)]
        elif dropped := _has_dropped_job(run, damage, knowledge.clean):
            result, failures = Result.INCONCLUSIVE, [Excuse(Rule.DROPPED_JOB, subject, dropped)]
    elif run.gave_up and not failures:
        failures = [Excuse(Rule.GAVE_UP, describe_failure(run.gave_up), "it reported its failure after a fault")]
    is_checked_anyway = result is Result.GAVE_UP and criteria.has_invariant
    is_judged = result in (Result.PASSED, *FINDINGS) or is_checked_anyway
    return Assessment(run, result, damage, [*((None, excuse) for excuse in failures), *excused], doubt, is_judged)


def find_premature_check(run: Run, clean: Sequence[Run]) -> Excuse | None:
    """Return an excuse if a check failed while a process was still at work, which the wait should have allowed for."""
    if run.violation is None or run.violation.run.name not in CHECKS:
        return None
    usual = {shape for other in clean for shape in other.trace.late_writes}
    for shape, count in run.trace.late_writes.items():
        if shape not in usual:
            observed = f"{shape.process} sent {describe_shape(shape)} {format_count(count, 'more time')} after it began"
            return Excuse(Rule.TOO_EARLY, describe_failure(run.violation), f"{observed}, so the run was repeated")
    return None


def _result_without_hit(run: Run) -> Result:
    return Result.NO_EFFECT if run.trace.reached >= set(run.plan) and not run.obstacle else Result.NOT_REACHED


# -- failures ----------------------------------------------------------------------------------------------------------


def _is_delayed(run: Run, damage: Sequence[Difference]) -> str:
    """A process is alive and waits for a timeout. Waiting repairs nothing that was done too often."""
    if not run.may_catch_up or any(difference.is_surplus for difference in damage):
        return ""
    return f"{describe_wait(run.awaited_keys)}, and a process is still running"


def _has_dropped_job(run: Run, damage: Sequence[Difference], clean: CleanTraces) -> str:
    """A job queue has lost a job by itself. That explains no surplus and no broken invariant."""
    breaks_invariant = run.violation is not None and run.violation.run.name == INVARIANT
    if breaks_invariant or any(difference.is_surplus for difference in damage):
        return ""
    if any(map(evidence.count_dropped_jobs, clean.traces)):
        return ""
    counts = evidence.count_dropped_jobs(run.trace).items()
    return ", and ".join(f"{name} took {format_count(count, 'job')} without recording it" for name, count in counts)


# -- differences that a service or a library allows --------------------------------------------------------------------

DifferenceRule = Callable[[Difference, _Case], str]


def _apply(
    rules: Sequence[tuple[Rule, DifferenceRule]], case: _Case
) -> tuple[list[Difference], list[tuple[Difference | None, Excuse]]]:
    """Return the differences that no rule excuses, and the others with their first excuse."""
    damage: list[Difference] = []
    excused: list[tuple[Difference | None, Excuse]] = []
    for difference in case.differences:
        for name, rule in rules:
            if observed := rule(difference, case):
                excused.append((difference, Excuse(name, difference.text, observed, difference.place)))
                break
        else:
            damage.append(difference)
    return damage, excused


def _is_redelivery(difference: Difference, _case: _Case) -> str:
    is_allowed = difference.is_identical_copy and difference.record.contract is Contract.AT_LEAST_ONCE
    return "the copy is identical, and the service may deliver a message twice in any case" if is_allowed else ""


def _expires(difference: Difference, case: _Case) -> str:
    """An expiry can explain why a record is present or absent, but not a wrong value in it.

    A TTL alone does not, because it may be the retention period of a payment or the term of a subscription.
    """
    record, baseline, clean = difference.record, case.knowledge.baseline, case.knowledge.clean
    if not _is_expiring_record(difference) or baseline is None:
        return ""
    if vocabulary.is_volatile(record):
        return "this record expires or may be evicted in any case"

    def concerns(request: Request) -> bool:
        return vocabulary.touches(request, record, baseline.mask_name)

    runs = [trace.requests for trace in (case.run.trace, *clean.traces)]
    if lease := next((request for run in runs for request in run if request.holdings and concerns(request)), None):
        return f"it expires, and {describe_request(lease)} takes it as a lease"
    if fill := next(filter(None, (evidence.find_cache_fill(run, concerns) for run in runs)), None):
        return f"it expires, and the program fills it again after a miss, with {describe_request(fill)}"
    writes, *usual_writes = (evidence.count_calls([*filter(concerns, evidence.lasting_writes(run))]) for run in runs)
    return "it expires, and was written as in a clean run" if writes in usual_writes else ""


def _is_expiring_record(difference: Difference) -> bool:
    return difference.is_whole_record and difference.record.contract is Contract.EPHEMERAL


def _is_job_queue_state(difference: Difference, case: _Case) -> str:
    queue = case.run.trace.job_queues.owner_of(difference.record)
    # Jobs that are still parked are unfinished work, which the rule for delays has to judge.
    if queue is None or (difference.record.key in case.run.awaited_keys and not case.run.may_catch_up):
        return ""
    return f"the trace shows the protocol of {queue.name}, which keeps its own state there"


def _depends_on_order(difference: Difference, case: _Case) -> str:
    if difference.is_in_serial_order:
        return "a run in which one process merely started late has the same data"
    if not difference.is_reordering:
        return ""
    trace = case.run.trace
    writes = [
        write for write in trace.requests if write.message.is_write and vocabulary.touches(write, difference.record)
    ]
    is_overtaken = any(trace.requests_overtaking(hit) for hit in trace.hits.values())
    is_shared = len({write.actor for write in writes}) > 1 or is_overtaken or _has_concurrent_writer(writes, case)
    return "it has the same entries, and several clients write it at once" if is_shared else ""


def _has_concurrent_writer(writes: Sequence[Request], case: _Case) -> bool:
    """Return whether several connections write even in a clean run, and not only after a fault has broken one."""
    shapes = {write.point.shape for write in writes}
    clean = [request for shape in shapes for request in case.knowledge.clean.calls.get(shape, ())]
    return len({request.connection for request in clean if request.actor in case.run.trace.concurrent_actors}) > 1


PROMISES: tuple[tuple[Rule, DifferenceRule], ...] = (
    (Rule.JOB_QUEUE_STATE, _is_job_queue_state),
    (Rule.AT_LEAST_ONCE, _is_redelivery),
    (Rule.EXPIRES, _expires),
    (Rule.DEPENDS_ON_ORDER, _depends_on_order),
)


# -- differences that may be intended ----------------------------------------------------------------------------------


def _is_compensated(difference: Difference, case: _Case) -> str:
    """A write failed for good, an error handler undid all that had taken effect, and the other work went on."""
    compensation, trace, clean = case.compensation, case.run.trace, case.knowledge.clean
    if compensation is None or compensation.forgotten or difference.change is Change.DOUBLED:
        return ""
    if len(trace.hits) > 1 and difference.signature not in case.knowledge.compensated:
        return ""  # The second fault has made the handler do something else than it does alone.
    steps = [compensation.failed, *clean.earlier_steps(compensation.failed)]
    if any(trace.count_of(step.point.shape) != clean.latest.count_of(step.point.shape) for step in steps):
        return ""
    handler = ", ".join(dict.fromkeys(map(describe_request, compensation.handler)))
    return f"after {describe_request(compensation.failed)} had failed, an error handler sent {handler}"


def _is_orphan(difference: Difference, case: _Case) -> str:
    """An object that nothing refers to is found only by a listing. A row is also found by queries, so it counts."""
    record = difference.record
    if not difference.is_unreferenced or record.service not in vocabulary.OBJECT_STORES:
        return ""
    requests = (request for request in case.run.trace.requests if request.message.protocol in vocabulary.OBJECT_STORES)
    if any("list" in request.message.operation.lower() for request in requests):
        return ""
    return "other data refers to every such object of a clean run but not to this one, and the program lists none"


def _is_resent(difference: Difference, case: _Case) -> str:
    """The application has sent a message again with the same id. A producer's own duplicate is no such decision."""
    trace = case.run.trace
    has_same_id = difference.is_identical_copy and difference.has_random_value
    if difference.record.service not in vocabulary.LOGS or not has_same_id or not case.repetition:
        return ""
    if any(evidence.is_applied_twice(fault, trace) for fault in trace.hits):
        return ""
    return f"{case.repetition}, and the copy has the same random id, by which a consumer can recognise it"


def _is_record_of_attempt(difference: Difference, case: _Case) -> str:
    """The program has noticed that it was repeating work, and has left nothing but a record which says so."""
    if difference.change is not Change.EXTRA or not _is_only_appended(case, case.differences):
        return ""
    trace, clean = case.run.trace, case.knowledge.clean
    for write in evidence.lasting_writes(trace.requests):
        if vocabulary.touches(write, difference.record) and clean.takes_new_path(write):
            own = [earlier for earlier in trace.requests_before(write) if earlier.actor == write.actor]
            guard = next((earlier for earlier in reversed(own) if clean.is_application_write(earlier)), None)
            if guard is not None and guard.is_refused:
                return f"{case.repetition}, {describe_request(guard)} was refused, and only this record tells of it"
    return ""


def _has_skipped_id(_difference: Difference, case: _Case) -> str:
    """A gap harms only a program that also takes the counter for a count."""
    if case.skipping_call is None:
        return ""
    call = describe_request(case.skipping_call)
    return f"the retry of {call} has skipped a number, and the data is the same under the keys that followed"


def _may_be_a_log_of_attempts(case: _Case, damage: Sequence[Difference]) -> str:
    """An equal second row is an audit trail or a second payment. Nothing observable tells them apart, so it counts."""
    if not damage or not _is_only_appended(case, damage):
        return ""
    trace, clean = case.run.trace, case.knowledge.clean
    repeated = {write.point.shape for write in evidence.excess_writes(trace, clean)}
    processes = {shape.process for shape in repeated}
    others = (write for write in evidence.lasting_writes(trace.requests) if write.point.shape not in repeated)
    if not any(write.point.shape.process in processes and clean.is_application_write(write) for write in others):
        return ""
    return f"{case.repetition}, its other writes took effect once, and the program never reads these records"


def _may_be_disposable(damage: Sequence[Difference]) -> str:
    """A cache that is only written through looks like any other data with a TTL, so a difference there counts."""
    is_expiring = bool(damage) and all(map(_is_expiring_record, damage))
    return "the record has a TTL, although no request shows that it is a cache entry or a lease" if is_expiring else ""


def _is_only_appended(case: _Case, differences: Sequence[Difference]) -> bool:
    """Return whether work was repeated, and left only further records of a kind that the program just writes."""
    requests = case.run.trace.requests
    usual = [request for request in case.knowledge.clean.requests if request.message.is_write]

    def is_appended(difference: Difference) -> bool:
        record = difference.record
        is_stored = record.service not in vocabulary.MESSAGE_SERVICES and not vocabulary.is_dependency(record.service)
        is_read = any(not request.message.is_write and vocabulary.touches(request, record) for request in requests)
        is_usual = any(vocabulary.touches(write, record) for write in usual)
        return difference.is_whole_record and difference.is_surplus and is_stored and is_usual and not is_read

    return bool(case.repetition) and all(map(is_appended, differences))


INTENTIONS: tuple[tuple[Rule, DifferenceRule], ...] = (
    (Rule.COMPENSATED, _is_compensated),
    (Rule.ORPHAN, _is_orphan),
    (Rule.RESENT, _is_resent),
    (Rule.ATTEMPT_RECORD, _is_record_of_attempt),
    (Rule.SKIPPED_ID, _has_skipped_id),
)
assert tuple(name for name, _ in INTENTIONS) == MAY_BE_INTENDED
