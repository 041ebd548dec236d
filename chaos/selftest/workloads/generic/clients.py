"""The base of all workloads: their life cycle, and how their clients record operations.

A workload is a set of clients that use the cluster while faults are injected. They record their operations in a
history, which a checker then verifies.

Every invocation is recorded before it is sent. Its error code alone decides whether it completes as `ok`, `fail` or
`info`. As in Jepsen, `ok` means that it took effect, `fail` that it certainly did not, and `info` that the outcome is
unknown. An error that implies `fail` is called definite. `f` is the name of an operation, such as "put".

A process number identifies a client in the history, and is not the id of an operating system process. After an unknown
outcome, a client continues under a new process number, because the operation may still be running. A worker, in
contrast, is a real child process that runs some of the clients and writes a history file of its own.
"""

import asyncio
import ctypes
import itertools
import signal
import sys
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar, copy_context
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.history import (
    MISMATCH,
    PROCESSES_PER_WORKER,
    EventFields,
    EventType,
    Json,
    Recorder,
    make_header,
)
from tenfold.cluster.errors import Code, TenfoldError

if TYPE_CHECKING:
    from tenfold.chaos.nemesis.runner import Nemesis

BACKGROUND_OPERATIONS = ("renew", "resend")
"""A lock client sends these by itself, so neither the progress nor the summary counts them as operations."""
IDLE_POLL_S = 0.05
CLIENTS = 4
"""The clients that the workloads of an experiment share."""

CLIENT_ZONE = ContextVar[str | None]("client zone", default=None)
"""The zone of the client that the current task uses. The history gets it with each invocation."""

TaskStarter = Callable[[Coroutine[Any, Any, Any], str], asyncio.Task[Any]]
"""Runs a coroutine as a task with the given name."""
Work = Coroutine[Any, Any, None] | asyncio.Task[None]


def start_task(work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
    """Start a task in the current process. This is the `TaskStarter` outside the simulator."""
    return asyncio.create_task(work, name=name)


def start_task_in_zone(zone: str, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
    """Like `start_task`, for a task that uses a client in this zone, or with "" in none."""
    context = copy_context()
    context.run(CLIENT_ZONE.set, zone or None)
    return asyncio.create_task(work, name=name, context=context)


async def run_together(jobs: Iterable[Work]) -> None:
    """Wait until all have finished. If one fails or the caller is cancelled, cancel the others and wait for them."""
    tasks = [asyncio.ensure_future(work) for work in jobs]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def abandon_after(seconds: float | None) -> AsyncIterator[None]:
    """Cancel the block after this time, or never for None, and raise UnknownOutcome. Its request may still arrive."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise TenfoldError(Code.UNKNOWN_OUTCOME, "the caller has gone") from None


def raise_unexpected_error(outcomes: Iterable[object]) -> None:
    """Raise the first exception among the results of `gather(return_exceptions=True)` that is not a TenfoldError.

    Such an exception is a defect and not the outcome of an operation. A cancellation is not an `Exception`.
    """
    for outcome in outcomes:
        if isinstance(outcome, Exception) and not isinstance(outcome, TenfoldError):
            raise outcome


def combined_error(outcomes: Iterable[object]) -> BaseException:
    """Return the error of a request that was sent several times at once, and whose copies have all failed.

    `outcomes` are the results of `gather(return_exceptions=True)`, and must contain an exception. The result is the
    first error that is not definite, because that copy may have taken effect, or else the first error.
    """
    errors = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
    for error in errors:
        is_definite = isinstance(error, TenfoldError) and error.definite
        if not is_definite:
            return error
    return errors[0]


class Completion(NamedTuple):
    """How an operation ended, and the fields of its completion event."""

    type: EventType
    fields: EventFields

    @property
    def version(self) -> int | None:
        """The version of the key that the operation wrote or found, or None if it did not learn one."""
        return self.fields.get("version")


class BaseWorkload:
    """A set of clients that record their operations.

    The runner calls `open`, then `run` until `stop`, then `read_back` once the cluster is healed, and always `close`.
    """

    reads_back_unhealed = False
    """Whether `read_back` is tried on a cluster that did not recover. Silence must then not count as a loss."""

    def __init__(self, recorder: Recorder) -> None:
        self.recorder = recorder
        self.outcome_counts: dict[EventType, int] = {"ok": 0, "fail": 0, "info": 0}
        self.injected: Counter[str] = Counter()
        """The faults of its own processes that its summary counts, by name."""
        self.process_ids = itertools.count(1)
        self.stopping = asyncio.Event()
        self.quiet = False
        """While it is true, the clients of a workload that can become idle start no operation."""
        self.calls_in_progress = 0

    @property
    def operations(self) -> int:
        """The number of operations completed so far."""
        return sum(self.outcome_counts.values())

    @property
    def unknown(self) -> int:
        """The number of operations with an unknown outcome."""
        return self.outcome_counts["info"]

    async def open(self) -> None:
        """Create tables, queues, worker processes and the like before the first fault."""

    async def run(self) -> None:
        """Run the clients. Return when `stop` was called and every operation has ended."""
        raise NotImplementedError

    async def stage_kills(self, nemesis: Nemesis) -> None:
        """Inject and undo faults of its own, before all others. It is called if the run may kill nodes."""

    async def before_rounds(self, effects: Effect) -> None:
        """Prepare for the rounds of a fault with these effects. The clients are running."""

    async def become_idle(self) -> bool:
        """Finish the work at hand and set `quiet`, which the runner clears. Return False if it cannot become idle.

        Constant requests hide the bugs of an empty queue, or of background work that only a request wakes.
        """
        return False

    async def after_idle_fault(self) -> None:
        """Check what the cluster has to do by itself. It has recovered, and the workloads are still idle."""

    async def silence_clients(self) -> None:
        """Set `quiet`, and wait for the calls in progress."""
        self.quiet = True
        while self.calls_in_progress:
            await asyncio.sleep(IDLE_POLL_S)

    async def read_back(self) -> None:
        """Read the final state, and record these operations as `final`."""
        raise NotImplementedError

    async def read_back_unhealed(self) -> None:
        """Make the final reads that a cluster allows which did not recover, if the checker can trust them."""
        if self.reads_back_unhealed:
            await self.read_back()

    async def close(self) -> None:
        """Release all resources, however the run ended."""

    def stop(self) -> None:
        """Make the clients start no further operation."""
        self.stopping.set()

    async def wait_for_stop(self, seconds: float) -> bool:
        """Sleep for `seconds` and return False, or return True as soon as the workload is stopped."""
        if seconds <= 0:
            await asyncio.sleep(0)
            return self.stopping.is_set()
        try:
            async with asyncio.timeout(seconds):
                await self.stopping.wait()
        except TimeoutError:
            return False
        return True

    async def run_clients(self, jobs: Iterable[Work]) -> None:
        """Run the clients as `run_together` does, and stop the workload when they end or one fails."""
        try:
            await run_together(jobs)
        finally:
            self.stop()


class ImpossibleReply(Exception):
    """A reply that no correct cluster gives. The message is the `error` under which the checker finds it."""


class LogicalProcess:
    """One client in the history. It runs one operation at a time."""

    def __init__(self, workload: BaseWorkload) -> None:
        self._workload = workload
        self._process_id = next(workload.process_ids)

    def begin(self, f: str, key: str, **request: Json) -> Callable[..., None]:
        """Record an invocation. Return a function that records the completion, given its type and fields.

        The keyword arguments of both are fields of `history.Event`.
        """
        workload = self._workload
        workload.recorder.record(self._process_id, "invoke", f, key=key, zone=CLIENT_ZONE.get(), **request)
        fields_of_both_events = {name: request[name] for name in ("shard", "final") if name in request}

        def complete(type: EventType, **response: Json) -> None:
            """Record the completion. After an unknown outcome ("info"), continue under a new process id."""
            workload.recorder.record(self._process_id, type, f, key=key, **fields_of_both_events, **response)
            if f not in BACKGROUND_OPERATIONS:
                workload.outcome_counts[type] += 1
            if type == "info":
                self._process_id = next(workload.process_ids)

        return complete

    async def call(self, f: str, key: str, work: Awaitable[EventFields], **request: Json) -> Completion:
        """Await `work` as a recorded operation, and return how it ended. `request` has the invocation's fields.

        `work` returns the fields of the completion. If it raises TenfoldError, that becomes a `fail` or an `info`.
        """
        complete = self.begin(f, key, **request)
        self._workload.calls_in_progress += 1
        try:
            completion = Completion("ok", await work)
        except TenfoldError as error:
            completion = _completion_for(error)
        except ImpossibleReply as reply:
            completion = Completion("info", {"error": str(reply)})
        finally:
            self._workload.calls_in_progress -= 1
        complete(completion.type, **completion.fields)
        return completion


def _completion_for(error: TenfoldError) -> Completion:
    """Return `fail` for a definite error, and `info` for any other. A mismatch also has the version that it found."""
    if error.code is Code.VERSION_MISMATCH:
        return Completion("fail", {"version": error.details["found"], "error": MISMATCH})
    return Completion("fail" if error.definite else "info", {"error": error.code.name})


# -- inside a worker process -------------------------------------------------------------------------------------------

PR_SET_PDEATHSIG = 1  # See prctl(2).


class WorkerConfig(msgspec.Struct, kw_only=True):
    """The configuration that a worker process reads from the first line of its stdin."""

    name: str
    number: int
    """Counts the workers of a workload from 1, and selects this worker's range of process numbers."""
    history: str
    """The path of the history file that the worker writes."""
    start_ns: int
    """The start of the run on the machine's monotonic clock."""
    seed: int


@contextmanager
def open_worker_history[Config: WorkerConfig](config_type: type[Config]) -> Iterator[tuple[Config, BaseWorkload]]:
    """Read this worker's configuration from stdin. Yield it with a workload that records into the worker's history."""
    # A paused worker cannot notice that its stdin has closed, so the kernel must end it with its parent.
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    with open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as stdin:  # unbuffered, since more may follow
        config = msgspec.json.decode(stdin.readline(), type=config_type)
    header = make_header(config.seed, options={}, cluster={})
    with Recorder(Path(config.history), header, start=config.start_ns, buffered=False) as recorder:
        workload = BaseWorkload(recorder)
        workload.process_ids = itertools.count(config.number * PROCESSES_PER_WORKER + 1)
        yield config, workload
