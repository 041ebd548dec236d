"""No request of a core service costs much more CPU time than in the last release."""

import json
import subprocess
import sys
from functools import partial
from itertools import chain, product, repeat
from types import SimpleNamespace

import pytest

from tenfold.bench.harness import load
from tenfold.bench.internal.paired.cost_probe import CASES, TRANSPORTS
from tenfold.bench.internal.paired.cost_turns import TURN_S, alternate
from tenfold.bench.internal.paired.costs import find_risen_costs
from tenfold.bench.internal.paired.table import render_markdown_table
from tests.process.command import REPOSITORY, TENFOLD
from tests.process.releases import LAST_RELEASE, check_out

ACCEPTED_RATIOS = {("0.9.0", "cache get, 100 B, grpc"): 2, ("0.9.0", "cache get, 1 MB, grpc"): 2}
"""The cache's client of 0.9.0 used a plain Redis connection even here, which costs less than a gRPC frame."""
LARGE_GET = "kv get, 1 MB, grpc"
EVEN = {
    case.figure(transport, quantity): [0.001] * 5
    for case, transport, quantity in product(CASES, TRANSPORTS, ("client", "nodes", "elapsed"))
}


@pytest.mark.parametrize(
    ("client_ms", "nodes_ms", "risen"),
    [([2, 3, 3, 3, 4], [1] * 5, {LARGE_GET: 2}), ([1, 9, 1, 1, 1], [1] * 5, {}), ([1.8] * 5, [0.2] * 5, {})],
    ids=["higher", "one disturbed round", "moved to the client"],
)
def test_a_cost_has_risen_if_client_and_nodes_together_need_more_in_every_round(client_ms, nodes_ms, risen):
    after = EVEN | {
        f"{LARGE_GET}: client": [ms / 1000 for ms in client_ms],
        f"{LARGE_GET}: nodes": [ms / 1000 for ms in nodes_ms],
    }
    assert find_risen_costs(EVEN, after) == pytest.approx(risen)
    table = render_markdown_table(["old", "new"], {"old": EVEN, "new": after})
    assert (f"In new, {LARGE_GET} costs 2.00 times the CPU time of old." in table) == bool(risen)


async def test_the_first_turn_waits_until_the_side_that_started_last_is_idle(monkeypatch):
    cpu_s = {1: repeat(0.0), 2: chain([0.0, 0.4, 0.4, 0.7], repeat(0.7))}  # Each window takes two readings.
    readings, readings_at_turns = [], []

    def read_cpu_s(pid):
        readings.append(pid)
        return next(cpu_s[pid])

    async def take_turn(case_index, seconds):
        readings_at_turns.append(readings.count(2))
        return {}

    monkeypatch.setattr(load, "IDLE_WINDOW_S", 0.001)
    monkeypatch.setattr(load, "ProcessUsage", lambda pids: SimpleNamespace(cpu_seconds=partial(read_cpu_s, *pids)))
    await alternate([SimpleNamespace(name=pid, pids=[pid], take_turn=take_turn) for pid in cpu_s], TURN_S)
    assert readings_at_turns[0] == 6, "two windows were busy, and the third was idle"


def measure_rises(checkouts, directory):
    sides = [f"--side={name},{checkout},{sys.executable}" for name, checkout in checkouts.items()]
    command = [*TENFOLD, "bench", "paired", "--only=costs", "--rounds=10", "--seconds=0.4", "--json", *sides]
    samples = json.loads(subprocess.check_output(command, cwd=directory, timeout=3600))["samples"]
    print(render_markdown_table(list(checkouts), samples))
    return unexplained(find_risen_costs(samples[LAST_RELEASE], samples["today"]), LAST_RELEASE)


def unexplained(risen, release):
    return {title for title, ratio in risen.items() if ratio > ACCEPTED_RATIOS.get((release, title), 1)}


def test_a_rise_is_accepted_only_for_its_request_and_its_release_and_up_to_its_ratio():
    title = "cache get, 100 B, grpc"
    assert not unexplained({title: 1.44}, "0.9.0")
    assert unexplained({title: 2.1, LARGE_GET: 1.44}, "0.9.0") == {title, LARGE_GET}
    assert unexplained({title: 1.44}, "0.10.0")


@pytest.mark.extended
@pytest.mark.timed
def test_no_cost_has_risen_since_the_last_release(tmp_path):
    """Among fifty requests, one can seem to rise by chance, but hardly in each of ten rounds."""
    checkouts = {LAST_RELEASE: check_out(LAST_RELEASE, tmp_path), "today": REPOSITORY}
    assert measure_rises(checkouts, tmp_path) == set()
