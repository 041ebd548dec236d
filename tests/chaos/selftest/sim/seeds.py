"""Helpers that run short seeds."""

from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.sim.faults.schedule import expand_groups
from tenfold.chaos.selftest.sim.run import Options, Run, run_seed


def describe(result):
    return "\n".join([f"seed {result.seed}: {result.verdict}", *result.reasons, *result.tail[-40:]])


def run_passing_seed(seed, duration_s, *faults, **options):
    """Run a seed, with exactly these faults if any are given, and assert that it passes."""
    if faults:
        options["schedule"] = faults
    run = Run(Options(seed, duration_s=duration_s, **options))
    result = run.execute()
    assert result.verdict == "ok", describe(result)
    return run, result


def find_bug(bug, duration_s, seeds, workload="", faults="", because=""):
    """Return the result of the first seed that finds the bug with a reason that contains `because`."""
    planted = CATALOGUE[bug]
    kinds = expand_groups((faults or planted.faults).split(","))
    workload = workload or planted.workload
    with inject_bug(planted):
        for seed in seeds:
            result = run_seed(Options(seed, duration_s=duration_s, kinds=kinds, workload=workload))
            if result.verdict == "violation" and any(because in reason for reason in result.reasons):
                return result
    raise AssertionError(f"{bug} is not found; {describe(result)}")
