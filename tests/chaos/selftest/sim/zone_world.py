"""A simulated cluster in three zones, with a process for its clients."""

import asyncio
from statistics import median

from tenfold.chaos.selftest.sim.cluster import SimCluster
from tenfold.chaos.selftest.sim.runtime.channel import SimChannel
from tenfold.chaos.selftest.sim.runtime.loop import SimLoop, run
from tenfold.chaos.selftest.sim.runtime.transcript import Transcript
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.topology import parse_topology
from tenfold.proto.gen.node_pb2 import SetLeadersRequest

ZONES = ("us", "eu", "ap")
ZONE_RTT = "us:eu=10ms,us:ap=70ms,eu:ap=140ms"
SYNC_S = 0.0005


class World:
    def __init__(self, nodes=3, replicas=3, **settings):
        self.loop = SimLoop(1)
        self.transcript = Transcript(self.loop.time)
        topology = parse_topology(ZONES, **settings)
        self.cluster = SimCluster(
            self.loop,
            self.transcript,
            1,
            DEFAULT,
            nodes=nodes,
            shards=2,
            replicas=replicas,
            zones=ZONES,
            topology=topology,
        )
        self.clients = []

    def run(self, scenario):
        async def main():
            for name, host in self.cluster.hosts.items():
                host.storage.sync_s = SYNC_S
                self.cluster.boot(name)
            self.cluster.add_client_processes(1)
            try:
                async with asyncio.timeout(120):
                    await self.until(lambda: None not in self.leader_zones())
                    return await self.loop.start(self.cluster.client_processes[0], scenario(self), "scenario")
            finally:
                await self.cluster.close()

        restore_logging = self.transcript.capture_logs()
        try:
            result = run(self.loop, main())
        finally:
            restore_logging()
        assert not self.loop.problems
        assert not self.cluster.oracles.violations
        return result

    async def until(self, condition):
        while not condition():
            await asyncio.sleep(0.01)

    async def advance_time(self, seconds):
        await asyncio.sleep(seconds)

    def leader_zones(self):
        return {self.cluster.zones.get(self.cluster.leader(shard)) for shard in range(3)}

    def client(self, zone=None):
        process = self.cluster.client_processes[0]
        name = process.host + (zone or "")  # It seeds the ids of leases, which two clients must not share.
        return self.cluster.client(name, list(self.cluster.network.names), process.clock, zone=zone)

    async def median_ms(self, operation):
        times_ms = []
        for _ in range(5):
            started = self.loop.now
            await operation()
            times_ms.append(1000 * (self.loop.now - started))
        return median(times_ms)

    async def set_leaders(self, zone):
        channel = SimChannel(self.cluster.network, self.cluster.address_of(self.cluster.leader(0)))
        try:
            await channel.call("Node", "SetLeaders", SetLeadersRequest(zone=zone), timeout_s=5)
        finally:
            await channel.close()


def simulated_put_ms(zone):
    """Return how long a put from `zone` takes with the leaders in `us`."""

    async def scenario(world):
        async with world.client(zone) as client:
            return await world.median_ms(lambda: client.kv.put("k", "v"))

    return World(zone_rtt=ZONE_RTT, leaders="us").run(scenario)
