"""Adding nodes, including interrupted attempts, with a real directory and fake processes."""

import asyncio

import pytest

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.local.cluster_file import new_cluster
from tenfold.cluster.local.launcher import Launcher
from tenfold.cluster.local.layout import Layout
from tenfold.cluster.local.members import MemberOperations
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.ports import Channel
from tenfold.cluster.ring.shard_map import first_map
from tenfold.proto.gen import node_pb2
from tests.refused import refused


class FakeLauncher(Launcher):
    """Three running nodes. A started node joins if `joins` is set, and starting fails if `fails` is set."""

    def __init__(self, root):
        super().__init__(Layout(root))
        self.layout.create(new_cluster(3, 3, 2, [], [7001, 7002, 7003]))
        self.up = {"n1", "n2", "n3"}
        self.joins, self.fails, self.slow_s = True, False, 0.0
        self.started = asyncio.Event()
        self.map = first_map(bytes(16), [(node, f"{node}:1", "") for node in sorted(self.up)], 2, 3)

    def members(self):
        return MemberOperations(self, NodeClient(dial=lambda address: FakeChannel(self)))

    def running_addresses(self):
        return [f"{node}:1" for node in sorted(self.up)]

    def processes(self, nodes):
        return {node: None for node in nodes if node in self.up}

    async def start(self, nodes, *, base_port=None):
        if self.fails:
            raise TenfoldError(Code.UNAVAILABLE, f"{nodes[0]} ended while starting")
        self.up.update(nodes)
        if self.joins:
            self.join(*nodes)
        self.started.set()
        return list(nodes)

    async def stop(self, nodes, grace_s=0):
        self.up.difference_update(nodes)
        return []

    def join(self, *nodes):
        for node in nodes:
            self.map.members.add(node=node, address=f"{node}:1")


class FakeChannel(Channel):
    def __init__(self, launcher):
        self._launcher = launcher

    async def call(self, service, method, request, *, timeout_s):
        if method == "DriverStatus":
            return node_pb2.DriverStatusReply(epoch=self._launcher.map.epoch)
        if method == "Status":
            return node_pb2.StatusReply()
        if method == "Call":  # No shard has a bucket.
            return node_pb2.CallReply(replies=[node_pb2.SubReply()])
        assert method == "Remove"
        members = self._launcher.map.members
        if request.node not in {member.node for member in members}:
            raise invalid("remove_member", "it is not a member")
        members.remove(next(member for member in members if member.node == request.node))
        self._launcher.map.removed.append(request.node)
        return node_pb2.AdminReply()

    async def replies(self, service, method, request):
        await asyncio.sleep(self._launcher.slow_s)
        yield self._launcher.map

    async def close(self):
        pass


@pytest.mark.parametrize("joined", [(), ("n4",)])
async def test_a_cancelled_add_removes_its_nodes(tmp_path, joined):
    launcher = FakeLauncher(tmp_path)
    launcher.joins = False
    async with asyncio.timeout(20):
        adding = asyncio.create_task(launcher.members().add(2, []))
        await launcher.started.wait()
        launcher.join(*joined)
        adding.cancel()
        with pytest.raises(asyncio.CancelledError):
            await adding
    assert launcher.cluster_file.names == ["n1", "n2", "n3"] and launcher.up == {"n1", "n2", "n3"}
    assert {member.node for member in launcher.map.members} == launcher.up
    assert not (tmp_path / "n4").exists() and not (tmp_path / "n5").exists()


async def test_the_next_add_reuses_nodes_that_never_joined(tmp_path):
    launcher = FakeLauncher(tmp_path)
    members = launcher.members()
    launcher.fails = True
    with pytest.raises(TenfoldError, match="n4 ended while starting"):
        await members.add(1, ["a"])
    assert launcher.cluster_file.names == ["n1", "n2", "n3", "n4"]
    launcher.fails = False
    assert await members.add(2, ["b", "c"]) == ["n4", "n5"]
    assert [entry.zone for entry in launcher.cluster_file.nodes[3:]] == ["b", "c"]
    await launcher.stop(["n4"])
    assert await members.add(1, []) == ["n6"], "a member that is down is not reused"
    launcher.map.removed.append("n5")
    launcher.map.members.remove(next(member for member in launcher.map.members if member.node == "n5"))
    await launcher.stop(["n5"])
    assert await members.add(1, []) == ["n7"], "nor is one whose removal was interrupted"


async def test_a_slow_cluster_gets_more_time_and_a_stopped_one_gets_no_new_node(tmp_path, monkeypatch):
    monkeypatch.setattr("tenfold.cluster.local.placement.MAP_TIMEOUTS_S", (0.01, 10.0))
    launcher = FakeLauncher(tmp_path)
    launcher.map.epoch = 7
    launcher.slow_s = 0.05  # the machine is busy
    assert (await launcher.members().fetch_shard_map()).epoch == 7
    launcher.up.clear()
    for call in (launcher.members().fetch_shard_map(), launcher.members().add(1, [])):
        with refused(Code.UNAVAILABLE, "no node of the cluster .*`tenfold up`"):
            await call
    assert launcher.cluster_file.names == ["n1", "n2", "n3"] and not (tmp_path / "n4").exists()


async def test_an_add_that_was_killed_before_it_wrote_cluster_json_can_be_repeated(tmp_path):
    launcher = FakeLauncher(tmp_path)
    before = launcher.layout.cluster_path.read_bytes()
    await launcher.enlist(2, [], launcher.up)
    launcher.layout.cluster_path.write_bytes(before)
    assert await launcher.members().add() == ["n4"]
    (tmp_path / "n5" / "log").mkdir()
    with refused(Code.INVALID_ARGUMENT, "n5 is not empty"):
        await launcher.members().add()
