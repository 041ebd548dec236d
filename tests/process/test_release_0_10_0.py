"""What 0.10.0 wrote keeps working. test_released_directory.py opens its directory with every service, and its backup.

That release wrote the other files of `release_0_10_0` with `write_placement.py` and with:

- `tenfold chaos run --workload kv,queue --faults kill --nodes 3 --shards 2 --duration 15s --rate 20 --seed 1`
- `tenfold chaos check history.jsonl --json`, on the history of that run
"""

import json
import shutil

import pytest

from tenfold import SyncClient, SyncLocalCluster
from tests.process.release_0_10_0.write_placement import KEYS, SIZE, nodes_by_shard
from tests.process.released_reports import check_released_history
from tests.process.releases import folder_of

pytestmark = pytest.mark.long

RELEASE = folder_of("0.10.0")


def test_its_history_with_journeys_keeps_every_result(tmp_path):
    check_released_history(RELEASE, tmp_path)


def test_its_evenly_placed_replicas_stay_on_their_nodes(tmp_path):
    shutil.unpack_archive(RELEASE / "placement.tar.xz", tmp_path)
    with SyncLocalCluster(**SIZE, dir=tmp_path) as cluster, SyncClient.from_directory(tmp_path) as client:
        assert nodes_by_shard(cluster) == json.loads((RELEASE / "placement.json").read_text())
        assert [client.kv.get(key).value.decode() for key in KEYS] == KEYS
        cluster.kill(*cluster.nodes)  # A graceful stop would only take longer.
