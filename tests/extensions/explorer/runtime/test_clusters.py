"""Only the one-node cluster of an exploration skips its fsyncs."""

import os
import re
from pathlib import Path

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.explorer.explore.command.program_runner import program_runner
from tenfold.extensions.explorer.runtime.clusters import temporary_cluster
from tenfold.extensions.explorer.runtime.experiment import Experiment
from tenfold.node.storage.disk import RealDisk

REPOSITORY = Path(__file__).parents[4]


class Started(Exception):
    """Stands for the start of a cluster, and has its settings."""


@pytest.mark.parametrize(
    ("run", "nodes", "is_disposable"),
    [(program_runner, 1, True), (program_runner, 3, False), (temporary_cluster, 1, False)],
)
async def test_an_exploration_skips_fsyncs_on_one_node_and_a_chaos_test_never(
    monkeypatch, tmp_path, run, nodes, is_disposable
):
    async def start(cluster):
        raise Started(cluster.launcher.choose_settings(None))

    monkeypatch.setattr(LocalCluster, "__aenter__", start)
    with pytest.raises(Started) as started:
        async with run(Experiment("test", tmp_path, seed=1, nodes=nodes), tmp_path):
            pass
    assert started.value.args[0].is_disposable is is_disposable


@pytest.mark.parametrize("stored", [None, ProtocolSettings(disposable=True)])
def test_the_cluster_of_tenfold_up_of_chaos_runs_and_of_benchmarks_syncs_whatever_was_stored(tmp_path, stored):
    assert not LocalCluster(nodes=1, dir=tmp_path).launcher.choose_settings(stored).is_disposable


def test_no_other_code_asks_for_it():
    asks = re.compile(r"make_disposable\(|\bdisposable=|spares_nodes=")
    sources = (
        path
        for top in ("bench", "chaos", "client", "cluster", "extensions")
        for path in (REPOSITORY / top).rglob("*.py")
    )
    assert {str(path.relative_to(REPOSITORY)) for path in sources if asks.search(path.read_text())} == {
        "extensions/explorer/explore/command/program_runner.py",
        "extensions/explorer/pytest_explore/explorer.py",
        "extensions/explorer/runtime/clusters.py",
    }


@pytest.mark.parametrize(("options", "sync_count"), [({}, 1), ({"is_disposable": True}, 0)])
async def test_a_disk_syncs_unless_it_is_disposable(monkeypatch, tmp_path, options, sync_count):
    synced = []
    monkeypatch.setattr(os, "fdatasync", synced.append)
    disk = RealDisk(tmp_path, **options)
    await disk.syncer.run(0, with_metadata=False)
    disk.close()
    assert len(synced) == sync_count
