"""The operations and results of the key-value store.

All are immutable. Those that are created in large numbers are tuples, which are cheaper to build than dataclasses.

An *entry* is one operation in a batch or a transaction. The entries that accept a TTL are subclasses of a NamedTuple,
because a NamedTuple cannot define the `__new__` that converts `ttl` to `ttl_ms`.
"""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple, Self

from tenfold.client.core.arguments import resolve_ttl_ms
from tenfold.cluster.errors import TenfoldError

Key = str | bytes
Value = str | bytes
"""A str is encoded as UTF-8."""


@dataclass(frozen=True, slots=True)
class KvValue:
    """The value of a key and its version.

    `version` is the Raft log index of the key's last write. `stale_ms` is the maximum age of a stale read in
    milliseconds, and 0 for other reads. It is 2**53 - 1 if the replica has not heard from a leader since it started.
    `ttl` is the seconds that the key has left, or None if it never expires.
    """

    value: bytes
    version: int
    stale_ms: int = 0
    ttl: float | None = field(default=None, compare=False)


class KvItem(NamedTuple("KvItem", [("key", bytes), ("value", bytes), ("version", int)])):
    """One key returned by a scan. It unpacks as `key, value, version`.

    `value` is empty if the scan used `keys_only`. `ttl` is the seconds that the key has left, or None if it never
    expires.
    """

    ttl: float | None = None


def _arguments_for_pickle(entry: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return the arguments that create a copy of an entry, whose last field is the keyword `ttl_ms`."""
    return entry[:-1], {"ttl_ms": entry[-1]}


@dataclass(frozen=True, slots=True)
class Page:
    """One page of a scan. `cursor` resumes after its last item, and is None at the end of the range."""

    items: list[KvItem]
    cursor: str | None


class Put(NamedTuple("Put", [("key", Key), ("value", Value), ("ttl_ms", int | None)])):
    """Set a key. It expires after `ttl` seconds or `ttl_ms` milliseconds, if either is given."""

    __slots__ = ()
    __getnewargs_ex__ = _arguments_for_pickle

    def __new__(cls, key: Key, value: Value, *, ttl: float | None = None, ttl_ms: int | None = None) -> Self:
        # `resolve_ttl_ms` handles None too, but testing for it here saves a call for each put of a bulk load.
        return tuple.__new__(cls, (key, value, ttl_ms if ttl is None else resolve_ttl_ms(ttl, ttl_ms)))


class Delete(NamedTuple):
    """Delete a key."""

    key: Key


class Increment(NamedTuple("Increment", [("key", Key), ("delta", int), ("ttl_ms", int | None)])):
    """Add `delta` to an integer value. The key keeps its expiry unless `ttl` (seconds) or `ttl_ms` is given."""

    __slots__ = ()
    __getnewargs_ex__ = _arguments_for_pickle

    def __new__(cls, key: Key, delta: int = 1, *, ttl: float | None = None, ttl_ms: int | None = None) -> Self:
        return tuple.__new__(cls, (key, delta, resolve_ttl_ms(ttl, ttl_ms)))


class CompareAndSet(
    NamedTuple("CompareAndSet", [("key", Key), ("value", Value), ("version", int), ("ttl_ms", int | None)])
):
    """Set a key only if its version is `version`. Version 0 means that the key must not exist.

    The key expires after `ttl` seconds or `ttl_ms` milliseconds, if either is given.
    """

    __slots__ = ()
    __getnewargs_ex__ = _arguments_for_pickle

    def __new__(
        cls, key: Key, value: Value, version: int, *, ttl: float | None = None, ttl_ms: int | None = None
    ) -> Self:
        return tuple.__new__(cls, (key, value, version, resolve_ttl_ms(ttl, ttl_ms)))


class CompareAndDelete(NamedTuple):
    """Delete a key only if its version is `version`."""

    key: Key
    version: int


class Get(NamedTuple):
    """Read a key. This is allowed only in a branch of `Kv.transaction`."""

    key: Key


WriteEntry = Put | Delete | Increment | CompareAndSet | CompareAndDelete
Entry = WriteEntry | Get


class Condition(StrEnum):
    """The test that a `Compare` applies to a key's version or value."""

    VERSION_EQUAL = "version_equal"
    VERSION_NOT_EQUAL = "version_not_equal"
    VERSION_LESS = "version_less"
    VERSION_GREATER = "version_greater"
    VALUE_EQUAL = "value_equal"
    VALUE_NOT_EQUAL = "value_not_equal"


class Compare(NamedTuple):
    """A precondition of `Kv.transaction`.

    `operand` is a version or a value, depending on `condition`. A missing key has version 0 and is not equal to any
    value.
    """

    key: Key
    condition: Condition
    operand: int | Value


class BatchResult(NamedTuple):
    """The outcome of one entry of `Kv.batch`.

    `error` is None if the entry succeeded. If it is an UnknownOutcome, the entry may or may not have been applied.
    `version` is the log index of the write or delete, or 0 if a delete found no key. `found` says whether a deleted key
    existed, and `number` is the result of an increment.
    """

    version: int = 0
    found: bool = False
    number: int = 0
    error: TenfoldError | None = None


class OpResult(NamedTuple):
    """The result of one entry of `Kv.transaction`.

    For a Get, `found` says whether the key exists and `value` is its value. For other entries, `version`, `found` and
    `number` mean the same as in BatchResult.
    """

    version: int
    found: bool
    number: int
    value: bytes


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """The outcome of `Kv.transaction`.

    `succeeded` is true if every comparison held and `then` ran, and false if `otherwise` ran. `results` has one element
    per entry of that branch. `version` is the log index of the transaction.
    """

    succeeded: bool
    results: tuple[OpResult, ...]
    version: int
