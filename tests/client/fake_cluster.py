"""An in-process cluster for client tests, without Raft or nodes.

Each shard has the real services, state machines, session table and change feed. They are reached through a fake network
that drops, delays, duplicates and rejects requests on demand. Each sub-request becomes a separate log entry. A node
serves every shard that its map assigns to it, whatever shard version the request names.
"""

import asyncio
import random
from dataclasses import replace
from enum import Enum
from itertools import islice

from tenfold.client.client import Client
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.ring.ring import shard_of
from tenfold.cluster.ring.shard_map import first_map
from tenfold.cluster.types import META_SHARD, EntryKind
from tenfold.node.services.registry import discover_services
from tenfold.proto.gen import kv_pb2, meta_pb2, node_pb2
from tenfold.proto.gen.entry_pb2 import Request
from tests.client.virtual_time import advance_time
from tests.node.replication.state_machine.shard_world import ShardWorld

CLUSTER_ID = bytes(range(16))
RTT_S = 0.001
GREETING_TIMEOUT_S = 0.4


class Fault(Enum):
    """What the network does to one call."""

    NONE = "none"
    NOT_SENT = "no connection"
    NO_GREETING = "the node hangs, so that the attempt to connect times out"
    LOSE_REQUEST = "the connection broke before the node received the request"
    LOSE_REPLY = "the node applied the request, then the connection broke"
    HANG = "the node never answers"
    HANG_AFTER = "the node applies the request and never answers"
    REPEAT = "the accepted sub-requests are proposed again much later"


class FakeCluster:
    """The cluster and its network. Tests may change its public attributes at any time.

    `faults(node, request)` returns the Fault for each call. `refuse(node, sub)` returns a reply that replaces the real
    one for a sub-request, or None. `install_map` announces a new shard map.
    """

    def __init__(self, shards=3, nodes=3, limits=DEFAULT, *, checked=False):
        self.limits = limits
        members = [(f"n{i}", f"host{i}:1", "") for i in range(1, nodes + 1)]
        self.map = first_map(CLUSTER_ID, members, shards, nodes)
        self.shards = shards
        self.outdated_maps = {}  # by node: the older map that it still has
        self.draining = set()
        self.closed = []  # the addresses of closed channels
        self.map_requests = []
        self.worlds = {shard: ShardWorld(limits, checked=checked) for shard in range(1, shards + 1)}
        self.leaders = {shard.id: shard.replicas[0].node for shard in self.map.shards}
        self.down = set()
        self.silent = set()  # nodes that accept connections but never send a map
        self.delay_s = {}  # by shard: how long its part of a call takes
        self.calls = []
        self.watches = []
        self.faults = lambda node, request: Fault.NONE
        self.refuse = lambda node, sub: None
        self.in_flight = {}
        self.most_in_flight = {}
        self.bodies = {}  # by session, shard and sequence, to check that a retry is identical
        self.reports_epoch = True
        self._services = discover_services(limits)
        self._changed = {}
        self._duplicate_tasks = []

    # -- For tests -----------------------------------------------------------------------------------------------------

    @property
    def addresses(self):
        return [member.address for member in self.map.members]

    def client(self, **settings):
        settings = {"limits": self.limits, "random": random.Random(1), "dial": self.dial, **settings}
        return Client(self.addresses, **settings)

    def shard_of(self, key):
        return shard_of(key, self.shards)

    def key_in(self, shard, number=0):
        """Return the `number`th key, counted from 0, that hashes to `shard`."""
        keys = (b"key%d" % i for i in range(100_000) if self.shard_of(b"key%d" % i) == shard)
        return next(islice(keys, number, None))

    def value(self, key):
        """Read a key directly from its shard's state machine."""
        item = self.worlds[self.shard_of(key)].get(key)
        return bytes(item.value) if item.version else None

    def sub_requests(self):
        """Return every sub-request that was sent so far."""
        return [sub for _, call in self.calls for sub in call.requests]

    def commands(self):
        return [sub for sub in self.sub_requests() if sub.mode == node_pb2.COMMAND]

    def expire_sessions(self, shard):
        """Advance the shard's time until all its sessions have expired."""
        world = self.worlds[shard]
        world.time_ms += self.limits.session_expiry_ms
        for _ in range(1 + len(world.applier.sessions)):
            world.pulse()
        assert len(world.applier.sessions) == 0

    def move_leader(self, shard, node):
        """Make `node` the leader of `shard`, which ends the watches on the old leader."""
        self.leaders[shard] = node
        self._wake(shard)

    def drain(self, node):
        """Make the node reject all requests with SHUTTING_DOWN, and end its watches."""
        self.draining.add(node)
        for shard in self.worlds:
            self._wake(shard)

    def map_known_to(self, node):
        """Return the shard map that `node` has."""
        return self.outdated_maps.get(node, self.map)

    def next_map(self):
        """Return a copy of the map with the next epoch, for a test to change and install."""
        newer = meta_pb2.ShardMap()
        newer.CopyFrom(self.map)
        newer.epoch += 1
        return newer

    def install_map(self, newer, *, behind=()):
        """Install a map and notify its watchers. The nodes in `behind` keep their old map until `catch_up`."""
        for node in behind:
            self.outdated_maps.setdefault(node, self.map)
        self.map = newer
        self._wake(META_SHARD)

    def catch_up(self, *nodes):
        for node in nodes:
            self.outdated_maps.pop(node, None)
        self._wake(META_SHARD)

    async def wait_until(self, condition, description):
        """Advance virtual time until `condition()` is true. Fail after 200 seconds."""
        for _ in range(20_000):
            if condition():
                return
            await advance_time(0.01)
        raise AssertionError(f"never: {description}")

    async def close(self):
        """Wait until the delayed duplicates have been delivered."""
        for task in self._duplicate_tasks:
            await task

    # -- The network ---------------------------------------------------------------------------------------------------

    def dial(self, address):
        node = next((member.node for member in self.map.members if member.address == address), "")
        return FakeChannel(self, node, address)

    async def call(self, node, request, timeout_s):
        """Record a call and deliver it, subject to `faults`."""
        request = node_pb2.CallRequest.FromString(request.SerializeToString())
        self.calls.append((node, request))
        fault = self.faults(node, request)
        if fault is Fault.NO_GREETING:
            await asyncio.sleep(GREETING_TIMEOUT_S)
        if node in self.down or fault in (Fault.NOT_SENT, Fault.NO_GREETING):
            raise ChannelBroken("failed to connect", sent=False)
        self.in_flight[node] = self.in_flight.get(node, 0) + 1
        self.most_in_flight[node] = max(self.most_in_flight.get(node, 0), self.in_flight[node])
        try:
            return await self._deliver(node, request, fault, timeout_s)
        finally:
            self.in_flight[node] -= 1

    async def _deliver(self, node, request, fault, timeout_s):
        await asyncio.sleep(RTT_S / 2)
        if fault is Fault.HANG:
            await asyncio.sleep(timeout_s)
            raise TimeoutError
        if fault is Fault.LOSE_REQUEST:
            raise ChannelBroken("connection reset")
        await asyncio.sleep(max(self.delay_s.get(sub.shard, 0.0) for sub in request.requests))
        reply = self.serve(node, request)
        if fault is Fault.HANG_AFTER:
            await asyncio.sleep(timeout_s)
            raise TimeoutError
        if fault is Fault.REPEAT:
            accepted = [
                sub for sub, sub_reply in zip(request.requests, reply.replies, strict=True) if not sub_reply.code
            ]
            self._duplicate_tasks.append(asyncio.ensure_future(self._deliver_duplicates(node, accepted)))
        await asyncio.sleep(RTT_S / 2)
        if fault is Fault.LOSE_REPLY:
            raise ChannelBroken("connection reset")
        return reply

    async def _deliver_duplicates(self, node, accepted):
        await asyncio.sleep(0.5)
        for sub in accepted:
            self._serve_one(node, sub)

    # -- The nodes -----------------------------------------------------------------------------------------------------

    def serve(self, node, request):
        """Handle a call as a node would, and check that it is within the limits."""
        limits = self.limits
        assert 1 <= len(request.requests) <= limits.call_requests_max
        assert request.ByteSize() <= limits.message_bytes_max
        assert request.deadline_ms >= 1
        if request.cluster_id != CLUSTER_ID:
            raise TenfoldError(Code.WRONG_CLUSTER)
        replies = [self._serve_one(node, sub) for sub in request.requests]
        return node_pb2.CallReply(epoch=self.map_known_to(node).epoch if self.reports_epoch else 0, replies=replies)

    def _serve_one(self, node, sub):
        rejection = self.refuse(node, sub)
        if rejection is not None:
            return rejection
        if node in self.draining:
            return node_pb2.SubReply(code=Code.SHUTTING_DOWN, leader=self.leaders[sub.shard])
        if (code := self._placement_error(node, sub.shard, sub.shard_version)) is not None:
            return node_pb2.SubReply(code=code)
        stale = sub.mode == node_pb2.QUERY and sub.consistency == node_pb2.STALE
        if self.leaders[sub.shard] != node and not stale:
            return node_pb2.SubReply(code=Code.NOT_LEADER, leader=self.leaders[sub.shard])
        try:
            return self._query(sub) if sub.mode == node_pb2.QUERY else self._command(sub)
        except TenfoldError as error:
            return node_pb2.SubReply(code=error.code, message=error.message)

    def _placement_error(self, node, shard, version):
        """Return the code with which `LocalShards.lookup` rejects the request, or None if the node has a replica."""
        shard_entry = self.map_known_to(node).shards[shard]
        if any(replica.node == node for replica in shard_entry.replicas):
            return None
        if version == shard_entry.version:
            return Code.WRONG_SHARD
        return Code.STALE_MAP if version < shard_entry.version else Code.MAP_BEHIND

    def _query(self, sub):
        world = self.worlds[sub.shard]
        service = self._services[sub.capability]
        answer = world.applier.query(sub.capability, service.query(sub.body, sub.shard, self.shards))
        stale_ms = 7 if sub.consistency == node_pb2.STALE else 0
        return node_pb2.SubReply(body=answer.SerializeToString(), index=world.index, stale_ms=stale_ms)

    def _command(self, sub):
        world = self.worlds[sub.shard]
        if sub.mode == node_pb2.OPEN_SESSION:
            outcome = world.entry(Request(open_session=True), kind=EntryKind.SESSION)[0]
            return node_pb2.SubReply(session=outcome.session, index=outcome.index)
        command_id = (sub.session, sub.shard, sub.sequence)
        assert sub.session and sub.sequence > sub.low_water, "a command has a session and a sequence"
        assert self.bodies.setdefault(command_id, sub.body) == sub.body, f"{command_id} was regrouped"
        self._services[sub.capability].command(sub.body, sub.shard, self.shards)
        fields = ("capability", "session", "sequence", "low_water", "body", "fences")
        request = Request(**{name: getattr(sub, name) for name in fields})
        if sub.fences:
            self._services["lock"].validate_fences(request, sub.shard, self.shards, frozenset())
        outcome = world.entry(request)[0]
        self._wake(sub.shard)
        return node_pb2.SubReply(code=outcome.code, message=outcome.message, body=outcome.body, index=outcome.index)

    def _wake(self, shard):
        """Wake the streams that are waiting for a change in `shard`."""
        self._changed.pop(shard, asyncio.Event()).set()

    # -- Streams -------------------------------------------------------------------------------------------------------

    async def watch_map(self, node, request):
        """Serve the WatchMap RPC."""
        self.map_requests.append((node, request))
        if node in self.down or not node:
            raise ChannelBroken("failed to connect", sent=False)
        if node in self.silent:
            await asyncio.Event().wait()
        sent_epoch = request.above_epoch
        while True:
            if self.map_known_to(node).epoch > sent_epoch:
                sent_epoch = self.map_known_to(node).epoch
                yield self.map_known_to(node)
            else:
                await self._changed.setdefault(META_SHARD, asyncio.Event()).wait()

    async def watch(self, node, request):
        """Serve the Watch RPC."""
        self.watches.append(request)
        if node in self.down:
            raise ChannelBroken("failed to connect", sent=False)
        await asyncio.sleep(RTT_S)
        world = self.worlds[request.shard]
        after = world.index if request.from_now else request.after_index
        try:
            if (code := self._placement_error(node, request.shard, request.shard_version)) is not None:
                raise TenfoldError(code)
            while True:
                if node in self.draining:
                    raise TenfoldError(Code.SHUTTING_DOWN)
                if self.leaders[request.shard] != node:
                    raise TenfoldError(Code.NOT_LEADER)
                changed = self._changed.setdefault(request.shard, asyncio.Event())
                capability = request.capability or "kv"
                changes, read_up_to = world.applier.feed.read(
                    after, request.start, request.end, self.limits.watch_batch_bytes_max, capability
                )
                events = self._services[capability].events(changes, world.applier.feed)
                yield node_pb2.WatchReply(
                    index=max(read_up_to, after),
                    events=[event.SerializeToString() for event in events],
                )
                after = max(read_up_to, after)
                if not changes:
                    await changed.wait()
        except TenfoldError as error:
            reply = node_pb2.WatchReply(code=int(error.code), message=error.message)
            reply.floor = int(str(error.details.get("floor", 0)))
            reply.leader = self.leaders[request.shard]
            yield reply


class FakeChannel:
    """A `ports.Channel` to one node of a FakeCluster. `node` is "" if no node has the address."""

    def __init__(self, cluster, node, address=""):
        self.cluster = cluster
        self.node = node
        self.address = address

    async def call(self, service, method, request, *, timeout_s):
        assert (service, method) == ("Node", "Call")
        if request.relay_to:  # Relays are tested with real nodes, in tests/node/services/test_relay.py.
            raise ChannelBroken("this cluster answers no probe", sent=False)
        return await self.cluster.call(self.node, request, timeout_s)

    def replies(self, service, method, request):
        if method == "WatchMap":
            return self.cluster.watch_map(self.node, request)
        assert method == "Watch"
        return self.cluster.watch(self.node, request)

    async def close(self):
        self.cluster.closed.append(self.address)


def decode_ops(sub):
    """Return the operations of a key-value command."""
    return list(kv_pb2.KvCommand.FromString(sub.body).ops)


def limits_with(**overrides):
    """Return the default limits with some values replaced."""
    return replace(DEFAULT, **overrides)
