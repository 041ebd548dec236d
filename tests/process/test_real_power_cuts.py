"""Power cuts on ext4 and XFS, which also cover the files of RocksDB, tantivy and Postgres. See power/machine.py."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tenfold.cluster import extensions
from tenfold.cluster.extensions import Part
from tenfold.extensions.postgres.engine import programs
from tests.process.command import REPOSITORY
from tests.process.power.ledger import SERVICES
from tests.process.power.machine import NotOurImage, require_own_image

pytestmark = pytest.mark.long

FIRST_MOMENTS = ("first-start", "first-use", "recovery")
MOMENTS_BY_NODES = {
    1: (*FIRST_MOMENTS, "load", "compaction", "recovery", "load", "recovery", "compaction", "load"),
    3: (*FIRST_MOMENTS, "snapshot", "failover", "compaction", "recovery", "snapshot", "move", "recovery"),
}


MACHINE_S_MAX = 1800  # Ten cuts of three nodes take a quarter of an hour on an overloaded host.


@pytest.fixture
def cut_power(tmp_path):
    """A function that runs a new machine through the moments, and returns its exit code and its output."""
    if os.geteuid() != 0 or not Path("/dev/loop-control").exists():
        pytest.skip("needs root and loop devices")
    if missing := [name for name in ("mkfs.ext4", "mkfs.xfs", "eatmydata", "ip") if not shutil.which(name)]:
        pytest.skip(f"needs {', '.join(missing)}")
    try:
        programs.find(tmp_path)
    except LookupError as error:
        pytest.skip(str(error))

    def run(file_system, nodes, moments, seed=1):
        options = [f"--nodes={nodes}", f"--seed={seed}", f"--keep={tmp_path / 'image'}"]
        command = [sys.executable, "-m", "tests.process.power.machine", file_system, *moments, *options]
        process = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True, timeout=MACHINE_S_MAX)
        print(process.stdout)
        return process.returncode, process.stdout

    return run


@pytest.mark.parametrize(
    ("file_system", "nodes", "moments"),
    [
        # Writers of every service keep three nodes on two cores busy.
        pytest.param("xfs", 3, ("first-start", "snapshot", "failover", "move"), marks=pytest.mark.alone),
        ("ext4", 1, ("first-start", "compaction")),
    ],
)
def test_acknowledged_writes_survive_real_power_cuts(cut_power, file_system, nodes, moments):
    exit_code, output = cut_power(file_system, nodes, moments)
    assert (exit_code, output.count("cut: ")) == (0, len(moments))


def test_a_real_power_cut_loses_writes_of_every_service_without_fsync(cut_power, tmp_path):
    exit_code, output = cut_power("ext4", 1, ["load-without-fsync"])
    assert exit_code == 1
    assert [name for name in SERVICES if f"lost: {name}:" not in output] == []
    (tmp_path / "image").unlink()


@pytest.mark.extended
@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
@pytest.mark.parametrize(("seed", "nodes"), list(enumerate([3, 1, 3, 1, 1])))
def test_a_hundred_real_power_cuts_lose_nothing(cut_power, file_system, seed, nodes):
    exit_code, output = cut_power(file_system, nodes, MOMENTS_BY_NODES[nodes], f"{file_system}-{seed}")
    assert (exit_code, output.count("cut: ")) == (0, 10)


def test_the_ledger_writes_to_every_engine_that_stores_data():
    engines = extensions.folders(Part.ENGINE).keys()
    assert engines - SERVICES.keys() == {"database", "reset"}  # One is the base of others, and one only deletes.


def test_the_guard_of_the_shutdown_refuses_an_ordinary_directory(tmp_path):
    descriptor = os.open(tmp_path, os.O_RDONLY)
    try:
        with pytest.raises(NotOurImage):
            require_own_image(descriptor, tmp_path, tmp_path / "image")
    finally:
        os.close(descriptor)
