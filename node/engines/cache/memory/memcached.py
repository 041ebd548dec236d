"""The keyspace of Memcached items. It is one more database of the distributed cache, which Redis clients cannot select.

An item is stored as a Redis string that starts with ITEM_HEADER. It is therefore counted, evicted, expired and handed
over to the shard's next leader like any other string.

An `exptime` is the protocol's expiry field: 0 for never, a number of seconds from now, or a Unix time.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from struct import Struct

from tenfold.client.cache.settings import MEMCACHED_DATABASE
from tenfold.cluster.limits import MIB
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.memory.events import EventClass
from tenfold.node.engines.cache.memory.keyspace import NEVER_MS, ChangeListener, Keyspace
from tenfold.node.engines.cache.memory.usage import NodeMemory

ITEM_HEADER = Struct(">IQ")
"""The client's flags and the CAS token."""
VALUE_BYTES_MAX = MIB
RELATIVE_EXPTIME_MAX = 30 * 24 * 3600
"""A larger `exptime` is a Unix time, and not a number of seconds from now."""
TOKEN_BITS = 64
TOKEN_SEQUENCE_BITS = 42
"""The low bits of a CAS token. The others hold the Raft term."""


@dataclass(slots=True)
class MemcachedState:
    """What the Memcached keyspaces of one node share."""

    flush_at_ms: int = 0
    """The Unix time at which the latest delayed `flush_all` takes effect, or 0 if there was none.

    The time is stored in the cluster's key-value store, and this is the node's copy of it.
    """
    counts: Counter[str] = field(default_factory=Counter)
    """This node's share of the counters of `stats`."""
    connections: int = 0
    """The number of open client connections."""


def cas_tokens(term: int, shard: int, shard_count: int, salt: int = 0) -> Iterator[int]:
    """Return the CAS tokens of one leader. No other term or shard has any of them, whatever the nodes' clocks say.

    Each term has its own range of numbers, and within that range each shard takes every `shard_count`-th number. The
    random `salt` chooses a start in the range's first half, because two restores of one backup have the same terms.
    """
    skipped = salt % ((1 << TOKEN_SEQUENCE_BITS) // 2 // shard_count) * shard_count
    end = min((term + 1) << TOKEN_SEQUENCE_BITS, 1 << TOKEN_BITS)
    return iter(range((term << TOKEN_SEQUENCE_BITS) + skipped + shard, end, shard_count))


def time_of_exptime_ms(exptime: int, now_ms: int) -> int:
    """Return the Unix time that a nonzero `exptime` stands for. A negative one is in the past."""
    if exptime > RELATIVE_EXPTIME_MAX:
        return min(exptime * 1000, NEVER_MS)
    seconds_from_now = max(exptime, -1)  # All negative values mean the same: the item has just expired.
    return now_ms + seconds_from_now * 1000


class MemcachedKeyspace(Keyspace):
    """The Memcached items of one shard. `tokens` yields the CAS tokens for new items (see `cas_tokens`)."""

    def __init__(
        self,
        clock: Callable[[], int],
        memory: NodeMemory,
        on_change: ChangeListener,
        shared: MemcachedState,
        tokens: Iterator[int],
    ) -> None:
        super().__init__(MEMCACHED_DATABASE, clock, memory, on_change)
        self.counts = shared.counts
        self._shared = shared
        self._tokens = tokens

    def new_item(self, flags: int, value: bytes) -> bytes:
        """Return an item with a new CAS token. Raises RedisError if this term has none left."""
        token = next(self._tokens, None)
        if token is None:
            raise RedisError("ERR the shard's leader has used all its CAS tokens; run `tenfold restart --rolling`")
        return ITEM_HEADER.pack(flags, token) + value

    def expiry_for(self, exptime: int) -> int | None:
        """Return the expiry time of an item that is written now. No item outlives a delayed `flush_all`.

        None means that it never expires.
        """
        flush_at_ms = self._shared.flush_at_ms
        if not exptime and not flush_at_ms:
            return None
        now_ms = self.clock()
        expiry_ms = time_of_exptime_ms(exptime, now_ms) if exptime else None
        if flush_at_ms > now_ms:
            return flush_at_ms if expiry_ms is None else min(expiry_ms, flush_at_ms)
        return expiry_ms

    def expire_all_by(self, deadline_ms: int) -> None:
        """Make every item expire at `deadline_ms`, unless it expires earlier."""
        earlier = {key: expiry_ms for key, expiry_ms in self.expiries.items() if expiry_ms < deadline_ms}
        self.expiries = dict.fromkeys(self.data, deadline_ms) | earlier

    def notify(self, key: bytes, event_class: EventClass, name: bytes) -> None:
        """Publish nothing: keyspace notifications are for Redis clients, which must not learn these keys."""
