"""Runs the production Redis server of a node, with its cache engine, on simulated sockets.

Nodes take no detours here, so a command cannot cross a broken link between two of them.
"""

import asyncio
from typing import cast

from tenfold.chaos.selftest.bugs.patch import Patch
from tenfold.chaos.selftest.sim.cluster import REDIS_PORT, SimCluster
from tenfold.chaos.selftest.sim.host import Host
from tenfold.chaos.selftest.sim.runtime.sockets import SimListener
from tenfold.chaos.selftest.sim.workloads.sidecar import Sidecar
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.types import DEFAULTS_NEWEST
from tenfold.node.engines.cache import set_order
from tenfold.node.engines.cache.environment import DEADLINE_S
from tenfold.node.engines.cache.scripting import runner
from tenfold.node.engines.cache.sharding import shard_state
from tenfold.node.engines.host import EngineHost, Parts
from tenfold.node.engines.reset.hook import ResetHook
from tenfold.node.protocols.redis.endpoint import RedisServer
from tenfold.node.transport.detours import Detours

CACHE_PATCHES = (
    Patch(set_order, "IS_REPEATABLE", True),
    Patch(runner, "INLINE_S", 3600.0),  # The loop blocks while a script's thread runs, so their order is fixed.
)
"""A run that has a `CacheSidecar` must apply these."""
SMALL_PAGES = Patch(shard_state, "PAGE_BYTES", 1024)
"""A handover takes several pages, between which it can fail."""
KEEPS_RETIRED_S = (0.0, *[DEADLINE_S, 6 * DEADLINE_S] * 3)
"""Each process draws one of these. With 0, a short outage outlasts a former leader's keys, as a long one does."""
KEEPS_RETIRED_WITHOUT_PEER_S = (0.0, 0.0, 0.0, 0.0, DEADLINE_S)
"""The missing peer may have older keys. Those are most dangerous if they outlast the newer ones."""
REDRAW_EVERY_S = 2.0
"""With a single draw, the nodes would discard their keys in the same order for as long as they run."""


class CacheSidecar(Sidecar):
    """Serves Redis on a simulated node. It has the part of `EngineHost` that the cache uses."""

    service = "cache"
    peer_streams = None

    def __init__(self, cluster: SimCluster, host: Host) -> None:
        super().__init__(cluster, host)
        cluster.defaults = DEFAULTS_NEWEST
        self.settings = ProtocolSettings()
        self.detours = Detours(lambda peer: True)
        self.ports = {"redis": REDIS_PORT}
        self.parts = Parts()
        self.reset_hooks: dict[str, ResetHook] = {}

    def port(self, name: str, node: str) -> int:
        return self.ports[name]

    async def run(self) -> None:
        process = self.host.process
        assert process is not None
        # A durable database deletes its receipts long after the last request.
        self.cluster.background_writers.append(asyncio.current_task())
        server = RedisServer(cast("EngineHost", self), await self.client())
        try:
            await server.start()
            self.cluster.network.listening[f"{self.host.ip}:{REDIS_PORT}"] = SimListener(process, server.accept)
            await self._serve(server)
        finally:
            server.close()

    async def _serve(self, server: RedisServer) -> None:
        await asyncio.Event().wait()


class ForgetfulCacheSidecar(CacheSidecar):
    """Keeps the keys of a shard that it no longer leads only briefly, and for a random time."""

    async def _serve(self, server: RedisServer) -> None:
        while True:
            peers = [name for name in self.cluster.hosts if name != self.host.name]
            blocked = [self.cluster.network.link(peer, self.host.name).blocked for peer in peers]
            if not all(blocked):  # A leader that is isolated keeps the draw with which it has served.
                choices = KEEPS_RETIRED_WITHOUT_PEER_S if any(blocked) else KEEPS_RETIRED_S
                server.engine.handover.keeps_retired_s = server.engine.env.random.choice(choices)
            await asyncio.sleep(REDRAW_EVERY_S)
