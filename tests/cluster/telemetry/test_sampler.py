"""The sampler, over the real Telemetry service of scripted nodes."""

import asyncio

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.telemetry.sampler import Sampler
from tenfold.cluster.telemetry.samples import NodeState
from tenfold.cluster.telemetry.shards import ShardRates
from tenfold.node.metrics.events import RecentEvents
from tenfold.node.metrics.requests import RequestCounters
from tenfold.node.metrics.service import TelemetryService
from tenfold.node.status import Reports
from tenfold.proto.gen.meta_pb2 import Member, Replica, Shard, ShardMap
from tenfold.proto.gen.node_pb2 import PeerProgress, ReplicaStatus, StatusReply

NAMES = ("n1", "n2", "n3")
SHARD_MAP = ShardMap(
    epoch=1,
    members=[Member(node=name, address=name) for name in NAMES],
    shards=[Shard(id=0, replicas=[Replica(id=number, node=name) for number, name in enumerate(NAMES, 1)])],
)


class ScriptedNode:
    """A node and the channel to it. Its address is its name."""

    def __init__(self, name):
        self.status = StatusReply(node=name, epoch=1)
        self.failure = None
        self.is_frozen = False
        self.admits_admins_only = False
        self.restart()

    def restart(self):
        self.status.incarnation += 1
        self.service = TelemetryService(
            self.copy_status, lambda: SHARD_MAP, RequestCounters(), RecentEvents(), Reports().collect_telemetry
        )

    def copy_status(self):
        return StatusReply.FromString(self.status.SerializeToString())

    def log(self, event, **fields):
        self.service.events.capture(None, "info", {"event": event, "category": "membership", **fields})

    def serve(self, operation, count, errors=0):
        self.service.requests["sqs"][operation].record(0.007, count, errors)

    async def call(self, service, method, request, *, timeout_s):
        if self.is_frozen:
            await asyncio.Event().wait()
        if self.failure:
            raise self.failure
        if service == "Node":
            return self.copy_status()
        if self.admits_admins_only:
            raise TenfoldError(Code.PERMISSION_DENIED, "Telemetry/Read needs admin rights")
        return await self.service.read(request, None)

    async def replies(self, service, method, request):
        yield SHARD_MAP

    async def close(self):
        pass


@pytest.fixture
def nodes():
    return {name: ScriptedNode(name) for name in NAMES}


@pytest.fixture
def sampler(nodes):
    return Sampler({name: name for name in NAMES}, timeout_s=60, dial=nodes.__getitem__)


def texts(sample):
    return [event.text for event in sample.events]


async def test_traffic_is_the_growth_of_all_nodes_counters(nodes, sampler):
    nodes["n1"].serve("SendMessage", 1000)
    assert (await sampler.sample()).operations == ()
    nodes["n1"].serve("SendMessage", 3, errors=1)
    nodes["n2"].serve("SendMessage", 4)
    nodes["n2"].serve("DeleteMessage", 2)
    sample = await sampler.sample()
    assert [(t.operation, t.requests, t.errors) for t in sample.operations] == [
        ("DeleteMessage", 2, 0),
        ("SendMessage", 7, 1),
    ]
    (total,) = sample.protocols
    assert (total.protocol, total.requests, total.p50_s) == ("sqs", 9, pytest.approx(0.0075))
    assert 0 < total.errors_per_s < total.requests_per_s
    assert (await sampler.sample()).protocols == ()


async def test_a_shard_has_the_requests_of_all_its_replicas_since_the_last_sample(nodes, sampler):
    for number, node in enumerate(nodes.values(), 1):
        node.status.replicas.add(shard=0, replica=number, requests=1000)
    assert (await sampler.sample()).shards[0].requests_per_s == 0
    nodes["n2"].status.replicas[0].requests += 5
    assert (await sampler.sample()).shards[0].requests_per_s > 0
    assert (await sampler.sample()).shards[0].requests_per_s == 0


def test_shard_rates_add_up_nodes_and_survive_a_restart():
    def status(incarnation, *requests):
        replicas = [ReplicaStatus(shard=shard, requests=count) for shard, count in enumerate(requests)]
        return StatusReply(incarnation=incarnation, replicas=replicas)

    rates = ShardRates()
    rates.add_node(status(1, 100, 7), status(1, 190, 17), 0.5)
    rates.add_node(status(1, 500, 500), status(2, 10, 0), 2)
    assert rates == {0: 185, 1: 20}


async def test_a_restart_starts_the_counters_and_the_events_again(nodes, sampler):
    node = nodes["n1"]
    node.serve("SendMessage", 1000)
    node.log("replica dropped", shard=1)
    node.log("unheard of", colour="red")
    assert texts(await sampler.sample()) == ["n1 dropped its replica of shard 1", "n1: unheard of (colour red)"]
    assert texts(await sampler.sample()) == []
    node.restart()
    node.serve("SendMessage", 2)
    node.log("replica dropped", shard=2)
    sample = await sampler.sample()
    assert texts(sample) == ["n1 dropped its replica of shard 2", "n1 has restarted"]
    assert sample.protocols[0].requests == 2


async def test_a_new_member_is_reported_once(nodes, sampler):
    for node in nodes.values():
        node.log("member added", member="n4")
    assert texts(await sampler.sample()) == ["n4 joined the cluster"]


async def test_dead_frozen_and_foreign_nodes_are_told_apart(nodes, sampler):
    await sampler.sample()
    nodes["n1"].failure = ChannelBroken("Connection refused")
    nodes["n2"].failure = ChannelBroken("ping timeout")
    nodes["n3"].status.node = "another"
    sample = await sampler.sample()
    assert [node.state for node in sample.nodes] == [NodeState.DOWN, NodeState.UNRESPONSIVE, NodeState.DOWN]
    assert texts(sample) == ["n1 is down", "n2 does not respond", "n3 is down"]
    assert [(shard.leader, len(shard.replicas)) for shard in sample.shards] == [("", 3)]
    nodes["n2"].failure = None
    assert texts(await sampler.sample()) == ["n2 responds again"]


async def test_a_caller_without_admin_rights_sees_the_nodes_and_what_it_is_refused(nodes, sampler):
    for node in nodes.values():
        node.admits_admins_only = True
    sample = await sampler.sample()
    assert {(node.state, node.has_telemetry, node.refusal) for node in sample.nodes} == {
        ("up", False, "Telemetry/Read needs admin rights")
    }
    assert len(sample.shards) == 1
    nodes["n1"].restart()
    assert texts(await sampler.sample()) == ["n1 has restarted"]


@pytest.mark.parametrize("code", [Code.UNAUTHENTICATED, Code.PERMISSION_DENIED, Code.OVERLOADED, Code.UNAVAILABLE])
async def test_a_node_that_replies_with_an_error_is_not_unresponsive(nodes, sampler, code):
    await sampler.sample()
    nodes["n1"].failure = TenfoldError(code, "no")
    sample = await sampler.sample()
    assert (sample.nodes[0].state, sample.nodes[0].refusal, texts(sample)) == (NodeState.REFUSING, "no", [])
    nodes["n1"].failure = None
    sample = await sampler.sample()
    assert (sample.nodes[0].state, sample.nodes[0].refusal, texts(sample)) == (NodeState.UP, "", [])


async def test_a_node_that_never_replies_times_out(nodes):
    nodes["n1"].is_frozen = True
    sample = await Sampler({"n1": "n1"}, timeout_s=0.01, dial=nodes.__getitem__).sample()
    assert sample.nodes[0].state is NodeState.UNRESPONSIVE


async def test_the_leader_of_the_highest_term_reports_the_lag(nodes, sampler):
    progress = [PeerProgress(replica=1, match_index=95), PeerProgress(replica=3, match_index=60)]
    nodes["n1"].status.replicas.append(ReplicaStatus(replica=1, role="leader", term=1, commit_index=90))
    nodes["n2"].status.replicas.append(
        ReplicaStatus(replica=2, role="leader", term=2, commit_index=100, progress=progress)
    )
    nodes["n3"].failure = ChannelBroken("Connection refused")
    (shard,) = (await sampler.sample()).shards
    assert (shard.leader, shard.term, [replica.lag for replica in shard.replicas]) == ("n2", 2, [5, 0, 40])


async def test_a_replica_that_has_not_answered_a_new_leader_does_not_lack_the_whole_log(nodes, sampler):
    progress = [PeerProgress(replica=1), PeerProgress(replica=3)]
    nodes["n1"].status.replicas.append(ReplicaStatus(replica=1, term=1, commit_index=226, last_index=230))
    nodes["n2"].status.replicas.append(
        ReplicaStatus(replica=2, role="leader", term=2, commit_index=227, progress=progress)
    )
    nodes["n3"].failure = ChannelBroken("Connection refused")
    (shard,) = (await sampler.sample()).shards
    assert [replica.lag for replica in shard.replicas] == [1, 0, None]


async def test_no_event_is_missed_after_a_restart_that_reuses_the_incarnation(nodes, sampler):
    node = nodes["n1"]
    node.log("replica dropped", shard=1)
    await sampler.sample()
    node.restart()
    node.status.incarnation -= 1  # It has lost its disk.
    node.status.pid += 1
    node.log("replica dropped", shard=2)
    node.log("replica dropped", shard=3)
    reported = texts(await sampler.sample()) + texts(await sampler.sample())
    assert reported == ["n1 has restarted", "n1 dropped its replica of shard 2", "n1 dropped its replica of shard 3"]
