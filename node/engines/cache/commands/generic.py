"""Redis's commands on keys of any type: deletion, expiry, renaming and serialization.

`@command` turns a function into a Command, so one command calls another through `.function`. In a docstring, "Lacks"
names what Redis supports and Tenfold does not.

Only nodes may send the commands whose names start with an underscore.
"""

from collections.abc import Sequence
from math import inf
from types import MappingProxyType
from zlib import crc32

from msgspec import msgpack

from tenfold.node.engines.cache.commands import own_payload, rdb
from tenfold.node.engines.cache.commands.arguments import INT_MAX, INT_MIN, Options, integer
from tenfold.node.engines.cache.commands.spec import ALL_KEYS, TWO_KEYS, KeyRange, command
from tenfold.node.engines.cache.errors import RedisError, error, printable, syntax_error, wrong_arity
from tenfold.node.engines.cache.memory.expiring_hash import ExpiringHash
from tenfold.node.engines.cache.memory.keyspace import Keyspace
from tenfold.node.engines.cache.memory.sizes import estimate_bytes
from tenfold.node.engines.cache.memory.stream import Stream
from tenfold.node.engines.cache.memory.values import SortedSet, Value, elements, pack, unpack
from tenfold.node.engines.cache.resp import OK

SECOND_MS = 1000
MILLISECOND_MS = 1
UNIX_EPOCH_MS = 0
TTL_NO_KEY = -2
TTL_NO_EXPIRY = -1
CHECKSUM_BYTES = 8
"""A DUMP payload ends with its CRC-32 in this many hexadecimal digits."""
USAGE_OF_NEW_KEY = MappingProxyType({b"IDLETIME": 0, b"FREQ": 5})
"""What Redis gives a restored key without these options."""
BAD_PAYLOAD = "DUMP payload version or checksum are wrong"

# The default limits up to which Redis uses its compact encodings. Only OBJECT ENCODING uses them.
EMBSTR_BYTES_MAX = 44
INTSET_MEMBERS_MAX = 512
LISTPACK_ELEMENTS_MAX = 128
LISTPACK_ELEMENT_BYTES_MAX = 64
INTEGER_TEXT_BYTES_MAX = 20


@command("DEL", keys=ALL_KEYS, write=True)
def delete(space: Keyspace, first: bytes, *more: bytes) -> int:
    """Delete keys and return how many existed. Syntax: `DEL key...`."""
    deleted = 0
    for key in (first, *more):
        if space.type_of(key) is not None:
            space.drop(key)
            deleted += 1
        else:
            space.revoke_lease(key)
    return deleted


@command("EXISTS", keys=ALL_KEYS)
def exists(space: Keyspace, first: bytes, *more: bytes) -> int:
    """Return how many of the keys exist. Syntax: `EXISTS key...`."""
    return sum(space.type_of(key) is not None for key in (first, *more))


@command("UNLINK", keys=ALL_KEYS, write=True)
def unlink(space: Keyspace, first: bytes, *more: bytes) -> object:
    """Delete keys, exactly as DEL does. Syntax: `UNLINK key...`."""
    return delete.function(space, first, *more)


@command("TOUCH", keys=ALL_KEYS)
def touch(space: Keyspace, first: bytes, *more: bytes) -> object:
    """Mark keys as recently used and return how many exist. Syntax: `TOUCH key...`."""
    # Looking a key up already counts as a use.
    return exists.function(space, first, *more)


def store(space: Keyspace, key: bytes, value: Value) -> int:
    """Replace a key with the result of a command, or delete it if the result is empty. Returns the result's size.

    The key loses any expiry time that it had.
    """
    if value:
        space.put(key, value)
    else:
        delete.function(space, key)
    return len(value)


@command("TYPE")
def type_name(space: Keyspace, key: bytes) -> str:
    """Return the type of a key's value, or `none`. Syntax: `TYPE key`."""
    return space.type_of(key) or "none"


def expiry_time(amount: int, unit_ms: int, base_ms: int, name: str) -> int:
    """Return `amount` units after `base_ms`, in milliseconds since 1970. One unit is `unit_ms` long.

    Raises RedisError if the time does not fit into 64 bits. `name` is the command, for that error's message.
    """
    if not INT_MIN <= amount * unit_ms <= INT_MAX - base_ms:
        raise error(f"invalid expire time in '{name}' command")
    return base_ms + amount * unit_ms


def expire_at(space: Keyspace, key: bytes, expiry_ms: int) -> None:
    """Set the expiry time of an existing key. A time that has passed deletes the key."""
    if expiry_ms <= space.clock():
        space.drop(key)
    else:
        space.expire(key, expiry_ms)


def _parse_expiry_conditions(words: Sequence[bytes]) -> set[bytes]:
    """Return the options NX, XX, GT and LT in upper case. Raises RedisError if they conflict."""
    for word in words:
        if word.upper() not in (b"NX", b"XX", b"GT", b"LT"):
            raise error(f"Unsupported option {printable(word)}")
    conditions = {word.upper() for word in words}
    if b"NX" in conditions and len(conditions) > 1:
        raise error("NX and XX, GT or LT options at the same time are not compatible")
    if conditions >= {b"GT", b"LT"}:
        raise error("GT and LT options at the same time are not compatible")
    return conditions


def _expire(
    space: Keyspace, key: bytes, time: bytes, words: Sequence[bytes], name: str, unit_ms: int, *, is_unix_time: bool
) -> int:
    """Run EXPIRE or one of its variants, and return 1, or 0 if the key is missing or a condition does not hold.

    `time` counts units of `unit_ms`, since 1970 if `is_unix_time` and otherwise from now. `words` are the conditions,
    such as NX. `name` is the command in lower case, for error messages.
    """
    conditions = _parse_expiry_conditions(words)
    base_ms = UNIX_EPOCH_MS if is_unix_time else space.ttl_start_ms()
    expiry_ms = expiry_time(integer(time), unit_ms, base_ms, name)
    if space.find(key) is None:
        if expiry_ms <= space.clock():  # This is a way to delete a key.
            space.revoke_lease(key)
        return 0
    current = space.expiry_ms(key) or inf  # A key without an expiry time lives forever.
    holds = {b"NX": current == inf, b"XX": current != inf, b"GT": expiry_ms > current, b"LT": expiry_ms < current}
    if not all(holds[condition] for condition in conditions):
        return 0
    expire_at(space, key, expiry_ms)
    space.report_ttl(key)
    return 1


@command("_ENDLEASE", write=True)
def end_lease(space: Keyspace, key: bytes, value: bytes, ttl_ms_max: bytes) -> int:
    """Expire a key now, and return 1, if it has this value and would expire within `ttl_ms_max` anyway."""
    if space.find(key) != value or (space.expiry_ms(key) or inf) > space.clock() + int(ttl_ms_max):
        return 0
    space.drop_expired(key)
    return 1


@command("EXPIRE", write=True)
def expire(space: Keyspace, key: bytes, seconds: bytes, *conditions: bytes) -> int:
    """Set a key's time to live in seconds. Syntax: `EXPIRE key seconds [NX|XX|GT|LT]`."""
    return _expire(space, key, seconds, conditions, "expire", SECOND_MS, is_unix_time=False)


@command("PEXPIRE", write=True)
def pexpire(space: Keyspace, key: bytes, milliseconds: bytes, *conditions: bytes) -> int:
    """Set a key's time to live in milliseconds. Syntax: `PEXPIRE key milliseconds [NX|XX|GT|LT]`."""
    return _expire(space, key, milliseconds, conditions, "pexpire", MILLISECOND_MS, is_unix_time=False)


@command("EXPIREAT", write=True)
def expireat(space: Keyspace, key: bytes, seconds: bytes, *conditions: bytes) -> int:
    """Make a key expire at a Unix time in seconds. Syntax: `EXPIREAT key seconds [NX|XX|GT|LT]`."""
    return _expire(space, key, seconds, conditions, "expireat", SECOND_MS, is_unix_time=True)


@command("PEXPIREAT", write=True)
def pexpireat(space: Keyspace, key: bytes, milliseconds: bytes, *conditions: bytes) -> int:
    """Make a key expire at a Unix time in milliseconds. Syntax: `PEXPIREAT key milliseconds [NX|XX|GT|LT]`."""
    return _expire(space, key, milliseconds, conditions, "pexpireat", MILLISECOND_MS, is_unix_time=True)


def _time_to_expiry(space: Keyspace, key: bytes, since_ms: int, unit_ms: int) -> int:
    """Return the time from `since_ms` to a key's expiry, rounded to `unit_ms`, or TTL_NO_KEY or TTL_NO_EXPIRY."""
    if space.find(key) is None:
        return TTL_NO_KEY
    expiry_ms = space.expiry_ms(key)
    if expiry_ms is None:
        return TTL_NO_EXPIRY
    remaining_ms = max(0, expiry_ms - since_ms)
    return (remaining_ms + unit_ms // 2) // unit_ms


@command("TTL")
def ttl(space: Keyspace, key: bytes) -> int:
    """Return the seconds until a key expires: -1 if it never does, -2 if it is missing. Syntax: `TTL key`."""
    return _time_to_expiry(space, key, space.clock(), SECOND_MS)


@command("PTTL")
def pttl(space: Keyspace, key: bytes) -> int:
    """Return the milliseconds until a key expires: -1 if it never does, -2 if it is missing. Syntax: `PTTL key`."""
    return _time_to_expiry(space, key, space.clock(), MILLISECOND_MS)


@command("EXPIRETIME")
def expiretime(space: Keyspace, key: bytes) -> int:
    """Return a key's expiry as a Unix time in seconds, or -1 or -2 as TTL does. Syntax: `EXPIRETIME key`."""
    return _time_to_expiry(space, key, UNIX_EPOCH_MS, SECOND_MS)


@command("PEXPIRETIME")
def pexpiretime(space: Keyspace, key: bytes) -> int:
    """Return a key's expiry as a Unix time in milliseconds, or -1 or -2 as TTL does. Syntax: `PEXPIRETIME key`."""
    return _time_to_expiry(space, key, UNIX_EPOCH_MS, MILLISECOND_MS)


@command("PERSIST", write=True)
def persist(space: Keyspace, key: bytes) -> int:
    """Remove a key's expiry time, and return 1 if it had one. Syntax: `PERSIST key`."""
    if space.find(key) is None or space.expiry_ms(key) is None:
        return 0
    space.expire(key, None)
    return 1


@command("RENAME", keys=TWO_KEYS, write=True)
def rename(space: Keyspace, source: bytes, destination: bytes) -> str:
    """Rename a key, replacing the destination. Syntax: `RENAME source destination`."""
    value = space.find(source)
    if value is None:
        raise error("no such key")
    if source != destination:
        expiry_ms = space.expiry_ms(source)
        space.drop(source)
        space.put(destination, value, expiry_ms)
    return OK


@command("RENAMENX", keys=TWO_KEYS, write=True)
def renamenx(space: Keyspace, source: bytes, destination: bytes) -> int:
    """Rename a key unless the destination exists. Syntax: `RENAMENX source destination`."""
    if space.find(source) is not None and space.find(destination) is not None:
        return 0
    rename.function(space, source, destination)
    return 1


@command("COPY", keys=TWO_KEYS, write=True, slow=True)
def copy(space: Keyspace, source: bytes, destination: bytes, *words: bytes) -> int:
    """Copy a key with its expiry time. Syntax: `COPY source destination [DB number] [REPLACE]`. Lacks another DB."""
    may_replace = False
    options = Options(words)
    while (name := options.next_name()) is not None:
        if name == b"REPLACE":
            may_replace = True
        elif name != b"DB":
            raise syntax_error()
        elif integer(options.value()) != space.db:  # go-redis always names the database.
            raise error("the DB option of COPY is not supported, except for the selected database")
    if source == destination:
        raise error("source and destination objects are the same")
    value = space.find(source)
    if value is None or (not may_replace and space.find(destination) is not None):
        return 0
    value_type: type = type(value)  # The constructor of any other type copies a value of that type.
    duplicate = ExpiringHash(elements(value)) if isinstance(value, ExpiringHash) else value_type(value)
    space.put(destination, duplicate, space.expiry_ms(source))
    return 1


def add_checksum(data: bytes) -> bytes:
    """Append a checksum to serialized data, which makes it the payload of DUMP or FUNCTION DUMP."""
    return data + b"%08x" % crc32(data)


def strip_checksum(payload: bytes) -> bytes | None:
    """Reverse `add_checksum`. Returns None if the payload is damaged, or is not Tenfold's."""
    data = payload[:-CHECKSUM_BYTES]
    return data if add_checksum(data) == payload else None


@command("DUMP", slow=True)
def dump(space: Keyspace, key: bytes) -> bytes | None:
    """Serialize a key's value for RESTORE.

    Syntax: `DUMP key`. Lacks Redis's own format: only Tenfold can restore the result.
    """
    value = space.find(key)
    if value is None:
        return None
    return add_checksum(pack(value))


def _read_payload(payload: bytes) -> Value:
    """Return the value in a DUMP payload of Tenfold or of Redis. Raises RedisError if it is damaged or malformed."""
    data = strip_checksum(payload)
    if data is not None:
        return own_payload.read_value(data)
    if rdb.is_redis_payload(payload):
        return rdb.read_value(payload)
    raise error(BAD_PAYLOAD)


@command("RESTORE", write=True)
def restore(space: Keyspace, key: bytes, time: bytes, payload: bytes, *words: bytes) -> str:
    """Create a key from the result of DUMP, which may come from Tenfold or from Redis 7.

    Syntax: `RESTORE key milliseconds payload [REPLACE] [ABSTTL]`. Lacks IDLETIME other than 0 and FREQ other than 5.
    A payload from Redis must not contain a stream or exceed 1 MiB.
    """
    flags = []
    options = Options(words)
    while (flag := options.next_name()) is not None:
        if flag in (b"REPLACE", b"ABSTTL"):
            flags.append(flag)
        elif flag not in USAGE_OF_NEW_KEY:
            raise syntax_error()
        elif integer(options.value()) != USAGE_OF_NEW_KEY[flag]:
            raise error(f"the {flag.decode()} option of RESTORE is not supported, except as {USAGE_OF_NEW_KEY[flag]}")
    if b"REPLACE" not in flags and space.find(key) is not None:
        raise RedisError("BUSYKEY Target key name already exists.")
    milliseconds = integer(time)
    if milliseconds < 0:
        raise error("Invalid TTL value, must be >= 0")
    value = _read_payload(payload)
    base_ms = UNIX_EPOCH_MS if b"ABSTTL" in flags else space.ttl_start_ms()
    expiry_ms = expiry_time(milliseconds, MILLISECOND_MS, base_ms, "restore")
    space.put(key, value)
    if milliseconds:  # 0 means that the key does not expire.
        expire_at(space, key, expiry_ms)
    return OK


@command("OBJECT", keys=KeyRange(2, 2))
def inspect_object(space: Keyspace, subcommand: bytes, key: bytes) -> bytes | int | None:
    """Report how Redis would store a value. Syntax: `OBJECT ENCODING|REFCOUNT key`. Lacks IDLETIME and FREQ."""
    if subcommand.upper() not in (b"ENCODING", b"REFCOUNT"):
        raise error(f"OBJECT {printable(subcommand)} is not supported; ENCODING and REFCOUNT are")
    value = space.find(key)
    if value is None:
        return None
    if subcommand.upper() == b"REFCOUNT":
        return 1  # The reference count is not tracked.
    return _encoding(value)


def _encoding(value: Value) -> bytes:
    """Return the encoding that Redis would choose for a new value with this content."""
    if isinstance(value, bytes):
        if _is_integer(value):
            return b"int"
        return b"embstr" if len(value) <= EMBSTR_BYTES_MAX else b"raw"
    if isinstance(value, Stream):
        return b"stream"
    if isinstance(value, set) and len(value) <= INTSET_MEMBERS_MAX and all(map(_is_integer, value)):
        return b"intset"
    if len(value) <= LISTPACK_ELEMENTS_MAX:
        elements = list(value)
        if isinstance(value, dict) and not isinstance(value, SortedSet | Stream):  # The values of a hash count too.
            elements += value.values()
        if max(map(len, elements)) <= LISTPACK_ELEMENT_BYTES_MAX:
            return b"listpack"
    if isinstance(value, SortedSet):
        return b"skiplist"
    return b"hashtable" if isinstance(value, dict | set) else b"quicklist"


def _is_integer(text: bytes) -> bool:
    """Return whether a string is a signed 64-bit integer in its canonical decimal form."""
    if len(text) > INTEGER_TEXT_BYTES_MAX or not text.removeprefix(b"-").isdigit():
        return False
    number = int(text)
    return INT_MIN <= number <= INT_MAX and b"%d" % number == text


@command("MEMORY", keys=KeyRange(2, 2))
def memory(space: Keyspace, subcommand: bytes, key: bytes | None = None, *words: bytes) -> int | None:
    """Estimate the bytes that a key takes.

    Syntax: `MEMORY USAGE key [SAMPLES count]`. Lacks all subcommands but USAGE.
    """
    if subcommand.upper() != b"USAGE":
        raise error(f"MEMORY {printable(subcommand)} is not supported; USAGE is")
    if key is None:
        raise wrong_arity("memory|usage")
    options = Options(words)
    while (name := options.next_name()) is not None:
        if name != b"SAMPLES" or integer(options.value()) < 0:  # SAMPLES is validated and then ignored.
            raise syntax_error()
    value = space.find(key)
    return None if value is None else estimate_bytes(key, value)


@command("TAG", write=True)
def tag(space: Keyspace, key: bytes, *tags: bytes) -> int:
    """Replace a key's tags, and return 1, or 0 if the key is missing. Syntax: `TAG key [tag...]`.

    A tag is a label for deleting keys together: `CACHE DROP TAG` deletes all keys that have it. Without any tags, this
    removes those that the key has. Only Tenfold has this command.
    """
    if space.find(key) is None:
        return 0
    space.set_tags(key, tags)
    return 1


@command("_DUMP")
def export_key(space: Keyspace, key: bytes) -> bytes | None:
    """Return a key's value and expiry time in the form in which nodes exchange them."""
    value = space.find(key)
    return None if value is None else msgpack.encode([space.expiry_ms(key), pack(value)])


@command("_RESTORE", write=True)
def import_key(space: Keyspace, key: bytes, exported: bytes) -> str:
    """Reverse _DUMP. An empty argument deletes the key."""
    if exported:
        expiry_ms, data = msgpack.decode(exported)
        space.put_modified(key, unpack(data), expiry_ms)
    else:
        delete.function(space, key)
    return OK
