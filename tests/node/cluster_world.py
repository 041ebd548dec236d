"""A cluster of real nodes in virtual time, on the simulator's event loop and network.

`crash` is a power cut: unsynced writes are lost, and whatever the dead incarnation still does has no effect.
"""

import asyncio
import random
from contextlib import suppress
from dataclasses import replace

from tenfold.chaos.selftest.sim.runtime.channel import SimChannel
from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.chaos.selftest.sim.runtime.loop import Process, SimLoop
from tenfold.chaos.selftest.sim.runtime.network import Network
from tenfold.chaos.selftest.sim.runtime.server import SimServer
from tenfold.chaos.selftest.sim.runtime.transcript import Transcript
from tenfold.client.client import Client
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ring.ring import shard_of
from tenfold.cluster.types import META_SHARD
from tenfold.node.app import Node
from tenfold.node.config import MemberConfig, NodeConfig
from tenfold.node.ports import Ports
from tenfold.node.storage.memory import CrashableDisk, CrashableState
from tenfold.proto.gen import kv_pb2, meta_pb2, node_pb2

CLUSTER_ID = bytes(range(16))
FAST = replace(DEFAULT, tick_ms=20, node_heartbeat_ms=100, prefer_after_ms=400, driver_ms=3_600_000)
"""Short timeouts. The placement driver is effectively off, so tests do its work by hand."""
RETRYABLE_CODES = {Code.NOT_LEADER, Code.UNAVAILABLE, Code.OVERLOADED, Code.UNKNOWN_OUTCOME, Code.SHUTTING_DOWN}
TIMEOUT_S = 120


class Context:
    """A call context without a deadline."""

    origin = None
    identity = None

    def remaining_s(self):
        return None


class ClusterWorld:
    """An async context manager that runs a cluster, with helpers to drive it and to inject faults."""

    defaults = 0
    cluster_id = CLUSTER_ID
    contacts = ()

    def __init__(self, *, nodes=3, shards=1, replicas=3, limits=FAST, seed=1):
        self.limits = limits
        self.replicas = min(replicas, nodes)
        self.shards = shards
        self.random = random.Random(seed)
        self.names = [f"n{i + 1}" for i in range(nodes)]
        self.addresses = {name: self.address_for(name) for name in self.names}
        self.members = [MemberConfig(name, address) for name, address in self.addresses.items()]
        self.disks = {name: CrashableDisk() for name in self.names}
        self.states = {name: CrashableState() for name in self.names}
        self.nodes = {}
        self._newest = meta_pb2.ShardMap()
        self._timeout = asyncio.timeout(TIMEOUT_S)

    async def __aenter__(self):
        await self._timeout.__aenter__()
        self._set_up()
        for name in self.names:
            await self.start(name)
        return self

    async def __aexit__(self, *error):
        for name in list(self.nodes):
            await self._kill_node(name)
        await self._timeout.__aexit__(*error)
        assert error[0] is not None or not self._problems(), self._problems()

    # -- the environment, which subclasses may replace -----------------------------------------------------------------

    def address_for(self, name):
        return f"10.0.0.{name.removeprefix('n')}:7400"

    def _set_up(self):
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop), "see conftest.py"
        self.loop = loop
        self.network = Network(loop, Transcript(loop.time), 1, self.limits)
        self.processes = {}

    def _problems(self):
        return self.loop.problems

    def process(self, name):
        self.processes[name] = Process(name, HostClock(self.loop))
        self.network.reset_stale_connections(name)
        return self.processes[name]

    def dial(self, process):
        return lambda address: process.context.copy().run(SimChannel, self.network, address)

    def _ports(self, name):
        process = self.process(name)
        return {
            "dial": self.dial(process),
            "serve": lambda handlers, address: SimServer(self.network, handlers, address, self.limits, self._bug),
            "clock": process.clock,
            "spawn": lambda work, called: self.loop.start(process, work, called),
        }

    def _bug(self, where, error):
        self.loop.problems.append(f"{where}: {error!r}")

    async def _start_node(self, name, node):
        await self.loop.start(self.processes[name], node.start(), f"start of {name}")

    async def _kill_node(self, name):
        del self.nodes[name]
        process = self.processes.pop(name)
        self.network.process_ended(process, silent=False)
        self.loop.kill(process)

    def client(self):
        return Client(list(self.addresses.values()), dial=self.dial(self.process("client")))

    def partition(self, *names):
        """Partition the named nodes from all others. Without names, heal the network."""
        for source in self.addresses:
            for target in self.addresses:
                separated = (source in names) != (target in names)
                (self.network.block if separated else self.network.unblock)(source, target)

    # -- nodes ---------------------------------------------------------------------------------------------------------

    async def join(self, name):
        """Start a node that is not a founding member. The cluster admits it some time later."""
        self.addresses[name] = self.address_for(name)
        self.wipe(name)
        return await self.start(name)

    def wipe(self, name):
        """Replace a node's disk with an empty one."""
        self.disks[name], self.states[name] = CrashableDisk(), CrashableState()

    async def start(self, name, *, born=False):
        config = NodeConfig(format=1, cluster_id=self.cluster_id.hex(), node=name, address=self.addresses[name])
        config.born, config.contacts = born, list(self.contacts)
        if name in self.names:
            config.shards, config.members = self.shards, self.members
            config.replication_factor, config.defaults = self.replicas, self.defaults
        else:
            config.join = [address for node, address in self.addresses.items() if node != name]
        ports = Ports(
            disk=self.disks[name].attach(),
            open_state=self.states[name].attach,
            random=random.Random(self.random.random()),
            boot_id=f"boot-{self.random.random()}",
            **self._ports(name),
        )
        node = Node(config, ports, self.limits)
        await self._start_node(name, node)
        self.nodes[name] = node
        return node

    async def crash(self, *names, keep=False):
        """Cut the power of all named nodes at the same moment."""
        for name in names:
            self.disks[name].crash(self.random, keep=keep)
            self.states[name].crash(self.random, keep=keep)
            self.nodes[name].halt()  # Otherwise it would acknowledge syncs of its dead disk.
        for name in names:
            await self._kill_node(name)

    async def restart(self, *names, keep=False):
        """Crash and restart nodes, and return the last one."""
        await self.crash(*names, keep=keep)
        return [await self.start(name) for name in names][-1]

    async def stop(self, name):
        """Stop a node gracefully, as SIGTERM does."""
        node = self.nodes[name]
        node.begin_stop()
        failure = await node.stopped
        assert failure is None, repr(failure)
        await self._kill_node(name)

    def leader(self, shard, *, excluding=""):
        """Return the node that leads a shard in the highest term, or None."""
        leaders = [
            node
            for node in self.nodes.values()
            if node.config.node != excluding and shard in node.shards.replicas and node.shards.replicas[shard].leading
        ]
        return max(leaders, key=lambda node: node.shards.replicas[shard].core.term, default=None)

    async def wait_for_leader(self, shard=1, *, excluding=""):
        """Wait until a shard has a leader, and return that node."""
        await self.until(lambda: self.leader(shard, excluding=excluding) is not None, f"shard {shard} has a leader")
        return self.leader(shard, excluding=excluding)

    async def follower(self):
        """Wait until shard 1 has a leader, and return one of its followers."""
        leader = await self.wait_for_leader()
        return next(node for node in self.nodes.values() if 1 in node.shards.replicas and node is not leader)

    # -- the map -------------------------------------------------------------------------------------------------------

    async def change(self, **command):
        """Propose a metadata command, retrying until it has a final result. Raises TenfoldError if it is rejected."""
        result = None
        while result is None:
            leader = await self.wait_for_leader(META_SHARD)
            try:
                async with asyncio.timeout(2):  # a node that crashes meanwhile does not answer
                    result = await leader.meta.propose(meta_pb2.MetaCommand(**command))
            except (TimeoutError, TenfoldError) as error:
                if isinstance(error, TenfoldError) and error.code not in RETRYABLE_CODES:
                    raise
                await self.advance_time(0.02)
        await self.until(lambda: self.map().epoch >= result.epoch, "the map is known")
        return result

    def map(self):
        """Return the newest shard map that any node has had."""
        maps = [node.map.current for node in self.nodes.values()]
        self._newest = max([self._newest, *maps], key=lambda shard_map: shard_map.epoch)
        return self._newest

    def row(self, shard):
        return self.map().shards[shard]

    async def add(self, shard, node, replaces=0):
        """Add a replica to the map, and return its id."""
        result = await self.change(
            add_replica=meta_pb2.AddReplica(shard=shard, version=self.row(shard).version, node=node, replaces=replaces)
        )
        return result.replica

    async def move(self, shard, node, replaces=0):
        """Add a replica, wait until the group and the map have settled, and return its id."""
        added = await self.add(shard, node, replaces)
        await self.settle(shard)
        return added

    async def settle(self, shard):
        """Act as the placement driver: copy the group's configuration into the map until all replicas are voters."""
        while any(replica.stage != meta_pb2.Replica.VOTER for replica in self.row(shard).replicas):
            row, configuration = self.row(shard), self._committed_configuration(shard)
            if configuration is not None and configuration.version >= row.version:
                command = meta_pb2.SettleShard(
                    shard=shard, version=row.version, voters=configuration.voters, learners=configuration.learners
                )
                with suppress(TenfoldError):  # the row has changed meanwhile
                    await self.change(settle=command)
            await self.advance_time(0.02)

    def _committed_configuration(self, shard):
        """Return the leader's configuration if it is applied and not joint, or else None."""
        leader = self.leader(shard)
        if leader is None:
            return None
        core = leader.shards.replicas[shard].core
        done = core.configuration_index <= core.applied_index and not core.configuration.joint
        return core.configuration if done else None

    def spare(self, shard=1):
        """Return the name of a node that has no replica of the shard in the map."""
        hosts = {replica.node for replica in self.row(shard).replicas}
        return next(name for name in self.nodes if name not in hosts)

    # -- calls ---------------------------------------------------------------------------------------------------------

    async def fill(self, count=40):
        for i in range(count):
            assert (await self.put(b"key-%d" % i, b"value-%d" % i)).code == 0

    async def check(self, count=40):
        """Assert that the keys written by `fill` have their values."""
        for i in range(count):
            assert (await self.get(b"key-%d" % i)).value == b"value-%d" % i

    async def call(self, sub, *, node=None):
        """Send one sub-request to `node`, or to the leader with retries until it has a final reply."""
        while True:
            target_node = node or await self.wait_for_leader(sub.shard)
            request = node_pb2.CallRequest(cluster_id=CLUSTER_ID, requests=[sub])
            reply = (await target_node.service.call(request, Context())).replies[0]
            if node is not None or Code(reply.code) not in RETRYABLE_CODES:
                return reply
            await self.advance_time(0.02)

    async def put(self, key, value, *, node=None, **session):
        return await self.call(self.command(key, kv_pb2.KvOp(key=key, value=value), **session), node=node)

    def command(self, key, *ops, **session):
        return self.request("kv", key, kv_pb2.KvCommand(ops=ops), **session)

    def request(self, service, key, body, **fields):
        """Build a sub-request for the shard of `key`."""
        shard = shard_of(key, self.shards)
        encoded = body.SerializeToString()
        return node_pb2.SubRequest(shard=shard, shard_version=1, capability=service, body=encoded, **fields)

    async def get(self, key, *, node=None, consistency=0):
        reply = await self.call(self.get_request(key, consistency), node=node)
        assert reply.code == 0, reply
        return kv_pb2.KvAnswer.FromString(reply.body).items[0]

    def get_request(self, key, consistency=0):
        query = kv_pb2.KvQuery(get=kv_pb2.KvGet(keys=[key]))
        return self.request("kv", key, query, mode=node_pb2.QUERY, consistency=consistency)

    async def advance_time(self, seconds):
        """Let virtual time pass."""
        await asyncio.sleep(seconds)

    async def until(self, condition, description, timeout_s=20.0):
        try:
            async with asyncio.timeout(timeout_s):
                while not condition():
                    await asyncio.sleep(0.01)
        except TimeoutError:
            raise AssertionError(f"not within {timeout_s} s: {description}") from None


def first_replica(node):
    """Return the node's replica of shard 1."""
    return node.shards.replicas[1]


def holds_nothing(node, shard=1):
    return (
        shard not in node.shards.replicas and shard not in node.shards.quarantined and shard not in node.state.shards()
    )
