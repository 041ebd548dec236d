"""One node loses data that it had acknowledged: no write is lost, no node fails, and no command is needed."""

from copy import deepcopy
from dataclasses import replace

import pytest
import structlog

from tenfold.cluster.raft.state import NEVER
from tenfold.node.backup.survivors import StoppedNode
from tenfold.node.storage.identity import Identity
from tenfold.node.transport.sighting import Sighting
from tests.node.cluster_world import FAST, ClusterWorld, first_replica

pytestmark = pytest.mark.virtual_time


class DamageWorld(ClusterWorld):
    def __init__(self):
        super().__init__(limits=replace(FAST, driver_ms=100))

    def process(self, name):
        """Let the wall clock go on across restarts."""
        process = super().process(name)
        process.clock.wall_offset_ms = int(self.loop.now * 1000)
        return process

    async def kill(self, *names):
        """End the processes and keep the page cache."""
        for name in names:
            await self._kill_node(name)
            self.states[name].crash(self.random, keep=False)

    async def copy_folder(self, name):
        """Return a function that puts the folder back as it is now, once the node has caught up."""
        await self.put(b"key-0", b"old")
        await self.advance_time(0.5)
        copy = deepcopy((self.disks[name], self.states[name]))

        def put_back():
            self.disks[name], self.states[name] = copy

        return put_back

    async def start_all(self, *names):
        for name in names:
            await self.start(name, born=True)

    async def wait_until_healthy(self):
        def is_healthy():
            replicas = [node.shards.replicas.get(1) for node in self.nodes.values()]
            if None in replicas or any(node.shards.quarantined for node in self.nodes.values()):
                return False
            all_vote = all(replica.core.configuration.votes(replica.core.replica) for replica in replicas)
            return all_vote and len({replica.core.applied_index for replica in replicas}) == 1

        await self.advance_time(1)
        await self.until(is_healthy, "every replica votes and has caught up")
        assert not any(node.stopped.done() for node in self.nodes.values())
        assert len({first_replica(node).state.digest() for node in self.nodes.values()}) == 1


WORLD = DamageWorld


@pytest.fixture
def reasons():
    """Return a function that lists the reasons of all quarantines so far."""
    with structlog.testing.capture_logs() as logs:
        yield lambda: [line["reason"] for line in logs if line["event"] == "replica quarantined"]


async def test_a_shortened_log_elects_no_replica_that_is_behind(world):
    await world.put(b"key-0", b"old")
    await world.kill("n3")
    await world.fill(5)
    await world.kill("n1", "n2")
    segment = world.disks["n2"].names["log/0000000000000001.log"]
    del segment.data[len(segment.data) * 2 // 3 :]
    await world.start_all("n2", "n3")
    await world.advance_time(2)
    assert world.leader(1) is None
    assert "the log has lost its end" in world.nodes["n2"].status().replicas[1].quarantine
    await world.start_all("n1")
    await world.wait_until_healthy()
    await world.check(5)


@pytest.mark.long
@pytest.mark.parametrize("wipes", [1, 2])
async def test_a_longer_log_from_before_a_rebuild_elects_no_replica_that_is_behind(world, wipes):
    path = "log/0000000000000001.log"
    for _ in range(wipes):
        await world.fill(100)
        await world.kill("n2")
        older = world.disks["n2"].names[path]
        world.wipe("n2")
        await world.start_all("n2")
        await world.wait_until_healthy()
    await world.kill("n3")
    await world.put(b"last", b"value")
    await world.kill("n1", "n2")
    world.disks["n2"].names[path] = older
    await world.start_all("n2", "n3")
    await world.advance_time(2)
    assert world.leader(1) is None
    await world.start_all("n1")
    await world.wait_until_healthy()
    assert (await world.get(b"last")).value == b"value"


@pytest.mark.long
@pytest.mark.parametrize("victim, third", [("n1", "n2"), ("n2", "n3"), ("n3", "n1")])
@pytest.mark.parametrize("situation", ["quiescent", "behind", "one start older", "many starts older"])
async def test_an_older_folder_is_rebuilt_if_a_witness_runs(world, reasons, victim, third, situation):
    put_back = await world.copy_folder(victim)
    for _ in range({"one start older": 1, "many starts older": 3}.get(situation, 0)):
        await world.restart(victim)
        await world.advance_time(0.5)
    behind = [third] if situation == "behind" else []
    await world.kill(*behind)
    await world.fill(5)
    if situation == "quiescent":
        await world.until(lambda: first_replica(world.nodes[victim]).core.quiescent, "the shard is idle")
    await world.kill(victim)
    await world.advance_time(1)
    put_back()
    await world.start_all(victim, *behind)
    await world.wait_until_healthy()
    await world.check(5)
    await world.restart(victim)
    await world.wait_until_healthy()
    assert len(reasons()) == 2 and all("folder is older" in text or "has lost entry" in text for text in reasons())


async def test_a_leader_alone_exposes_a_follower_that_lost_entries(world, reasons, monkeypatch):
    monkeypatch.setattr(Sighting, "find_regression", lambda *_: "")
    victim = (await world.follower()).config.node
    put_back = await world.copy_folder(victim)
    await world.fill(5)
    await world.advance_time(0.1)
    await world.kill(victim)
    await world.fill(5)
    put_back()
    await world.start_all(victim)
    await world.wait_until_healthy()
    assert "has lost entry" in reasons()[0]


async def roll_back_without_witness(world):
    """Stop all nodes. Only n1 still has the last writes, although n2 had acknowledged them."""
    put_back = await world.copy_folder("n2")
    await world.kill("n3")
    await world.fill(5)
    await world.kill("n1", "n2")
    put_back()


async def write_second_history(world, writes):
    await world.start_all("n2", "n3")
    for _ in range(writes):
        await world.put(b"later", b"value")
    await world.start_all("n1")


async def test_the_intact_node_wins_if_it_starts_before_the_election(world):
    await roll_back_without_witness(world)
    await world.start_all("n2", "n3", "n1")
    first_replica(world.nodes["n1"]).core.election_timeout *= 5
    await world.wait_until_healthy()
    await world.check(5)


@pytest.mark.long
@pytest.mark.parametrize("later_writes", [1, 100])
async def test_a_loss_that_no_witness_could_prevent_is_reported_and_fails_no_node(world, reasons, later_writes):
    """The copy knows the term of the lost writes, so the second history has a later one."""
    await world.put(b"key-0", b"older")
    await world.kill("n3")
    put_back = await world.copy_folder("n2")
    await world.fill(5)
    await world.kill("n1", "n2")
    put_back()
    await write_second_history(world, later_writes)
    await world.wait_until_healthy()
    assert "acknowledged writes are lost" in reasons()[0]


async def forget_an_election(world, first_writes, later_writes):
    """Stop all nodes. n1 has one history, and n2 and n3 have another with the same leader and term."""
    world.limits = replace(world.limits, log_entries_kept_max=50)

    async def write_history(follower, value, writes):
        await world.start_all("n2", follower)
        core = first_replica(world.nodes[follower]).core
        core.committed_elsewhere = (NEVER, NEVER)  # It votes, but wins no election.
        await world.wait_for_leader()
        core.committed_elsewhere = (0, 0)
        for _ in range(writes):
            await world.put(b"name", value)
        leader = await world.wait_for_leader()
        leadership = leader.config.node, first_replica(leader).core.term
        await world.advance_time(0.1)
        await world.kill("n2", follower)
        return leadership

    await world.put(b"name", b"start")
    await world.advance_time(0.5)
    await world.kill("n1", "n2", "n3")
    copy = deepcopy((world.disks["n2"], world.states["n2"]))
    first_leadership = await write_history("n1", b"first", first_writes)
    world.disks["n2"], world.states["n2"] = copy
    assert await write_history("n3", b"second", later_writes) == first_leadership


@pytest.mark.long
@pytest.mark.parametrize("writes", [(1, 1), (1, 100), (5, 3), (100, 1), (100, 100)], ids=str)
@pytest.mark.parametrize("has_leader", [True, False])
async def test_the_minority_of_a_forgotten_election_is_rebuilt(world, reasons, writes, has_leader):
    await forget_an_election(world, *writes)
    await world.start_all("n2", "n3")
    if has_leader:
        await world.wait_for_leader()
    await world.start_all("n1")
    await world.wait_until_healthy()
    assert (await world.get(b"name")).value == b"second"
    assert reasons() and all("differ from those of the leader" in reason for reason in reasons())


@pytest.mark.long
async def test_two_replicas_with_different_histories_wait_for_the_third(world, reasons):
    await forget_an_election(world, 5, 3)
    await world.start_all("n1", "n3")
    await world.advance_time(5)
    assert world.leader(1) is None
    ballots = first_replica(world.nodes["n3"]).elections.records(0).ballots
    assert any("different histories" in ballot.refusal for ballot in ballots)
    assert not any(1 in node.shards.quarantined for node in world.nodes.values())
    await world.start_all("n2")
    await world.wait_until_healthy()
    assert (await world.get(b"name")).value == b"second"


@pytest.mark.long
async def test_fingerprints_survive_a_snapshot_and_a_restart(world, reasons):
    world.limits = replace(world.limits, log_entries_kept_max=8)
    await world.put(b"key-0", b"old")
    await world.kill("n3")
    await world.restart("n1", "n2")
    await world.fill(100)
    await world.start_all("n3")
    await world.wait_until_healthy()
    assert world.nodes["n3"].snapshots.installer.installed
    await world.restart("n3")
    await world.wait_until_healthy()
    (stored,) = {first_replica(node).state.fingerprints for node in world.nodes.values()}
    assert stored and reasons() == []


def damage_pages(node):
    """Change every page of the shard database, as a fault in memory would before any checksum is computed."""
    replica = first_replica(node)
    view = replica.state.view("txn")
    for key, page in list(view.scan(b"p", b"q")):
        view.put(key, page[::-1])
    replica.applier.machines["txn"].load(view)


@pytest.mark.long
async def test_a_replica_whose_pages_do_not_apply_is_rebuilt(world, reasons):
    async with world.client() as client:
        await client.queue.send("jobs", "first")
        await world.advance_time(0.5)
        damage_pages(await world.follower())
        await client.queue.send("jobs", "second")
        await world.wait_until_healthy()
    (reason,) = reasons()
    assert "does not apply to its state" in reason


@pytest.mark.long
async def test_a_majority_whose_pages_do_not_apply_keeps_its_data_for_a_recovery(world):
    async with world.client() as client:
        await client.queue.send("jobs", "first")
        await world.advance_time(0.5)
        leader = await world.wait_for_leader()
        followers = {name: node for name, node in world.nodes.items() if node is not leader}
        for follower in followers.values():
            damage_pages(follower)
        await client.queue.send("jobs", "second")
    await world.advance_time(10)
    assert all(1 in node.shards.quarantined and not node.stopped.done() for node in followers.values())
    last_index = first_replica(leader).core.log.last_index
    for name, node in followers.items():
        await world.stop(name)
        identity = Identity(node.config.cluster, name)
        replicas = StoppedNode(name, world.states[name].attach(), world.disks[name].attach(), identity).replicas()
        assert 0 < replicas[1].last_index < last_index


async def test_an_older_copy_of_one_incarnation_file_costs_no_replica(world, reasons):
    older = deepcopy(world.disks["n2"].names["incarnation"])
    await world.restart("n2")
    await world.fill(5)
    await world.kill("n2")
    world.disks["n2"].names["incarnation"] = older
    await world.start_all("n2")
    await world.wait_until_healthy()
    assert reasons() == []
