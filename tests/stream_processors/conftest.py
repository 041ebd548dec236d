"""Runs the Spark and Flink examples, each in the virtual environment that `make test-stream-processors` builds."""

import os
import subprocess
import time
from contextlib import suppress

import psutil
import pytest

from tests.process.command import REPOSITORY

ENVIRONMENTS = REPOSITORY / "build/stream-processors"
JVM_OPTIONS = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"  # These save CPU time in short runs.
TIMEOUT_S = 300


class Programs:
    """Processes that share a working directory, which also has their logs."""

    def __init__(self, directory):
        self.directory = directory
        self.running = []

    def start(self, example, script, *arguments):
        bin_folder = ENVIRONMENTS / example / "bin"
        variables = {"PATH": f"{bin_folder}{os.pathsep}{os.environ['PATH']}", "JAVA_TOOL_OPTIONS": JVM_OPTIONS}
        with (self.directory / f"{len(self.logs()) + 1}-{script}.log").open("w") as log:
            process = subprocess.Popen(
                [bin_folder / "python", REPOSITORY / "examples" / example / script, *map(str, arguments)],
                cwd=self.directory,
                env=os.environ | variables,
                stdout=log,
                stderr=log,
            )
        self.running.append(process)
        return process

    def logs(self):
        return sorted(self.directory.glob("*.log"))

    def pause(self, process):
        """Send SIGSTOP to a process and its descendants. Their connections stay open."""
        for member in [psutil.Process(process.pid), *psutil.Process(process.pid).children(recursive=True)]:
            member.suspend()

    def kill(self, process):
        """Send SIGKILL to a process and its descendants, some of which have process groups of their own."""
        self.running.remove(process)
        if process.poll() is None:
            for member in [*psutil.Process(process.pid).children(recursive=True), process]:
                with suppress(psutil.NoSuchProcess):
                    member.kill()
        process.wait()

    def wait_for(self, condition):
        """Return the first true result of `condition`. Fail as soon as a process has crashed."""
        deadline = time.monotonic() + TIMEOUT_S
        while not (result := condition()):
            assert not [process.args for process in self.running if process.poll()], "a process has crashed"
            assert time.monotonic() < deadline, "the condition was not met in time"
            time.sleep(0.2)
        return result


@pytest.fixture
def programs(tenfold, tmp_path):
    programs = Programs(tmp_path)
    yield programs
    for process in list(programs.running):
        programs.kill(process)
    for log in programs.logs():
        print(f"{log}:\n{log.read_text()[-3000:]}")
