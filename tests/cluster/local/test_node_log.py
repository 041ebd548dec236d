"""A node's text log stays bounded, and its readers continue across a rotation."""

import errno
import json
from unittest.mock import Mock

import pytest

from tenfold.cluster.local import node_log
from tenfold.cluster.local.layout import Layout
from tenfold.cluster.local.node_log import copy_log, existing_logs, follow_lines, rotate_if_large

BYTES_MAX = 200


@pytest.fixture
def log(tmp_path):
    path = Layout(tmp_path).log_path("n1")
    path.parent.mkdir()
    return path


@pytest.fixture
def stderr(log):
    with log.open("ab", buffering=0) as file:
        yield file


async def test_the_size_is_bounded_whoever_writes_and_a_follower_misses_no_line(log, stderr):
    follower = follow_lines(log, 10)
    followed = next(follower)
    with log.open("ab", buffering=0) as worker:
        for number in range(200):
            (stderr, worker)[number % 2].write(b"line %d\n" % number)
            await rotate_if_large(log, stderr.fileno(), BYTES_MAX)
            if number % 5 == 4:
                followed += next(follower)
            assert sum(path.stat().st_size for path in log.parent.iterdir()) < 2 * BYTES_MAX + 10
    assert [line for line in followed if line.startswith("line")] == [f"line {number}" for number in range(200)]


async def test_the_tail_and_a_copy_include_the_previous_log(log, stderr, tmp_path):
    stderr.write(b"one\ntwo\n")
    await rotate_if_large(log, stderr.fileno(), 1)
    two, rotated = Layout(tmp_path).tail_log("n1", 2)
    assert (two, json.loads(rotated)["event"], Layout(tmp_path).last_error("n1")) == ("two", "log rotated", "")
    copy_log(log, tmp_path / "copy")
    assert (tmp_path / "copy").read_text() == f"one\ntwo\n{rotated}\n"


async def test_other_output_is_left_alone(log, stderr, tmp_path):
    with (tmp_path / "journal").open("ab", buffering=0) as journal:
        journal.write(b"kept\n")
        await rotate_if_large(log, journal.fileno(), 1)
    assert (tmp_path / "journal").read_text() == "kept\n"


async def test_on_a_full_disk_the_log_is_emptied_at_twice_its_limit(log, stderr, monkeypatch):
    monkeypatch.setattr(node_log.shutil, "copyfileobj", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    stderr.write(bytes(BYTES_MAX))
    with pytest.raises(OSError, match="full"):
        await rotate_if_large(log, stderr.fileno(), BYTES_MAX)
    stderr.write(bytes(BYTES_MAX))
    await rotate_if_large(log, stderr.fileno(), BYTES_MAX)
    assert list(log.parent.iterdir()) == existing_logs(log) == [log]
    assert log.stat().st_size < BYTES_MAX
