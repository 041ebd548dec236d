"""Checks short stories of refused requests under faults."""

from pathlib import Path

from tenfold.chaos.selftest.history import CLUSTER, Event
from tenfold.chaos.selftest.verdict import check_history
from tenfold.chaos.selftest.workloads.registry import load_spec
from tests.chaos.selftest.checkers.fault_stories import history_with_faults, in_seconds
from tests.chaos.selftest.checkers.register_histories import parse_story

KILL = "10-10 kill n1; 11-12 restart n1; 13 recovered n1"


def check(workload, story, faults="", error="CONDITION_FAILED"):
    operations = in_seconds(parse_story(story))
    for operation in operations:
        operation.error = error if operation.type == "fail" else None
    return check_history(history_with_faults(operations, faults, loads=[workload]), Path()).result


def verdict_with_campaign(workload="redis", outcome="ok", shard=1, began_s=10.5):
    operations = in_seconds(parse_story("0-1 put a 1 | 10-11 cas b 1 fail | 20-21 get a 1 final"))
    operations[1].error, operations[1].shard = "CONDITION_FAILED", 1
    history = history_with_faults(operations, "")
    history.cluster_events = [Event(0, 0, CLUSTER, outcome, "campaign", shard=shard, occurred_ns=int(began_s * 1e9))]
    return load_spec(workload).check(history.for_workload(""), Path()).result.verdict
