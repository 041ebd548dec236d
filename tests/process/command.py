"""Helpers that run the `tenfold` command in tests and find the processes that it leaves behind."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from io import BufferedReader, BytesIO, TextIOWrapper
from pathlib import Path
from unittest.mock import patch

import psutil

from tenfold import compose
from tenfold.client.cli.output import run_app
from tests.waiting import eventually

REPOSITORY = Path(__file__).parents[2]
TENFOLD = [sys.executable, "-m", "tenfold"]
LIMIT_S = 300.0
SUBPROCESS_COMMANDS = frozenset({"up", "restart", "heal", "node", "chaos"})
"""Commands that start background processes. They need a process of their own, which then exits."""


def tenfold(*arguments, stdin=b"", may_start_nodes=True):
    """Run a command to completion and return a CompletedProcess.

    The command runs in this process if that makes no difference, because a new process is slow to start.
    """
    words = [str(argument) for argument in arguments]
    if (
        (may_start_nodes and words[0] in SUBPROCESS_COMMANDS)
        or "run" in words
        or asyncio._get_running_loop() is not None
    ):
        return subprocess.run([*TENFOLD, *words], input=stdin, capture_output=True, timeout=LIMIT_S, cwd=REPOSITORY)
    input_stream = TextIOWrapper(BufferedReader(BytesIO(stdin)))
    stdout, stderr = (TextIOWrapper(BytesIO(), write_through=True) for _ in range(2))
    with redirect_stdout(stdout), redirect_stderr(stderr), patch.object(sys, "stdin", input_stream):
        code = run_app(compose(words), words, "tenfold")
    return subprocess.CompletedProcess(words, code, stdout.buffer.getvalue(), stderr.buffer.getvalue())


def run_text(directory, *arguments, expect=0):
    """Run a command on the cluster in `directory`, check its exit code, and return stdout without the last newline."""
    process = tenfold(*arguments, "--dir", directory)
    assert process.returncode == expect, (arguments, process)
    return process.stdout.decode().removesuffix("\n")


def run_json(directory, *arguments):
    """Run a command with --json and return the parsed document."""
    return json.loads(run_text(directory, *arguments, "--json"))


def run_failing(directory, *arguments, expect=1):
    """Run a command that must fail with an empty stdout and no traceback. Return the last line of stderr."""
    process = tenfold(*arguments, "--dir", directory, may_start_nodes=expect != 64)
    assert (process.returncode, process.stdout) == (expect, b"") and b"Traceback" not in process.stderr, (
        arguments,
        process,
    )
    return process.stderr.decode().splitlines()[-1]


@contextmanager
def running_cluster(nodes, directory, *settings):
    """Start a cluster with `tenfold up`. Afterwards, purge it and check that no file or process is left."""
    try:
        run_text(directory, "up", "--nodes", nodes, *settings)
        yield directory
    finally:
        if directory.exists():
            run_text(directory, "down", "--purge")
    assert not directory.exists() and not cluster_pids(directory)


@contextmanager
def start_command(*arguments, cwd=REPOSITORY):
    """Start a command in a new session and yield its Popen. Afterwards, kill every process of that session."""
    pipe = subprocess.PIPE
    process = subprocess.Popen(
        [*TENFOLD, *map(str, arguments)], cwd=cwd, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True
    )
    try:
        yield process
    finally:
        for pid in session_pids(process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.communicate()


def read_line(process, *, error=False):
    """Return the next line of the process's stdout, or of its stderr with `error`."""
    return (process.stderr if error else process.stdout).readline().decode()


def session_pids(leader):
    """Return the PIDs of all processes in the session that `leader` leads."""
    pids = []
    for pid in psutil.pids():
        with suppress(ProcessLookupError):
            if os.getsid(pid) == leader:
                pids.append(pid)
    return pids


def is_alive(pid):
    """Return whether a process exists and is not a zombie."""
    with suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    return False


def cluster_pids(directory):
    """Return the live processes whose command line names `directory`, without relying on the launcher."""
    pids = []
    for process in psutil.process_iter():
        with suppress(psutil.NoSuchProcess):
            if any(str(directory) in word for word in process.cmdline()) and is_alive(process.pid):
                pids.append(process.pid)
    return sorted(pids)


def wait_until(condition, problem):
    """Poll until `condition()` is true. Fail with the message `problem` after LIMIT_S."""
    eventually(condition, LIMIT_S, problem)


def read_until(process, text):
    """Read up to a line with this text. The process may keep printing others, so the whole wait has a limit."""
    deadline_s, printed = time.monotonic() + 90, ""
    while text not in (line := read_line(process)):
        printed += line
        assert line and time.monotonic() < deadline_s, f"the process did not say {text!r}:\n{printed}"
