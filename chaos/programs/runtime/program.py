"""Start the user's program and run its steps, for both `chaos test` and `chaos explore`.

The program is the part of an experiment that runs under faults: the main `command`, and long-running `processes` such
as workers. A step is a command that runs without faults: `setup` before the program, and `drain`, `invariant` and
`check` after it. The drain lets the program finish its pending work, and the other two verify the data.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from tenfold.chaos.programs.dependencies.ports import DependencyPorts
from tenfold.chaos.programs.runtime.commands import Commands, RunningCommand, search_path
from tenfold.chaos.programs.runtime.experiment import Command, Experiment, Process
from tenfold.chaos.programs.runtime.preloading import Preloader, Shortcuts
from tenfold.chaos.programs.runtime.process_run import Failure, describe_ending
from tenfold.chaos.programs.runtime.processes import Replica, wait_until_started
from tenfold.client.testing.environment import program_environment
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.handle import ClusterHandle

Progress = Callable[[str], None]
"""Shows the user a line about what the run is doing."""

READY_POLL_S = 0.1
SCRATCH = "scratch"


def prepare_commands(
    experiment: Experiment,
    cluster: ClusterHandle,
    out: Path,
    ports: DependencyPorts,
    preloader: Preloader | None = None,
    shortcuts: Shortcuts | None = None,
) -> Commands:
    """Create the directories and the environment that the user's commands get."""
    logs = out / "logs"
    scratch = out.absolute() / SCRATCH
    logs.mkdir(parents=True, exist_ok=True)
    scratch.mkdir()
    variables = {
        **program_environment(cluster),
        "PATH": search_path(),
        "TENFOLD_SEED": str(experiment.seed),
        "TENFOLD_SCRATCH": str(scratch),
        **experiment.env,
        **ports.variables,
    }
    return Commands(experiment.directory, variables, experiment.arguments, logs, preloader, shortcuts)


class Program:
    """The user's commands during one run. `failures` has those that failed it."""

    def __init__(self, experiment: Experiment, commands: Commands, progress: Progress) -> None:
        self.failures: list[Failure] = []
        self.commands = commands
        self.replicas_by_name: dict[str, list[Replica]] = {}
        self.command: RunningCommand | None = None
        """The latest execution of the main command."""
        self._experiment = experiment
        self._progress = progress

    @property
    def replicas(self) -> list[Replica]:
        return [replica for replicas in self.replicas_by_name.values() for replica in replicas]

    def fail(self, command: RunningCommand, problem: str = "") -> None:
        """Record that a command failed the run. `problem` says how, and defaults to the way in which it ended."""
        record = command.record()
        belongs_to_process = "." in record.name  # such as `worker.1` and `worker.ready`
        subject = record.name if belongs_to_process else f"the {record.name}"
        self.failures.append(Failure(record, f"{subject} {problem or describe_ending(record)}"))

    async def run_step(self, name: str, command: Command | None) -> bool:
        """Run a command without faults, if the experiment has it. Return False if it failed."""
        if command is None:
            return True
        self._progress(f"running the {name}")
        step = self.commands.start(name, command)
        if not await step.finish(self._experiment.timeout_s):
            self.fail(step)
        return step.succeeded

    async def start(self, on_ready: Callable[[], Awaitable[None]]) -> bool:
        """Start the processes, and then the command once they are past their start-up. Return False on failure.

        A process may have a `ready` command, which succeeds once the process has started. `on_ready` is called when the
        last of those has, which is the earliest moment for faults.
        """
        processes = list(self._experiment.processes.items())
        # The processes up to the last one with a `ready` command start without faults.
        numbers_with_ready = [number for number, (_, process) in enumerate(processes, 1) if process.ready]
        unfaulted_count = max(numbers_with_ready, default=0)
        for name, process in processes[:unfaulted_count]:
            self._start_process(name, process)
            if process.ready is not None and not await self._wait_until_ready(name, process.ready):
                return False
        await on_ready()
        self._progress("running the program")
        for name, process in processes[unfaulted_count:]:
            self._start_process(name, process)
        if self._experiment.command is not None:
            await asyncio.gather(*(wait_until_started([replica.current]) for replica in self.replicas))
            self.start_command()
        return True

    def start_command(self) -> None:
        assert self._experiment.command is not None
        self.command = self.commands.start("command", self._experiment.command)

    async def wait_until_started(self) -> None:
        """Wait until the command is past its start-up or, without a command, until any replica is."""
        await wait_until_started([self.command] if self.command else [replica.current for replica in self.replicas])

    def _start_process(self, name: str, process: Process) -> None:
        """Start all replicas of a process. A `Replica` starts when it is created."""
        numbers = range(1, process.replicas + 1)
        self.replicas_by_name[name] = [Replica(name, number, process, self.commands) for number in numbers]

    async def _wait_until_ready(self, name: str, ready: Command) -> bool:
        """Repeat a process's `ready` command until it succeeds.

        Record a failure and return False if it does not succeed within the timeout, or if a replica is broken, which
        means that it cannot be executed or keeps crashing without faults.
        """
        deadline_s = time.monotonic() + self._experiment.timeout_s
        replicas = self.replicas_by_name[name]
        for replica in replicas:
            replica.limit_crashes()
        while True:
            probe = self.commands.start(f"{name}.ready", ready)
            if await probe.finish(max(READY_POLL_S, deadline_s - time.monotonic())):
                break
            if broken := next((replica for replica in replicas if replica.is_broken), None):
                self.fail(broken.current)
                return False
            if time.monotonic() >= deadline_s:
                self.fail(probe, f"did not succeed within {self._experiment.timeout_s:g} s")
                return False
            await self.commands.discard(probe)
            await asyncio.sleep(READY_POLL_S)
        for replica in replicas:
            replica.allow_crashes()
        return True

    def describe_crashes(self) -> list[str]:
        """Return a line for each replica that exited with an error, with the last line of its output."""
        lines = []
        for replica in self.replicas:
            if replica.crashes:
                last_line = replica.crashes[-1].output().strip().rpartition("\n")[2]
                count = format_count(len(replica.crashes), "time")
                lines.append(f"{replica.name} crashed {count}; its last output was: {last_line or 'nothing'}")
        return lines
