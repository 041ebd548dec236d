"""`tenfold chaos watch`: runs a watcher, shows its figures, and reports as `chaos run` does.

The dashboard runs this command with the hidden option `--dashboard` (client/ui/clients.py). The figures are then JSON
lines, and the end of stdin stops the clients. A line of stdin has a time of the monotonic clock, and asks to kill the
worker that held the lock then. The answer is a line with its name as `killed`, which is empty if there was none.
"""

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import TextIO

from tenfold.chaos.base.run_directory import create_run_directory
from tenfold.chaos.run_command.run import print_verdict
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.history import read_history
from tenfold.chaos.selftest.report.experiment_page import REPORT, write_reports
from tenfold.chaos.watch.display import Display, JsonLines, choose_display
from tenfold.chaos.watch.lane import wait_for
from tenfold.chaos.watch.stores import DEADLINE_S
from tenfold.chaos.watch.verdict import check_watch
from tenfold.chaos.watch.watcher import Watcher
from tenfold.client.cli.lookup import connect
from tenfold.client.cli.output import USAGE_ERROR_CODES, Exit, Failure, Output, discard_output, fail, note
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.open_files import raise_open_file_limit

HISTORY = "history.jsonl"
INVITATION = "Break the cluster in another terminal, as with `tenfold kill leader`."
STDIN_BYTES = 4096


async def watch(
    directory: Path, duration_s: float | None, out: Path | None, output: Output, *, for_dashboard: bool
) -> int:
    """Watch the cluster until the time is over or a signal arrives, and return the exit code."""
    raise_open_file_limit()
    screen = sys.stderr if output.json_wanted and not for_dashboard else sys.stdout
    async with AsyncExitStack() as stack:
        watcher = await _start(stack, directory, for_dashboard=for_dashboard)
        stack.push_async_callback(_remove_data, watcher)
        results = _create_results(out)
        _stop_on_signals(watcher)
        if duration_s is not None:
            stack.callback(asyncio.get_running_loop().call_later(duration_s, watcher.stopping.set).cancel)
        if for_dashboard:
            _obey_stdin(watcher)
        else:
            note(f"The clients of six services are running, under names that begin with {watcher.names.keys}.")
            note(INVITATION)
            note("Ctrl-C ends them with a verdict.")
        await _run_and_show(watcher, JsonLines(screen) if for_dashboard else choose_display(screen), screen)
        _write_history(watcher, results)
    return print_verdict(_check_and_report(results, watcher), output, results / REPORT)


async def _start(stack: AsyncExitStack, directory: Path, *, for_dashboard: bool) -> Watcher:
    """Connect and start. A cluster that is down gives the exit code of `unknown`, because 1 means a violation."""
    try:
        client = await stack.enter_async_context(connect(directory, DEADLINE_S))
        watcher = Watcher(client, kills_holders=not for_dashboard)
        await watcher.start()
    except Failure as failure:
        fail(Exit.UNKNOWN if failure.code == Exit.FAILED else failure.code, str(failure))
    except TenfoldError as error:
        if error.code in USAGE_ERROR_CODES:
            raise
        fail(Exit.UNKNOWN, f"the clients could not start: {error.message}")
    return watcher


def _create_results(out: Path | None) -> Path:
    """Create the directory with an empty history, because another run would take an empty directory for its own."""
    while True:
        results = create_run_directory(out, time.strftime("watch-%Y%m%d-%H%M%S"))
        with suppress(FileExistsError):  # Another watcher has just taken it.
            (results / HISTORY).touch(exist_ok=False)
            return results


def _write_history(watcher: Watcher, results: Path) -> None:
    """A failure gives the exit code of `unknown`, because 1 means a violation."""
    try:
        watcher.write_history(results / HISTORY)
    except OSError as error:
        fail(Exit.UNKNOWN, f"{results / HISTORY} could not be written, so there is no verdict: {error.strerror}")


def _stop_on_signals(watcher: Watcher) -> None:
    """Further signals have no effect, so they cannot cut the removal of the data short."""
    is_under_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    for signal_number in (signal.SIGINT, signal.SIGTERM, *(() if is_under_nohup else (signal.SIGHUP,))):
        asyncio.get_running_loop().add_signal_handler(signal_number, watcher.stopping.set)


def _obey_stdin(watcher: Watcher) -> None:
    loop = asyncio.get_running_loop()
    descriptor = sys.stdin.fileno()

    unfinished_line = b""

    def read() -> None:
        nonlocal unfinished_line
        if not (received := os.read(descriptor, STDIN_BYTES)):
            loop.remove_reader(descriptor)
            watcher.stopping.set()
        *lines, unfinished_line = (unfinished_line + received).split(b"\n")
        for line in lines:
            asked_s_ago = (time.monotonic_ns() - int(line)) / 1e9
            killed = watcher.holders.kill_holder(asked_s_ago)
            with suppress(OSError):  # The display notices that the dashboard has gone.
                print(json.dumps({"killed": killed}), flush=True)

    loop.add_reader(descriptor, read)


async def _run_and_show(watcher: Watcher, display: Display, screen: TextIO) -> None:
    def show() -> None:
        try:
            display.show(watcher.take_figures())
        except OSError:  # The terminal or the reader of the pipe has gone, which ends the run in good order.
            discard_output(screen.fileno())
            watcher.stopping.set()

    async def keep_showing() -> None:
        while not await wait_for(finished, display.interval_s):
            show()

    finished = asyncio.Event()
    showing = asyncio.create_task(keep_showing(), name="display")
    showing.add_done_callback(lambda _: watcher.stopping.set())
    try:
        await watcher.run()
        finished.set()
        await showing
        show()
    finally:
        await cancel_and_wait([showing])
        with suppress(OSError):
            display.close()


async def _remove_data(watcher: Watcher) -> None:
    try:
        await watcher.remove_data()
    except TenfoldError as error:
        note(f"warning: the next `tenfold chaos watch` removes what is left of the clients' data: {error.message}")


def _check_and_report(results: Path, watcher: Watcher) -> CheckResult:
    history = read_history(results / HISTORY)
    check = check_watch(history, results / HISTORY)
    write_reports(results, history, check, watcher.observer.timeline, note)
    return check
