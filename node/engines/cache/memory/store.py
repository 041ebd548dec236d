"""What a keyspace, and the code that runs commands on it, needs from the key-value store behind a bound database.

`persistence/store.py` implements it.
"""

from collections.abc import Collection
from typing import Protocol

from tenfold.node.engines.cache.memory.values import ElementId, Value
from tenfold.node.engines.cache.reply import PendingReply
from tenfold.node.engines.kv.locks import KeyLocks
from tenfold.node.replication.slices import TimeSlices


class Commit(Protocol):
    """Writes that are on their way to the key-value store."""

    def hold_reply(self, reply: bytes, turn: int) -> PendingReply:
        """Return a pending reply that is set to `reply` after the commit. `turn` is the executor's."""


class Writes(Protocol):
    """The changes of a keyspace that are not committed yet."""

    def uncommitted_keys(self) -> set[bytes]:
        """Return the keys whose writes or deletions have yet to reach the store."""

    def flush_to_wait_for(self, keys: Collection[bytes]) -> Commit | None:
        """Return the latest commit that a reply about these keys must wait for, if there is one."""

    def pending_commits(self, keys: Collection[bytes]) -> list[PendingReply]:
        """Return a pending reply for each commit that a reply about these keys must wait for."""

    def hold_reply(self, pending: PendingReply, reply: bytes) -> None:
        """Set the reply to the write that was just made, once that write is committed."""


class Store(Protocol):
    """The stored keys of one keyspace, whose memory caches some of them."""

    locks: KeyLocks
    """Those of all keys in the shard. The hot paths check that there is none, instead of calling `is_prepared`."""

    @property
    def writes(self) -> Writes: ...

    def close(self) -> None:
        """Stop following the store, and give up the writes that are not proposed yet."""

    # Reading

    def is_prepared(self, key: bytes) -> bool:
        """Return whether a prepared transaction across shards has locked a key, so that commands on it must wait."""

    def is_written_externally(self, key: bytes) -> bool:
        """Return whether a write of the key that does not come from the keyspace is in flight."""

    def is_reserved(self, key: bytes) -> bool:
        """Return whether such a write was refused, and counts in `busy_keys` until it returns."""

    def claim(self, key: bytes) -> None:
        """Keep such writes from overtaking a waiting command indefinitely."""

    def load(self, key: bytes) -> Value | None:
        """Read a key into the keyspace's memory, and return its value, or None if it does not exist."""

    def needs_preload(self, key: bytes) -> bool:
        """Return whether a stored value is so large that a command should wait for `preload`."""

    async def preload(self, key: bytes, slices: TimeSlices) -> None:
        """Load a large stored value in time slices."""

    def keys(self) -> list[bytes]:
        """Return all keys that have not expired, whether or not they are in memory."""

    def has_stored_expiry(self, key: bytes) -> bool:
        """Return whether the store has an expiry time for a key."""

    # Writing

    def check_limits(self, command_name: str, keys: list[bytes], args: list[bytes]) -> None:
        """Raise RedisError if the result of a write command could not be stored. Call this once for each command."""

    def key_changed(self, key: bytes, *, replaced: bool) -> None:
        """Store a key's current state. `replaced` is true if its value is another object now, or deleted."""

    def strings_changed(self, keys: Collection[bytes]) -> None:
        """Store the strings that these keys hold now."""

    def members_changed(self, key: bytes, members: Collection[ElementId]) -> None:
        """Record which fields or members of a container have changed. A call of `key_changed` follows."""

    def list_changed(self, key: bytes, left: int, right: int, indexes: Collection[int]) -> None:
        """Record which elements of a list have changed. A call of `key_changed` follows."""

    def groups_changed(self, key: bytes) -> None:
        """Store a stream whose consumer groups have changed."""

    def delete_all(self) -> list[PendingReply]:
        """Delete every key from memory and from the store, and return the commits that the reply must wait for."""

    def evict(self, key: bytes) -> bool:
        """Remove a key from memory but not from the store. Return False if it has an uncommitted write."""
