"""Validates the commands in a native client's batch, and says which Redis command each stands for."""

from types import MappingProxyType

from tenfold.client.cache import commands
from tenfold.client.cache.commands import BATCH_COMMANDS_MAX
from tenfold.client.cache.settings import DATABASES
from tenfold.cluster.errors import SHOWN_CHARS_MAX, invalid
from tenfold.cluster.types import META_SHARD
from tenfold.node.engines.cache.resp import NULL_REPLY, OK_REPLY, RESP2, decode, split_array
from tenfold.proto.gen.cache_pb2 import CacheRequest
from tenfold.proto.gen.node_pb2 import COMMAND, SubRequest

OPERATIONS = MappingProxyType(
    {commands.GET: "GET", commands.READ: "GET", commands.SET: "SET", commands.STORE: "SET", commands.DELETE: "DEL"}
)
"""The names under which fault rules, traces and metrics see the commands. They do not see the others."""


def parse_commands(sub: SubRequest, request: CacheRequest) -> list[list[bytes]]:
    """Return the commands of a BATCH or a SINGLE. Raises InvalidArgument unless all suit the sub-request's mode."""
    words = request.words[:]
    lengths = request.lengths[:]
    writes = sub.mode == COMMAND
    if sub.shard == META_SHARD:
        raise invalid("shard", "the metadata shard has no keys of the cache")
    if writes and not (sub.session and sub.sequence):
        raise invalid("session", "a write needs a session and a sequence number")
    if len(lengths) > BATCH_COMMANDS_MAX or (request.kind == CacheRequest.SINGLE and len(lengths) != 1):
        raise invalid("lengths", f"{len(lengths)} commands; a batch has at most {BATCH_COMMANDS_MAX}, and SINGLE one")
    if sum(lengths) != len(words):
        raise invalid("lengths", f"they add up to {sum(lengths)}, but there are {len(words)} words")
    is_valid = _is_write if writes else _is_read
    parsed = []
    start = 0
    for length in lengths:
        args = words[start : start + length]
        if not is_valid(args):
            name = b"".join(args[:1])[:SHOWN_CHARS_MAX]
            raise invalid("words", f"{name!r} with {length} words is not a {'write' if writes else 'read'} of a batch")
        parsed.append(args)
        start += length
    return parsed


def keys_of_gets(sub: SubRequest, request: CacheRequest) -> list[bytes]:
    """Return the keys of a valid batch that has only GETs, or none for any other."""
    words = request.words[:]
    keys = words[1::2]
    has_only_gets = words[::2] == [commands.GET] * len(keys) and request.lengths[:] == [2] * len(keys)
    is_valid = sub.shard != META_SHARD and request.db < DATABASES and len(keys) <= BATCH_COMMANDS_MAX
    return keys if has_only_gets and is_valid else []


def _is_read(args: list[bytes]) -> bool:
    match args:
        case [commands.GET, _] | [commands.READ, _, *_] | [commands.RENEW | commands.RELEASE, _, _]:
            return True
        case [commands.LEASE, _, _, _, *_]:
            return True
    return False


def _is_write(args: list[bytes]) -> bool:
    match args:
        case [commands.SET, _, _] | [commands.SET, _, _, b"PX", _] | [commands.DELETE, _]:
            return True
        case [commands.STORE, _, _, _, _, *_] | [commands.INVALIDATE, b"PREFIX" | b"TAG", _]:
            return True
    return False


def as_redis_command(args: list[bytes]) -> list[bytes]:
    """Return the Redis command with the same effect, or for a lease the one whose right it needs."""
    match args:
        case [commands.READ, key, *_]:
            return [b"GET", key]
        case [commands.DELETE, key]:
            return [b"DEL", key]
        case [commands.STORE, key, _, value, ttl_ms, *_]:
            return [b"SET", key, value] if ttl_ms == b"0" else [b"SET", key, value, b"PX", ttl_ms]
        case [commands.LEASE | commands.RENEW | commands.RELEASE, key, *_]:
            return [b"SET", key, b""]
        case [commands.INVALIDATE, *selection]:
            return [b"CACHE", b"DROP", *selection]
    return args


def as_redis_reply(args: list[bytes], reply: bytes) -> bytes:
    """Return what the result of `as_redis_command` would have replied."""
    if reply.startswith(b"-"):
        return reply
    if args[0] == commands.READ:
        return split_array(reply)[0]
    if args[0] == commands.STORE:
        return OK_REPLY if decode(reply) else NULL_REPLY[RESP2]
    return reply
