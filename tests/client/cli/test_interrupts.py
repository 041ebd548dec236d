"""A command whose stderr is a broken pipe, as after Ctrl-C on `... 2>&1 | tee log`, ends and still cleans up."""

import asyncio
import os
import signal
from contextlib import contextmanager, redirect_stderr

import pytest

from tenfold.client.cli.interrupts import run_interruptible
from tenfold.client.cli.output import note


@contextmanager
def broken_stderr():
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w") as pipe, redirect_stderr(pipe):
        yield


@pytest.mark.parametrize("cause", [lambda: note("progress"), lambda: signal.raise_signal(signal.SIGTERM)])
def test_a_message_does_not_cut_the_clean_up_short(cause):
    steps = []

    async def work():
        try:
            cause()
            await asyncio.wait_for(asyncio.Event().wait(), 10)
        finally:
            note("removing the data")
            await asyncio.to_thread(note, "still removing it")
            steps.append("removed")

    with broken_stderr(), pytest.raises(KeyboardInterrupt):
        asyncio.run(run_interruptible(work(), "interrupted"))
    assert steps == ["removed"]


def test_any_other_command_ends_at_its_first_message_and_may_then_print_more():
    with broken_stderr():
        with pytest.raises(BrokenPipeError):
            note("progress")
        note("removing the data")
