"""`tenfold node add` on a cluster with zones."""

import asyncio

from tenfold import LocalCluster
from tests.client.cli.lookup_errors import error_of


def test_a_cluster_with_zones_refuses_a_node_without_one(tmp_path):
    asyncio.run(LocalCluster(nodes=3, zones=["a", "b", "c"], dir=tmp_path / "c").create())
    assert "--zone: is needed, because every node has a zone; name a, b, c" in error_of(
        "node", "add", "--dir", str(tmp_path / "c")
    )
    assert LocalCluster.at(tmp_path / "c").nodes == ["n1", "n2", "n3"]
