"""The locks that prepared transactions hold on keys.

The shard database stores a transaction's intent, but only its leader runs SQL. The log entry that prepares or resolves
a transaction therefore also tells the key-value state machine, so that every replica knows the same locks at the same
place in the log. See docs/internals/shard-database.md.

The view has one pair for each such transaction: "l" + its ID -> `KvLock`.
"""

from collections.abc import Callable, Iterable

from tenfold.cluster.ports import ReadView, View
from tenfold.proto.gen.kv_pb2 import KvLock

LOCK_PREFIX = b"l"
LOCK_END = b"m"


class KeyLocks:
    """The locks of one shard. The shard database prepares at most one transaction for a key."""

    def __init__(self) -> None:
        self.by_key: dict[bytes, KvLock] = {}

    def load(self, view: ReadView) -> None:
        self.by_key = _read_locks(view)

    def acquire(self, request: KvLock, index: int, view: View) -> None:
        """Lock a transaction's keys in the log entry `index`."""
        lock = KvLock(intent=request.intent, keys=request.keys, index=index)
        view.put(LOCK_PREFIX + lock.intent.id, lock.SerializeToString())
        self.by_key.update(dict.fromkeys(lock.keys, lock))

    def release(self, request: KvLock, view: View) -> None:
        """Unlock a transaction's keys. One that was prepared by a release up to 0.12.0 has no locks."""
        view.delete(LOCK_PREFIX + request.intent.id)
        for key in request.keys:
            self.by_key.pop(key, None)

    def on_keys(self, keys: Iterable[bytes]) -> list[KvLock]:
        """Return the locks on these keys, one for each transaction. They name no other keys."""
        locks: dict[bytes, KvLock] = {}
        for key in keys:
            if (lock := self.by_key.get(key)) is not None:
                locks.setdefault(lock.intent.id, KvLock(intent=lock.intent, index=lock.index)).keys.append(key)
        return list(locks.values())

    def where(self, is_selected: Callable[[bytes], bool]) -> list[KvLock]:
        """Return the locks on the selected keys, without their keys, which a caller may have no right to see."""
        locks = self.on_keys(filter(is_selected, sorted(self.by_key)))
        return [KvLock(intent=lock.intent, index=lock.index) for lock in locks]

    def check_invariants(self, view: ReadView) -> None:
        assert self.by_key == _read_locks(view), "the locks in memory differ from those in the view"


def _read_locks(view: ReadView) -> dict[bytes, KvLock]:
    locks = (KvLock.FromString(row) for _, row in view.scan(LOCK_PREFIX, LOCK_END))
    return {key: lock for lock in locks for key in lock.keys}
