"""Redis 7.4's commands on the expiry times of a hash's fields. Each replies with one number per field."""

from collections.abc import Sequence

from tenfold.node.engines.cache.commands.arguments import at_least, integer
from tenfold.node.engines.cache.commands.hashes import fields_replaced
from tenfold.node.engines.cache.commands.spec import command
from tenfold.node.engines.cache.errors import error
from tenfold.node.engines.cache.memory.events import EventClass
from tenfold.node.engines.cache.memory.expiring_hash import ExpiringHash
from tenfold.node.engines.cache.memory.keyspace import NEVER_MS, Keyspace

EXPIRY_MS_MAX = (1 << 46) - 1
"""Redis's limit for the expiry time of a field."""
NO_FIELD = -2
NO_EXPIRY = -1
NOT_CHANGED = 0
CHANGED = 1
DELETED = 2


def _parse_fields(words: Sequence[bytes]) -> Sequence[bytes]:
    """Return the names in `FIELDS count field...`."""
    marker, count, *names = words
    if marker.upper() != b"FIELDS":
        raise error("Mandatory argument FIELDS is missing or not at the right position")
    if at_least(count, 1, "Number of fields must be a positive integer") != len(names):
        raise error("The `numfields` parameter must match the number of arguments")
    return names


def _expiries(fields: dict[bytes, bytes]) -> dict[bytes, int]:
    return fields.expiries if isinstance(fields, ExpiringHash) else {}


def _is_allowed(condition: bytes, current_ms: int, new_ms: int) -> bool:
    """Return whether NX, XX, GT or LT allows a change. A field without an expiry time has NEVER_MS."""
    outcomes = {
        b"NX": current_ms == NEVER_MS,
        b"XX": current_ms != NEVER_MS,
        b"GT": new_ms > current_ms,
        b"LT": new_ms < current_ms,
    }
    return outcomes.get(condition, True)


def _expire(space: Keyspace, name: str, key: bytes, words: Sequence[bytes], unit_ms: int, base_ms: int) -> list[int]:
    """Run the command `name`, whose `words` start with a time in units of `unit_ms` after `base_ms`."""
    fields: dict[bytes, bytes] = space.find(key, dict) or {}
    amount = integer(words[0])
    if amount < 0:
        raise error("invalid expire time, must be >= 0")
    expiry_ms = base_ms + amount * unit_ms
    if expiry_ms > EXPIRY_MS_MAX:
        raise error(f"invalid expire time in '{name}' command")
    condition = words[1].upper()
    has_condition = condition in (b"NX", b"XX", b"GT", b"LT")
    is_past = expiry_ms <= space.clock()
    replies = []
    for field in _parse_fields(words[2:] if has_condition else words[1:]):
        if field not in fields:
            replies.append(NO_FIELD)
        elif not _is_allowed(condition, _expiries(fields).get(field, NEVER_MS), expiry_ms):
            replies.append(NOT_CHANGED)
        elif is_past:
            del fields[field]
            fields_replaced(space, key, fields, [field])
            replies.append(DELETED)
        else:
            if not isinstance(fields, ExpiringHash):
                fields = ExpiringHash.from_plain(fields)
                space.replace_value(key, fields)
            fields.set_expiry(field, expiry_ms)
            space.members_changed(key, [field])
            replies.append(CHANGED)
    if CHANGED in replies or DELETED in replies:
        space.notify(key, EventClass.HASH, b"hdel" if is_past else b"hexpire")
        if not fields:
            space.drop(key)
    return replies


def _times(space: Keyspace, key: bytes, words: Sequence[bytes], unit_ms: int, base_ms: int) -> list[int]:
    """Return the expiry times of fields in units of `unit_ms` after `base_ms`, rounded up."""
    fields: dict[bytes, bytes] = space.find(key, dict) or {}
    expiries = _expiries(fields)
    replies = []
    for field in _parse_fields(words):
        if field in expiries:
            replies.append((expiries[field] - base_ms + unit_ms - 1) // unit_ms)
        else:
            replies.append(NO_EXPIRY if field in fields else NO_FIELD)
    return replies


@command("HEXPIRE", write=True)
def hexpire(
    space: Keyspace, key: bytes, time: bytes, first: bytes, second: bytes, third: bytes, *more: bytes
) -> list[int]:
    """Expire fields after a time. Syntax: `HEXPIRE key seconds [NX|XX|GT|LT] FIELDS count field...`."""
    words = time, first, second, third, *more
    return _expire(space, "hexpire", key, words, unit_ms=1000, base_ms=space.field_ttl_start_ms())


@command("HTTL")
def httl(space: Keyspace, key: bytes, first: bytes, second: bytes, third: bytes, *more: bytes) -> list[int]:
    """Return the seconds until fields expire. Syntax: `HTTL key FIELDS count field...`."""
    return _times(space, key, (first, second, third, *more), unit_ms=1000, base_ms=space.clock())


@command("HPEXPIRE", write=True)
def hpexpire(
    space: Keyspace, key: bytes, time: bytes, first: bytes, second: bytes, third: bytes, *more: bytes
) -> list[int]:
    """Expire fields after a time. Syntax: `HPEXPIRE key milliseconds [NX|XX|GT|LT] FIELDS count field...`."""
    words = time, first, second, third, *more
    return _expire(space, "hpexpire", key, words, unit_ms=1, base_ms=space.field_ttl_start_ms())


@command("HPTTL")
def hpttl(space: Keyspace, key: bytes, first: bytes, second: bytes, third: bytes, *more: bytes) -> list[int]:
    """Return the milliseconds until fields expire. Syntax: `HPTTL key FIELDS count field...`."""
    return _times(space, key, (first, second, third, *more), unit_ms=1, base_ms=space.clock())


@command("HEXPIREAT", write=True)
def hexpireat(
    space: Keyspace, key: bytes, time: bytes, first: bytes, second: bytes, third: bytes, *more: bytes
) -> list[int]:
    """Expire fields at a Unix time. Syntax: `HEXPIREAT key seconds [NX|XX|GT|LT] FIELDS count field...`."""
    return _expire(space, "hexpireat", key, (time, first, second, third, *more), unit_ms=1000, base_ms=0)


@command("HEXPIRETIME")
def hexpiretime(space: Keyspace, key: bytes, first: bytes, second: bytes, third: bytes, *more: bytes) -> list[int]:
    """Return the Unix time in seconds at which fields expire. Syntax: `HEXPIRETIME key FIELDS count field...`."""
    return _times(space, key, (first, second, third, *more), unit_ms=1000, base_ms=0)


@command("HPEXPIREAT", write=True)
def hpexpireat(
    space: Keyspace, key: bytes, time: bytes, first: bytes, second: bytes, third: bytes, *more: bytes
) -> list[int]:
    """Expire fields at a Unix time. Syntax: `HPEXPIREAT key milliseconds [NX|XX|GT|LT] FIELDS count field...`."""
    return _expire(space, "hpexpireat", key, (time, first, second, third, *more), unit_ms=1, base_ms=0)


@command("HPEXPIRETIME")
def hpexpiretime(space: Keyspace, key: bytes, first: bytes, second: bytes, third: bytes, *more: bytes) -> list[int]:
    """Return the Unix time in milliseconds at which fields expire. Syntax: `HPEXPIRETIME key FIELDS count field...`."""
    return _times(space, key, (first, second, third, *more), unit_ms=1, base_ms=0)


@command("HPERSIST", write=True)
def hpersist(space: Keyspace, key: bytes, first: bytes, second: bytes, third: bytes, *more: bytes) -> list[int]:
    """Remove the expiry times of fields. Syntax: `HPERSIST key FIELDS count field...`."""
    fields: dict[bytes, bytes] = space.find(key, dict) or {}
    replies = []
    for field in _parse_fields((first, second, third, *more)):
        if _expiries(fields).pop(field, None) is None:
            replies.append(NO_EXPIRY if field in fields else NO_FIELD)
        else:
            space.members_changed(key, [field])
            replies.append(CHANGED)
    return replies
