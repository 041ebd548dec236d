"""A cluster with a follower that needs a snapshot, and hooks at both ends of the transfer."""

import asyncio
from dataclasses import replace
from functools import partial

from tenfold.node.transport.snapshot_stream import SendAttempt
from tests.node.cluster_world import FAST, ClusterWorld, first_replica

SHORT_LOGS = replace(FAST, log_entries_kept_max=8, log_bytes_kept_max=4096, snapshot_chunk_bytes=512)
"""With these limits, fifty writes require a snapshot of about thirty chunks."""


class LaggingWorld(ClusterWorld):
    """`lagging_node` is down and can catch up only by a snapshot from the leader, `sender`."""

    def __init__(self, *, writes=50, **limits):
        super().__init__(limits=replace(SHORT_LOGS, **limits))
        self._writes = writes

    async def __aenter__(self):
        await super().__aenter__()
        await self.put(b"k0", b"first")
        self.sender, self.lagging_node = await self.wait_for_leader(), (await self.follower()).config.node
        self.leader_replica = first_replica(self.sender)
        await self.crash(self.lagging_node, keep=True)
        for number in range(self._writes):
            assert (await self.put(b"key-%d" % number, b"x" * 100)).code == 0
        self.frozen = FreezeCounter(self.sender)
        self.lagging_id = next(peer for peer, node in self.leader_replica.node_of.items() if node == self.lagging_node)
        self.other = next(peer for peer in self.leader_replica.core.peers if peer != self.lagging_id)
        return self

    async def start_lagging_node(self, at=None, *, received=0):
        """Start the lagging node, and wait until it has received `received` chunks.

        `at` maps a number of received chunks to an action that runs before the next one.
        """
        node = await self.start(self.lagging_node)
        self.tap = ReceiverTap(node)
        self.tap.at = dict(at or {})
        await self.until(lambda: len(self.tap.received) == received, "so many chunks have come")
        return node

    def depose(self, successor=0):
        self.leader_replica.core.transfer_leadership(successor or self.other)
        self.leader_replica.mark_dirty()

    async def installed(self, node):
        """Wait until the node has installed one snapshot and has the leader's state. There must be no writes."""
        await self.until(lambda: node.snapshots.installer.installed == 1, "a snapshot is installed")
        replica, other = first_replica(node), first_replica(await self.wait_for_leader())
        await self.until(lambda: self.has_caught_up(node, replica, other), "caught up")
        assert replica.state.digest() == other.state.digest()
        replica.applier.check_invariants()
        assert len(self.generations()) == 1

    def has_caught_up(self, node, replica, other):
        reached = replica.core.applied_index == other.core.applied_index == other.core.commit_index
        return reached and not replica.installing and not node.ready_loop.apply_scheduler.batch_pending

    def generations(self, shard=1):
        """Return the generations, live or not, of which the lagging node's state engine holds any key."""
        start, end = b"d" + shard.to_bytes(2, "big"), b"d" + (shard + 1).to_bytes(2, "big")
        return {key[3:7] for key in self.states[self.lagging_node].pairs.irange(start, end, inclusive=(True, False))}


class ReceiverTap:
    """Wraps a node's snapshot handler. It records what arrives, and runs the actions in `at` between chunks."""

    def __init__(self, node):
        self.headers = []
        self.start_chunks = []
        self.received = []
        self.last = []
        self.at = {}
        self.on_final_reply = lambda: None
        self._handle = node.events.on_snapshot
        node.events.on_snapshot = self._on_snapshot

    async def _on_snapshot(self, node, header, chunks):
        self.headers.append(header)
        chunks.next = partial(self._take, chunks.next)
        replies, began = self._handle(node, header, chunks), False
        try:
            async for reply in replies:
                if not began and not reply.done:
                    self.start_chunks.append(reply.next)
                began = True
                if reply.done:
                    self.on_final_reply()
                    self.last.append(reply)
                yield reply
        finally:
            await replies.aclose()

    async def _take(self, arrive):
        action = self.at.pop(len(self.received), None)
        if action is not None and (waiting := action()) is not None:
            await waiting
        chunk = await arrive()
        self.received.append(chunk.number)
        return chunk


def intercept_chunks(monkeypatch, hook):
    """Call `hook` with each chunk before it is sent. The hook may change the chunk or cancel its stream."""
    write = SendAttempt._write

    async def write_with_hook(attempt, chunk):
        hook(chunk, attempt._stream)
        await write(attempt, chunk)

    monkeypatch.setattr(SendAttempt, "_write", write_with_hook)


class FreezeCounter:
    """Counts a node's frozen states: in total, open now, and the most that were open at once."""

    def __init__(self, node):
        self.total = self.open = self.max_open = 0
        engine, snapshot = node.state.engine, node.state.engine.snapshot

        def freeze():
            frozen = snapshot()
            self.total += 1
            self.open += 1
            self.max_open = max(self.max_open, self.open)
            closed = False

            def close():
                nonlocal closed
                if not closed:  # It may be closed more than once.
                    closed = True
                    self.open -= 1

            frozen.close = close
            return frozen

        engine.snapshot = freeze


def slow_flush(node):
    """Block the node's flushes. Returns an event that a flush sets, and an event that lets it continue."""
    begun, go, flush = asyncio.Event(), asyncio.Event(), node.state.flush

    async def slow():
        begun.set()
        await go.wait()
        return await flush()

    node.state.flush = slow
    return begun, go


async def pause_ready_loop(node):
    """Pause a node's ready loop, and return a coroutine function that resumes it."""
    paused, resumed = asyncio.Event(), asyncio.Event()

    async def job():
        paused.set()
        await resumed.wait()

    pause = asyncio.ensure_future(node.ready_loop.run_between_rounds(job))
    await paused.wait()

    async def resume():
        resumed.set()
        await pause

    return resume


async def never(*_):
    await asyncio.Event().wait()
