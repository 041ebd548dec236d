"""The specification of keys: which replies docs/services/keys.md and the Python reference allow.

`selftest/specification.py` explains the vocabulary. The state covers the keys of one client that makes one call at a
time. What concurrent clients may see is the matter of the linearizability checker.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from tenfold.chaos.selftest.specification import (
    ANY,
    Between,
    Call,
    Chosen,
    Fields,
    OneOf,
    Refused,
    Specification,
    Timer,
    require,
)

KEY_BYTES_MAX = 4096
TTL_S_MAX = 3650 * 86_400
INTEGERS = range(-(2**63), 2**63)

Record = dict[str, Any]
Fence = Sequence[Any] | None
"""A lock's name and a fencing token."""


@dataclass
class Write:
    """One change of a key. A deletion has no value."""

    key: str
    value: bytes | None
    version: Chosen
    expiry: Timer | None = None
    expired_before: int | None = None
    """A position in the log, before which a watch must have reported the expiry."""


@dataclass
class Shard:
    newest_versions: list[Chosen] = field(default_factory=list)
    highest_tokens: dict[str, int] = field(default_factory=dict)

    def next_version(self) -> Chosen:
        """A version is an index of the shard's log, so it exceeds all earlier ones, also of deleted keys."""
        return Chosen(above=max((known.value or (known.above or 0) + 1 for known in self.newest_versions), default=0))

    def commit(self) -> Chosen:
        self.newest_versions = [self.next_version()]
        return self.newest_versions[0]


class KeysSpecification(Specification):
    """`client.kv`, and the keys of `client.transaction`. Every key and lock has one of the hash tags in `shards`."""

    atomic = ("put", "delete", "increment", "compare_and_set", "compare_and_delete", "transaction")

    def __init__(self, shards: dict[str, int]) -> None:
        by_number = {number: Shard() for number in shards.values()}
        self.shards = {tag: by_number[number] for tag, number in shards.items()}
        self.keys: dict[str, Write] = {}
        self.log: list[Write] = []
        self.holders: dict[str, Chosen] = {}  # the token of each held lock
        self.committed_tokens: list[str] = []
        self.cursors: dict[str, tuple[Record, str]] = {}  # the range, and the last key returned
        self.watch_tokens: dict[str, tuple[Record, int]] = {}  # what is watched, and a position in the log
        self.watch_start = 0

    # Writes of one key

    def put(
        self,
        call: Call,
        key: str,
        value: bytes,
        *,
        ttl: float | None = None,
        ttl_ms: int | None = None,
        if_version: int | None = None,
        if_fence: Fence = None,
    ) -> object:
        entry = {"type": "Put", "key": key, "value": value, "version": if_version, "ttl": ttl, "ttl_ms": ttl_ms}
        return self._write(call, entry, if_fence)["version"]

    def compare_and_set(
        self,
        call: Call,
        key: str,
        value: bytes,
        *,
        version: int,
        ttl: float | None = None,
        ttl_ms: int | None = None,
        if_fence: Fence = None,
    ) -> object:
        return self.put(call, key, value, ttl=ttl, ttl_ms=ttl_ms, if_version=version, if_fence=if_fence)

    def delete(self, call: Call, key: str, *, if_version: int | None = None, if_fence: Fence = None) -> object:
        return self._write(call, {"type": "Delete", "key": key, "version": if_version}, if_fence)["found"]

    def compare_and_delete(self, call: Call, key: str, *, version: int, if_fence: Fence = None) -> object:
        return self.delete(call, key, if_version=version, if_fence=if_fence)

    def increment(
        self,
        call: Call,
        key: str,
        delta: int = 1,
        *,
        ttl: float | None = None,
        ttl_ms: int | None = None,
        if_fence: Fence = None,
    ) -> object:
        entry = {"type": "Increment", "key": key, "delta": delta, "ttl": ttl, "ttl_ms": ttl_ms}
        return self._write(call, entry, if_fence)["number"]

    def _write(self, call: Call, entry: Record, fence: Fence) -> Record:
        _validate(entry)
        shard = self._shard(entry["key"])
        self._pass_fence(shard, fence)
        return self._apply(call, entry, shard.commit())

    def _apply(self, call: Call, entry: Record, version: Chosen) -> Record:
        """Apply one entry of a batch or a transaction, and return the fields of its result."""
        key, seconds = entry["key"], _seconds(entry)
        old = self._find(call, key)
        if entry.get("version") is not None and _compare_version(call, old, entry["version"]):
            raise Refused("VERSION_MISMATCH", expected=entry["version"], found=old.version if old else 0)
        expiry = None if seconds is None else call.start_timer(seconds)
        match entry["type"]:
            case "Get":
                return {"found": True, "value": old.value, "version": old.version} if old else {"found": False}
            case "Put" | "CompareAndSet":  # Without a TTL, they remove the old one.
                self._store(call, Write(key, entry["value"], version, expiry))
                return {"version": version}
            case "Increment":
                number = (_to_integer(old.value or b"") if old else 0) + entry["delta"]
                if number not in INTEGERS:
                    raise Refused("NUMBER_OVERFLOW")
                self._store(call, Write(key, b"%d" % number, version, expiry or (old.expiry if old else None)))
                return {"version": version, "number": number}
            case _:
                if old:
                    self._store(call, Write(key, None, version))
                return {"version": version if old else 0, "found": old is not None}

    def _store(self, call: Call, write: Write) -> None:
        for other in self.keys.values():
            if other.expiry and other.expired_before is None and call.is_overdue(other.expiry):
                other.expired_before = len(self.log)
        self.log.append(write)
        self.keys[write.key] = write

    def _find(self, call: Call, key: str) -> Write | None:
        """An expired key is absent for every read and condition."""
        write = self.keys.get(key)
        return None if write is None or write.value is None or call.has_fired(write.expiry) else write

    def _shard(self, name: str) -> Shard:
        return next(shard for tag, shard in self.shards.items() if tag in name)

    # Writes of several keys

    def batch(self, call: Call, entries: list[Record], *, if_fence: Fence = None) -> object:
        """Each entry succeeds or fails by itself. Those of one shard are committed together."""
        _validate(*entries)
        _require_distinct(entries)
        versions = {id(shard): shard.commit() for shard in self._shards_of([entry["key"] for entry in entries])}
        results, errors = [], []
        for entry in entries:
            shard = self._shard(entry["key"])
            try:
                self._pass_fence(shard, if_fence)
                results.append(Fields(error=None, **self._apply(call, entry, versions[id(shard)])))
            except Refused as refusal:
                results.append(Fields(error=refusal.reply))
                errors.append(str(refusal))
        if raised := [code for code in errors if code != "VERSION_MISMATCH"]:
            raise Refused(call.either(raised), results=results)
        return results

    def transaction(
        self,
        call: Call,
        compares: list[Record],
        then: list[Record],
        otherwise: Sequence[Record] = (),
        *,
        if_fence: Fence = None,
    ) -> object:
        """An entry sees the writes of those before it. If one fails, nothing is written."""
        _validate(*compares, *then, *otherwise)
        _require_distinct(then)
        _require_distinct(otherwise)
        shard, *others = self._shards_of([part["key"] for part in (*compares, *then, *otherwise)])
        if others:
            raise Refused("CROSS_SHARD")
        tokens = dict(shard.highest_tokens)
        self._pass_fence(shard, if_fence)
        succeeded = all(self._holds(call, **compare) for compare in compares)
        version, before = shard.commit(), (dict(self.keys), list(self.log))
        try:
            results = [Fields(**self._apply(call, entry, version)) for entry in (then if succeeded else otherwise)]
        except Refused as refusal:
            self.keys, self.log = before
            shard.highest_tokens = call.either([tokens, shard.highest_tokens])
            raise Refused(str(refusal)) from None
        return Fields(succeeded=succeeded, results=results, version=version)

    def _holds(self, call: Call, key: str, condition: str, operand: Any, **_: object) -> bool:
        write = self._find(call, key)
        if condition.startswith("value"):
            return (write is not None and write.value == operand) == (condition == "value_equal")
        signs = {"version_equal": [0], "version_not_equal": [-1, 1], "version_less": [-1], "version_greater": [1]}
        return _compare_version(call, write, operand) in signs[condition]

    def delete_prefix(self, call: Call, prefix: str, *, if_fence: Fence = None) -> object:
        """Each shard checks the fence by itself."""
        if not prefix:
            raise Refused("INVALID_ARGUMENT")
        deleted, refusal = 0, None
        for shard in self._shards_under(prefix):
            try:
                self._pass_fence(shard, if_fence)
            except Refused as stale:
                refusal = stale
                continue
            doomed = [write.key for write in self._range(call, prefix) if self._shard(write.key) is shard]
            for key in doomed:
                self._store(call, Write(key, None, shard.next_version()))
            deleted += len(doomed)
        if refusal:
            raise refusal
        return deleted

    def commit(self, call: Call, entries: list[Record], *, token: str = "", raises: bool = False) -> object:
        """A block of `client.transaction`, followed by a `get_many` of its keys. A token is applied once."""
        keys = [entry["key"] for entry in entries]
        if not raises and token not in self.committed_tokens:
            self.committed_tokens += [token] if token else []
            versions = [self._shard(key).next_version() for key in keys]
            for entry, version in zip(entries, versions, strict=True):
                self._apply(call, entry, version)
                self._shard(entry["key"]).newest_versions.append(version)
        return self.get_many(call, keys)

    def _shards_of(self, names: list[str]) -> list[Shard]:
        return list({id(shard): shard for shard in map(self._shard, names)}.values())

    def _shards_under(self, prefix: str) -> list[Shard]:
        """All keys with a prefix are in one shard if the prefix has a hash tag."""
        return self._shards_of([tag for tag in self.shards if tag in prefix] or list(self.shards))

    # Reads

    def get(self, call: Call, key: str, *, consistency: str = "linearizable", if_fence: Fence = None) -> object:
        _validate({"key": key})
        self._fence_read([self._shard(key)], consistency, if_fence)
        if consistency in ("stale", "eventual"):
            writes = [write for write in self.log if write.key == key and write.value is not None]
            return OneOf(None, *map(self._read_stale, writes))
        write = self._find(call, key)
        return write and Fields(value=write.value, version=write.version, ttl=_ttl(call, write), stale_ms=0)

    def _read_stale(self, write: Write) -> Fields:
        """A replaced value has an age. `stale_ms` omits the network's latency, so `kv-stale-age` checks how much."""
        version = write.version.value or Between((write.version.above or 0) + 1)  # `OneOf` would fix a `Chosen`.
        return Fields(value=write.value, version=version, stale_ms=Between(0 if write is self.keys[write.key] else 1))

    def get_many(
        self, call: Call, keys: list[str], *, consistency: str = "linearizable", if_fence: Fence = None
    ) -> object:
        self._fence_read(self._shards_of(keys), consistency, if_fence)
        return [self.get(call, key, consistency=consistency) for key in keys]

    def count(
        self,
        call: Call,
        prefix: str = "",
        *,
        start: str = "",
        end: str = "",
        consistency: str = "linearizable",
        if_fence: Fence = None,
    ) -> object:
        self._fence_read(self._shards_under(prefix), consistency, if_fence)
        return len(self._range(call, prefix, start, end))

    def scan(
        self,
        call: Call,
        *,
        prefix: str = "",
        start: str = "",
        end: str = "",
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        cursor: str | None = None,
        consistency: str = "linearizable",
        if_fence: Fence = None,
        items: int | None = None,
    ) -> object:
        """Return all items of a scan, or the first `items` with a cursor. A cursor continues in the present keys."""
        scanned = {"prefix": prefix, "start": start, "end": end, "reverse": reverse}
        if cursor is not None and (cursor not in self.cursors or self.cursors[cursor][0] != scanned):
            raise Refused("INVALID_CURSOR")
        self._fence_read(self._shards_under(prefix), consistency, if_fence)
        writes = self._range(call, prefix, start, end)[:: -1 if reverse else 1]
        if cursor is not None:
            last = self.cursors[cursor][1]
            writes = [write for write in writes if (write.key < last if reverse else write.key > last)]
        returned = writes[:limit][:items]
        found = [
            Fields(
                key=_to_bytes(write.key),
                value=b"" if keys_only else write.value,
                version=write.version,
                ttl=_ttl(call, write),
            )
            for write in returned
        ]
        if items is None:
            return found
        if returned and call.reply.get("cursor"):
            self.cursors[call.reply["cursor"]] = scanned, returned[-1].key
        if len(returned) < len(writes):
            return Fields(items=found, cursor=Chosen())
        return Fields(items=found, cursor=ANY if len(returned) in (items, limit) else None)

    def _range(self, call: Call, prefix: str, start: str = "", end: str = "") -> list[Write]:
        keys = sorted(key for key in self.keys if key.startswith(prefix) and start <= key and (not end or key < end))
        return [write for key in keys if (write := self._find(call, key))]

    def start_watch(
        self, call: Call, key: str | None = None, *, prefix: str | None = None, token: str | None = None
    ) -> object:
        """Return `Watch.token`, which so far stands for the start."""
        if token is not None and self.watch_tokens.get(token, [None])[0] != {"key": key, "prefix": prefix}:
            raise Refused("INVALID_CURSOR")
        self.watch_start = len(self.log) if token is None else self.watch_tokens[token][1]
        require(isinstance(call.reply, str), "the watch has not started")
        self.watch_tokens[call.reply] = {"key": key, "prefix": prefix}, self.watch_start
        return ANY

    def watch(
        self, call: Call, key: str | None = None, *, prefix: str | None = None, token: str | None = None
    ) -> object:
        """Return the events of one shard from where the watch has started, up to the latest write.

        The reply is the same if the watch is stopped in between, and started again or resumed from its token.
        """
        watched = {"key": key, "prefix": prefix}
        first = self.watch_start
        actual = list(call.reply) if isinstance(call.reply, list) else []
        unexpired = {write.key: write for write in self.log[:first]}
        reported: list[Write] = []
        events: list[object] = []
        for position, write in enumerate(self.log[first:], first):
            if write.key != key and (prefix is None or not write.key.startswith(prefix)):
                continue
            while actual and actual[0]["change"] == "expire":  # The sweep decides where an expiry stands.
                self.watch_tokens[actual[0]["token"]] = watched, position
                name = actual.pop(0)["key"].decode(errors="surrogateescape")
                expired = unexpired.pop(name, None)
                require(expired and expired.expiry and call.may_be_due(expired.expiry), f"{name} was not due to expire")
                events.append(Fields(change="expire", value=b""))
            for earlier in reported:
                is_late = earlier.expired_before is not None and earlier.expired_before <= position
                require(
                    not is_late or unexpired.get(earlier.key) is not earlier, f"the expiry of {earlier.key} is missing"
                )
            unexpired[write.key] = write
            reported.append(write)
            change = "delete" if write.value is None else "put"
            events.append(
                Fields(change=change, key=_to_bytes(write.key), value=write.value or b"", version=write.version)
            )
            if actual:
                self.watch_tokens[actual.pop(0)["token"]] = watched, position + 1
        return events

    # Fences. The specification of locks says when these calls succeed.

    def acquire(self, call: Call, lock: str) -> object:
        self.holders[lock] = Chosen(above=0)
        return self.holders[lock]

    def release(self, call: Call, lock: str) -> object:
        del self.holders[lock]
        return ANY

    def _is_held(self, fence: Fence) -> bool:
        return fence is None or (fence[0] in self.holders and self.holders[fence[0]].value == fence[1])

    def _pass_fence(self, shard: Shard, fence: Fence) -> None:
        """The lock's own shard requires a current holder. Any other knows only the highest token that it has seen."""
        if fence is None:
            return
        lock, token = fence
        is_stale = not self._is_held(fence) if shard is self._shard(lock) else token < shard.highest_tokens.get(lock, 0)
        if is_stale:
            raise Refused("STALE_TOKEN")
        shard.highest_tokens[lock] = token

    def _fence_read(self, shards: list[Shard], consistency: str, fence: Fence) -> None:
        if fence is not None and consistency != "linearizable":
            raise Refused("INVALID_ARGUMENT")
        for shard in shards:
            self._pass_fence(shard, fence)


def _validate(*entries: Record) -> None:
    for entry in entries:
        seconds = _seconds(entry)
        if not 0 < len(_to_bytes(entry["key"])) <= KEY_BYTES_MAX or not (seconds is None or 0 < seconds <= TTL_S_MAX):
            raise Refused("INVALID_ARGUMENT")


def _to_bytes(key: str) -> bytes:
    """A key is any bytes. Here it is text, in which surrogates stand for the bytes that are not UTF-8."""
    return key.encode(errors="surrogateescape")


def _require_distinct(entries: Sequence[Record]) -> None:
    written = [entry["key"] for entry in entries if entry["type"] != "Get"]
    if len(set(written)) < len(written):
        raise Refused("INVALID_ARGUMENT")


def _seconds(entry: Record) -> float | None:
    ttl, ttl_ms = entry.get("ttl"), entry.get("ttl_ms")
    if ttl is not None and ttl_ms is not None:
        raise Refused("INVALID_ARGUMENT")
    return ttl if ttl_ms is None else ttl_ms / 1000


def _ttl(call: Call, write: Write) -> Between | None:
    return None if write.expiry is None else call.time_left(write.expiry)


def _to_integer(value: bytes) -> int:
    if not re.fullmatch(rb"0|-?[1-9][0-9]{0,18}", value) or int(value) not in INTEGERS:
        raise Refused("NOT_A_NUMBER")
    return int(value)


def _compare_version(call: Call, write: Write | None, operand: int) -> int:
    """Return -1, 0 or 1 if a key's version is below, at or above `operand`. A missing key has version 0."""
    if write is not None and write.version.value is None:  # No reply has shown it yet.
        return call.either((-1, 0, 1)) if write.version.allows(operand) else 1
    version = write.version.value if write else 0
    return int(version > operand) - int(version < operand)
