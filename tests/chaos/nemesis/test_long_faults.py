"""The faults that outlast the promised time cut the links that they name, and end without a trace."""

import asyncio
import time
from itertools import permutations
from random import Random

import pytest

from tenfold.chaos.nemesis.aiming import create_fault
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.file_damage import damage_directory
from tenfold.chaos.nemesis.real_target import RealTarget
from tenfold.chaos.selftest.sim.run import Options, Run
from tenfold.chaos.selftest.sim.runtime.loop import run
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.node.faults import disk
from tenfold.node.faults.table import FaultTable
from tests.chaos.nemesis.fake_cluster import FakeCluster


class Simulation:
    """Four machines without nodes."""

    def __init__(self):
        self._run = Run(Options(1, nodes=4, schedule=(), shipped_limits=True))
        self.cluster = self._run.cluster
        self.cluster.add_client_processes(1)

    def fault(self, kind, *nodes):
        return create_fault(self._run.nemesis.target, Entry(kind), nodes)

    def is_open(self, source, destination):
        return not self.cluster.network.link(source, destination).blocked

    def open_links(self):
        return {link for link in permutations(self.cluster.hosts, 2) if self.is_open(*link)}

    def run(self, work):
        run(self._run.loop, work)


@pytest.mark.parametrize(("kind", "pairs"), [("chain", "n2-n1 n1-n3 n3-n4"), ("star", "n2-n1 n2-n3 n2-n4")])
def test_a_partial_partition_leaves_only_its_links(kind, pairs):
    simulation = Simulation()
    all_links = simulation.open_links()
    kept = {link for pair in pairs.split() for link in permutations(pair.split("-"))}

    async def main():
        fault = simulation.fault(kind, "n2")
        await fault.inject()
        assert simulation.open_links() == kept == all_links - set(fault.cut_links)
        await fault.undo()
        assert simulation.open_links() == all_links

    simulation.run(main())


def test_a_star_has_one_hub():
    with pytest.raises(TenfoldError, match="takes one node"):
        Simulation().fault("star", "n1", "n2")


def test_flapping_links_fail_and_return_until_the_fault_is_undone():
    simulation = Simulation()

    async def count_changes():
        changes = 0
        end = simulation.cluster.loop.now + 10
        while simulation.cluster.loop.now < end:
            was_open = simulation.is_open("n1", "n2")
            await asyncio.sleep(0.1)
            changes += was_open != simulation.is_open("n1", "n2")
        return changes

    async def main():
        fault = simulation.fault("flapping", "n1")
        await fault.inject()
        assert await count_changes() >= 4
        await fault.undo()
        assert await count_changes() == 0 and simulation.is_open("n1", "n2")

    simulation.run(main())


def test_a_stalled_sync_returns_only_when_the_fault_ends():
    simulation = Simulation()
    cluster = simulation.cluster

    async def main():
        fault = simulation.fault("stalled-disk", "n1")
        await fault.inject()
        sync = asyncio.ensure_future(cluster.hosts["n1"].storage.wait_for_sync(lambda: cluster.loop.now))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.shield(sync), 60)
        await fault.undo()
        await asyncio.wait_for(sync, 0.2)

    simulation.run(main())


def test_a_client_partition_spares_the_links_between_nodes():
    simulation = Simulation()
    all_links = simulation.open_links()

    async def main():
        fault = simulation.fault("client-partition", "n1")
        await fault.inject()
        assert not simulation.is_open("c1", "n1") and simulation.is_open("c1", "n2")
        assert simulation.open_links() == all_links
        await fault.undo()
        assert simulation.is_open("c1", "n1")

    simulation.run(main())


async def test_a_client_partition_is_refused_without_clients():
    with pytest.raises(TenfoldError, match="no clients of its own"):
        await create_fault(RealTarget(FakeCluster()), Entry("client-partition"), ["n1"]).inject()


@pytest.mark.parametrize(("blocking_s", "blocks"), [(100, True), (0, False)])
async def test_only_an_inline_stall_blocks_the_event_loop(monkeypatch, blocking_s, blocks):
    blocked_s = []
    monkeypatch.setattr(time, "sleep", blocked_s.append)
    monkeypatch.setattr(disk, "BLOCKING_DELAY_S", 0)
    table = FaultTable("n1")
    faults = disk.DiskFaults(table)
    faults.start()
    table.add(Rule(Kind.SLOW_DISK, ("n1",), amount_s=0.001, blocking_s=blocking_s, id="stall"))
    await faults.delay_sync()
    table.remove("stall")
    assert [50 < seconds <= 100 for seconds in blocked_s] == [True] * blocks


def test_corruption_changes_the_written_part_of_exactly_one_file(tmp_path):
    files = {"log/1.log": b"a" * 9, "log/2.log": b"b" * 9 + bytes(999), "state/7.sst": b"c" * 9, "node.json": b"{}"}
    (tmp_path / "log").mkdir()
    (tmp_path / "state").mkdir()
    victims = set()
    for seed in range(30):
        for name, data in files.items():
            (tmp_path / name).write_bytes(data)
        victim, _, _ = damage_directory(tmp_path, Random(seed)).partition(" ")
        now = {name: (tmp_path / name).read_bytes()[:9] for name in files if (tmp_path / name).exists()}
        assert [name for name, data in files.items() if now.get(name) != data[:9]] == [victim]
        victims.add(victim)
    assert victims == files.keys() - {"node.json"}
