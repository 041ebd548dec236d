"""The rules by which `connected` plans its outage and judges a run. Its recorded seeds show that it finds its bugs."""

import io
from pathlib import Path
from random import Random
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from tenfold.chaos.selftest.history import Recorder, make_header, parse_history
from tenfold.chaos.selftest.scenarios.findings import Tally
from tenfold.chaos.selftest.scenarios.scenario import Violated
from tenfold.chaos.selftest.sim.workloads.combined import load_workload
from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.ports import ChannelBroken
from tenfold.extensions.connected.checks.connected.leadership import confirmed_term
from tenfold.extensions.connected.checks.connected.majority_loss import CONTINUED, plan_outage
from tenfold.extensions.connected.checks.connected.redis_pushes import KeysToKeyspaceSubscriber
from tenfold.extensions.connected.checks.connected.workload import check_connections
from tenfold.proto.gen.node_pb2 import ReplicaStatus, StatusReply


@pytest.mark.parametrize("seed", range(5))
def test_an_outage_takes_one_majority_and_spares_two(seed):
    voters = {0: "abc", 1: "abc", 2: "bcd", 3: "cde"}
    victims, lost, source, target = plan_outage(voters, Random(seed))
    left = {shard: len({*nodes} - {*victims}) for shard, nodes in voters.items()}
    assert left[lost] == 1 and min(left[source], left[target]) >= 2 and source != target


def test_shards_on_the_same_nodes_allow_no_outage():
    assert plan_outage({0: "abc", 1: "abc", 2: "abc"}, Random(1)) is None


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ([("leader", 4), ("follower", 4), None], 4),
        ([("leader", 4), None, None], None),
        ([("leader", 4), ("follower", 5), None], None),
        ([("follower", 4), ("follower", 4), None], None),
    ],
)
async def test_a_term_needs_its_leader_and_a_majority_without_a_later_one(answers, expected):
    def channel(node):
        async def call(*_, timeout_s):
            if answers[node] is None:
                raise ChannelBroken("down")
            role, term = answers[node]
            return StatusReply(replicas=[ReplicaStatus(shard=1, role=role, term=term), ReplicaStatus(shard=2, term=9)])

        return SimpleNamespace(call=call)

    router = SimpleNamespace(channel=channel, placement=SimpleNamespace(voters={1: range(3)}))
    assert await confirmed_term(SimpleNamespace(_router=router), 1) == expected


@pytest.mark.parametrize(
    ("ending", "fields", "verdict", "evidence"),
    [
        ("ok", {"result": Tally({CONTINUED: 1}, 0)}, "ok", "continued beside a shard"),
        ("ok", {"result": Tally({"BucketToQueue": 1}, 0)}, "ok", "were not checked beside a shard"),
        ("fail", {"note": "an event is lost", "result": []}, "violation", "an event is lost"),
        ("info", {"note": "a request failed"}, "unknown", "a request failed"),
        (None, {}, "unknown", "the run ended before"),
    ],
)
def test_the_verdict_follows_the_journeys(ending, fields, verdict, evidence):
    file = io.BytesIO()
    recorder = Recorder(file, make_header(1, {"loads": ["connected"]}, {}))
    recorder.record_probe("invoke", "connected-agree", key="bucket_to_queue")
    for phase in ("invoke", "ok"):
        recorder.record(1, phase, "upload", key="photos")
    if ending:
        recorder.record_probe(ending, "connected-agree", key="bucket_to_queue", **fields)
    recorder.flush()
    check = check_connections(parse_history(file.getvalue().split(b"\n")), Path("history"))
    assert check.result.verdict == verdict and evidence in check.guarantees[0].evidence


EVENT = [b"pmessage", b"pattern", b"__keyspace@1__:key", b"set"]


def notified_subscriber():
    subscriber = KeysToKeyspaceSubscriber(MagicMock(rng=Random(1), stage=MagicMock(shards=1)))
    subscriber._written.add(b"key")
    subscriber.on_reply(b"# Replication\r\nmaster_replid:first\r\n")
    subscriber.on_push(EVENT)
    return subscriber


async def test_a_delayed_event_may_reach_a_connection_to_another_node_but_no_node_repeats_it():
    subscriber = notified_subscriber()
    await subscriber.close()
    subscriber.on_reply(b"# Replication\r\nmaster_replid:second\r\n")
    subscriber.on_push(EVENT)
    await subscriber.close()
    subscriber.on_reply(b"# Replication\r\nmaster_replid:first\r\n")
    with pytest.raises(Violated, match="more keyspace notifications"):
        subscriber.on_push(EVENT)


@pytest.mark.parametrize("key", [b"key", b"never-written"])
def test_one_connection_may_get_neither_a_repeated_nor_an_invented_event(key):
    with pytest.raises(Violated, match="more keyspace notifications"):
        notified_subscriber().on_push([*EVENT[:2], b"__keyspace@1__:" + key, b"set"])


@pytest.mark.long
def test_the_simulator_runs_it_alone():
    assert "connected" not in [part.name for part in load_workload("all").classes]
    with pytest.raises(InvalidArgument, match="runs connected alone"):
        load_workload("kv,connected")
