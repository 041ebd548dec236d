"""The load generator that the benchmarks share, with its latency and CPU accounting.

A phase is a time span of a load with its own measurements. A window is a measured phase of a given length, after a
warm-up. A round measures each of the compared systems for one window.

`LoadGenerator` is a closed loop: each caller has one request in flight, so it cannot overrun the cluster. Latency
counts from the moment a caller sends its request, or under a paced load from the moment the request was due. A request
belongs to the phase in which it ends.

Pacing corrects only partly for coordinated omission. A delayed caller skips the requests that fell due meanwhile, so a
long stall gives about one slow sample per caller. It shows in the maximum and the throughput, but may miss the p99.
`measure_open_loop` has no such error: it sends every request when it is due, however many are still in flight.
"""

import asyncio
import random
import resource
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate

import msgspec
import psutil

from tenfold.chaos.base.cpu_meter import CpuMeter
from tenfold.chaos.base.open_loop import run_open_loop
from tenfold.chaos.base.statistics import percentile
from tenfold.client.cli.output import note
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.launcher import poll_until

IN_FLIGHT_MAX = 8192
"""Starting a request costs this process about as much as finishing one. Without a limit, an overloaded generator would
spend its time on requests that can only wait (receive livelock). This many are still enough to overload a cluster."""
DRAIN_SECONDS_MAX = 30.0
"""How long requests in flight may take to finish after a measurement."""
STALL_SECONDS_MAX = 10.0
"""A window in which no request ended is doubled until it is at least this long."""
FAILURE_PAUSE_S = 0.01
"""A request can fail without ever suspending. Without a pause, its caller would starve the event loop."""
WARMUP_SHARE = 0.25
"""The default warm-up, as a fraction of the window's length."""
WARMUP_S_MAX = 0.5
JITTER_RANGE = (0.5, 1.5)
"""The time between a paced caller's requests is the mean interval times a factor from this range."""
IDLE_CORES = 0.1
"""An idle server uses a fraction of this share of a core, and one that imports, compiles or compacts a multiple."""
IDLE_WINDOW_S = 0.5
IDLE_TIMEOUT_S = 60.0
UNFINISHED = "UNFINISHED"
"""The failure of a request that an open loop has given up on."""

Operation = Callable[[], Awaitable[int]]
"""Sends one request and returns the number of operations that it acknowledged."""

Figures = dict[str, float]
"""The results of one round, by name."""


def _read_cpu_clock(pid: int) -> float:
    """The clock's id is computed as by Linux's `clock_getcpuclockid`, which Python lacks."""
    scheduler_clock = 2
    try:
        return time.clock_gettime((~pid << 3) | scheduler_clock)
    except OSError:
        raise psutil.NoSuchProcess(pid) from None


class ProcessUsage:
    """The CPU and memory use of some processes, read from the operating system so that the nodes get no requests."""

    def __init__(self, pids: Sequence[int]) -> None:
        self._processes = [psutil.Process(pid) for pid in pids]

    def cpu_seconds(self) -> float:
        """Return the processes' total CPU time. It is exact, unlike that of /proc, which counts in steps of 10 ms.

        Raises psutil.NoSuchProcess if one is gone.
        """
        return sum(_read_cpu_clock(process.pid) for process in self._processes)

    def rss_bytes(self) -> list[int]:
        """Return the resident set size of each process."""
        return [process.memory_info().rss for process in self._processes]


async def wait_until_idle(pids: Sequence[int]) -> None:
    """Wait for a moment in which none of the processes does background work. Raises DeadlineExceeded."""
    usages = [ProcessUsage([pid]) for pid in pids]

    async def are_idle() -> bool:
        before_s = [usage.cpu_seconds() for usage in usages]
        await asyncio.sleep(IDLE_WINDOW_S)
        used_s = [usage.cpu_seconds() - cpu_s for usage, cpu_s in zip(usages, before_s, strict=True)]
        return max(used_s) < IDLE_CORES * IDLE_WINDOW_S

    await poll_until(are_idle, IDLE_TIMEOUT_S, f"the servers did not become idle within {IDLE_TIMEOUT_S:g} s")


@dataclass(slots=True)
class Phase:
    """The measurements of one time span of a load.

    Latencies are per request, in seconds. A request with a batch of 100 counts as 100 operations. The CPU times in
    seconds (`_cpu_s`) are totals, and those in microseconds (`_cpu_us`) are per operation.
    """

    name: str = ""
    seconds: float = 0.0
    operations: int = 0
    nodes_cpu_s: float = 0.0
    client_cpu_s: float = 0.0
    latencies: list[float] = field(default_factory=list)
    failures: Counter[str] = field(default_factory=Counter)
    host_share: float = 0.0
    """The share of the host's CPU time that any process used while the timers last ran. `total` leaves it out."""
    _host_meter: CpuMeter | None = field(default=None, init=False, repr=False, compare=False)

    @classmethod
    def total(cls, phases: Sequence[Phase]) -> Phase:
        """Return the sum of finished phases."""
        total = cls()
        for phase in phases:
            total.seconds += phase.seconds
            total.operations += phase.operations
            total.nodes_cpu_s += phase.nodes_cpu_s
            total.client_cpu_s += phase.client_cpu_s
            total.latencies += phase.latencies
            total.failures += phase.failures
        return total

    def start_timers(self, usage: ProcessUsage) -> None:
        """Start counting wall-clock and CPU time.

        This subtracts each clock's reading from its total, and `stop_timers` adds the later reading. The three totals
        are therefore meaningless in between.
        """
        self._host_meter = CpuMeter()
        self.seconds -= time.perf_counter()
        self.nodes_cpu_s -= usage.cpu_seconds()
        self.client_cpu_s -= time.process_time()

    def stop_timers(self, usage: ProcessUsage) -> None:
        """Stop counting, which leaves the time since `start_timers` in the three totals."""
        self.seconds += time.perf_counter()
        self.nodes_cpu_s += usage.cpu_seconds()
        self.client_cpu_s += time.process_time()
        if self._host_meter is not None:
            self.host_share = self._host_meter.take_share()

    @property
    def per_second(self) -> float:
        return self.operations / self.seconds if self.seconds else 0.0

    @property
    def nodes_cpu_us(self) -> float:
        """The servers' CPU time per operation."""
        return self.nodes_cpu_s * 1e6 / max(self.operations, 1)

    @property
    def client_cpu_us(self) -> float:
        """The client's CPU time per operation."""
        return self.client_cpu_s * 1e6 / max(self.operations, 1)

    def latency_ms(self, quantile: float) -> float:
        """Return a quantile of the latencies, such as 0.99 for the p99."""
        return percentile(self.latencies, quantile) * 1000

    def cpu_figures(self, name: str) -> Figures:
        """Return how many cores the client and the servers kept busy, and how busy the host was, for system `name`."""
        return {
            f"{name}_client_cores": self.client_cpu_s / self.seconds,
            f"{name}_nodes_cores": self.nodes_cpu_s / self.seconds,
            f"{name}_host_share": self.host_share,
        }

    def to_document(self) -> dict[str, object]:
        """Return the rounded measurements for the JSON report."""
        return {
            "operations": self.operations,
            "seconds": round(self.seconds, 3),
            "operations_per_s": round(self.per_second, 1),
            "p50_ms": round(self.latency_ms(0.5), 3),
            "p99_ms": round(self.latency_ms(0.99), 3),
            "nodes_cpu_us_per_operation": round(self.nodes_cpu_us, 2),
            "client_cpu_us_per_operation": round(self.client_cpu_us, 2),
            "failures": dict(self.failures),
        }


Measurement = Callable[[], Awaitable[Phase]]
"""Measures one system for one window of time."""


@contextmanager
def time_client_program(usage: ProcessUsage) -> Iterator[Phase]:
    """Yield a phase that lasts as long as the block. A child process that ends in the block counts as the client."""

    def children_cpu_s() -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return children.ru_utime + children.ru_stime

    phase = Phase(client_cpu_s=-children_cpu_s())
    phase.start_timers(usage)
    yield phase
    phase.stop_timers(usage)
    phase.client_cpu_s += children_cpu_s()


class LoadGenerator:
    """Runs an operation from concurrent callers, as fast as possible or at a total of at most `rate_per_s`.

    A TenfoldError is counted as a failure under its code. Any other exception ends the load.
    """

    def __init__(
        self, operation: Operation, callers: int, usage: ProcessUsage, rate_per_s: float = float("inf")
    ) -> None:
        self._operation = operation
        self._callers = callers
        self._usage = usage
        self._interval_s = callers / rate_per_s  # The mean time between one caller's requests; 0 if unpaced.
        self._random = random.Random(1)
        self._tasks: list[asyncio.Task[None]] = []
        self._stopped = False
        self._phase = Phase()  # A placeholder until the first phase starts. It is not reported.
        self.phases: list[Phase] = []

    async def start_phase(self, name: str, seconds: float = 0.0) -> Phase:
        """Start a phase and return it after `seconds`. It lasts until the next phase or `stop`.

        The first phase starts the callers. If a caller has crashed, its exception is raised.
        """
        self._switch_to(Phase(name))
        self.phases.append(self._phase)
        if not self._tasks:
            self._tasks = [asyncio.create_task(self._run_caller()) for _ in range(self._callers)]
        await asyncio.sleep(seconds)
        for task in self._tasks:
            if task.done():
                task.result()
        return self._phase

    def _switch_to(self, phase: Phase) -> None:
        """End the current phase and count everything from now on in `phase`."""
        self._phase.stop_timers(self._usage)
        self._phase = phase
        phase.start_timers(self._usage)

    async def _run_caller(self) -> None:
        """Send one request after another, each when it is due, and count them in the current phase until `stop`."""
        clock = time.perf_counter
        due = clock() + self._random.uniform(0, self._interval_s)
        while not self._stopped:
            early_s = due - clock()
            if early_s > 0:
                await asyncio.sleep(early_s)
            try:
                acknowledged = await self._operation()
            except TenfoldError as error:
                self._phase.failures[error.code.name] += 1
                await asyncio.sleep(FAILURE_PAUSE_S)
            else:
                self._phase.operations += acknowledged
                self._phase.latencies.append(clock() - due)
            # Jitter keeps the callers out of step. A delayed caller catches up by at most one interval.
            scheduled = due + self._interval_s * self._random.uniform(*JITTER_RANGE)
            one_interval_ago = clock() - self._interval_s
            due = max(scheduled, one_interval_ago)

    async def stop(self) -> None:
        """End the last phase and wait for the callers. If a caller has crashed, its exception is raised."""
        self._stopped = True
        try:
            # Requests still in flight end in a phase that is not reported. This raises if a measured process has died.
            self._switch_to(Phase())
            async with asyncio.timeout(DRAIN_SECONDS_MAX):
                await asyncio.gather(*self._tasks)
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)


async def measure(operation: Operation, callers: int, usage: ProcessUsage, *, seconds: float, warmup_s: float) -> Phase:
    """Run an unpaced load for `warmup_s`, then measure it for `seconds`.

    `operation` is repeated by `callers` concurrent callers, and `usage` names the server processes whose CPU time is
    counted.
    """
    generator = LoadGenerator(operation, callers, usage)
    try:
        await generator.start_phase("warm-up", warmup_s)
        return await generator.start_phase("measured", seconds)
    finally:
        await generator.stop()


class Sample(msgspec.Struct, array_like=True, gc=False):
    """One request of an open loop. The times are those of `time.perf_counter`."""

    due: float
    sent: float
    ended: float
    operations: int = 0
    failure: str = ""
    """The name of its error code or exception, or UNFINISHED."""

    @property
    def latency_s(self) -> float:
        return self.ended - self.due


def through_idle_client(operations: Sequence[Operation]) -> Operation:
    """Return an operation that waits until one of `operations` is not running, and runs it. Callers form a queue."""
    idle = deque(operations)
    vacancies = asyncio.Semaphore(len(operations))

    async def run_on_idle_client() -> int:
        async with vacancies:
            operation = idle.popleft()
            try:
                return await operation()
            finally:
                idle.append(operation)

    return run_on_idle_client


async def record_open_loop(
    operation: Operation,
    offsets_s: Sequence[float],
    timeout_s: float | None = None,
    expected_errors: tuple[type[Exception], ...] = (),
) -> list[Sample]:
    """Start a request at each of the rising offsets from now, and return a sample of each once all have ended.

    A TenfoldError or one of `expected_errors` is recorded as a failure. Any other exception ends the loop at once, and
    is raised. After `timeout_s`, the remaining requests are cancelled and recorded as UNFINISHED.
    """
    clock = time.perf_counter
    start = clock()
    samples: list[Sample] = []
    crashes: list[Exception] = []
    timeout = asyncio.timeout(timeout_s)

    async def send(due: float) -> None:
        sample = Sample(due, sent=clock(), ended=due, failure=UNFINISHED)
        samples.append(sample)
        try:
            sample.operations = await operation()
            sample.failure = ""
        except TenfoldError as error:
            sample.failure = error.code.name
        except expected_errors as error:
            sample.failure = type(error).__name__
        except Exception as error:
            if not crashes and not timeout.expired():
                timeout.reschedule(0)
            crashes.append(error)
        finally:
            sample.ended = clock()

    with suppress(TimeoutError):
        async with timeout:
            await run_open_loop(send, offsets_s, IN_FLIGHT_MAX)
    if crashes:
        raise crashes[0]
    now = clock()
    return samples + [Sample(start + offset_s, now, now, failure=UNFINISHED) for offset_s in offsets_s[len(samples) :]]


async def measure_open_loop(operation: Operation, rate_per_s: float, usage: ProcessUsage, *, seconds: float) -> Phase:
    """Start `rate_per_s * seconds` requests at random times (a Poisson process), and wait until all have ended.

    Latency counts from when a request was due, so it includes any lateness of this process and its timers. A
    TenfoldError is counted as a failure under its code, and any other exception is raised.
    """
    draw_gap_s = partial(random.Random(1).expovariate, rate_per_s)
    gaps_s = (draw_gap_s() for _ in range(round(rate_per_s * seconds) - 1))
    offsets_s = list(accumulate(gaps_s, initial=0.0))
    phase = Phase("open loop")
    phase.start_timers(usage)
    samples = await record_open_loop(operation, offsets_s)
    phase.stop_timers(usage)
    phase.operations = sum(sample.operations for sample in samples)
    phase.latencies = [sample.latency_s for sample in samples if not sample.failure]
    phase.failures.update(sample.failure for sample in samples if sample.failure)
    return phase


def default_warmup_s(window_s: float) -> float:
    """Return the warm-up for a measurement window: a share of its length, but at most `WARMUP_S_MAX`."""
    return min(WARMUP_S_MAX, WARMUP_SHARE * window_s)


async def measure_window(operation: Operation, callers: int, usage: ProcessUsage, seconds: float) -> Phase:
    """Measure an unpaced load for `seconds`, after the default warm-up.

    If no request ends, as when the disk stalls, the measurement is repeated with twice the time, as long as that time
    was below `STALL_SECONDS_MAX`. Raises RuntimeError if no operation succeeds. If only some fail, they are logged.
    """
    phase = await measure(operation, callers, usage, seconds=seconds, warmup_s=default_warmup_s(seconds))
    if not phase.operations:
        if not phase.failures and seconds < STALL_SECONDS_MAX:
            return await measure_window(operation, callers, usage, 2 * seconds)
        raise RuntimeError(f"no operation succeeded: {phase.failures}")
    if phase.failures:
        note(f"bench: failures: {dict(phase.failures)}")
    return phase


async def measure_round(title: str, measurements: Mapping[str, Measurement]) -> Figures:
    """Run the measurements one after another and log their throughput.

    In the result, NAME is the operations per second. NAME_nodes_cpu_us, NAME_client_cpu_us, NAME_p50_ms and
    NAME_p99_ms are the costs and latencies. `Phase.cpu_figures` adds the use of the cores.
    """
    phases = {name: await measurement() for name, measurement in measurements.items()}
    log_figures(title, {name: phase.per_second for name, phase in phases.items()})
    figures: Figures = {}
    for name, phase in phases.items():
        figures[name] = phase.per_second
        figures[f"{name}_nodes_cpu_us"] = phase.nodes_cpu_us
        figures[f"{name}_client_cpu_us"] = phase.client_cpu_us
        figures[f"{name}_p50_ms"] = phase.latency_ms(0.5)
        figures[f"{name}_p99_ms"] = phase.latency_ms(0.99)
        figures |= phase.cpu_figures(name)
    return figures


def log_figures(title: str, figures: Figures, format_spec: str = ",.0f") -> None:
    """Print a progress line such as "bench: round 1, puts/s: tenfold 9,000, etcd 1,500"."""
    text = ", ".join(f"{name} {figure:{format_spec}}" for name, figure in figures.items())
    note(f"bench: {title}: {text}")
