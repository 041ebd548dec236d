"""Workloads whose clients run in worker processes, which can be killed, paused and partitioned like nodes.

A worker reads its configuration from one line on stdin, writes its own history file, prints a line when it is ready,
and exits when stdin is closed. However a run ends, no worker stays paused and none outlives it.

The history is the record of a run's operations and faults. A fault of a worker is recorded as `FAULT-KIND`, such as
`kill-holder`: with an `invoke` event before it is injected, and with an `ok` event when it is over. The history calls a
clean exit `leave`.
"""

import asyncio
import random
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable, Container, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals
from typing import Any

import msgspec

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.nemesis.faults.clients import ClientFault
from tenfold.chaos.nemesis.schedules.clients import ClientSchedule
from tenfold.chaos.selftest.history import EventType, Json, Recorder
from tenfold.chaos.selftest.workloads.generic.clients import BACKGROUND_OPERATIONS, BaseWorkload, WorkerConfig
from tenfold.chaos.selftest.workloads.generic.interface import ProcessContext, WorkloadContext
from tenfold.cluster.faults.kinds import Direction

READY_TIMEOUT_S = 60.0
EXIT_TIMEOUT_S = 30.0
PARTITION_DIRECTIONS = {"out": Direction.OUT, "in": Direction.IN, "off": Direction.BOTH}
"""The partitions of a worker, by the names that histories record."""
HEAL = "heal"
"""On a worker's stdin, this line ends a partition. A key of `PARTITION_DIRECTIONS` begins one."""

Undo = Callable[[], None]
"""Ends a fault."""


class _CountedEvent(msgspec.Struct, gc=False):
    """The fields of a history's line that the progress needs. The header has none, and only clients have numbers."""

    type: EventType | None = None
    process: int | str = 0
    f: str = ""


_COUNTED_EVENTS = msgspec.json.Decoder(_CountedEvent)


class Worker:
    """A worker process. Its name is `KIND-NUMBER`."""

    def __init__(self, name: str, process: Process) -> None:
        self.name = name
        self.process = process
        self.active_faults = 0  # A kill or a clean exit counts as a fault that stays active for good.
        self.was_killed = False
        self.zone: str | None = None  # set if it is to be lost with its zone, which the history then names
        self.counted_bytes = 0  # how much of its history is included in the workload's outcome counts
        self.open_operations = 0  # how many operations in that part have no completion

    @property
    def kind(self) -> str:
        return self.name.partition("-")[0]

    @property
    def exit_code(self) -> int | None:
        """None while it runs. A negative code is a signal."""
        return self.process.returncode

    def signal(self, number: Signals) -> None:
        """Send a signal, unless the process has exited."""
        with suppress(ProcessLookupError):
            self.process.send_signal(number)
            self.was_killed |= number is SIGKILL

    def ask_to_exit(self) -> None:
        """Close the worker's stdin, so that it finishes what it has started and exits."""
        assert self.process.stdin is not None
        self.process.stdin.close()

    def pause(self) -> Undo:
        """Stop the process, and return the function that resumes it."""
        self.signal(SIGSTOP)
        return partial(self.signal, SIGCONT)

    def partition(self, direction: str) -> Undo:
        """Partition the worker from all nodes. `direction` is a key of `PARTITION_DIRECTIONS`.

        The worker applies this to its own connections. Return the function that ends the partition.
        """
        self.send_line(direction)
        return partial(self.send_line, HEAL)

    def send_line(self, line: str) -> None:
        """Write a line to the worker's stdin, unless that is closed."""
        assert self.process.stdin is not None
        if not self.process.stdin.is_closing():
            self.process.stdin.write(f"{line}\n".encode())

    async def wait_until_ready(self) -> str:
        """Return the line with which the worker reports that it is ready, or "" if it exits first.

        Raises RecoveryError after READY_TIMEOUT_S.
        """
        assert self.process.stdout is not None
        try:
            async with asyncio.timeout(READY_TIMEOUT_S):
                return (await self.process.stdout.readline()).decode().strip()
        except TimeoutError:
            message = f"{self.name} could not reach any node for {READY_TIMEOUT_S:g} s; is this machine busy?"
            raise RecoveryError(message) from None

    async def wait_for_exit(self) -> None:
        """Wait until the process has exited, without a time limit and without asking it to."""
        await self.process.wait()

    async def wait_or_kill(self) -> None:
        """Wait for a process that was asked to exit, and kill it if that takes longer than EXIT_TIMEOUT_S."""
        with suppress(TimeoutError):
            async with asyncio.timeout(EXIT_TIMEOUT_S):
                await self.wait_for_exit()
        self.signal(SIGKILL)  # This does nothing if the process has exited.
        await self.wait_for_exit()


class WorkerPool(BaseWorkload):
    """A workload with worker processes.

    A subclass must set `_context`. It may use `_process_context` and `_count_outcomes`.
    """

    _context: WorkloadContext
    counted_faults: Container[str] = ()
    """The faults of workers that the workload's summary counts, and the progress therefore too."""

    def __init__(self, recorder: Recorder) -> None:
        super().__init__(recorder)
        self.workers: list[Worker] = []
        self.reserved_workers: list[Worker] = []
        """Those that no random fault may hit."""
        self._workers_started = 0

    @property
    def _process_context(self) -> ProcessContext:
        """The nodes' addresses, the environment variables and the directories that worker processes need."""
        assert self._context.processes is not None, "workers need real processes"
        return self._context.processes

    @property
    def operations(self) -> int:
        """The number of operations completed so far, including those of the workers."""
        for worker in (*self.workers, *self.reserved_workers):
            self._count_outcomes(worker)
        return super().operations

    def _count_outcomes(self, worker: Worker) -> None:
        """Update `outcome_counts` with the completions that the worker has recorded since this method last ran."""
        path = self._process_context.history_directory / f"{worker.name}.jsonl"
        if not path.exists():
            return
        with path.open("rb") as file:
            file.seek(worker.counted_bytes)
            new_lines = file.read()
        new_lines = new_lines[: new_lines.rfind(b"\n") + 1]  # The worker may be in the middle of a line.
        worker.counted_bytes += len(new_lines)
        for event in _COUNTED_EVENTS.decode_lines(new_lines):
            if event.type is None or isinstance(event.process, str) or event.f in BACKGROUND_OPERATIONS:
                continue
            if event.type == "invoke":
                worker.open_operations += 1
            else:
                worker.open_operations -= 1
                self.outcome_counts[event.type] += 1

    async def start_worker(self, kind: str, module: str, config_type: type[WorkerConfig], **fields: Json) -> Worker:
        """Start `python -m module` as a worker named `KIND-NUMBER`, and send it its configuration.

        `fields` are those that `config_type` adds to `WorkerConfig`. This neither waits until the worker is ready nor
        adds it to `workers`.
        """
        self._workers_started += 1
        name = f"{kind}-{self._workers_started}"
        config = config_type(
            name=name,
            number=self._workers_started,
            history=str(self._process_context.history_directory / f"{name}.jsonl"),
            start_ns=self._process_context.start_ns,
            seed=self._context.seed,
            **fields,
        )
        # In the run's process group, Ctrl-C would end the worker behind the history's back, like an unrecorded fault.
        # With -P, a file in the working directory, such as a user's `queue.py`, replaces no module.
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-P", "-m", module, stdin=PIPE, stdout=PIPE, start_new_session=True
        )
        assert process.stdin is not None
        process.stdin.write(msgspec.json.encode(config) + b"\n")
        return Worker(name, process)

    async def start_replacement(self, worker: Worker, /) -> Worker:
        """Start a worker in place of one that has exited. A subclass with such faults must define this."""
        raise NotImplementedError

    async def run_under_faults(
        self, *schedules: ClientSchedule, clients: Iterable[Coroutine[Any, Any, None]] = ()
    ) -> None:
        """Run the schedules and the `clients` of this process until the workload is stopped, then stop the workers."""
        rng = random.Random(f"{self._context.seed}/{self.workers[0].kind}")
        try:
            await self.run_clients([*clients, *(schedule.run(self, rng) for schedule in schedules)])
        finally:
            await self.stop_workers()  # They must have stopped writing before the final reads.

    async def inject(self, fault: ClientFault, rng: random.Random) -> Undo | None:
        """Inject a fault into a random worker, and return what undoes it. A worker that exits is replaced at once."""
        match fault:
            case ClientFault.PAUSE:
                return self.pause_worker(rng.random())
            case ClientFault.PARTITION:
                return self.partition_worker(rng.random(), rng.choice(tuple(PARTITION_DIRECTIONS)))
            case ClientFault.KILL | ClientFault.LEAVE:
                await self.replace_worker(rng.randrange(len(self.workers)), fault)
                return None
        raise ValueError(f"only the clients of a workload file have the fault {fault}")

    async def replace_worker(self, index: int, fault: ClientFault) -> None:
        """Kill the worker at this index of `workers` or let it leave, and start another one in its place."""
        worker = self.workers[index]
        await self.end_worker(worker, fault)
        self.workers[index] = await self.start_replacement(worker)

    async def end_worker(self, worker: Worker, fault: ClientFault, entry: int | None = None) -> None:
        """Kill a worker or let it leave. `entry` is the position in the timeline that has asked for that."""
        self._begin_fault(worker, fault, entry=entry)
        if fault is ClientFault.KILL:
            worker.signal(SIGKILL)
        else:
            worker.ask_to_exit()
        await worker.wait_or_kill()
        self._count_outcomes(worker)
        self.outcome_counts["info"] += max(0, worker.open_operations)  # No completion will follow.
        self.recorder.record_fault("ok", f"{fault}-{worker.kind}", node=worker.name, entry=entry)

    def pause_worker(self, draw: float) -> Undo:
        """Pause a worker that has no active fault, if there is one. `draw`, in [0, 1), selects it.

        Return the function that resumes it.
        """
        return self._inject_into_healthy_worker(draw, "pause", Worker.pause)

    def partition_worker(self, draw: float, direction: str) -> Undo:
        """Partition a worker that has no active fault, if there is one, from all nodes. Return the undo function.

        `draw`, in [0, 1), selects the worker. `direction` is a key of `PARTITION_DIRECTIONS`.
        """
        return self._inject_into_healthy_worker(
            draw, "partition", lambda worker: worker.partition(direction), note=direction
        )

    def _inject_into_healthy_worker(
        self, draw: float, fault: str, inject: Callable[[Worker], Undo], note: str | None = None
    ) -> Undo:
        """Record and inject a fault into the healthy worker that `draw`, in [0, 1), selects. Without one, do nothing.

        Return a function that undoes the fault and records that.
        """
        healthy = [worker for worker in self.workers if not worker.active_faults]
        if not healthy:
            return lambda: None
        return self.inject_into(healthy[int(draw * len(healthy))], fault, inject, note)

    def inject_into(
        self,
        worker: Worker,
        fault: str,
        inject: Callable[[Worker], Undo],
        note: str | None = None,
        entry: int | None = None,
    ) -> Undo:
        """Record and inject a lasting fault. Return a function that undoes it and records that."""
        self._begin_fault(worker, fault, note, entry)
        undo = inject(worker)

        def heal() -> None:
            undo()
            worker.active_faults -= 1
            self.recorder.record_fault("ok", f"{fault}-{worker.kind}", node=worker.name, entry=entry)

        return heal

    def _begin_fault(self, worker: Worker, fault: str, note: str | None = None, entry: int | None = None) -> None:
        """Record a fault that is about to be injected, and count it as active.

        Raises RuntimeError if the worker has exited by itself.
        """
        if worker.exit_code is not None:
            raise _unexpected_exit(worker)
        self.recorder.record_fault(
            "invoke", f"{fault}-{worker.kind}", node=worker.name, note=note, entry=entry, zone=worker.zone
        )
        worker.active_faults += 1
        if f"{fault}-{worker.kind}" in self.counted_faults:
            self.injected[f"{fault}-{worker.kind}"] += 1

    async def stop_workers(self) -> None:
        """Ask all workers to exit, and kill those that take too long. Raises RuntimeError if one has failed."""
        workers = [*self.workers, *self.reserved_workers]
        for worker in workers:
            worker.ask_to_exit()
        for worker in workers:
            await worker.wait_or_kill()
        for worker in workers:
            if (worker.exit_code or 0) > 0:
                raise _unexpected_exit(worker)


def _unexpected_exit(worker: Worker) -> RuntimeError:
    return RuntimeError(f"{worker.name} exited unexpectedly with code {worker.exit_code}")
