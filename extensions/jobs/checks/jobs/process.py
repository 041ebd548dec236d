"""One process of the `jobs` workload, run with `python -m`. It exits as soon as its stdin is closed.

The workload runs job queue libraries and locks against the Redis endpoint during faults. Each process reads an
`Assignment` from stdin, which gives it one of these roles:

- The producers enqueue jobs, with one thread for each queue.
- A worker runs the jobs of some queues. Its role is the name of its library.
- The contenders are threads that compete for locks.
- The drainer runs after the faults. It requeues abandoned jobs and waits until the queues are empty.

Every process records its operations through a `Journal` in the history, which the checker reads after the run.
"""

import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import Protocol

from redis import RedisError

from tenfold.chaos.selftest.workloads.generic.clients import open_worker_history
from tenfold.extensions.jobs.checks.jobs.connection import connect
from tenfold.extensions.jobs.checks.jobs.journal import Journal
from tenfold.extensions.jobs.checks.jobs.locks import contend
from tenfold.extensions.jobs.checks.jobs.plan import (
    CELERY_QUEUES,
    DRAIN_TIMEOUT_S,
    RQ_QUEUES,
    STREAM_QUEUES,
    Assignment,
)
from tenfold.extensions.jobs.checks.jobs.stream_jobs import StreamJobs

RQ_JOBS_PER_S = 1.5
"""Per queue, on average. An rq worker makes about ten requests per job, and a Celery worker three."""
DEFAULT_JOBS_PER_S = 4.0
"""Per queue, on average, for Celery and the stream."""
BURST_MAX = 10
"""The option of Linux's prctl(2) that sends this process a signal when its parent exits."""
CONTENDERS = 8
DRAIN_POLL_S = 0.5
QUIET_S = 8.0
"""How long the queues must stay empty. If a blocking pop cannot deliver its element, the node puts the element back
after about 5 s, so this must be longer."""


class Library(Protocol):
    """A job queue library: `RqJobs`, `CeleryJobs` or `StreamJobs`."""

    def enqueue(self, queue: str, job_id: str) -> None:
        """Add a job to a queue."""
        ...

    def work(self, queues: Sequence[str], journal: Journal, on_ready: Callable[[], None]) -> None:
        """Run a worker until it quits. `on_ready` is called when it has started."""
        ...

    def count_queued(self, queue: str) -> int:
        """Count the jobs that wait for a worker."""
        ...

    def count_in_flight(self, queue: str) -> int:
        """Count the jobs that a worker took and did not finish."""
        ...

    def recover(self, queue: str, journal: Journal) -> None:
        """Requeue the jobs that are in flight."""
        ...


def open_library(name: str, url: str) -> Library:
    """Return the library "rq", "celery" or "streams". Only that one is imported, so a worker restarts quickly."""
    if name == "streams":
        return StreamJobs(url)
    if name == "rq":
        from tenfold.extensions.jobs.checks.jobs.rq_jobs import RqJobs

        return RqJobs(url)
    from tenfold.extensions.jobs.checks.jobs.celery_jobs import CeleryJobs

    return CeleryJobs(url)


def libraries_by_queue(url: str) -> dict[str, Library]:
    """Open all three libraries, and return the one that serves each queue."""
    rq = open_library("rq", url)
    celery = open_library("celery", url)
    streams = open_library("streams", url)
    return dict.fromkeys(RQ_QUEUES, rq) | dict.fromkeys(CELERY_QUEUES, celery) | dict.fromkeys(STREAM_QUEUES, streams)


def produce(library: Library, queue: str, journal: Journal, random: Random) -> None:
    """Enqueue bursts of jobs until the process exits."""
    from kombu.exceptions import OperationalError  # Imported here, so that other workers start without kombu.

    jobs_per_s = RQ_JOBS_PER_S if queue in RQ_QUEUES else DEFAULT_JOBS_PER_S
    job_ids = (f"{queue}-{number}" for number in count(1))
    while True:
        burst = random.randint(1, BURST_MAX)
        for _ in range(burst):
            job_id = next(job_ids)
            with (
                suppress(RedisError, OperationalError),  # recorded as an unknown outcome
                journal.operation("enqueue", queue, value=job_id),
            ):
                library.enqueue(queue, job_id)
        time.sleep(burst / jobs_per_s)


def drain(libraries: Mapping[str, Library], journal: Journal) -> None:
    """Run the libraries' recovery until all queues stay empty, then record as `found` which ones still have jobs.

    It gives up on queues that are not empty after DRAIN_TIMEOUT_S.
    """
    deadline = time.monotonic() + DRAIN_TIMEOUT_S
    last_busy_at = time.monotonic()
    leftovers: dict[str, int] = {}
    while time.monotonic() < last_busy_at + QUIET_S:
        previous = leftovers
        leftovers = {queue: _recover_if_idle(library, queue, previous, journal) for queue, library in libraries.items()}
        if any(leftovers.values()):
            last_busy_at = time.monotonic()
            if last_busy_at > deadline:
                break
        time.sleep(DRAIN_POLL_S)
    for queue, leftover in leftovers.items():
        with journal.operation("drain", queue, final=True) as reply:
            reply["found"] = leftover > 0


def _recover_if_idle(library: Library, queue: str, previous: Mapping[str, int], journal: Journal) -> int:
    """Requeue the jobs in flight if the queue has stopped making progress. Return the number of unfinished jobs.

    `previous` has that number from the last poll, by queue. A queue has stopped making progress if the number is
    unchanged and no job waits for a worker.
    """
    queued = library.count_queued(queue)
    unfinished = queued + library.count_in_flight(queue)
    are_all_in_flight = unfinished > 0 and queued == 0
    if are_all_in_flight and unfinished == previous.get(queue):
        library.recover(queue, journal)
    return unfinished


def run_in_thread_then_exit(work: Callable[[], object]) -> None:
    """Run `work` in the background. The process exits when it returns, with code 1 if it raises."""

    def run() -> None:
        """Run `work`, then exit the process: with code 0, or with a traceback and code 1 if it raises."""
        try:
            work()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)

    threading.Thread(target=run, daemon=True).start()


def report_ready() -> None:
    """Print the line for which the parent process waits."""
    print("ready", flush=True)


def run_role(assignment: Assignment, journal: Journal) -> None:
    """Do the work of this process. Only the drainer and a worker that quits ever return."""
    role = assignment.role
    url = assignment.url
    seed = assignment.seed
    if role == "drainer":
        drain(libraries_by_queue(url), journal)
    elif role == "producers":
        for queue, library in libraries_by_queue(url).items():
            run_in_thread_then_exit(partial(produce, library, queue, journal, Random(f"{seed}/{queue}")))
        report_ready()
        threading.Event().wait()  # Blocks until the process exits.
    elif role == "contenders":
        for name in (f"contender-{number}" for number in range(CONTENDERS)):
            run_in_thread_then_exit(partial(contend, connect(url), journal, name, Random(f"{seed}/{name}")))
        report_ready()
        threading.Event().wait()  # Blocks until the process exits.
    else:
        open_library(role, url).work(assignment.queues, journal, report_ready)


def main() -> None:
    """Read the assignment from stdin, redirect stderr to the log, and run the role."""
    with open_worker_history(Assignment) as (assignment, workload):
        run_in_thread_then_exit(partial(os.read, sys.stdin.fileno(), 1))  # exits the process when stdin is closed
        Path(assignment.logs).mkdir(exist_ok=True)
        with Path(assignment.logs, f"{assignment.name}.log").open("ab") as log:
            os.dup2(log.fileno(), sys.stderr.fileno())
        logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(name)s %(message)s")
        run_role(assignment, Journal(workload))


if __name__ == "__main__":
    main()
