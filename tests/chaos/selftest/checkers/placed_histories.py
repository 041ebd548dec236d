"""Histories whose shards are placed on known nodes, and the results of their guarantees."""

from pathlib import Path

from tenfold.chaos.selftest.history import Operation
from tenfold.chaos.selftest.verdict import check_history
from tests.chaos.selftest.checkers.fault_stories import history_with_faults, in_seconds

ONE_REPLICA = {"shards": 2, "replicas": {"0": ["n1"], "1": ["n2"], "2": ["n3"]}}


def placed(operations, story, workload="kv", cluster=ONE_REPLICA):
    history = history_with_faults(in_seconds(operations), story, loads=[workload])
    history.header.cluster.update(cluster)
    return history


def results(history):
    return {row.name: row.result for row in check_history(history, Path()).guarantees}


def put_and_get():
    return [
        Operation(1, "put", "a", "ok", 1, 2, 0, 0, value="1", version=1, shard=1),
        Operation(1, "get", "a", "ok", 20, 21, 0, 0, value="1", version=1, shard=1, final=True),
    ]
