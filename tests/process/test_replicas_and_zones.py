"""`tenfold replicas` and zones as the targets of faults, on real nodes."""

import pytest

from tenfold import LocalCluster
from tests.process.command import run_json, tenfold
from tests.process.endpoint_faults import eventually
from tests.process.protocol_drivers import Sqs


@pytest.mark.long
def test_a_raised_replication_factor_outlasts_a_restart_and_a_zone(tmp_path):
    directory = tmp_path / "cluster"
    try:
        run_json(
            directory, "up", "--nodes", 3, "--replicas", 1, "--shards", 2, "--zones", "a,b,c", "--protocols", "none"
        )
        run_json(directory, "kv", "put", "greeting", "hello")
        assert run_json(directory, "replicas", 3) == {"replication_factor": 3, "previous": 1}
        for count, advice in (4, "add nodes"), (2, "--yes"):
            refusal = tenfold("replicas", count, "--dir", directory)
            assert refusal.returncode == 64 and advice in str(refusal.stderr)
        run_json(directory, "down")
        assert run_json(directory, "up", "--replicas", 3)["replication_factor"] == 3
        assert run_json(directory, "fault", "partition", "zone:b")["target"] == "n2"
        assert run_json(directory, "kill", "zone:b")["nodes"] == ["n2"]
        assert run_json(directory, "kv", "get", "greeting")["value"] == "hello"
    finally:
        tenfold("down", "--purge", "--dir", directory)


@pytest.mark.long
def test_the_shared_addresses_leave_a_partitioned_zone_that_has_most_nodes(tmp_path):
    directory = tmp_path / "cluster"

    def is_isolated(node):
        log = (directory / node / "node.log").read_text()
        return log.rfind("lost contact with the majority") > log.rfind("regained contact with the majority")

    try:
        run_json(directory, "up", "--nodes", 5, "--shards", 1, "--zones", "b,c,a,a,a", "--protocols", "sqs")
        run_json(directory, "rebalance")
        run_json(directory, "fault", "partition", "zone:a")
        cluster = LocalCluster.at(directory)
        eventually(lambda: list(filter(is_isolated, cluster.nodes)) == ["n3", "n4", "n5"])
        run_json(directory, "kv", "put", "has", "a leader")
        for _ in range(5):
            with Sqs(cluster, cluster.env()) as sqs:
                sqs.create()
    finally:
        tenfold("down", "--purge", "--dir", directory)
