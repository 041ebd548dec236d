"""Runs cases one at a time or in parallel worker processes, and reports the results in the order of the cases.

A case holds the seed and the options of one simulated run.

A worker is `python -m tenfold.chaos.selftest.sim.jobs`. It reads one JSON case per line from stdin and writes one JSON
result per line to stdout. It exits when stdin closes, so it outlives its parent by at most one case. Its
PYTHONHASHSEED is fixed, so that a user's workload file iterates over sets in the same order in every run. It takes
over its parent's import path, which pytest may have extended.
"""

import asyncio
import gc
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.sim.case import Case
from tenfold.chaos.selftest.sim.run import SeedResult
from tenfold.chaos.selftest.sim.runtime.debugger import Breakpoints

WORKER_COMMAND = (sys.executable, "-P", "-m", "tenfold.chaos.selftest.sim.jobs")
IMPORT_PATH_VARIABLE = "_TENFOLD_IMPORT_PATH"
"""PYTHONPATH would let a user's `queue.py` replace the standard module while the worker starts."""
BUDGET_POLL_S = 0.1
LINE_BYTES_MAX = 1024 * 1024 * 1024

ResultHandler = Callable[[Case, SeedResult], None]


class Budget(NamedTuple):
    """After `seconds` of real time, the cases that are running are dropped, once `results_min` have been reported."""

    seconds: float
    results_min: int = 1


def run_cases(
    cases: Iterator[Case],
    jobs: int,
    on_result: ResultHandler,
    *,
    is_isolated: bool = False,
    budget: Budget | None = None,
) -> None:
    """Run the cases, calling `on_result` for each as soon as all earlier ones have been reported.

    `jobs` is the number of worker processes. With one job, the cases run in this process unless `is_isolated`,
    or unless there is a `budget`.

    A case is taken from the iterator only when it can start immediately, so the iterator may end on a time limit.
    """
    if is_isolated and asyncio._get_running_loop() is not None:  # An asynchronous test has called `simulate`.
        with Worker() as worker:
            for case in cases:
                on_result(case, worker.run(case))
        return
    if jobs > 1 or is_isolated or budget:
        asyncio.run(_run_in_parallel(cases, jobs, on_result, budget))
        return
    for case in cases:
        on_result(case, case.run())


def run_in_worker(case: Case) -> SeedResult:
    """Run one case in a new worker and wait for it."""
    with Worker() as worker:
        return worker.run(case)


def _worker_environment() -> dict[str, str]:
    return {**os.environ, "PYTHONHASHSEED": "0", IMPORT_PATH_VARIABLE: os.pathsep.join(map(str, sys.path))}


class Worker:
    """A worker process that runs one case after another. If it dies, its case counts as a crash and it is replaced."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Worker:
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def run(self, case: Case) -> SeedResult:
        if self._process is None:
            pipe = subprocess.PIPE
            self._process = subprocess.Popen(WORKER_COMMAND, stdin=pipe, stdout=pipe, env=_worker_environment())
        process = self._process
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(msgspec.json.encode(case) + b"\n")
        process.stdin.flush()
        line = process.stdout.readline()
        if line.endswith(b"\n"):
            return msgspec.json.decode(line, type=SeedResult)
        code = process.wait()
        self._stop()
        return _crash_result(case, f"the worker process exited with code {code}")

    def _stop(self) -> None:
        if self._process is not None:
            with self._process as process:
                process.kill()
            self._process = None


class _OrderedQueue:
    """Hands out numbered cases, and buffers results so that they are reported in order."""

    def __init__(self, cases: Iterator[Case], on_result: ResultHandler) -> None:
        self._cases = enumerate(cases)
        self._on_result = on_result
        self._finished: dict[int, tuple[Case, SeedResult]] = {}
        self._next_to_report = 0

    @property
    def reported(self) -> int:
        return self._next_to_report

    def report_failures(self) -> None:
        """Report the failures that are held up by cases which were dropped."""
        for _, (case, result) in sorted(self._finished.items()):
            if result.verdict not in (Verdict.OK, Verdict.UNKNOWN):
                self._on_result(case, result)

    def take(self) -> tuple[int, Case] | None:
        """Return the next case with its number, or None if there are no more."""
        return next(self._cases, None)

    def put(self, number: int, case: Case, result: SeedResult) -> None:
        """Store a result, and report every result that no earlier case is holding up."""
        self._finished[number] = (case, result)
        while self._next_to_report in self._finished:
            self._on_result(*self._finished.pop(self._next_to_report))
            self._next_to_report += 1


async def _run_in_parallel(cases: Iterator[Case], jobs: int, on_result: ResultHandler, budget: Budget | None) -> None:
    queue = _OrderedQueue(cases, on_result)
    feeding = asyncio.gather(*(_feed_worker(queue, shares_stdin=number == 0) for number in range(jobs)))
    if budget is not None:
        await asyncio.wait([feeding], timeout=budget.seconds)
        while queue.reported < budget.results_min and not feeding.done():
            await asyncio.wait([feeding], timeout=BUDGET_POLL_S)
        if feeding.cancel():
            with suppress(asyncio.CancelledError):
                await feeding
            return queue.report_failures()
    await feeding


async def _feed_worker(queue: _OrderedQueue, *, shares_stdin: bool) -> None:
    """Feed cases to one worker until none are left. A worker that dies is replaced, and its case counts as a crash."""
    process: asyncio.subprocess.Process | None = None
    try:
        while (job := queue.take()) is not None:
            number, case = job
            if process is None:
                process = await _start_worker(shares_stdin=shares_stdin)
            assert process.stdin is not None and process.stdout is not None
            process.stdin.write(msgspec.json.encode(case) + b"\n")
            line = await process.stdout.readline()
            if line.endswith(b"\n"):
                queue.put(number, case, msgspec.json.decode(line, type=SeedResult))
            else:  # The output ended without a whole result, so the worker has died.
                code = await process.wait()
                process = None
                reason = f"the worker process exited with code {code}"
                queue.put(number, case, _crash_result(case, reason))
    finally:
        # A worker has nothing to save. It is idle now, or runs a case whose result nobody awaits any more.
        if process is not None:
            if process.returncode is None:
                process.kill()
            await process.wait()


def _crash_result(case: Case, reason: str) -> SeedResult:
    """Return the result of a case whose worker died before it could report anything."""
    return SeedResult(
        case.options.seed,
        Verdict.CRASH,
        trace_hash="",
        operations=0,
        faults=0,
        virtual_s=0.0,
        wall_s=0.0,
        reasons=[reason],
    )


async def _start_worker(*, shares_stdin: bool) -> asyncio.subprocess.Process:
    """With `shares_stdin`, the worker's argument is a descriptor of this process's stdin, for a debugger."""
    pipe = asyncio.subprocess.PIPE
    shared = [os.dup(0)] if shares_stdin and sys.stdin is not None else []
    try:
        command = [*WORKER_COMMAND, *map(str, shared)]
        return await asyncio.create_subprocess_exec(
            *command, stdin=pipe, stdout=pipe, env=_worker_environment(), limit=LINE_BYTES_MAX, pass_fds=shared
        )
    finally:
        for descriptor in shared:
            os.close(descriptor)


def main() -> None:
    """Run as a worker: answer each case on stdin with its result on stdout, until stdin closes."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Exit on Ctrl-C without printing a traceback.
    if import_path := os.environ.pop(IMPORT_PATH_VARIABLE, ""):
        sys.path[:] = dict.fromkeys([*import_path.split(os.pathsep), *sys.path])
    gc.freeze()  # Each run collects garbage, and need not scan the imported modules.
    with open(os.dup(sys.stdin.fileno()), "rb") as cases, open(os.dup(sys.stdout.fileno()), "wb") as results:
        Breakpoints(int(sys.argv[1]) if sys.argv[1:] else None).install()
        # Send any other output to stderr, so that it cannot corrupt the results.
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
        for line in cases:
            case = msgspec.json.decode(line, type=Case)
            result = case.run()
            sys.stdout.flush()  # what a workload file has printed
            results.write(msgspec.json.encode(result) + b"\n")
            results.flush()


if __name__ == "__main__":
    main()
