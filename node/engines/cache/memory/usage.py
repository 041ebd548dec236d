"""Memory accounting and statistics. Each database stays within its own limit, and all together within the node's.

A keyspace holds the keys of one shard in one Redis database. A `DatabasePool` accounts for all keyspaces of one
database on this node, and `NodeMemory` for all pools. A key is called hot if it is among those with the most hits.

Invariants:
- The bytes that are counted are an estimate of what Python really holds, including its hash tables.
- Keys are evicted only between commands, never during one.
"""

from collections import Counter
from collections.abc import Callable
from random import Random, SystemRandom
from typing import Protocol

from tenfold.client.cache import REMOVAL_CAUSES, Settings
from tenfold.node.engines.cache.memory.events import Notifier
from tenfold.node.engines.cache.memory.eviction import POLICIES, EvictionQueue
from tenfold.node.engines.cache.memory.lazy_free import LazyFree

NO_LIMIT = 1 << 62
"""The limit in bytes of a database that has none of its own."""
EVICTION_STEPS = 64
"""The most steps of the eviction policy after one command, so that other commands are not delayed.

Making room for one new key takes about three steps.
"""
STEPS_PER_KEYSPACE = 16
"""After this many steps, eviction turns to whichever keyspace is the largest then."""
HOT_SAMPLE_INTERVAL = 61
"""One of this many hits is sampled to find the hot keys."""
HOT_KEYS_MAX = 64
"""The number of candidates for hot keys that each database tracks."""
HOT_PERIOD_S = 5.0
"""Hot keys are reported for the last complete period of this length."""


class Evictable(Protocol):
    """The part of a keyspace that the node's periodic work uses."""

    pool: DatabasePool
    used_bytes: int
    eviction_queue: EvictionQueue
    expiries: dict[bytes, int]

    @property
    def store(self) -> object:
        """The store of a bound database, or None."""

    def key_count(self) -> int:
        """Return the number of keys in memory."""

    def evict(self, key: bytes) -> bool:
        """Remove a key from memory. Returns False if it has to stay for now."""


class DatabasePool:
    """The keyspaces of one database on this node, with their memory limit and statistics."""

    def __init__(self, settings: Settings, monotonic: Callable[[], float], random: Random) -> None:
        self._monotonic = monotonic
        self._random = random
        self.spaces: dict[Evictable, None] = {}
        """An ordered set."""
        self.used_bytes = 0
        self.hits = 0
        self.misses = 0
        self.removals: Counter[str] = Counter()
        """The number of removed keys for each of REMOVAL_CAUSES."""
        self._hot_keys: Counter[bytes] = Counter()
        self._previous_hot_keys: Counter[bytes] = Counter()
        self._period_started_at = 0.0
        self.apply_settings(settings)

    def apply_settings(self, settings: Settings) -> None:
        """Adopt new settings. If the eviction policy has changed, move all keys to new queues.

        A new policy can change the size of each keyspace. `NodeMemory.pool` then corrects the totals.
        """
        self.settings = settings
        self.ttl_ms = settings.ttl_ms
        self.limit_bytes = settings.bytes_max or NO_LIMIT
        for space in self.spaces:
            if type(space.eviction_queue) is not POLICIES[settings.policy]:
                sizes = space.eviction_queue.sizes()
                space.eviction_queue = self.new_queue()
                space.used_bytes = sum(space.eviction_queue.set_size(key, size) for key, size in sizes.items())

    def new_queue(self) -> EvictionQueue:
        """Return an empty queue with the database's eviction policy."""
        return POLICIES[self.settings.policy]()

    def draw_default_ttl_ms(self) -> int:
        """Return the TTL for a key that was written without one, shortened by a random jitter."""
        return int(self.ttl_ms * (1 - self.settings.jitter * self._random.random()))

    def sample_hit(self, key: bytes) -> None:
        """Count a sampled hit with Space-Saving (Metwally et al., 2005): a new key inherits the lowest count."""
        self._rotate_hot_keys()
        hot_keys = self._hot_keys
        if key not in hot_keys and len(hot_keys) >= HOT_KEYS_MAX:
            coldest = min(hot_keys, key=hot_keys.__getitem__)
            hot_keys[key] = hot_keys.pop(coldest)
        hot_keys[key] += 1

    def _rotate_hot_keys(self) -> None:
        """Start a new period if the current one is over. After a whole period without samples, no key is hot."""
        now_s = self._monotonic()
        elapsed_s = now_s - self._period_started_at
        if elapsed_s >= HOT_PERIOD_S:
            self._previous_hot_keys = self._hot_keys if elapsed_s < 2 * HOT_PERIOD_S else Counter()
            self._hot_keys = Counter()
            self._period_started_at = now_s

    def statistics(self) -> dict[str, int | dict[str, int]]:
        """Return this node's share of the fields of `client.cache.Stats`.

        Clients depend on the names of the fields. `lost` counts the removed keys by cause, and `hot` has the estimated
        hits per second of the most used keys.
        """
        self._rotate_hot_keys()
        hits_per_s = {
            key.decode(errors="replace"): round(samples * HOT_SAMPLE_INTERVAL / HOT_PERIOD_S)
            for key, samples in self._previous_hot_keys.items()
        }
        return {
            "keys": sum(space.key_count() for space in self.spaces),
            "bytes": self.used_bytes,
            "hits": self.hits,
            "misses": self.misses,
            "lost": {cause: self.removals[cause] for cause in REMOVAL_CAUSES},
            "hot": hits_per_s,
        }


class NodeMemory:
    """The memory of all databases on a node. While `over_limit` is true, call `evict` between commands.

    Its keyspaces take the node's monotonic time and random numbers from here. A scratch keyspace needs neither.
    """

    def __init__(
        self, limit_bytes: int, monotonic: Callable[[], float] = lambda: 0.0, random: Random | None = None
    ) -> None:
        self.monotonic = monotonic
        self.clock_doubt_ms = 0
        """How much later than on the clock of the keyspaces it may be. See `SteadyClock`."""
        self.random = random or SystemRandom()
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self.peak_bytes = 0
        self.lazy_free = LazyFree()
        self.over_limit = False
        self.pools: dict[int, DatabasePool] = {}
        self.on_key_claimed: Callable[[int, bytes, bytes, bool], None] = lambda db, key, value, is_conditional: None
        """Called when a command has stored a string because its key did not exist."""
        self.on_ttl_set: Callable[[int, bytes, int], None] = lambda db, key, ttl_ms: None
        """Called when such a command, or EXPIRE, has set a TTL. Together they make a lease; see ../holdings.py."""
        self.notifier = Notifier()
        """Shared by all keyspaces that use this memory."""

    def pool(self, db: int, settings: Settings | None = None) -> DatabasePool:
        """Return the pool of a database, and create it if necessary. If `settings` are given, the pool adopts them."""
        if db not in self.pools:
            self.pools[db] = DatabasePool(settings or Settings(), self.monotonic, self.random)
        elif settings is not None:
            pool = self.pools[db]
            pool.apply_settings(settings)
            self.used_bytes -= pool.used_bytes
            pool.used_bytes = sum(space.used_bytes for space in pool.spaces)
            self.used_bytes += pool.used_bytes
            self.over_limit = True  # The limit may be lower now. `evict` finds out.
        return self.pools[db]

    def add_usage(self, space: Evictable, delta_bytes: int) -> None:
        """Record that a keyspace has grown or shrunk."""
        pool = space.pool
        space.used_bytes += delta_bytes
        pool.used_bytes += delta_bytes
        self.used_bytes += delta_bytes
        if self.used_bytes > self.peak_bytes:
            self.peak_bytes = self.used_bytes
        if self.used_bytes > self.limit_bytes or pool.used_bytes > pool.limit_bytes:
            self.over_limit = True

    def release(self, space: Evictable) -> None:
        """Stop accounting for a keyspace and all its keys."""
        space.pool.spaces.pop(space, None)
        self.add_usage(space, -space.used_bytes)
        space.eviction_queue = space.pool.new_queue()

    def evict(self, steps: int = EVICTION_STEPS) -> None:
        """Evict keys until all limits hold, or for at most `steps` steps. The next call then continues.

        Victims come from the largest keyspace, which keeps the shards at about the same size.
        """
        while self.over_limit:
            pool = self._pool_to_shrink()
            if pool is None:
                self.over_limit = False
                return
            space = max(pool.spaces, key=lambda space: space.used_bytes)
            for _ in range(STEPS_PER_KEYSPACE):
                within_limits = pool.used_bytes <= pool.limit_bytes and self.used_bytes <= self.limit_bytes
                if within_limits or not space.used_bytes:
                    break
                if not steps:
                    return
                steps -= 1
                key = space.eviction_queue.next_victim()
                # A durable database keeps an evicted key on disk, so that is not a removal.
                if key is not None and space.evict(key) and pool.settings.write != "durable":
                    pool.removals["room"] += 1  # "room" is the public name for evictions at the memory limit.

    def _pool_to_shrink(self) -> DatabasePool | None:
        """Return a database that is over its own limit, or else the largest one if the node is over its limit.

        Returns None if all limits hold.
        """
        pools = [pool for pool in self.pools.values() if pool.used_bytes]
        for pool in pools:
            if pool.used_bytes > pool.limit_bytes:
                return pool
        if self.used_bytes > self.limit_bytes:
            return max(pools, key=lambda pool: pool.used_bytes)
        return None
