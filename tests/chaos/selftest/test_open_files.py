"""An experiment raises its limit on open files, and stops without a verdict if that is still too low."""

import os
import resource
from contextlib import ExitStack
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.chaos.run_command.run import _perform
from tenfold.chaos.selftest.experiment import HISTORY, open_files
from tenfold.chaos.selftest.experiment.open_files import SPARE_FILES, OutOfFiles, with_enough_files
from tenfold.client.cli.output import Exit, Failure
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time


async def test_the_soft_limit_is_raised():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    low = len(os.listdir("/proc/self/fd")) + 100
    resource.setrlimit(resource.RLIMIT_NOFILE, (low, limits[1]))
    try:
        async with with_enough_files():
            assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] > low
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.fixture
def room_for_fifty(monkeypatch):
    monkeypatch.setattr(
        open_files, "raise_open_file_limit", lambda: len(os.listdir("/proc/self/fd")) + SPARE_FILES + 50
    )


async def hold_files(count, error=None):
    async with with_enough_files():
        with ExitStack() as files:
            for _ in range(count):
                files.callback(os.close, os.open(os.devnull, os.O_RDONLY))
            await advance_time(1)
            if error:
                raise error


async def test_a_run_stops_before_its_files_run_out(room_for_fifty):
    with pytest.raises(OutOfFiles, match="raise `ulimit -Hn` to 4096"):
        await hold_files(100, AssertionError("it went on"))


async def test_a_run_within_a_low_limit_is_left_alone(room_for_fifty):
    await hold_files(10)
    with pytest.raises(TimeoutError, match="its own"):
        await hold_files(10, TimeoutError("its own"))


async def test_a_run_that_is_out_of_files_gives_no_verdict(tmp_path):
    (tmp_path / HISTORY).write_text("it is not even read")
    output, arguments = Mock(), Mock(in_groups=False, verbose=False)
    with pytest.raises(Failure) as failure:
        await _perform(AsyncMock(side_effect=OutOfFiles(256)), Mock(), tmp_path, output, arguments)
    assert failure.value.code == Exit.CRASH and not output.mock_calls
