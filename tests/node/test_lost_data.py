"""One node loses data that it had acknowledged: no write is lost, no node fails, and no command is needed."""

from copy import deepcopy
from dataclasses import replace

import pytest
import structlog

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


@pytest.mark.long
@pytest.mark.parametrize("later_writes", [1, 100])
async def test_a_forgotten_election_fails_no_node(world, later_writes):
    """Both histories can have the same term, and Raft then cannot tell them apart (see docs/guides/damage.md)."""
    await roll_back_without_witness(world)
    await write_second_history(world, later_writes)
    await world.advance_time(2)
    await world.put(b"last", b"value")
    assert not any(node.stopped.done() for node in world.nodes.values())


async def test_an_older_copy_of_one_incarnation_file_costs_no_replica(world, reasons):
    older = deepcopy(world.disks["n2"].names["incarnation"])
    await world.restart("n2")
    await world.fill(5)
    await world.kill("n2")
    world.disks["n2"].names["incarnation"] = older
    await world.start_all("n2")
    await world.wait_until_healthy()
    assert reasons() == []
