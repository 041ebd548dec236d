"""The output and exit codes of the commands that move replicas, tested against a fake cluster."""

import json
from types import SimpleNamespace

import pytest

from tenfold.client.cli.cluster import lifecycle, rebalance
from tenfold.client.cli.commands import node
from tenfold.client.cli.output import run_app
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.ring.shard_map import first_map
from tenfold.proto.gen import meta_pb2, node_pb2

MOVES = [node_pb2.Move(shard=shard, to="n4", why="rebalance", **{"from": "n1"}) for shard in (1, 2)]
TABLE = ["shard   from   to   why", "1       n1     n4   rebalance", "2       n1     n4   rebalance"]


class FakeLocalCluster:
    """A cluster of n1 to n3 and a new n4. Moving replicas raises `failure`, and `state` is n4's member state."""

    def __init__(self):
        self.failure = None
        self.state = meta_pb2.Member.UP
        self.leaving = True
        self.planned_moves = MOVES
        self.moving = []
        self.stuck = ""
        self.settings = SimpleNamespace(entry=lambda node: SimpleNamespace(node=node, zone=""), replication_factor=3)
        self.nodes = ["n1", "n2", "n3"]
        self.addresses = {"n4": "h:4"}

    async def add(self, count, zones):
        return ["n4"]

    async def rebalance(self, progress, begin):
        begin(MOVES)
        progress(0, 2, "shard 1 n1 -> n4")
        if self.failure is not None:
            raise self.failure
        progress(1, 2, "")
        return self.planned_moves[:1]  # the other turned out not to be needed

    async def planned(self):
        return node_pb2.RebalanceReply(moves=self.planned_moves, replicas=9)

    async def driver_status(self):
        return node_pb2.DriverStatusReply(stuck=self.stuck, moving=self.moving)

    async def drain(self, node, progress, begin, **options):
        return len(await self.rebalance(progress, begin))

    async def keep(self, node):
        was_leaving, self.leaving = self.leaving, False
        return was_leaving

    async def shard_map(self):
        shard_map = first_map(bytes(16), [(f"n{i}", f"h:{i}", "") for i in range(1, 5)], 2, 3)
        shard_map.members[3].state = self.state
        return shard_map

    async def fetch_shard_map(self):
        raise TenfoldError(Code.UNAVAILABLE, "no node of the cluster answers")

    async def close(self):
        pass


@pytest.fixture
def fake_cluster(monkeypatch):
    cluster = FakeLocalCluster()
    monkeypatch.setattr(LocalCluster, "at", lambda directory: cluster)
    return cluster


@pytest.fixture
def run(capsys, tmp_path):
    """Run a command, and return its exit code, its stdout, and the lines of stderr without table rules."""

    def command(app, *arguments):
        code = run_app(app, [*arguments, "--dir", str(tmp_path)])
        captured = capsys.readouterr()
        return code, captured.out, [line for line in captured.err.splitlines() if "─" not in line]

    return command


@pytest.fixture
def run_failing(run):
    """Run a command that must fail, and return the last line of stderr and the line before it."""

    def command(app, *arguments):
        code, out, err = run(app, *arguments)
        assert (code, out) == (1, "")
        return err[-1], "".join(err[-2:-1])

    return command


def test_the_plan_is_printed_first_and_the_completed_moves_are_the_result(fake_cluster, run):
    code, out, err = run(rebalance.app)
    assert (code, out) == (0, "1 replica moved\n")
    bar = ["rebalance: 0 of 2 replicas moved; now shard 1 n1 -> n4", "rebalance: 1 of 2 replicas moved"]
    assert err == [*TABLE, rebalance.PLAN_MAY_CHANGE, *bar]
    code, out, err = run(rebalance.app, "--json")
    assert code == 0 and err[:3] == TABLE
    moved = {"shard": 1, "from": "n1", "to": "n4", "why": "rebalance"}
    assert json.loads(out) == {"moved": 1, "moves": [moved], "stuck": ""}
    code, out, err = run(node.app, "add")
    assert (code, out, err[0], err[1:4]) == (0, "added n4; 1 replica moved\n", "n4 joined", TABLE)
    fake_cluster.settings.replication_factor = 1
    assert "adding nodes does not add replicas" in run(node.app, "add")[1]
    code, out, err = run(node.app, "drain", "n1")
    assert (code, out, err[:3]) == (0, "drained n1; 1 replica moved\n", TABLE)


@pytest.mark.parametrize("option", [(), ("--dry-run",)])
def test_a_member_that_is_still_joining_is_named(fake_cluster, run, option):
    fake_cluster.state = meta_pb2.Member.JOINING
    code, _, err = run(rebalance.app, *option)
    assert code == 0 and err[0].startswith("warning: n4 is still joining and gets no replicas")


@pytest.mark.parametrize("option", [(), ("--dry-run",)])
def test_replicas_that_cannot_be_placed_fail_the_command(fake_cluster, run, option):
    fake_cluster.planned_moves = []
    assert run(rebalance.app, *option)[:2] == (0, "the cluster is balanced\n")
    fake_cluster.moving = MOVES
    assert run(rebalance.app, *option)[:2] == (0, "no further moves are needed; 2 replicas are already moving\n")
    fake_cluster.moving = []
    fake_cluster.stuck = "n1 is down, and no other member can take its replicas"
    code, out, err = run(rebalance.app, *option)
    assert (code, out) == (1, "nothing can be moved\n") and err[-1].endswith(fake_cluster.stuck)
    code, out, _ = run(rebalance.app, *option, "--json")
    assert code == 1 and json.loads(out)["stuck"] == fake_cluster.stuck
    fake_cluster.planned_moves = MOVES
    code, out, err = run(rebalance.app, *option)
    assert code == 1 and "move" in out and err[-1].endswith(fake_cluster.stuck), (
        "it fails even if other replicas can move"
    )


def test_node_list_and_ring_fail_if_no_node_responds(fake_cluster, run_failing):
    """The initial shard map is no substitute: it shows every node as up, even one that was removed."""
    for app, command in ((node.app, "list"), (lifecycle.app, "ring")):
        assert run_failing(app, command)[0] == "error: Unavailable: no node of the cluster answers"


def test_adding_a_node_that_goes_down_fails(fake_cluster, run_failing):
    fake_cluster.failure = TenfoldError(Code.UNAVAILABLE, "0 of 2 replicas moved; n4 is down")
    for app, *arguments in ((rebalance.app,), (node.app, "add")):
        assert run_failing(app, *arguments, "--json")[0] == "error: Unavailable: 0 of 2 replicas moved; n4 is down"
    fake_cluster.failure, fake_cluster.state = None, meta_pb2.Member.DOWN  # before anything was planned for it
    assert run_failing(node.app, "add", "--json")[0] == "error: n4 joined, but is now down"


def test_a_stuck_drain_says_how_to_undo_it(fake_cluster, run, run_failing):
    fake_cluster.failure = TenfoldError(Code.UNAVAILABLE, "2 replicas are left to move: nothing moves")
    assert "`tenfold node drain n1 --undo`" in run_failing(node.app, "drain", "n1")[1]
    for expected in ("cancelled the drain of n1\n", "n1 was not being drained\n"):
        assert run(node.app, "drain", "n1", "--undo")[:2] == (0, expected)
    fake_cluster.failure = TenfoldError(Code.MAP_CHANGED, "n1 stays: its drain was taken back")
    last, before = run_failing(node.app, "drain", "n1")
    assert last == "error: MapChanged: n1 stays: its drain was taken back" and "--undo" not in before
