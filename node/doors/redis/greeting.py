"""Commands with which clients begin, and ask what this is."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from tenfold.client.cache import DATABASES
from tenfold.cluster.doors import USER
from tenfold.node.doors.redis.command import Row, count_of, integer, one_of, options, refuse, syntax
from tenfold.node.doors.redis.reply import DONE, encode
from tenfold.node.doors.redis.routing import TABLE
from tenfold.node.doors.redis.space import Refused

if TYPE_CHECKING:
    from tenfold.node.doors.redis.connection import Connection

VERSION = "7.4.0"
"""Of the Redis whose answers these are; clients choose by it."""
ABSENT = frozenset(
    b"""ACL ASKING BGREWRITEAOF BGSAVE BITFIELD BITFIELD_RO CLUSTER DEBUG EVALSHA_RO EVAL_RO FAILOVER FCALL FCALL_RO FUNCTION
    GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GEOSEARCHSTORE HEXPIRE
    HEXPIREAT HEXPIRETIME HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL HTTL LASTSAVE LATENCY LCS LOLWUT MIGRATE MODULE MONITOR
    MOVE PSYNC PUBSUB READONLY READWRITE REPLCONF REPLICAOF RESET ROLE SAVE SHUTDOWN SLAVEOF SLOWLOG SPUBLISH SSUBSCRIBE SUBSTR
    SUNSUBSCRIBE SWAPDB SYNC WAITAOF XACK XAUTOCLAIM XCLAIM XGROUP XINFO XPENDING XREADGROUP XSETID""".split()
)
"""What Redis has, and this door has not."""


def HELLO(c: Connection, version: bytes = b"", *words: bytes) -> bytes:
    if version not in (b"", b"2", b"3"):
        raise Refused("NOPROTO unsupported protocol version")
    rest = list(words)
    while rest:
        word = rest.pop(0).upper()
        if word == b"AUTH" and len(rest) >= 2:
            c.prove(rest.pop(0), rest.pop(0))
        elif word == b"SETNAME" and rest:
            c.name = rest.pop(0)
        else:
            raise syntax()
    if not c.known:
        raise Refused("NOAUTH HELLO must be called with the client already authenticated, or with AUTH <user> <secret>")
    if version:
        c.context = c.context._replace(proto=int(version))
    about = {
        b"server": b"redis",
        b"version": VERSION.encode(),
        b"proto": c.context.proto,
        b"id": c.number,
        b"mode": b"standalone",
        b"role": b"master",
        b"modules": [],
    }
    return encode(about, c.context.proto)


def AUTH(c: Connection, first: bytes, *second: bytes) -> bytes:
    if len(second) > 1:
        raise syntax()
    c.prove(*((first, second[0]) if second else (USER.encode(), first)))
    return DONE


def SELECT(c: Connection, db: bytes) -> bytes:
    if not 0 <= integer(db) < DATABASES:
        raise refuse("DB index is out of range")
    c.context = c.context._replace(db=integer(db))
    return DONE


def PING(c: Connection, text: bytes | None = None) -> bytes:
    if c.heard.of(c) and c.context.proto == 2:
        return encode([b"pong", text or b""], 2)
    return b"+PONG\r\n" if text is None else encode(text, 2)


def ECHO(c: Connection, text: bytes) -> bytes:
    return encode(text, 2)


def QUIT(c: Connection) -> bytes:
    asyncio.get_running_loop().call_soon(c.transport.close)
    return DONE


def TIME(c: Connection) -> bytes:
    return encode([b"%d" % each for each in divmod(time.time_ns() // 1000, 1_000_000)], 2)


def WAIT(c: Connection, replicas: bytes, timeout: bytes) -> bytes:
    """How many nodes have what was written beside the one that leads: who writes to a bound database is answered when it is enough."""
    integer(replicas), count_of(timeout)
    shard = c.door.map.shard(1)
    return encode(len(shard.replicas) // 2 if shard and c.door.settings[c.context.db].write == "through" else 0, 2)


def CLIENT(c: Connection, what: bytes, *words: bytes) -> bytes:
    """Lacks CACHING, PAUSE, REPLY, TRACKING and UNBLOCK; LIST and KILL know the clients of this node alone."""
    what, flags = what.upper(), {word.upper() for word in words}
    if what == b"SETNAME" and len(words) == 1:
        c.name = words[0]
        return DONE
    if what in (b"ID", b"GETNAME") and not words:
        return encode(c.number if what == b"ID" else c.name or None, c.context.proto)
    if what == b"INFO" and not words:
        return encode(described(c), 2)
    if what == b"LIST" and (not words or (len(words) == 2 and flags > {b"TYPE"})):
        return encode(b"".join(described(each) for each in c.everybody), 2)
    if what == b"KILL" and words:
        return killed(c, words)
    if (what == b"SETINFO" and len(words) == 2) or (
        what in (b"NO-EVICT", b"NO-TOUCH") and flags in ({b"ON"}, {b"OFF"})
    ):
        return DONE
    raise refuse("unknown subcommand or wrong number of arguments for 'client' command")


def described(c: Connection) -> bytes:
    return b"id=%d addr=%b name=%b db=%d resp=%d\n" % (c.number, address(c), c.name, c.context.db, c.context.proto)


def killed(c: Connection, words: tuple[bytes, ...]) -> bytes:
    """One by its address; or by ID and ADDR, which tells how many, and leaves the caller out."""
    found = options(words, ID=1, ADDR=1, SKIPME=1) if len(words) > 1 else {"ADDR": words[0], "SKIPME": b"no"}
    alone = one_of(found.get("SKIPME", b"YES"), b"YES", b"NO") == b"NO"
    chosen = [
        each
        for each in c.everybody
        if found.get("ADDR", address(each)) == address(each)
        and found.get("ID", b"%d" % each.number) == b"%d" % each.number
        and (alone or each is not c)
    ]
    for each in chosen:
        asyncio.get_running_loop().call_soon(each.transport.close)
    if len(words) > 1:
        return encode(len(chosen), 2)
    if not chosen:
        raise refuse("No such client")
    return DONE


def address(c: Connection) -> bytes:
    host, port = c.transport.get_extra_info("peername")[:2]
    return f"{host}:{port}".encode()


def CONFIG(c: Connection, what: bytes, *globs: bytes) -> bytes:
    """Lacks all but GET."""
    if what.upper() != b"GET":
        raise refuse("CONFIG knows GET alone; `tenfold cache set` changes room and policy")
    told = {
        b"save": b"",
        b"appendonly": b"no",
        b"databases": b"%d" % DATABASES,
        b"maxmemory": b"%d" % c.door.memory.room,
        b"maxmemory-policy": policy(c).encode(),
    }
    return encode(
        {name: told[name] for name in told if any(fnmatchcase(name, glob) for glob in globs)}, c.context.proto
    )


def policy(c: Connection) -> str:
    return f"allkeys-{c.door.settings[c.context.db].policy}"


def INFO(c: Connection, *names: bytes) -> bytes:
    """Of this node alone: its memory holds the keys of the shards it leads."""
    memory, pools = c.door.memory, c.door.memory.pools.values()
    sections: dict[str, dict[str, str | int]] = {
        "Server": {"redis_version": VERSION, "redis_mode": "standalone", "tcp_port": c.door.doors.ports["redis"]},
        "Clients": {"connected_clients": len(c.everybody)},
        "Memory": {"used_memory": memory.held, "maxmemory": memory.room, "maxmemory_policy": policy(c)},
        "Persistence": {"loading": 0},
        "Stats": {
            "keyspace_hits": sum(each.hits for each in pools),
            "keyspace_misses": sum(each.misses for each in pools),
            "evicted_keys": sum(each.lost["room"] for each in pools),
            "expired_keys": sum(each.lost["ttl"] for each in pools),
        },
        "Replication": {"role": "master", "connected_slaves": 0},
    }
    wanted = {each.lower() for each in names} - {b"all", b"default", b"everything"}
    lines = []
    for section, rows in sections.items():
        if not wanted or section.lower().encode() in wanted:
            lines += [f"# {section}", *(f"{name}:{value}" for name, value in rows.items()), ""]
    return encode("\r\n".join(lines).encode(), 2)


def COMMAND(c: Connection, what: bytes = b"", *names: bytes) -> bytes:
    """Lacks GETKEYS and LIST with filters."""
    public, what = {name: row for name, row in TABLE.items() if name[:1] != b"_"}, what.upper()
    rows = [public[name.upper()] for name in names or public if name.upper() in public]
    if what == b"COUNT":
        return encode(len(public) + len(c.special), 2)
    if what == b"LIST" and not names:
        return encode([name.lower() for name in (*public, *c.special)], 2)
    if what == b"SUPPORT":
        docs = {name: row.doc for name, row in public.items()}
        return encode(support(docs | {name: each.__doc__ or "" for name, each in c.special.items()}), 2)
    if what == b"DOCS":
        told = {row.name.lower().encode(): {b"summary": row.doc.encode(), b"group": row.group.encode()} for row in rows}
        return encode(told, c.context.proto)
    if what not in (b"", b"INFO"):
        raise refuse("unknown subcommand for 'command' command")
    return encode([described_row(row) for row in rows], 2)


def described_row(row: Row) -> list[Any]:
    many, kind = -row.low if row.high > row.low else row.low, ["write" if row.write else "readonly"]
    return [row.name.lower().encode(), many, kind, row.first, row.last, row.step]


def support(docs: Mapping[bytes, str]) -> list[list[bytes]]:
    """Every command of Redis: its name; yes, partly or no; and what it lacks."""
    rows = []
    for name in sorted({*docs, *ABSENT}):
        _, _, lacking = docs.get(name, "").partition("Lacks ")
        state = b"no" if name not in docs else b"partly" if lacking else b"yes"
        rows.append([name, state, " ".join(lacking.split()).encode()])
    return rows
