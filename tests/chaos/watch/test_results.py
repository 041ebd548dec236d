"""The directory in which `tenfold chaos watch` leaves its results."""

import os
import resource
import shutil
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tenfold.chaos import watch_command
from tenfold.chaos.selftest.history import read_history
from tenfold.chaos.watch.journal import Journal
from tenfold.client.cli.output import Exit, Failure
from tenfold.cluster.errors import TenfoldError


def idle_watcher(seed):
    return SimpleNamespace(write_history=lambda path: Journal(lambda: 0).write(path, seed, {}, []))


def test_watchers_that_ask_for_the_same_directory_get_one_each(tmp_path):
    directories = [watch_command._create_results(tmp_path / "out") for _ in range(2)]
    assert [directory.name for directory in directories] == ["out", "out-2"]
    for seed, directory in enumerate(directories):
        watch_command._write_history(idle_watcher(seed), directory)
    assert [read_history(directory / watch_command.HISTORY).header.seed for directory in directories] == [0, 1]


def test_a_history_that_cannot_be_written_does_not_give_the_exit_code_of_a_violation(tmp_path):
    results = watch_command._create_results(tmp_path / "out")
    shutil.rmtree(results)
    with pytest.raises(Failure, match="there is no verdict") as raised:
        watch_command._write_history(idle_watcher(1), results)
    assert raised.value.code == Exit.UNKNOWN


async def test_a_watcher_raises_its_limit_on_open_files_before_it_connects(tmp_path):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    low = len(os.listdir("/proc/self/fd")) + 100
    resource.setrlimit(resource.RLIMIT_NOFILE, (low, limits[1]))
    try:
        with pytest.raises((Failure, TenfoldError)):  # The directory has no cluster.
            await watch_command.watch(tmp_path, None, None, Mock(), for_dashboard=False)
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] > low
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
