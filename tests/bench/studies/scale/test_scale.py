"""`tenfold bench scale`: its measurements on simulated clusters, and how it names the first limit."""

import json
import subprocess
import sys

import pytest

from tenfold.bench.studies.scale.command import parse_sizes
from tenfold.bench.studies.scale.measurement import QUICK, Measurement, Work
from tenfold.bench.studies.scale.results import build_report, name_first_limit, to_document
from tenfold.bench.studies.scale.testbeds import measure_simulated
from tenfold.chaos.base.report.markup import (
    Detail,
)
from tenfold.cluster.errors import TenfoldError


def sized(nodes, *, shards=12, total_us=600.0, skew=1.0, idle=0.01):
    total = Work(total_us / 1e6, 1.0, 0.5)
    return Measurement(nodes, shards, Work(idle, 0, 2 * nodes), total.times(skew / nodes), total, 1, 1, 1 / nodes)


@pytest.mark.parametrize(
    ("larger", "limit"),
    [
        (sized(12, total_us=650, skew=1.05), "none was met"),
        (sized(12, total_us=1200, skew=1.1), "at 12 nodes, a write costs the whole cluster 2.00 times"),
        (sized(12, total_us=650, skew=1.5), "at 12 nodes, the busiest node does 1.50 times"),
        (sized(15, skew=1.3), "at 15 nodes, 12 shards leave 3 nodes without"),
        (sized(12, idle=0.4), "at 12 nodes, heartbeats and timers take 40%"),
    ],
)
def test_the_first_limit_is_the_largest_loss_at_the_smallest_size_that_falls_short(larger, limit):
    assert name_first_limit([sized(3), sized(6), larger], []).startswith(limit)


def test_simulated_sizes_are_compared_by_their_messages_and_a_single_size_shows_nothing():
    assert name_first_limit([], [sized(3), sized(12, skew=1.1)]).startswith("none was met")
    assert name_first_limit([], [sized(3), sized(12, skew=1.5)]).startswith("at 12 simulated nodes, the busiest")
    assert name_first_limit([sized(3)], [sized(12)]).startswith("none can be named")


def test_throughput_is_projected_from_the_busiest_node_and_only_for_real_nodes():
    real, simulated = [sized(3, idle=0.1), sized(12, skew=2, idle=0.5)], [sized(25)]
    document = to_document(real, simulated)
    assert [round(size["projected_writes_per_s"]) for size in document["real"]] == [4500, 5000]
    assert (document["real"][1]["busiest_cpu_ratio"], document["real"][1]["ideal_ratio"]) == pytest.approx((0.5, 0.25))
    assert "projected_writes_per_s" not in document["simulated"][0]
    assert "projected, not measured" in " ".join(build_report(real, simulated).to_text(Detail.SCREEN).split())


@pytest.mark.parametrize("text", ["", "2", "16", "3,,6", "three", "-3", "３", "9" * 5000])
def test_a_bad_size_is_refused_with_its_limits(text):
    with pytest.raises(TenfoldError, match="--nodes: must be numbers from 3 to 15"):
        parse_sizes("--nodes", text, 15)


@pytest.mark.long
def test_twice_the_nodes_halve_the_busiest_ones_messages_and_a_join_moves_only_its_share():
    small, large = (measure_simulated(nodes, 12, QUICK) for nodes in (3, 6))
    assert 0 < large.busiest.messages < 0.6 * small.busiest.messages
    assert 0 < small.idle.frames < large.idle.frames and large.idle.messages == 0
    assert small.moved_share == pytest.approx(1 / 4, abs=0.03) and large.moved_share == pytest.approx(1 / 7, abs=0.03)
    assert large.leader_imbalance == 1 and large.data_imbalance < 1.2


@pytest.mark.long
def test_too_few_shards_are_named_as_the_limit():
    size = measure_simulated(6, 2, QUICK)
    assert size.leader_imbalance == 3
    assert "2 shards leave 4 nodes without a shard to lead" in name_first_limit([], [size])


@pytest.mark.extended
def test_the_command_measures_real_and_simulated_clusters(tmp_path):
    options = ["--quick", "--nodes", "3,4", "--simulated-nodes", "3", "--out", tmp_path, "--json"]
    output = subprocess.run([sys.executable, "-m", "tenfold", "bench", "scale", *options], capture_output=True)
    assert output.returncode == 0, output.stderr
    document = json.loads(output.stdout)
    assert [size["nodes"] for size in document["real"]] == [3, 4]
    assert all(size["total_cpu_us"] > size["busiest_cpu_us"] > 0 for size in document["real"])
