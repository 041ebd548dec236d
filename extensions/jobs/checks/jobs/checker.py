"""The checker of the `jobs` workload: every acknowledged job ran, and no lock was granted twice.

In that workload, rq, Celery, a stream's consumer group and redis-py's locks use the Redis endpoint during faults. The
history is the record of their operations. A question that the history cannot answer is reported as undecided.

Operations of the history, with the queue or lock as the key and the job ID or lock token as the value:

enqueue   a producer's call; `ok` is the acknowledgement
receive   a Celery worker registers a popped message as unacknowledged
run       a worker executes the job
deliver   a consumer group hands out stream entries, which the value lists as QUEUE/ID
ack       a worker acknowledges one of those
drain     the final check of a queue, after recovery; `found` if it still holds jobs
acquire   one attempt at a lock with a timeout of `lock.ttl_ms`; `held` if it was granted
owned     the holder asks whether it still has the lock; `held` if so
release   the holder gives the lock up
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.selftest.checkers.confidence import RUN_LONGER
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.occasions import ADD_KILLS, NodeFaults
from tenfold.chaos.selftest.checkers.result import CheckResult, Result, Witness, breaking, build_result
from tenfold.chaos.selftest.history import NEVER_NS, History, Operation
from tenfold.extensions.jobs.checks.jobs.plan import CELERY_QUEUES, LOCKS, RQ_QUEUES, STREAM_QUEUES

GUARANTEE = "every acknowledged job ran, and no lock was granted twice"
WORKER_RESTART = "restart-worker"
QUEUES = (*RQ_QUEUES, *CELERY_QUEUES, *STREAM_QUEUES)
CONNECTION_ERRORS = ("ConnectionError:", "TimeoutError:")
CLOCK_DRIFT = 0.01
"""The share of a lock's timeout that a holder does not rely on, as in the Redlock algorithm."""
# A run with fewer jobs or holds than these gives low confidence.
JOBS_PER_QUEUE_MIN = 20
HOLDS_MIN = 20

Operations = Mapping[str, Sequence[Operation]]
"""The operations of a history by their name, in the order of invocation."""

DURABLE = Guarantee(
    "durable", "Every acknowledged job runs, and no other.", "A job is acknowledged before a fault.", ADD_KILLS
)
EXCLUSIVE = Guarantee(
    "exclusive",
    "A Redis lock has one holder until it is released or expires.",
    "A lock is granted during or after a fault.",
    ADD_KILLS,
)
NOT_REPEATED = Guarantee(
    "not-repeated",
    "A consumer group never delivers a job's entry again after a worker has acknowledged it.",
    "An entry is acknowledged before a fault, and all pending entries are claimed after healing.",
    ADD_KILLS,
)
GUARANTEES = (DURABLE, EXCLUSIVE, NOT_REPEATED)


class JobsResult(Result):
    """The common result of a check, with the figures of this workload.

    The inherited `acknowledged` and `acknowledged_lost` count jobs. `ran_twice` counts the jobs that ran more than
    once, which is allowed. `holds` counts the `Hold`s, and `overlaps` those that began while the lock was held.
    """

    ran_twice: int
    holds: int
    overlaps: int
    worker_restarts: int


class Hold(NamedTuple):
    """The interval in which a client certainly held a lock."""

    lock: str
    token: str | None
    start_ns: int
    end_ns: int
    acquire: Operation


class _MissingJobs(NamedTuple):
    """Findings about the acknowledged jobs that never ran, one line each."""

    lost: list[Witness]
    undecided: list[str]


def check(history: History, path: Path) -> CheckResult:
    """Check the jobs and the locks of a history. `path` is the file that it was read from."""
    operations: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history.operations:
        operations[operation.f].append(operation)
    acknowledged = [enqueue for enqueue in operations["enqueue"] if enqueue.type == "ok"]
    runs = Counter(run.value for run in operations["run"])
    lost, undecided = _explain_missing([job for job in acknowledged if job.value not in runs], operations)
    holds = _reconstruct_holds(operations)
    overlaps = list(_find_overlaps(holds))
    jobs_per_queue = Counter(job.key for job in acknowledged)
    undecided += [f"no job was acknowledged on {queue}" for queue in QUEUES if not jobs_per_queue[queue]]
    violations = breaking(EXCLUSIVE, overlaps, _find_vanished_locks(holds, operations))
    violations += breaking(DURABLE, lost, _find_phantom_jobs(operations))
    acks = [ack for ack in operations["ack"] if ack.type == "ok"]
    violations += breaking(NOT_REPEATED, _find_repeated_entries(acks, operations["deliver"]))
    faults = NodeFaults(history)
    drained = {drain.key for drain in operations["drain"] if drain.type == "ok" and not drain.found}
    finished = faults.count_before(ack for ack in acks if ack.key in drained)
    jobs = faults.count_before(acknowledged)
    grants = faults.count_after(hold.acquire for hold in holds)
    guarantees = [
        DURABLE.assess(jobs, f"{jobs:,} jobs ran despite {faults}", violations, undecided),
        EXCLUSIVE.assess(grants, f"{grants:,} holds during and after faults had no overlap", violations),
        NOT_REPEATED.assess(finished, f"{finished:,} entries stayed acknowledged despite {faults}", violations),
    ]
    if not holds:
        undecided.append("no lock was granted")
    common = build_result(
        history,
        path,
        GUARANTEE,
        acknowledged=len(acknowledged),
        lost=len(lost),
        keys=len(QUEUES) + len(LOCKS),
        unverified=sum(job.value not in runs for job in acknowledged) - len(lost),
        guarantees=guarantees,
        violations=violations,
        undecided=undecided,
    )
    low_confidence_reasons = [*common.low_confidence_reasons, *_low_confidence_reasons(jobs_per_queue, len(holds))]
    result = JobsResult(  # `weak` is the stored name of the flag for low confidence.
        **msgspec.structs.asdict(msgspec.structs.replace(common.result, weak=bool(low_confidence_reasons))),
        ran_twice=sum(times > 1 for times in runs.values()),
        holds=len(holds),
        overlaps=len(overlaps),
        worker_restarts=sum(event.f == WORKER_RESTART for event in history.faults),
    )
    figures = [
        *common.figures,
        ("jobs that ran more than once", result.ran_twice),
        ("lock holds", f"{result.holds}, {result.overlaps} overlapping"),
        ("worker restarts", result.worker_restarts),
    ]
    return replace(common, result=result, figures=figures, low_confidence_reasons=low_confidence_reasons)


def _explain_missing(missing: Sequence[Operation], operations: Operations) -> _MissingJobs:
    """Classify the acknowledged jobs that never ran as lost or undecided.

    A job is undecided if its queue did not drain, or if Celery dropped it after a connection error. A queue that did
    not drain is an open question even if none of its jobs is missing.
    """
    drained = {drain.key: drain for drain in operations["drain"] if drain.type == "ok" and not drain.found}
    waiting = Counter(job.key for job in missing)
    undecided = [
        f"{queue} did not drain; {waiting[queue]} of its acknowledged jobs have not run"
        for queue in QUEUES
        if queue not in drained
    ]
    last_receipts = {receipt.value: receipt for receipt in operations["receive"]}
    lost = []
    for job in missing:
        if job.key not in drained:
            continue
        summary = f"job {job.value} was acknowledged at {_format_seconds(job.done_ns)} and never ran"
        receipt = last_receipts.get(job.value)
        if receipt is None:
            lost.append(Witness(f"{summary}; {job.key} is empty", [job, drained[job.key]]))
        elif (receipt.error or "").startswith(CONNECTION_ERRORS):
            undecided.append(f"{summary}; Celery dropped it after popping it, as with any Redis ({receipt.error})")
        else:
            popped_at = _format_seconds(receipt.invoked_ns)
            lost.append(
                Witness(f"{summary}; a worker popped it at {popped_at} ({receipt.error or 'ok'})", [job, receipt])
            )
    return _MissingJobs(lost, undecided)


def _find_phantom_jobs(operations: Operations) -> Iterator[Witness]:
    """Report jobs that ran without having been enqueued."""
    enqueued = {enqueue.value for enqueue in operations["enqueue"]}
    for run in operations["run"]:
        if run.value not in enqueued:
            yield Witness(f"job {run.value} ran at {_format_seconds(run.invoked_ns)} and was never enqueued", [run])


def _find_repeated_entries(acks: Sequence[Operation], deliveries: Sequence[Operation]) -> Iterator[Witness]:
    """Report entries that a request got after their acknowledgement.

    Jobs cannot be judged by their own IDs: a library that resends an enqueue stores the job twice, with any Redis.
    """
    first_acks = {ack.value: ack for ack in reversed(acks)}
    for delivery in deliveries:
        for entry in (delivery.value or "").split():
            if (ack := first_acks.get(entry)) and ack.done_ns < delivery.invoked_ns:
                text = f"entry {entry} was acknowledged at {_format_seconds(ack.done_ns)}"
                yield Witness(f"{text} and delivered again at {_format_seconds(delivery.done_ns)}", [ack, delivery])


def _reconstruct_holds(operations: Operations) -> list[Hold]:
    """Return the holds in the order of their start.

    A hold starts when the grant arrives. It ends when the release is sent, or one timeout after the request was sent.
    The timeout is shortened by `CLOCK_DRIFT`. A grant that arrives after the end is no hold.
    """
    released_ns = {release.value: release.invoked_ns for release in operations["release"]}
    holds = []
    for acquire in operations["acquire"]:
        if acquire.type == "ok" and acquire.held:
            timeout_ns = acquire.lock_request.ttl_ms * 1_000_000
            expiry_ns = acquire.invoked_ns + int(timeout_ns * (1 - CLOCK_DRIFT))
            end_ns = min(expiry_ns, released_ns.get(acquire.value, NEVER_NS))
            if acquire.done_ns < end_ns:
                holds.append(Hold(acquire.key, acquire.value, acquire.done_ns, end_ns, acquire))
    return sorted(holds, key=lambda hold: hold.start_ns)


def _find_overlaps(holds: Sequence[Hold]) -> Iterator[Witness]:
    """Report each hold that starts before an earlier hold of the same lock has ended."""
    last_to_end: dict[str, Hold] = {}  # per lock, the hold so far that ends last
    for hold in holds:
        earlier = last_to_end.get(hold.lock)
        if earlier is not None and hold.start_ns < earlier.end_ns:
            text = (
                f"{hold.lock} was granted to {hold.token} at {_format_seconds(hold.start_ns)}"
                f" while {earlier.token} held it"
                f" from {_format_seconds(earlier.start_ns)} to {_format_seconds(earlier.end_ns)}"
            )
            yield Witness(text, [earlier.acquire, hold.acquire])
        if earlier is None or hold.end_ns > earlier.end_ns:
            last_to_end[hold.lock] = hold


def _find_vanished_locks(holds: Sequence[Hold], operations: Operations) -> Iterator[Witness]:
    """Report holders that learned during their hold that they did not own the lock."""
    denials = {query.value: query for query in operations["owned"] if query.type == "ok" and not query.held}
    for hold in holds:
        denial = denials.get(hold.token)
        if denial is not None and denial.done_ns <= hold.end_ns:
            denied_at = _format_seconds(denial.done_ns)
            yield Witness(
                f"{hold.token} no longer owned {hold.lock} at {denied_at}, within its timeout", [hold.acquire, denial]
            )


def _low_confidence_reasons(jobs_per_queue: Counter[str], hold_count: int) -> Iterator[str]:
    """Yield a line for each queue with too few jobs, and one if there are too few holds."""
    for queue in QUEUES:
        if jobs_per_queue[queue] < JOBS_PER_QUEUE_MIN:
            yield f"only {jobs_per_queue[queue]} jobs were acknowledged on {queue}; {RUN_LONGER}"
    if hold_count < HOLDS_MIN:
        yield f"only {hold_count} locks were held; {RUN_LONGER}"


def _format_seconds(time_ns: int) -> str:
    return format_instant(time_ns, 3)
