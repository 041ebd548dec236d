"""Cleans up after a cluster when the process that started it ends, however it ends.

The janitor is this file, run as a script without site-packages. It therefore imports only the standard library.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

POLL_S = 0.05
EXIT_TIMEOUT_S = 30.0


class Janitor:
    """A process that waits on a pipe from this one, and cleans up `directory` once the kernel has closed that pipe.

    It has a session of its own, so that a signal to the terminal's process group does not reach it.
    """

    def __init__(self, directory: Path) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-IS", __file__, str(directory.resolve())],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            start_new_session=True,
        )

    def dismiss(self) -> None:
        """End the janitor without deleting anything."""
        self._process.kill()
        self._process.communicate()


def _clean_up(directory: Path) -> None:
    """Wait for the cluster's processes to exit, and delete its directory.

    The kernel has signalled each of them as its parent died. A paused Postgres acts on that only once it is resumed.
    """
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    while (pids := _processes_in(directory)) and time.monotonic() < deadline:
        for pid in pids:
            with suppress(OSError):
                os.kill(pid, signal.SIGCONT)
        time.sleep(POLL_S)
    shutil.rmtree(directory, ignore_errors=True)


def _processes_in(directory: Path) -> list[int]:
    """Return the processes whose working directory is below `directory`."""
    pids = []
    for link in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # It has exited, or belongs to another user.
            if (link / "cwd").readlink().is_relative_to(directory):
                pids.append(int(link.name))
    return pids


if __name__ == "__main__":
    sys.stdin.buffer.read()
    _clean_up(Path(sys.argv[1]))
