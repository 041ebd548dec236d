"""The rules of `tenfold fault` take effect in the simulator, and end without a trace."""

import asyncio

import pytest

from tenfold.chaos.nemesis.aiming import create_fault
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.sim.faults.basic import fill_disk
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tenfold.chaos.selftest.sim.run import Options, Run
from tenfold.chaos.selftest.sim.runtime.loop import run
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule


async def observed_faults(cluster):
    host, link = cluster.hosts["n1"], cluster.network.link("n1", "n2")
    began = cluster.loop.now
    await host.storage.wait_for_sync(lambda: cluster.loop.now)
    observations = {
        Kind.PARTITION: link.blocked,
        Kind.LATENCY: link.delay_s() > 4,
        Kind.SLOW_DISK: cluster.loop.now - began > 4,
        Kind.DISK_FULL: host.storage.disk.capacity is not None,
        Kind.CLOCK: host.clock.wall_offset_ms != 0,
    }
    return [kind for kind, is_observed in observations.items() if is_observed]


@pytest.mark.parametrize("kind", [Kind.PARTITION, Kind.LATENCY, Kind.SLOW_DISK, Kind.DISK_FULL, Kind.CLOCK])
def test_a_fault_lasts_until_the_last_of_its_rules_is_removed(kind):
    simulation = Run(Options(1, schedule=(), shipped_limits=True))
    rule = Rule(kind, ("n1",), amount_s=0 if kind in (Kind.PARTITION, Kind.DISK_FULL) else 5)

    async def main():
        for handle in [await simulation.nemesis.target.add_rule(rule) for _ in range(2)]:
            assert await observed_faults(simulation.cluster) == [kind]
            await handle.remove()
        assert await observed_faults(simulation.cluster) == []

    run(simulation.loop, main())


@pytest.mark.parametrize(
    ("entry", "note", "delay_ms"),
    [
        (Entry("bandwidth", peers=("n2",), bytes_per_s=2**19), "limit 512kB/s", 8000),
        (Entry("loss", peers=("n2",)), "5% of packets", 1400),
    ],
)
def test_a_narrow_or_lossy_link_is_unsound_and_states_its_longest_delay(entry, note, delay_ms):
    simulation = Run(Options(1, schedule=(), shipped_limits=True))
    network, fault = simulation.cluster.network, create_fault(simulation.nemesis.target, entry, ["n1"])

    async def main():
        await fault.inject()
        assert [network.link(*pair).is_sound for pair in (("n1", "n2"), ("n2", "n1"), ("n1", "n3"))] == [0, 0, 1]
        await fault.undo()
        assert network.link("n1", "n2").is_sound

    run(simulation.loop, main())
    assert (fault.note, round(fault.longest_delay_ms)) == (note, delay_ms)


def test_the_end_of_a_random_fault_does_not_end_a_rule(monkeypatch):
    simulation = Run(Options(1, schedule=(), shipped_limits=True))
    nemesis, host = simulation.nemesis, simulation.cluster.hosts["n1"]
    monkeypatch.setattr(nemesis, "pick_leader", lambda fault: "n1")

    async def main():
        await nemesis.target.add_rule(Rule(Kind.DISK_FULL, ("n1",)))
        await nemesis.target.add_rule(Rule(Kind.CLOCK, ("n1",), clock_rate=1.04))
        fill_disk(nemesis, Fault(0, "disk-full", 1, (0.5, 0.5, 0.5)))
        nemesis.skew_clock("n1", 0.98, for_s=1)
        while nemesis._pending_undos:
            await asyncio.sleep(0.01)
        assert (host.storage.disk.capacity, host.clock.rate) == (host.storage.disk.used_bytes(), 1.04)

    run(simulation.loop, main())


def test_the_rates_of_clock_rules_multiply():
    simulation = Run(Options(1, schedule=(), shipped_limits=True))
    target, clock = simulation.nemesis.target, simulation.cluster.hosts["n1"].clock

    async def main():
        handles = [await target.add_rule(Rule(Kind.CLOCK, ("n1",), clock_rate=rate)) for rate in (1.25, 1.5)]
        rates = [clock.rate]
        for handle in handles:
            await handle.remove()
            rates.append(clock.rate)
        assert rates == [1.875, 1.5, 1]

    run(simulation.loop, main())
