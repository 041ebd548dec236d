"""The released names of moved modules still import, as the same module objects."""

import subprocess
import sys
from importlib import import_module

import pytest

from tenfold.moved import MOVED_MODULES


@pytest.mark.parametrize(("old", "new"), MOVED_MODULES.items())
def test_an_old_name_is_the_new_module(old, new):
    assert import_module(old) is import_module(new)
    assert import_module(new).__spec__.name == new


def test_a_moved_program_runs_under_its_old_name():
    command = [sys.executable, "-m", "tenfold.client.examples.counter", "--help"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0 and "--dir" in result.stdout, result.stderr


def test_the_imports_that_the_release_documented_still_work():
    from tenfold.client.examples.where import connected
    from tenfold.client.layer import Layered
    from tenfold.client.seen import Seen, seen

    names = [member.__name__ for member in (connected, Layered, Seen, seen)]
    assert names == ["connect", "StoreClient", "SyncWrapper", "blocking"]


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("checkers.result", "CheckResult"),
        ("faults.steps", "RecoveryError"),
        ("history", "Recorder"),
        ("sim.bugs.patch", "plant"),
        ("workloads.generic.interface", "WorkloadSpec"),
    ],
)
def test_what_a_workload_imports_keeps_its_released_name(module, name):
    old = import_module(f"tenfold.chaos.{module}")
    assert old is import_module(f"tenfold.chaos.selftest.{module}")
    assert hasattr(old, name)


@pytest.mark.parametrize("package", ["tenfold.chaos.workloads", "tenfold.chaos.selftest.workloads"])
def test_the_workload_of_a_service_keeps_its_released_names(package):
    assert import_module(f"{package}.kv.workload") is import_module("tenfold.chaos.selftest.services.kv.workload")


def test_a_missing_module_below_a_moved_package_is_reported_by_its_old_name():
    with pytest.raises(ModuleNotFoundError, match=r"tenfold\.chaos\.workloads\.absent"):
        import_module("tenfold.chaos.workloads.absent")
