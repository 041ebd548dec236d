"""What all parts of a node's cache engine share: its clocks, its memory, the databases' settings and its tasks."""

import asyncio
from collections.abc import Coroutine
from itertools import count
from random import Random

from tenfold.client.cache import DATABASES, default_settings
from tenfold.client.cache.settings import DEFAULT_KEY_PREFIX, MEMCACHED_DATABASE
from tenfold.cluster.limits import MIB
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.engines.cache.change_feed import ChangeFeed
from tenfold.node.engines.cache.memory.memcached import MemcachedState
from tenfold.node.engines.cache.memory.usage import NodeMemory
from tenfold.node.engines.cache.reply import (
    PendingReply,
    TaskReply,
    reply_of_error,
    reply_of_task,
)
from tenfold.node.engines.host import EngineHost
from tenfold.node.transport.steady_clock import SteadyClock

MEMORY_BYTES_MAX = 128 * MIB
"""The node's memory limit for the keys of all databases."""
DEADLINE_S = 10.0
"""How long a command waits for a leader or a lock."""
RETRY_PAUSE_S = 0.01  # The pause between two attempts to find or reach a leader.
MAINTENANCE_INTERVAL_S = 0.05
BACKGROUND_EVICTION_STEPS = 5000  # Limits the work of the eviction in one round of maintenance.
SEED_BITS = 128
TOKEN_BITS = 62  # A token must stay a signed 64-bit integer.
CLOCK_TICK_NS_MAX = 1_000_000


async def _compute_reply(work: Coroutine[object, None, bytes], pending: PendingReply) -> None:
    """Set the reply from within the task, which is one iteration of the event loop sooner than from its callback."""
    try:
        reply = await work
    except (Exception, asyncio.CancelledError) as error:
        reply = reply_of_error(error)
    pending.set_reply(reply)


class Environment:
    """The resources of one node's cache. It knows neither who leads a shard nor how to reach another node."""

    def __init__(self, host: EngineHost) -> None:
        node = host.node
        self.host = host
        self.node_id = node.config.node
        self.shards = node.shards
        self.shard_count = node.shards.data_shards
        self.map = node.map
        self.peers = node.peers
        self.steady_clock = SteadyClock(node.ports.clock, node.peers.cluster_clock)
        self.monotonic = self.steady_clock.monotonic
        self.clock = self.steady_clock.wall_ms
        """Returns the Unix time in milliseconds by which keys expire."""
        self.random = Random(node.ports.random.randrange(0, 1 << SEED_BITS))
        self.limits = node.limits
        self.slices = node.ports.slices
        self.memory = NodeMemory(MEMORY_BYTES_MAX, self.monotonic, self.random)
        self.settings = [default_settings(db) for db in range(DATABASES)]
        self.key_prefixes = [DEFAULT_KEY_PREFIX] * (MEMCACHED_DATABASE + 1)  # Memcached is the last database.
        self.memcached = MemcachedState()
        self.tokens = count(self.random.randrange(1, 1 << TOKEN_BITS))
        """Unique numbers for locks, watches and cursors. A random start separates them from other processes'."""
        self.changes = ChangeFeed(self.tokens, self.monotonic)
        self.tasks: dict[asyncio.Task[object], None] = {}
        """An ordered set."""
        self._last_time_ns = 0
        self._loop = asyncio.get_running_loop()

    @property
    def secret(self) -> bytes:
        """The cluster's current secret, which may be rotated while the node runs."""
        return self.host.settings.secret.encode()

    def unique_time_ns(self) -> int:
        """Return the Unix time as an identifier: calls within one tick of the clock get different ones."""
        now_ns = self.steady_clock.wall_ns()
        is_taken = 0 <= self._last_time_ns - now_ns < CLOCK_TICK_NS_MAX
        self._last_time_ns = self._last_time_ns + 1 if is_taken else now_ns
        return self._last_time_ns

    def is_durable(self, db: int) -> bool:
        """Return whether a database commits every command to the Raft log of a single shard."""
        return self.settings[db].write == "durable"

    def shard_of_key(self, db: int, key: bytes) -> int:
        """Return a key's shard. A key that is persisted in the key-value store has the same shard there."""
        return shard_of(self.key_prefixes[db] + key, self.shard_count)

    def tick(self) -> None:
        """Do the periodic work that belongs to no shard."""
        self.synchronize_clock()
        self.changes.drop_silent_followers()
        if self.memory.lazy_free.pending:
            self.spawn(self.slices.run(self.memory.lazy_free.free()))
        if self.memory.over_limit:
            self.memory.evict(BACKGROUND_EVICTION_STEPS)

    def synchronize_clock(self) -> None:
        """Follow cluster time. If the clock jumps, the keys of bound databases keep the time left, as in the store."""
        step_ms = self.steady_clock.synchronize()
        self.memory.clock_doubt_ms = self.steady_clock.doubt_ms
        if step_ms:
            for pool in self.memory.pools.values():
                for space in pool.spaces:
                    if space.store is not None:
                        space.expiries = {key: expiry_ms + step_ms for key, expiry_ms in space.expiries.items()}

    # Background tasks

    def spawn[T](self, work: Coroutine[object, None, T]) -> asyncio.Task[T]:
        """Start a task, and keep a reference to it until it ends."""
        task = self._loop.create_task(work)
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)
        return task

    def start(self, work: Coroutine[object, None, None]) -> None:
        """Like `spawn`, but begin at once."""
        task = self._loop.create_task(work, eager_start=True)
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)

    def spawn_reply(self, work: Coroutine[object, None, bytes]) -> PendingReply:
        """Compute a reply in a task. The client's next command waits for it."""
        pending = PendingReply(blocks_connection=True)

        def finish(task: asyncio.Task[bytes]) -> None:
            del self.tasks[task]
            pending.set_reply(reply_of_task(task))

        task = self._loop.create_task(work)  # `spawn` would add a second callback to each request.
        self.tasks[task] = None
        task.add_done_callback(finish)
        return pending

    def start_reply(self, work: Coroutine[object, None, bytes]) -> PendingReply:
        """Like `spawn_reply`, but begin at once. The reply has already arrived if `work` has nothing to wait for."""
        pending = TaskReply(blocks_connection=True)
        task = self._loop.create_task(_compute_reply(work, pending), eager_start=True)
        if pending.reply is None:
            self.tasks[task] = None
            task.add_done_callback(self.tasks.pop)
        return pending
