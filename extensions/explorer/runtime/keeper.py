"""The keeper, a script that runs one command and makes sure that none of its processes outlives the test.

Usage: keeper.py COMMAND...

The runner, which is the `tenfold chaos test` process, starts one keeper for each of the user's commands.

Standard input is a pipe that only the runner holds open. When it closes, because the runner closed it or was killed,
the keeper kills all its descendants. It is a child subreaper (see prctl(2)), so a process that daemonises stays its
descendant. The command's exit code is written to standard output as one line. The command's own output goes to standard
error. This script runs with `python -I -S` and may use only the standard library.
"""

import ctypes
import os
import select
import signal
import sys
from collections.abc import Callable

PR_SET_CHILD_SUBREAPER = 36
EXIT_CANNOT_EXECUTE = 127  # What a shell returns for a command that it cannot find.
STDIN_FD = 0
STDOUT_FD = 1
STDERR_FD = 2
READ_BYTES = 4096
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def keep(command: list[str], spawn: Callable[[list[str]], int]) -> None:
    """Run the command until it and all its descendants have exited. Kill them if stdin closes or on a stop signal."""
    _become_subreaper()
    signals_fd, wakeup_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wakeup_fd)
    for signal_number in (signal.SIGCHLD, *STOP_SIGNALS):
        signal.signal(signal_number, lambda *_: None)  # The signal's number arrives at `signals_fd`.
    try:
        command_pid = spawn(command)
    except OSError as error:
        os.write(STDERR_FD, os.fsencode(f"{command[0]}: {error.strerror}\n"))
        _report_exit_code(EXIT_CANNOT_EXECUTE)
        return
    try:
        while _reap_children(command_pid):
            readable, _, _ = select.select([STDIN_FD, signals_fd], [], [])
            if STDIN_FD in readable:  # The runner never writes, so the pipe was closed.
                break
            received_signals = os.read(signals_fd, READ_BYTES)  # one byte each
            if any(signal_number in STOP_SIGNALS for signal_number in received_signals):
                break
    finally:
        _kill_descendants()


def _become_subreaper() -> None:
    """Adopt orphaned descendants. If the kernel refuses, the command can still run, so only warn in its output."""
    libc = ctypes.CDLL(None, use_errno=True)
    enable = 1
    if libc.prctl(PR_SET_CHILD_SUBREAPER, enable, 0, 0, 0) != 0:
        reason = os.strerror(ctypes.get_errno())
        warning = f"warning: cannot become a subreaper ({reason}); background processes may outlive the test\n"
        os.write(STDERR_FD, os.fsencode(warning))


def _spawn(command: list[str]) -> int:
    """Start the command in a process group of its own, so that its `kill 0` spares the keeper. Return its pid.

    Its stdin is /dev/null and its stdout goes to stderr, because the keeper's own two are the pipes to the runner.
    """
    return os.posix_spawnp(
        command[0],
        command,
        os.environ,
        file_actions=[
            (os.POSIX_SPAWN_OPEN, STDIN_FD, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_DUP2, STDERR_FD, STDOUT_FD),
        ],
        setpgroup=0,
        setsigdef=(signal.SIGPIPE, signal.SIGXFSZ),  # Python ignores these two.
    )


def _report_exit_code(exit_code: int) -> None:
    os.write(STDOUT_FD, b"%d\n" % exit_code)


def _reap_children(command_pid: int) -> bool:
    """Collect the children that have exited, and report the command's exit code. Return whether any child remains."""
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return False
        if pid == 0:  # There are children, but none of them has exited.
            return True
        if pid == command_pid:
            _report_exit_code(os.waitstatus_to_exitcode(status))


def _kill_descendants() -> None:
    """Kill the children until none is left, except those that belong to another user.

    The orphans of a killed child become children and are killed next.
    """
    while children := _children():
        killed = [pid for pid in children if _kill(pid)]
        if not killed:
            return
        for pid in killed:
            os.waitpid(pid, 0)


def _kill(pid: int) -> bool:
    """Kill a child, and its process group if it leads one. Return False if it now belongs to another user."""
    try:
        if os.getpgid(pid) == pid:
            os.killpg(pid, signal.SIGKILL)
        else:
            os.kill(pid, signal.SIGKILL)
    except PermissionError:
        return False
    return True


def _children() -> list[int]:
    """Return the pids of the direct children. They cannot be reused until this process collects them."""
    own_pid = os.getpid()
    children = []
    for name in filter(str.isdecimal, os.listdir("/proc")):
        try:
            with open(f"/proc/{name}/stat", "rb") as file:
                # The line is "pid (name) state ppid ...", and the name may contain spaces and parentheses.
                _state, parent_pid, *_ = file.read().rpartition(b")")[2].split()
        except (OSError, ValueError):  # The process has just exited.
            continue
        if int(parent_pid) == own_pid:
            children.append(int(name))
    return children


if __name__ == "__main__":
    keep(sys.argv[1:], _spawn)
