"""The rules of `tenfold fault` take effect in the simulator, and end without a trace."""

import pytest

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
