"""Says which objects a call of the client reads and writes: keys, locks, messages, records, blobs and items.

A story uses that to find the requests that belong together, and the TTLs that ran out. Each service has one function.
It is asked when a call starts, with the result `PENDING`, and again with the result. In doubt, a call writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any
from zlib import crc32

from tenfold.chaos.selftest.history import Access

PENDING: Any = object()
SCHEMAS = "schema cache"
"""The calls of a table have the client's cache of schemas as a further argument of this name."""
ACCESSES_MAX = 100
NAME_CHARACTERS_MAX = 200
READING_COMMANDS = frozenset(
    "GET MGET EXISTS TTL PTTL TYPE STRLEN HGET HMGET HGETALL HEXISTS HLEN HKEYS HVALS LLEN LRANGE LINDEX SCARD "  # noqa: SIM905
    "SMEMBERS SISMEMBER ZCARD ZCOUNT ZRANGE ZRANGEBYSCORE ZREVRANGE ZRANK ZSCORE".split()
)

Arguments = Mapping[str, Any]


def find_accesses(name: str, arguments: Arguments, result: Any = PENDING) -> list[Access]:
    """Return the accesses of the call `name`, such as `kv.put`. Invalid arguments, which it will refuse, give none."""
    service, *_, method = name.split(".")
    try:
        accesses = list(SERVICES[service](method, arguments, result))
    except (AttributeError, LookupError, TypeError, ValueError, OverflowError):
        return []
    if rest := accesses[ACCESSES_MAX:]:
        accesses[ACCESSES_MAX:] = [Access(rest[0].space, "", any(access.writes for access in rest), is_prefix=True)]
    return accesses


def _text(name: object) -> str:
    data = name if isinstance(name, bytes) else str("" if name is None else name).encode(errors="backslashreplace")
    suffix = f"…{crc32(data):x}" if len(data) > NAME_CHARACTERS_MAX else ""
    return data[:NAME_CHARACTERS_MAX].decode(errors="backslashreplace") + suffix


def _elements(value: Any) -> list[Any]:
    """Return the elements of a collection, or else the value alone. An iterator must be left for the call itself."""
    return list(value) if type(value) in (list, tuple, set, frozenset) else [value]


def _ttl_s(arguments: Arguments) -> float:
    return float(arguments.get("ttl") or (arguments.get("ttl_ms") or 0) / 1000)


def _is_found(result: object) -> bool | None:
    return None if result is PENDING else result is not None


def _of_keys(method: str, arguments: Arguments, result: Any) -> Iterator[Access]:
    key = _text(arguments.get("key"))
    if method == "get":
        yield Access("key", key, found=_is_found(result))
    elif method == "get_many":
        yield from (Access("key", _text(key)) for key in _elements(arguments["keys"]) if isinstance(key, str | bytes))
    elif method in ("batch", "transaction"):
        yield from _of_entries(arguments, result)
    elif "prefix" in arguments:
        key = _text(getattr(result, "key", key))  # A watch's event names its key.
        yield Access("key", key or _text(arguments["prefix"]), is_prefix=not key)
    else:
        has_created = result is not PENDING and 0 in (arguments.get("if_version"), arguments.get("version"))
        found = False if has_created or result is False else None
        yield Access("key", key, True, ttl_s=_ttl_s(arguments), keeps_ttl=method == "increment", found=found)


def _of_entries(arguments: Arguments, result: Any) -> Iterator[Access]:
    """Yield the accesses of a batch or a transaction. A TTL counts only if its entry was certainly applied."""
    succeeded = getattr(result, "succeeded", None)
    branches = {None: ("then", "otherwise"), True: ("then",), False: ("otherwise",)}[succeeded]
    has_refusals = isinstance(result, list) and any(outcome.error for outcome in result)
    for parameter in ("compares", "entries", *branches):
        for entry in _elements(arguments.get(parameter, ())):
            writes = type(entry).__name__ not in ("Compare", "Get")
            key = _text(entry[0]) if isinstance(entry, tuple) else ""
            ttl_s = 0 if has_refusals else (getattr(entry, "ttl_ms", 0) or 0) / 1000
            yield Access("key", key, writes, is_prefix=not key, ttl_s=ttl_s)


def _of_locks(method: str, arguments: Arguments, result: Any) -> Iterator[Access]:
    if method == "confirm":
        yield from _of_entries(arguments, result)
    names = arguments["held"].names if "held" in arguments else arguments.get("names") or arguments["name"]
    writes = method not in ("check", "watch", "observe")
    yield from (Access("lock", _text(name), writes) for name in _elements(names) if isinstance(name, str | bytes))


def _of_queues(method: str, arguments: Arguments, result: Any) -> Iterator[Access]:
    def name(number: int, body: object) -> str:
        return f"{number} {_text(body)}"  # The number alone may repeat in another partition.

    visibility_s = float(arguments.get("visibility") or 0)
    if method == "create":
        yield Access("queue", _text(arguments["name"]), ttl_s=visibility_s)
    elif method == "send" and isinstance(result, int):
        yield Access(f"message of {_text(arguments['queue'])}", name(result, arguments["body"]), True)
    elif method in ("receive", "consume"):
        for message in _elements(result) if _is_found(result) else ():
            space, count = f"message of {message.queue}", message.delivery_count
            yield Access(space, name(message.id, message.body), True, ttl_s=visibility_s, delivery=count)
    elif "message" in arguments or "messages" in arguments:
        for message in _elements(arguments.get("message") or arguments["messages"]):
            yield Access(f"message of {message.queue}", name(message.id, message.body), True)
        if isinstance(puts := arguments.get("put"), Mapping):
            yield from (Access("key", _text(key), True) for key in puts)


def _of_streams(method: str, arguments: Arguments, result: Any) -> Iterator[Access]:
    topic = _text(arguments["topic"])
    if "aggregate" in arguments:
        yield Access(f"aggregate of {topic}", _text(arguments["aggregate"]), method == "append")
    elif method in ("records", "replay"):
        yield Access(f"record of {topic}", "", is_prefix=True)
    else:
        writes = method == "produce" or "group" in arguments  # A delivery moves the group's offset.
        for record in _elements(result):
            yield Access(f"record of {topic}", f"{record.partition}/{record.offset}", writes)


def _of_blobs(method: str, arguments: Arguments, result: Any) -> Iterator[Access]:
    space = f"blob of {_text(arguments['bucket'])}"
    if "key" not in arguments:
        yield Access(space, _text(arguments["prefix"]), is_prefix=True)
        return
    has_written_file = method == "exit" and "w" in arguments["mode"]
    writes = has_written_file or method in ("put", "delete", "update_metadata", "upload")
    yield Access(space, _text(arguments["key"]), writes)
    if method == "copy":
        yield Access(f"blob of {_text(arguments['to_bucket'])}", _text(arguments["to_key"]), True)


def _of_cache(method: str, arguments: Arguments, result: Any) -> Iterator[Access]:
    space, key = f"cache key of database {arguments['db']:d}", _text(arguments.get("key"))
    if method == "get":
        yield Access(space, key, found=_is_found(result))
    elif method == "get_many":
        names = _elements(arguments["keys"])
        yield from (Access(space, _text(name)) for name in names if isinstance(name, str | bytes))
    elif method == "run":
        [words] = [value for value in arguments.values() if isinstance(value, tuple)]
        yield from _of_command(space, [_text(word) for word in words], result)
    elif key:  # The result of `load` does not tell whether it has set its TTL.
        yield Access(space, key, True, ttl_s=_ttl_s(arguments) if method == "put" else 0)
    else:
        yield Access(space, _text(arguments.get("prefix")), True, is_prefix=True)


def _of_command(space: str, words: list[str], result: Any) -> Iterator[Access]:
    """Yield the accesses of a Redis command. Any word of a command that is not known here may be a key."""
    command, options = words[0].upper(), [word.upper() for word in words[3:]]
    if command in READING_COMMANDS:
        yield Access(space, words[1], found=_is_found(result) if command == "GET" else None)
    elif command == "SET" and "GET" not in options:
        units = {"EX": 1, "PX": 1000}
        ttl_s = sum(float(options[options.index(unit) + 1]) / units[unit] for unit in units if unit in options)
        found = result is None if "NX" in options and result is not PENDING else None
        yield Access(space, words[1], result is not None, ttl_s=ttl_s, found=found)
    elif command in ("SETEX", "PSETEX", "EXPIRE", "PEXPIRE"):
        yield Access(space, words[1], result != 0, ttl_s=float(words[2]) / (1000 if command[0] == "P" else 1))
    elif command in ("INCR", "INCRBY", "DECR", "DECRBY", "HSET", "HINCRBY", "SADD", "ZADD", "LPUSH", "RPUSH"):
        yield Access(space, words[1], True, keeps_ttl=True)
    elif command.startswith("FLUSH"):
        yield Access(space, "", True, is_prefix=True)
    else:
        keys = words[3 : 3 + int(words[2])] if command.startswith("EVAL") else words[1:]
        yield from (Access(space, key, True) for key in keys)


def _of_items(method: str, arguments: Arguments, result: Any) -> Iterator[Access]:
    """An item is named by its keys. The whole table stands in for it while the client does not know the schema."""
    table = _text(arguments["name"])
    space, writes = f"item of {table}", method in ("put", "update", "delete", "batch")
    # `peek` might start a refresh, which would change what a seed does.
    _, schema = arguments[SCHEMAS].entries.get(table, (0, None)) if SCHEMAS in arguments else (0, None)
    if method in ("get", "update", "delete") and "key" in arguments:
        yield Access(space, _name_item(arguments["key"]), writes)
    elif method == "put" and schema:
        yield Access(space, _name_item(arguments["item"][key] for key in schema.keys), writes)
    elif method == "query" and not arguments["index"]:
        yield Access(space, _name_item([arguments["partition"]]), is_prefix=True)
    else:
        yield Access(space, "", writes, is_prefix=True)


def _name_item(keys: Iterable[object]) -> str:
    """Each key ends with a slash, so that a partition is a prefix of only its own items."""
    return "".join(f"{_text(key)}/" for key in keys)


def _of_transaction(method: str, arguments: Arguments, result: Any) -> Iterator[Access]:
    service = _of_items if "name" in arguments else _of_keys if "key" in arguments else _of_queues
    return service(method, arguments, result)


SERVICES: dict[str, Callable[[str, Arguments, Any], Iterator[Access]]] = {
    "kv": _of_keys,
    "lock": _of_locks,
    "queue": _of_queues,
    "stream": _of_streams,
    "blob": _of_blobs,
    "cache": _of_cache,
    "items": _of_items,
    "transaction": _of_transaction,
}
