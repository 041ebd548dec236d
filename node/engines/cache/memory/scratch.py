"""Temporary keyspaces for a command that cannot run directly on the keyspace of one shard.

A keyspace holds the Redis keys of one shard in one database. A scratch keyspace is a private one that is discarded
after use. For example, a slow command runs on one in a thread, and `copy_back` then applies its result to the real
keyspace. `MultiShardKeyspace` serves a command whose keys are in several shards that this node leads.
"""

from collections.abc import Callable, Iterable, Mapping

from tenfold.node.engines.cache.memory.keyspace import ChangeListener, Keyspace
from tenfold.node.engines.cache.memory.stream import GroupPart
from tenfold.node.engines.cache.memory.usage import NO_LIMIT, NodeMemory
from tenfold.node.engines.cache.memory.values import Value


class ScratchKeyspace(Keyspace):
    """A keyspace that reports to `on_change` everything that its owner must write back, not only changed values."""

    def revoke_lease(self, key: bytes) -> None:
        self.on_change(self.db, key)

    def groups_changed(self, key: bytes, parts: Iterable[GroupPart]) -> None:
        self.on_change(self.db, key)


def scratch_keyspace(
    clock: Callable[[], int], on_change: ChangeListener = lambda db, key: None, *, db: int = 0
) -> Keyspace:
    """Return an empty keyspace that does not count towards the node's memory."""
    return ScratchKeyspace(db=db, clock=clock, memory=NodeMemory(NO_LIMIT), on_change=on_change)


def snapshot_if_large(spaces: Mapping[bytes, Keyspace], elements_max: int) -> Keyspace | None:
    """Return a scratch keyspace that shares the values of these keys, so that a thread can read them.

    `spaces` gives the keyspace of each key. The values are not copied, so no command may change them meanwhile.
    Returns None if the values have at most `elements_max` elements in all. Strings do not count towards that number.
    """
    values = {key: value for key, space in spaces.items() if (value := space.find(key)) is not None}
    if sum(len(value) for value in values.values() if type(value) is not bytes) <= elements_max:
        return None
    first = next(iter(spaces.values()))
    snapshot = scratch_keyspace(first.clock, db=first.db)
    snapshot.data = values
    snapshot.clear_count = _clear_count(spaces)
    snapshot.busy_keys.update(values.keys())  # Not even expiry may change a shared value.
    for key in values:
        if (expiry_ms := spaces[key].expiry_ms(key)) is not None:
            snapshot.expiries[key] = expiry_ms
    return snapshot


def is_outdated(snapshot: Keyspace, spaces: Mapping[bytes, Keyspace]) -> bool:
    """Return whether one of the keyspaces has been emptied since `snapshot_if_large` took the snapshot."""
    return snapshot.clear_count != _clear_count(spaces)


def _clear_count(spaces: Mapping[bytes, Keyspace]) -> int:
    return sum(space.clear_count for space in spaces.values())


def copy_back(before: Mapping[bytes, Value], after: Keyspace, target: Keyspace, keys: Iterable[bytes]) -> None:
    """Apply to `target` what a command stored or deleted in the scratch keyspace `after`.

    `keys` are the command's keys, and `before` holds the values that the scratch keyspace had before the command ran.
    Values are compared by identity, so a change that the command made in place is not reported to `target`.
    """
    for key in keys:
        value = after.data.get(key)
        if value is None and key in before:
            target.drop(key)
        elif value is not None and value is not before.get(key):
            target.put(key, value, after.expiry_ms(key))


class MultiShardKeyspace:
    """Presents the keyspaces of several local shards as one, for a command whose keys are spread over them."""

    whole_database = False

    def __init__(self, spaces: Mapping[bytes, Keyspace]) -> None:
        """Take the keyspace of each of the command's keys. Members that involve no key come from the first one."""
        self._spaces = spaces
        first = next(iter(spaces.values()))
        self.db = first.db
        self.clock = first.clock
        self.ttl_start_ms = first.ttl_start_ms
        self.notifier = first.notifier
        self.check_string_size = first.check_string_size

    def __getattr__(self, method: str) -> Callable[..., object]:
        """Return a method of `Keyspace` that dispatches on its first argument, the key."""

        def call_on_shard(key: bytes, *args: object, **options: object) -> object:
            return getattr(self._spaces[key], method)(key, *args, **options)

        return call_on_shard
