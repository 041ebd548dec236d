"""A node's transport alone, on loopback: a server, its peers and a handler that records."""

import asyncio
from collections.abc import Callable

import xxhash

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.raft.messages import Entry, Message, MessageKind
from tenfold.cluster.wire.channel import GrpcChannel
from tenfold.cluster.wire.credentials import Credentials
from tenfold.node.faults.node_faults import NodeFaults
from tenfold.node.transport.link import Identity
from tenfold.node.transport.peer_service import PeerService
from tenfold.node.transport.peers import Peers
from tenfold.node.transport.server import Server
from tenfold.proto.gen import peer_pb2
from tests.timeouts import TEST_SECONDS_MAX

CLUSTER = b"c" * 16


def message(term, size=10):
    return Message(MessageKind.APPEND, 1, 2, term, entries=[Entry(1, term, 0, b"x" * size)])


def changed(original, **fields):
    """Return a copy of a protobuf message with some fields replaced."""
    copy = type(original)()
    copy.CopyFrom(original)
    for name, value in fields.items():
        setattr(copy, name, value)
    return copy


class Recorder:
    """A PeerHandler that records events. `changed` wakes tasks that wait for a condition."""

    def __init__(self):
        self.messages = []
        self.batches = []
        self.ups = []
        self.downs = []
        self.newer_maps = []
        self.heartbeats = []
        self.beats = []
        self.snapshots = []
        self.held = {}
        self.attempts = 0
        self.changed = asyncio.Event()

    def attempted(self):
        self.attempts += 1
        self.changed.set()

    def on_messages(self, node, messages):
        self.messages += [(node, shard, message) for shard, message in messages]
        self.batches.append(len(messages))
        self.changed.set()

    def on_peer_up(self, node, incarnation, address):
        self.ups.append((node, incarnation, address))
        self.changed.set()

    def on_peer_down(self, node):
        self.downs.append(node)
        self.changed.set()

    def on_committed(self, entries):
        pass

    def on_outdated_folder(self, witness, evidence):
        pass

    def on_newer_map(self, address):
        self.newer_maps.append(address)
        self.changed.set()

    def on_heartbeat(self, node, beat):
        self.heartbeats.append((node, beat.incarnation, beat.led_shards, beat.epoch))
        self.beats.append(beat)
        self.changed.set()

    async def on_snapshot(self, node, header, chunks):
        """Store the chunks, even those of a broken stream, and resume after them."""
        held = self.held.setdefault((node, header.message.shard, header.id), [])
        yield peer_pb2.SnapshotReply(next=len(held))
        while not (chunk := await chunks.next()).last:
            assert chunk.number == len(held), "each chunk comes once and in order"
            held.append(chunk.pairs)
            self.changed.set()
            yield peer_pb2.SnapshotReply(next=len(held))
        whole = b"".join(held)
        assert chunk.digest == xxhash.xxh3_64_intdigest(whole)
        self.snapshots.append((node, header.message.shard, whole))
        yield peer_pb2.SnapshotReply(next=len(held), done=True, accepted=True)

    async def until_attempts(self, more):
        """Wait until the links have made the given number of further connection attempts."""
        target_attempts = self.attempts + more
        await self.until(lambda: self.attempts >= target_attempts)

    async def until(self, condition, seconds=TEST_SECONDS_MAX):
        async with asyncio.timeout(seconds):
            while not condition():
                self.changed.clear()
                await self.changed.wait()


class CountingChannel(GrpcChannel):
    """A real channel that reports each attempt to open a stream."""

    attempted: Callable[[], None]

    def stream(self, service, method):
        self.attempted()
        return super().stream(service, method)


class Station:
    """One node's transport."""

    def __init__(self, name, incarnation=1, limits=DEFAULT, cluster_id=CLUSTER, port=0, dial=None):
        self.name = name
        self.limits = limits
        self.recorder = Recorder()
        self.tasks = []
        self.clock = NodeFaults("").clock
        identity = Identity(cluster_id, name, incarnation, "")
        self.peers = Peers(identity, dial or self.dial, self.spawn, self.clock, limits, self.recorder)
        self.server = Server([("Peer", PeerService(self.peers))], address=f"127.0.0.1:{port}", limits=limits)

    def spawn(self, work, name):
        self.tasks.append(asyncio.create_task(work, name=name))

    def dial(self, address):
        channel = CountingChannel(address, self.limits, Credentials(unix_socket=False))
        channel.attempted = self.recorder.attempted
        return channel

    @property
    def address(self):
        return self.peers.identity.address

    async def start(self):
        self.peers.identity.address = f"127.0.0.1:{await self.server.start()}"
        return self

    async def stop(self):
        """Fails if any task of the transport ended badly. May be called twice."""
        await self.peers.close()
        await self.server.stop(0)
        for task in self.tasks:
            assert task.done() and task.exception() is None, f"{task.get_name()} ended well"

    def knows(self, other):
        self.peers.set_address(other.name, other.address)

    def send(self, node, *terms):
        self.peers.send(node, 1, [message(term) for term in terms])
        self.peers.flush()

    async def send_and_wait(self, other, term):
        """Send a message with the given term and wait until it arrives."""
        self.send(other.name, term)
        await other.recorder.until(lambda: any(message.term == term for _, _, message in other.recorder.messages))
