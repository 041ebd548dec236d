"""A cluster that carries out resets in virtual time, and the hooks that stall them."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

from tenfold.cluster.local.admin import AdminClient
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.local.reset import RESET_OVERDUE_S, reset_cluster
from tenfold.cluster.ring.ring import shard_of
from tenfold.cluster.types import DEFAULTS_DURABLE_REDIS
from tenfold.node.engines.reset.background import ResetTasks
from tenfold.node.engines.reset.hook import ResetHook, WipeBlocked
from tests.node.cluster_world import ClusterWorld


class Blocker(ResetHook):
    is_blocking = False

    async def wipe_own_data(self, reset):
        if self.is_blocking:
            raise WipeBlocked("blocked by the test")


class Gate(ResetHook):
    """Holds up the first pass before it has deleted anything."""

    def __init__(self):
        self.opened = asyncio.Event()

    @asynccontextmanager
    async def wiping_shard(self, replica):
        await self.opened.wait()
        yield


class ResetWorld(ClusterWorld):
    """Each shard has one replica, so the metadata shard outlives the loss of another."""

    defaults = DEFAULTS_DURABLE_REDIS  # Such a cluster is known to support resets.

    def __init__(self):
        super().__init__(shards=3, replicas=1)
        self.blocker = Blocker()

    def _ports(self, name):
        ports = super()._ports(name)
        self._resets = resets = ResetTasks()
        return ports | {"serve": lambda handlers, address: ports["serve"]([*handlers, *resets.handlers], address)}

    async def _start_node(self, name, node):
        await super()._start_node(name, node)
        host = SimpleNamespace(node=node, reset_hooks={"test": self.blocker}, responsive_peers=node.peers.up)
        node.ports.spawn(self._resets.run(host), "resets")

    def start_reset(self, timeout_s=30):
        nodes = NodeClient(self.dial(self.process("command")))
        admin = AdminClient(nodes, lambda: list(self.addresses.values()))
        return asyncio.create_task(reset_cluster(admin, timeout_s))

    def statuses(self):
        return [node.status() for node in self.nodes.values()]

    def key_away_from_the_metadata_shard(self):
        """Return a key and the node that holds it."""
        nodes = {key: self.row(shard_of(key, self.shards)).replicas[0].node for key in (b"%d" % i for i in range(20))}
        return next((key, node) for key, node in nodes.items() if node != self.row(0).replicas[0].node)


@asynccontextmanager
async def stalled_pass(world):
    """Keep the first pass of an overdue reset from reaching the cache within the block, and then await the reset."""
    await world.start_engines()
    gate = Gate()
    hooks = world.reset_hooks["n1"]
    hooks["test"] = gate
    hooks["redis"] = hooks.pop("redis")  # The hooks run in this order.
    reset = asyncio.create_task(world.reset())
    await world.advance_time(RESET_OVERDUE_S + 0.5)
    yield
    gate.opened.set()
    await reset
