"""Ordinary programs that use consumers and callbacks behave correctly, with this client and with the last release's.

Each row names the release that gets it wrong, if one does. That release must fail the row, which shows that the row
can fail. Any other difference between the two clients is a regression.
"""

import json
import os
import subprocess
import sys
from typing import NamedTuple
from uuid import uuid4

import pytest

from tenfold import SyncLocalCluster
from tests.process.command import LIMIT_S, REPOSITORY
from tests.process.consumer_programs import callbacks, loops
from tests.process.releases import LAST_RELEASE, check_out

pytestmark = pytest.mark.long


def is_complete(processed, left, error):
    """The program got each item once and in order, and acknowledged all of them."""
    return (processed, left, error) == (loops.ITEMS, [], None)


def loses_nothing(processed, left, error):
    """Each item was either processed once or left for the next program."""
    return (sorted(processed + left), error) == (loops.ITEMS, None)


class Row(NamedTuple):
    program: str
    expected: object
    wrong_in: str | None = None


LOOPS = [
    Row("statement, ThreadPool", is_complete, wrong_in="0.11.0"),
    Row("statement, anyio", is_complete, wrong_in="0.11.0"),
    Row("statement, to_thread", is_complete),
    Row("statement, new threads", is_complete),
    Row("statement, handed to a thread", is_complete, wrong_in="0.11.0"),
    Row("statement, handed over after a for", is_complete, wrong_in="0.11.0"),
    Row("statement, read in pages", is_complete, wrong_in="0.11.0"),
    Row("yield from, ThreadPool", is_complete, wrong_in="0.11.0"),
    Row("expression, anyio", is_complete, wrong_in="0.11.0"),
    Row("calls of next, ThreadPool", is_complete, wrong_in="0.11.0"),
    Row("pipeline, ThreadPool", is_complete, wrong_in="0.11.0"),
    Row("next in the body, ThreadPool", is_complete, wrong_in="0.11.0"),
    Row("no generator, to_thread", is_complete),
    Row("retry after a move", loses_nothing, wrong_in="0.11.0"),
    Row("drain in a dropped generator", is_complete),
    Row("workers with statements", loses_nothing),
    Row("workers with own generators", loses_nothing),
    Row("workers with one generator", loses_nothing),
    Row("workers with one iterator", loses_nothing),
    Row("workers with short generators", loses_nothing),
    Row("beside a worker, ThreadPool", loses_nothing, wrong_in="0.11.0"),
    Row("beside a worker, new threads", loses_nothing, wrong_in="0.11.0"),
    Row("async statement, handed to a task", is_complete),
    Row("async iterator, handed to a task", is_complete, wrong_in="0.11.0"),
    Row("async timeouts, handed to a task", is_complete, wrong_in="0.11.0"),
    Row("no generator, new tasks", is_complete),
]
REFUSES_LATE_THREADS = (3, 12) <= sys.version_info < (3, 12, 3)
"""These versions of Python start no thread once the main thread has ended, so a handler that needs one fails."""
CALLBACKS = [
    Row("handler's thread", "finished\n", wrong_in="0.11.0"),
    Row("handler's timer", "finished\n", wrong_in="0.11.0"),
    Row("handler's executor", "finished\n"),
    Row("handler's thread during the exit", "" if REFUSES_LATE_THREADS else "finished\n", wrong_in="0.11.0"),
    Row("SyncClient, handler's thread", "finished\n", wrong_in="0.11.0"),
    Row("SyncClient, async handler's thread", "finished\n", wrong_in="0.11.0"),
    Row("loader's thread", "finished\n", wrong_in="0.11.0"),
    Row("file's thread", "finished\n", wrong_in="0.11.0"),
    Row("hung loader", ""),
    Row("endless thread of a daemon's handler", ""),
]


def each(rows):
    return pytest.mark.parametrize("row", rows, ids=lambda row: row.program)


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with SyncLocalCluster(nodes=1, shards=1, dir=tmp_path_factory.mktemp("cluster"), protocols=[]) as cluster:
        yield cluster.addresses["n1"]


@pytest.fixture(scope="module", params=["today", LAST_RELEASE])
def version(request):
    return request.param


@pytest.fixture(scope="module")
def run(version, address, tmp_path_factory):
    """Return a function that runs a module with the client of `version`, and returns its output."""
    code = REPOSITORY if version == "today" else check_out(version, tmp_path_factory.mktemp("release"))

    def run(module, *arguments):
        command = [sys.executable, module.__file__, address, uuid4().hex, *arguments]
        environment = os.environ | {"PYTHONPATH": str(code)}
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=LIMIT_S)
        assert result.returncode == 0, result.stderr
        return result.stdout

    return run


@pytest.fixture(scope="module")
def loop_results(run):
    return json.loads(run(loops))


def test_every_program_has_a_row():
    assert [row.program for row in LOOPS + CALLBACKS] == [*loops.BLOCKING, *loops.ASYNCHRONOUS, *callbacks.PROGRAMS]


@each(LOOPS)
def test_a_loop(row, version, loop_results):
    results = {service: loop_results[f"{row.program}: {service}"] for service in loops.SERVICES}
    assert all(row.expected(**result) for result in results.values()) == (row.wrong_in != version), results


@each(CALLBACKS)
def test_a_program_exits_once_the_work_of_its_callbacks_has_finished(row, version, run):
    assert run(callbacks, row.program) == ("" if row.wrong_in == version else row.expected)
