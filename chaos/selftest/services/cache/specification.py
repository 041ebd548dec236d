"""The specification of the cache: which replies docs/services/cache.md and the Python reference allow.

`selftest/specification.py` explains the vocabulary. The state covers the string keys of one database. Calls are made
one at a time, except that a loader may run meanwhile, so `load` has two parts: its start, and `finish_load`. What
racing writers may see is the matter of `races/checker.py`. Redis's other types are compared with a twin.

A cache may lose things, but not without a cause. `_fails_over` allows each loss that a change of leader explains, and
takes that back if the shard turns out to have kept its leader.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from tenfold.chaos.selftest.specification import (
    ANY,
    Between,
    Call,
    Fields,
    Refused,
    Specification,
    Timer,
    nearest,
    require,
)

DATABASES = range(16)
POLICIES = ("s3fifo", "lru", "lfu", "fifo")
BOUND_MODES = ("through", "around", "back")
REMOVAL_CAUSES = {"room", "ttl", "invalidated", "unwritten"}
STORE_PREFIX_CHARACTERS_MAX = 256
WRITE_BACK_S = 0.05
EVIDENCE_S = 2.0
"""After this long, it is known whether a shard has kept its leader."""

RAISES = "the loader's exception"
WAITS = "no reply yet"

Record = dict[str, Any]


@dataclass
class Value:
    """One write of a key. A deletion has no data."""

    data: bytes | None
    age: Timer
    """Begins with the write, and ends when write-back must have stored it."""
    expiry: Timer | None = None
    jitter_s: float = 0
    """The expiry may come so much earlier."""
    tags: Sequence[str] = ()


@dataclass
class Lease:
    """The right of one loader to store its value. A loader is named by the data that it returns."""

    loader: bytes
    ttl: float | None
    tags: Sequence[str]
    old_tags: Sequence[str]
    """Those of the value that it replaces. Invalidating one of them revokes the lease too."""
    since_s: float


@dataclass
class Excuse:
    """A loss that is allowed only if the leader has changed between two times."""

    loss: str
    since_s: float
    until_s: float


def _deletion(call: Call) -> Value:
    return Value(None, call.start_timer(WRITE_BACK_S))


def _refuse_unless(is_valid: object) -> None:
    if not is_valid:
        raise Refused("INVALID_ARGUMENT")


class CacheSpecification(Specification):
    """`client.cache` on the database `db`, and the key-value store behind it. `databases` has the settings of all."""

    atomic = ("put", "delete", "put_in_store", "delete_from_store")

    def __init__(self, db: int, databases: dict[int, Record]) -> None:
        self.db = db
        self.databases = databases
        self.values: dict[str, Value] = {}  # the newest write of each key
        self.older: dict[str, list[Value]] = {}  # with write-back, the writes that the store may have instead
        self.leases: dict[str, Lease] = {}
        self.shared_result: bytes | str | None = None  # of the last loader, if it had its lease to the end
        self.excuse: Excuse | None = None

    @property
    def mode(self) -> str:
        return str(self.databases[self.db]["write"])

    # Reads and writes

    def get(self, call: Call, key: str, *, db: int = 0) -> object:
        """A value that `load` keeps for `stale` has not expired yet."""
        _refuse_unless(db in DATABASES)
        self._review_excuse(call)
        value = self._find(call, key)
        return value and value.data

    def get_many(self, call: Call, keys: Sequence[str], *, db: int = 0) -> object:
        _refuse_unless(db in DATABASES)
        return [self.get(call, key, db=db) for key in keys]

    def put(self, call: Call, key: str, value: bytes, *, ttl: float | None = None, db: int = 0) -> None:
        """The key loses its old TTL, but keeps its tags."""
        _refuse_unless(ttl is None or ttl > 0)
        _refuse_unless(db in DATABASES)
        self._write(key, self._new_value(call, value, ttl, self._tags_of(call, key)))

    def delete(self, call: Call, key: str, *, db: int = 0) -> object:
        """Even the deletion of a missing key revokes its lease, because the loader may have read an older source."""
        _refuse_unless(db in DATABASES)
        self.leases.pop(key, None)
        existed = self._find(call, key) is not None
        if existed:
            self._drop(call, key)
        return existed

    def invalidate(self, call: Call, *, db: int = 0, prefix: str = "", tag: str = "") -> object:
        """A bound database drops only its copies, and nothing says which keys it has copied. Others delete the keys."""
        _refuse_unless(bool(prefix) != bool(tag))
        _refuse_unless(db in DATABASES)

        def matches(key: str, tags: Sequence[str]) -> bool:
            return key.startswith(prefix) if prefix else tag in tags

        for key, lease in list(self.leases.items()):
            if matches(key, [*lease.tags, *lease.old_tags]):
                del self.leases[key]
        if self.mode in BOUND_MODES:
            return Between(0, sum(matches(key, ()) for key in self.values))
        matching = [key for key, value in self.values.items() if matches(key, value.tags)]
        return sum(bool(self.delete(call, key, db=db)) for key in matching if self._find(call, key))

    def run(self, call: Call, *words: Any, db: int = 0) -> object:
        """Redis commands see the same keys. These few stand for the rest."""
        _refuse_unless(words)
        match words:
            case "GET", key:
                return self.get(call, key, db=db)
            case "SET", key, data:
                self.put(call, key, data, db=db)
                return b"OK"
            case "DEL", key:
                return int(bool(self.delete(call, key, db=db)))
            case "APPEND", key, data:
                return self._append(call, key, data)
            case "PTTL", key:
                value = self._find(call, key)
                return -2 if value is None else self._time_left(call, value, unit=1000) or -1
        raise Refused("INVALID_ARGUMENT")

    def _append(self, call: Call, key: str, data: bytes) -> int:
        """The default TTL applies to a key that a command creates, and not to one that it only modifies."""
        value = self._new_value(call, data, None, ())
        if old := self._find(call, key):
            value = Value((old.data or b"") + data, value.age, old.expiry, old.jitter_s, old.tags)
        self._write(key, value)
        return len(value.data or b"")

    # The store of a bound database, as `client.kv` sees it under the database's prefix

    def get_from_store(self, call: Call, key: str) -> object:
        """Only write-back lets the store lag behind the cache. A copy may outlast an expiry by the timer's margin."""
        writes = [*self.older.get(key, []), self.values.get(key) or _deletion(call)]
        shown = [position for position, write in enumerate(writes) if self._may_show(call, write, call.reply)]
        if not shown:
            return self._as_stored(call, writes[-1])
        if shown[-1] + 1 < len(writes) and call.is_overdue((owed := writes[shown[-1] + 1]).age):
            self._note_excuse(call, owed.age.start_s, f"a write of {key} was not written back in time")
        self.older[key] = writes[shown[0] : -1]  # The store never goes back.
        if not self.older[key]:
            del self.older[key]
        return ANY

    def _as_stored(self, call: Call, write: Value) -> object:
        return Fields(value=write.data, ttl=self._time_left(call, write)) if self._may_exist(call, write) else None

    def _may_show(self, call: Call, write: Value, reply: object) -> bool:
        if reply is None:
            return self._may_be_missing(call, write)
        return bool(nearest(self._as_stored(call, write), reply) == reply)

    def put_in_store(self, call: Call, key: str, value: bytes, *, ttl: float | None = None) -> object:
        """The cache follows at once. The database's default TTL does not apply."""
        expiry = None if ttl is None else call.start_timer(ttl)
        self.delete_from_store(call, key)
        self.values[key] = Value(value, call.start_timer(WRITE_BACK_S), expiry)
        return ANY

    def delete_from_store(self, call: Call, key: str) -> object:
        """Neither an earlier write of the cache nor a running loader may undo it."""
        for table in (self.values, self.older, self.leases):
            table.pop(key, None)
        return ANY

    # Loading

    def load(
        self,
        call: Call,
        key: str,
        loader: bytes,
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        stale: float = 0,
        ahead: float = 0,
        db: int = 0,
    ) -> object:
        """Return whether the loader starts, and what the caller gets without waiting for any loader.

        A value is stored for `ttl` plus `stale`. Each call judges its age by the time that it has left:

            |------ fresh ------|------ ahead ------|------ stale ------| missing
              returned            returned, and       reloaded, but       loaded, and
                                  reloaded in the     other callers       other callers
                                  background          get it meanwhile    wait
        """
        _refuse_unless(ttl is None or ttl > 0)
        _refuse_unless(stale >= 0 and (ttl or not stale))
        _refuse_unless(ahead == 0 or 0 < ahead < (ttl or 0))
        _refuse_unless(db in DATABASES)
        _refuse_unless(not tags or self.mode not in BOUND_MODES)
        value = self._find(call, key)
        if value and not self._expires_within(call, value, stale + ahead):
            return {"runs_loader": False, "reply": value.data}
        if value is None and call.reply == {"runs_loader": False, "reply": WAITS}:
            return ANY  # Even without another's lease, the caller may be slow. `keep_waiting` follows.
        lease = self.leases.get(key)
        if lease and not self._fails_over(call, lease.since_s, f"{key} got a second loader"):
            return {"runs_loader": False, "reply": value.data if value else WAITS}
        self.leases[key] = Lease(loader, ttl and ttl + stale, tags, value.tags if value else (), call.start_s)
        if value and ahead and not self._expires_within(call, value, stale):
            return {"runs_loader": True, "reply": value.data}
        return {"runs_loader": True, "reply": WAITS}

    def finish_load(self, call: Call, key: str, loader: bytes, *, raises: bool, has_caller: bool) -> object:
        """A loader ends. Its own caller always gets the result, but only a valid lease lets it into the cache."""
        result = RAISES if raises else loader
        lease = self.leases.get(key)
        self.shared_result = None
        if lease and lease.loader == loader:
            del self.leases[key]
            self.shared_result = result
            if not raises and not self._fails_over(call, lease.since_s, f"the loaded value of {key} was not stored"):
                self._write(key, self._new_value(call, loader, lease.ttl, lease.tags or self._tags_of(call, key)))
        return result if has_caller else None

    def keep_waiting(self, call: Call, key: str, loader: bytes, *, is_same_client: bool, **options: Any) -> object:
        """The loader for which a caller has waited has ended. The caller shares its result, or reads the key again."""
        may_share = self.shared_result is not None and (is_same_client or self.shared_result != RAISES)
        if may_share and call.may():
            return {"runs_loader": False, "reply": self.shared_result}
        return self.load(call, key, loader, **options)

    # Settings and reports

    def settings(self, call: Call) -> object:
        return [Fields(**self.databases[db]) if db in self.databases else ANY for db in DATABASES]

    def configure(
        self,
        call: Call,
        db: int,
        *,
        policy: str | None = None,
        max_memory: int | None = None,
        write: str | None = None,
        store: str | None = None,
        ttl: float | None = None,
        jitter: float | None = None,
    ) -> object:
        """Omitted settings stay, except that a mode without a store clears the prefix. A refusal changes nothing."""
        _refuse_unless(db in DATABASES)
        _refuse_unless(policy in (None, *POLICIES))
        _refuse_unless(0 <= (max_memory or 0) <= 2**50)
        _refuse_unless(write in (None, "none", "durable", *BOUND_MODES))
        _refuse_unless(0 <= (ttl or 0) <= 10**9)
        _refuse_unless(0 <= (jitter or 0) <= 1)
        changes = {
            "policy": policy,
            "bytes_max": max_memory,
            "write": write,
            "store": "" if store is None and write in ("none", "durable") else store,
            "ttl_ms": ttl and round(1000 * ttl),
            "jitter": jitter,
        }
        settings = self.databases[db] | {name: setting for name, setting in changes.items() if setting is not None}
        prefix = str(settings["store"])
        _refuse_unless(bool(prefix) == (settings["write"] in BOUND_MODES))
        _refuse_unless(len(prefix) <= STORE_PREFIX_CHARACTERS_MAX and not prefix.startswith(("~", "{")))
        taken = [other["store"] for number, other in self.databases.items() if number != db and other["store"]]
        overlaps = any(prefix.startswith(other) or other.startswith(prefix) for other in taken)
        _refuse_unless(not prefix or not overlaps)
        self.databases[db] = settings
        return Fields(**settings)

    def stats(self, call: Call) -> object:
        """The counts cover all clients, and a node's part is lost when it stops, so only their form is known."""
        require(isinstance(call.reply, list), "the statistics were refused")
        numbers = [stats["db"] for stats in call.reply]
        require(len(set(numbers)) == len(numbers), "a database is listed twice")
        for stats in call.reply:
            require(stats["lost"].keys() <= REMOVAL_CAUSES, "keys were removed for an unknown cause")
            counts = [stats[name] for name in ("keys", "bytes", "hits", "misses")]
            require(min(*counts, *stats["lost"].values(), *stats["hot"].values()) >= 0, "a count is negative")
        return ANY

    def commands(self, call: Call) -> object:
        require(isinstance(call.reply, list), "the list of commands was refused")
        support = {command["name"].upper(): command["there"] for command in call.reply}
        require(set(support.values()) <= {"yes", "partly", "no"}, "a command has an unknown degree of support")
        require(support.get("GET") == "yes" and support.get("MOVE") == "no", "GET or MOVE is listed wrongly")
        return ANY

    # What becomes of a value

    def _new_value(self, call: Call, data: bytes, ttl: float | None, tags: Sequence[str]) -> Value:
        """Jitter shortens only the default TTL."""
        settings = self.databases[self.db]
        default_s = settings["ttl_ms"] / 1000
        expiry = call.start_timer(seconds) if (seconds := ttl or default_s) else None
        return Value(data, call.start_timer(WRITE_BACK_S), expiry, 0 if ttl else default_s * settings["jitter"], tags)

    def _write(self, key: str, value: Value) -> None:
        self.leases.pop(key, None)
        self._replace(key, value)

    def _replace(self, key: str, value: Value) -> None:
        if self.mode == "back":
            self.older.setdefault(key, []).append(self.values.get(key) or Value(None, value.age))
        self.values[key] = value

    def _drop(self, call: Call, key: str) -> None:
        """Remove a key, and leave its lease alone. An expiry reaches the store as any deletion does."""
        if self.mode == "back":
            self._replace(key, _deletion(call))
        else:
            del self.values[key]

    def _find(self, call: Call, key: str) -> Value | None:
        """Return what the cache has for a key."""
        if survivor := self._lose_writes(call, key):
            return survivor
        value = self.values.get(key)
        if value is None or value.data is None:
            return None
        if self._expires_within(call, value, 0) or self._is_forgotten(call, key, value):
            self._drop(call, key)
            return None
        return value

    def _tags_of(self, call: Call, key: str) -> Sequence[str]:
        value = self._find(call, key) if key in self.values and self.values[key].tags else None
        return value.tags if value else ()

    def _is_forgotten(self, call: Call, key: str, value: Value) -> bool:
        """An in-memory database forgets when it is full or loses its leader. Write-back may lose a new key."""
        if self.mode == "none" and self.databases[self.db]["bytes_max"]:
            return call.may()
        if self.mode != "none" and not any(self._may_be_missing(call, write) for write in self.older.get(key, [])):
            return False
        is_explained = self._may_be_missing(call, value)  # by its TTL
        return not is_explained and self._fails_over(call, value.age.start_s, f"{key} was lost")

    def _lose_writes(self, call: Call, key: str) -> Value | None:
        """A failover may lose the writes that are not stored yet. Return the older value that then returns, if any."""
        survivors = [write for write in self.older.get(key, []) if self._may_exist(call, write)]
        if not survivors or not self._fails_over(call, self.values[key].age.start_s, f"a write of {key} was lost"):
            return None
        del self.older[key]
        self.values[key] = call.either(survivors)
        return self.values[key]

    def _may_exist(self, call: Call, value: Value) -> bool:
        return value.data is not None and (value.expiry is None or not call.is_overdue(value.expiry))

    def _may_be_missing(self, call: Call, value: Value) -> bool:
        left = self._time_left(call, value)
        return value.data is None or (left is not None and left.lowest <= 0)

    def _expires_within(self, call: Call, value: Value, seconds: float) -> bool:
        left = self._time_left(call, value)
        return left is not None and left.lowest <= seconds and (left.highest < seconds or call.may())

    def _time_left(self, call: Call, value: Value, unit: int = 1) -> Between | None:
        if value.expiry is None:
            return None
        left = call.time_left(value.expiry)
        return Between(unit * max(0, left.lowest - value.jitter_s), unit * left.highest)

    # Failovers

    def _fails_over(self, call: Call, since_s: float, loss: str) -> bool:
        """Return whether the leader has changed since a time, with this loss as its result."""
        has_changed = call.may()
        if has_changed:
            self._note_excuse(call, since_s, loss)
        return has_changed

    def _note_excuse(self, call: Call, since_s: float, loss: str) -> None:
        self.excuse = self.excuse or Excuse(loss, since_s, math.ceil(call.end_s))  # Rounding keeps the states few.

    def _review_excuse(self, call: Call) -> None:
        if excuse := self.excuse:
            has_kept_leader = call.has_kept_leaders(excuse.since_s, excuse.until_s)
            require(not has_kept_leader, f"{excuse.loss} in the last seconds, although its shard had kept its leader")
            if call.start_s > excuse.until_s + EVIDENCE_S:
                self.excuse = None
