"""A position from before a recreation, a reset, a restore or a recovery continues correctly, or gets its error.

The table of the kinds is in position_kinds.py. All kinds go through an event together. A log gets more new items than
it has lost, so that a reader cannot notice the event just by being beyond the end.
"""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tenfold import SyncLocalCluster
from tests.extensions.whole_product.position_kinds import (
    CONTINUES,
    KINDS,
    UNNAMED,
    Clients,
    KinesisIterator,
    KinesisSequenceNumber,
    MongoDbResumeToken,
    error_name,
)
from tests.process.command import REPOSITORY, TENFOLD

pytestmark = pytest.mark.long

OLD = [f"a{number}" for number in range(6)]
LOST = ["b0", "b1"]
NEW = [f"c{number}" for number in range(9)]


def run_command(directory, *arguments):
    words = [*TENFOLD, *map(str, arguments), "--dir", directory]
    process = subprocess.run(words, capture_output=True, text=True, cwd=REPOSITORY)
    assert process.returncode == 0, process.stderr


@contextmanager
def connected(kinds, cluster):
    with Clients(cluster) as clients:
        for kind in kinds:
            kind.clients = clients
        yield


def fill(kinds):
    """Create each kind's data, and return a position in it."""
    for kind in kinds:
        kind.create()
        kind.write(OLD)
    return {kind: kind.start() for kind in kinds}


def outcome(kind, start):
    """Return CONTINUES if a position yields exactly the items that it should, and otherwise the error or the items."""
    first_page, position = ([], start) if kind.is_log else start
    try:
        items = kind.resume(position, len(NEW))
    except Exception as error:
        if (name := error_name(error)) is None:
            raise
        return name
    is_correct = items == NEW if kind.is_log else sorted([*first_page, *items]) == OLD
    return CONTINUES if is_correct else items


def check(positions, event):
    outcomes = {kind.name: outcome(kind, start) for kind, start in positions.items()}
    assert outcomes == {kind.name: getattr(kind, event) for kind in positions}


def refill(kinds):
    """Create each kind's data again. A listing gets the same items, so that it can continue."""
    for kind in kinds:
        kind.create()
        kind.write(NEW if kind.is_log else OLD)


def kinds_for(event):
    return [kind() for kind in KINDS if getattr(kind, event) != UNNAMED]


def write_and_read_lost_items(kinds):
    """Return the logs' positions after items that the event will lose."""
    logs = [kind for kind in kinds if kind.is_log]
    for kind in logs:
        kind.write(LOST)
    return {kind: kind.start() for kind in logs}


def check_restored(earlier, later):
    for kind in later:
        kind.write(NEW)
    check({kind: earlier[kind] for kind in later}, "shared")
    check(earlier | later, "restored")


@pytest.fixture(scope="module")
def running():
    with SyncLocalCluster(nodes=1, shards=2) as cluster:
        yield cluster


@pytest.fixture
def cluster(running):
    running.reset()
    return running


def test_recreation(cluster):
    kinds = kinds_for("recreated")
    with connected(kinds, cluster):
        positions = fill(kinds)
        with ThreadPoolExecutor(len(kinds)) as threads:  # Dropping a table takes a second.
            list(threads.map(lambda kind: kind.drop(), kinds))
        refill(kinds)
        check(positions, "recreated")


def test_reset(cluster):
    kinds = kinds_for("reset")
    with connected(kinds, cluster):
        positions = fill(kinds)
        cluster.reset()
        refill(kinds)
        check(positions, "reset")


def test_snapshot(cluster):
    """The explorer restores a snapshot into the running cluster, which rewinds its topics and MongoDB's documents."""
    kinds = [KinesisIterator(), KinesisSequenceNumber(), MongoDbResumeToken()]
    with connected(kinds, cluster):
        earlier = fill(kinds)
        snapshot = cluster.snapshot()
        later = write_and_read_lost_items(kinds)
        cluster.restore(snapshot)
        for kind in kinds:
            kind.write(NEW)
        check(later, "restored")
        check({kind: earlier[kind] for kind in kinds[:2]}, "shared")


def test_restore(cluster, tmp_path):
    kinds = kinds_for("restored")
    with connected(kinds, cluster):
        earlier = fill(kinds)
        run_command(cluster.layout.root, "backup", tmp_path / "backup")
        later = write_and_read_lost_items(kinds)
    try:
        run_command(tmp_path / "restored", "restore", tmp_path / "backup")
        restored = SyncLocalCluster.at(tmp_path / "restored")
        with connected(kinds, restored):
            check_restored(earlier, later)
        restored.close()
    finally:
        run_command(tmp_path / "restored", "down")


def test_recovery(tmp_path):
    kinds = kinds_for("restored")
    with SyncLocalCluster(nodes=3, shards=2, dir=tmp_path / "cluster") as cluster:
        cluster.stop("n3")  # Every write now needs n1.
        with connected(kinds, cluster):
            earlier = fill(kinds)
        cluster.stop("n1")
        cluster.restart("n3")
        with connected(kinds, cluster):
            later = write_and_read_lost_items(kinds)
        cluster.destroy("n2")
        cluster.destroy("n3")
        run_command(cluster.layout.root, "recover", "--yes")
        with connected(kinds, cluster):
            check_restored(earlier, later)
