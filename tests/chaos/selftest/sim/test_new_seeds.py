"""Unchanged code is `ok` with seeds that no earlier version has met.

The other tests repeat a few short seeds, to which the code and the checkers adapt over time. These are drawn from the
version, so a failure can be repeated. Set TEST_SEED to get yet others.
"""

import os
from random import Random

import pytest

from tenfold import __version__
from tenfold.chaos.selftest.sim.commands.settings import Settings
from tenfold.chaos.selftest.sim.knobs import CLIENTS
from tenfold.chaos.selftest.sim.run import run_seed
from tenfold.chaos.selftest.sim.workloads.combined import all_workloads
from tests.chaos.selftest.sim.seeds import describe

pytestmark = pytest.mark.extended
DURATIONS_S = (30.0, 30.0, 30.0, 30.0, 120.0)


def draw_runs():
    for workload in dict.fromkeys((*all_workloads(), "append", "bank", "connected")):
        rng = Random(f"{__version__}/{os.environ.get('TEST_SEED', '')}/{workload}")
        for duration_s in DURATIONS_S:
            yield workload, rng.randrange(10**6, 10**9), duration_s


@pytest.mark.parametrize(("workload", "seed", "duration_s"), list(draw_runs()))
def test_a_new_seed_is_ok(workload, seed, duration_s):
    settings = Settings(duration_s, faults="", workload=workload, nodes=0, data_shards=0, clients=CLIENTS)
    result = run_seed(settings.to_options(seed))
    command = f"tenfold sim run --workload {workload} --seed {seed} --duration {duration_s:g}s"
    assert result.verdict == "ok", f"{command}\n{describe(result)}"
