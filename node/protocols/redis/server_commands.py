"""Redis commands about the connection and the server: HELLO, AUTH, SELECT, INFO, CONFIG, COMMAND and the like.

The setting `write` is a database's persistence mode: "none" (memory only), "durable" (every write is committed to a
Raft log), or write-"through", write-"around" or write-"back" to the cluster's key-value store. `PUBLIC` has the data
commands, which the cache engine executes, and `connection.commands` those that need the connection, like the ones here.
"""

import asyncio
from collections.abc import Coroutine, Mapping
from contextlib import suppress

from tenfold.client.cache import DATABASES
from tenfold.cluster.protocols import USER
from tenfold.node.engines.cache.commands.arguments import Options, integer
from tenfold.node.engines.cache.commands.glob import compile_glob
from tenfold.node.engines.cache.commands.spec import Command, KeyRange
from tenfold.node.engines.cache.commands.table import PUBLIC
from tenfold.node.engines.cache.errors import (
    RedisError,
    error,
    printable,
    syntax_error,
    unknown_subcommand,
    wrong_arity,
)
from tenfold.node.engines.cache.memory.events import normalize_flags
from tenfold.node.engines.cache.resp import OK_REPLY, RESP2, RESP3, encode
from tenfold.node.engines.cache.transactions.atomic import server_time
from tenfold.node.protocols.redis.client_commands import set_name
from tenfold.node.protocols.redis.connection import Connection
from tenfold.node.protocols.redis.info import (
    VERSION,
    acknowledges_on_disk,
    command_statistics,
    eviction_policy,
    node_sections,
)
from tenfold.node.protocols.redis.keyspace_commands import count_keys

KEYSPACE_WAIT_S = 2.0
"""INFO leaves out the Keyspace section if counting takes longer, unless the client has named that section."""
NOTIFY_SETTING = b"notify-keyspace-events"
UNSUPPORTED = frozenset(
    b"""ACL ASKING BGREWRITEAOF BGSAVE CLUSTER DEBUG FAILOVER LASTSAVE LATENCY LOLWUT MIGRATE MODULE MOVE
    PSYNC READONLY READWRITE REPLCONF REPLICAOF SAVE SHUTDOWN SLAVEOF SLOWLOG SWAPDB SYNC WAITAOF""".split()
)
"""The commands of Redis that Tenfold lacks. Only COMMAND SUPPORT uses this list; they fail as unknown commands."""


def HELLO(connection: Connection, version: bytes | None = None, *words: bytes) -> bytes:
    """Choose the RESP version and describe the server. Syntax: `HELLO [2|3 [AUTH user secret] [SETNAME name]]`."""
    proto = connection.context.proto
    if version is not None:
        proto = integer(version, "Protocol version is not an integer or out of range")
    if proto not in (RESP2, RESP3):
        raise RedisError("NOPROTO unsupported protocol version")
    options = Options(words)
    credentials = None
    name = None
    while (option := options.next_name()) is not None:
        if option == b"AUTH" and options.remaining >= 2:
            credentials = options.value(), options.value()
        elif option == b"SETNAME" and options.remaining:
            name = options.value()
        else:
            raise error(f"Syntax error in HELLO option '{printable(option)}'")
    if credentials is not None:
        connection.authenticate(*credentials)
    if not connection.authenticated:
        raise RedisError(
            "NOAUTH HELLO must be called with the client already authenticated, or with AUTH <user> <secret>"
        )
    if name is not None:
        set_name(connection, name)
    connection.context = connection.context._replace(proto=proto)
    server_info = {
        b"server": b"redis",
        b"version": VERSION.encode(),
        b"proto": proto,
        b"id": connection.id,
        b"mode": b"standalone",
        b"role": b"master",
        b"modules": [],
    }
    return encode(server_info, proto)


def AUTH(connection: Connection, first: bytes, *more: bytes) -> bytes:
    """Log in with the cluster's secret or with a named credential. Syntax: `AUTH [user] secret`."""
    if len(more) > 1:
        raise syntax_error()
    user, secret = (first, more[0]) if more else (USER.encode(), first)
    connection.authenticate(user, secret)
    return OK_REPLY


def SELECT(connection: Connection, db: bytes) -> bytes:
    """Choose the database for the following commands. Syntax: `SELECT number`."""
    if not 0 <= integer(db) < DATABASES:
        raise error("DB index is out of range")
    connection.context = connection.context._replace(db=integer(db))
    return OK_REPLY


def PING(connection: Connection, *words: bytes) -> bytes:
    """Reply with PONG, or with the message. Syntax: `PING [message]`."""
    if len(words) > 1:
        raise wrong_arity("PING")
    if connection.channels.subscriptions_of(connection) and connection.context.proto == RESP2:
        # A subscribed RESP2 client expects every reply to be an array, like a message.
        return encode([b"pong", b"".join(words)], RESP2)
    return encode(words[0] if words else "PONG", RESP2)


def ECHO(connection: Connection, message: bytes) -> bytes:
    """Reply with the message. Syntax: `ECHO message`."""
    return encode(message, RESP2)


def QUIT(connection: Connection, *ignored: bytes) -> bytes:
    """Close the connection once all earlier commands are answered. Syntax: `QUIT`."""
    connection.close_after_reply()
    return OK_REPLY


def RESET(connection: Connection) -> bytes:
    """Return the connection to the state of a new one, which includes logging out. Syntax: `RESET`."""
    connection.reset()
    return encode("RESET", RESP2)


def ROLE(connection: Connection) -> bytes:
    """Describe the server as a primary without replicas, which is how every node behaves. Syntax: `ROLE`."""
    return encode([b"master", 0, []], RESP2)


def TIME(connection: Connection) -> bytes:
    """Return the Unix time by which keys expire, as seconds and microseconds. Syntax: `TIME`."""
    return encode(server_time(connection.engine.env.steady_clock), RESP2)


async def WAIT(connection: Connection, replicas: bytes, timeout: bytes) -> bytes:
    """Return the number of replicas that surely have the connection's writes. Syntax: `WAIT replicas timeout`.

    It returns once the earlier commands are answered. Waiting longer would not raise the number. The number
    describes only the selected database, and is 0 if that replies before a write is committed. It says nothing about
    writes to a database that was selected earlier, so send WAIT before SELECT.
    """
    integer(replicas)  # Raises an error unless it is an integer. The value is not used.
    if integer(timeout, "timeout is not an integer or out of range") < 0:
        raise error("timeout is negative")
    await connection.wait_for_earlier_replies()
    shard = connection.engine.env.map.shard(1)  # The replica count of the first data shard is used for all shards.
    if not shard or not acknowledges_on_disk(connection):
        return encode(0, RESP2)
    # A committed write is on a majority of the replicas: the leader and this many followers.
    followers_in_quorum = len(shard.replicas) // 2
    return encode(followers_in_quorum, RESP2)


def CONFIG(connection: Connection, subcommand: bytes, *words: bytes) -> bytes | Coroutine[None, None, bytes]:
    """Return settings under the names that Redis gives them, or enable keyspace notifications.

    Syntax: `CONFIG GET pattern...` or `CONFIG SET notify-keyspace-events flags`. GET describes the selected database.
    Lacks all other subcommands, a change of any other setting, and the flags `m` and `n`.
    """
    if subcommand.upper() == b"SET" and len(words) == 2 and words[0].lower() == NOTIFY_SETTING:
        return _set_event_flags(connection, normalize_flags(printable(words[1])))
    if subcommand.upper() == b"SET" and _sets_current_values(connection, words):
        return OK_REPLY
    if subcommand.upper() != b"GET":
        raise error(
            f"CONFIG {printable(subcommand)} is not supported, except for SET of {NOTIFY_SETTING.decode()} alone; "
            "`tenfold cache configure` changes a database"
        )
    if not words:
        raise wrong_arity("config|get")
    parameters = _config_parameters(connection)
    patterns = [compile_glob(glob.lower()) for glob in words]
    matching = {name: value for name, value in parameters.items() if any(pattern.match(name) for pattern in patterns)}
    return encode(matching, connection.context.proto)


def _sets_current_values(connection: Connection, words: tuple[bytes, ...]) -> bool:
    """Return whether the arguments of CONFIG SET only give settings the values that they have."""
    current = _config_parameters(connection)
    if not words or len(words) % 2:
        return False
    pairs = zip(words[::2], words[1::2], strict=True)
    return all(current.get(name.lower()) == value for name, value in pairs)


def _config_parameters(connection: Connection) -> dict[bytes, bytes]:
    """Return all settings that CONFIG GET reports for the selected database, by their names in Redis."""
    on_disk = acknowledges_on_disk(connection)
    return {
        b"save": b"",
        b"appendonly": b"yes" if on_disk else b"no",
        b"appendfsync": b"always" if on_disk else b"no",
        b"cluster-enabled": b"no",
        b"databases": b"%d" % DATABASES,
        b"maxmemory": b"%d" % connection.engine.env.memory.limit_bytes,
        b"maxmemory-policy": eviction_policy(connection).encode(),
        NOTIFY_SETTING: connection.engine.env.memory.notifier.flags.encode(),
    }


async def _set_event_flags(connection: Connection, flags: str) -> bytes:
    """Store the flags of keyspace notifications, and return the reply to CONFIG SET."""
    await connection.scripts.config.set_event_flags(flags)
    return OK_REPLY


async def _keyspace_section(connection: Connection) -> dict[str, str]:
    """Return the lines of INFO that count the keys of each database that has any."""
    counts = sorted((await count_keys(connection)).items())
    return {f"db{db}": f"keys={keys},expires={expiring},avg_ttl=0" for db, (keys, expiring) in counts if keys}


async def INFO(connection: Connection, *names: bytes) -> bytes:
    """Return statistics as text.

    Syntax: `INFO [section...]`. Only the Keyspace section covers the cluster; the others describe the connection's
    node. Lacks Errorstats, Latencystats, and the fields on Redis's internals, such as its allocator.
    """
    sections = node_sections(connection)
    requested = {printable(name).capitalize() for name in names}
    if requested & {"Commandstats", "All", "Everything"}:
        sections["Commandstats"] = command_statistics(connection)
    wants_all = not requested or bool(requested & {"All", "Default", "Everything"})
    if "Keyspace" in requested:
        sections["Keyspace"] = await _keyspace_section(connection)
    elif wants_all:
        # Clients send a plain INFO before they use a connection, so it must not depend on every shard.
        with suppress(TimeoutError, RedisError, ConnectionError):
            async with asyncio.timeout(KEYSPACE_WAIT_S):
                sections["Keyspace"] = await _keyspace_section(connection)
    lines = []
    for section, fields in sections.items():
        if wants_all or section.capitalize() in requested:
            lines += [f"# {section}", *(f"{name}:{value}" for name, value in fields.items()), ""]
    return encode("\r\n".join(lines).encode(), RESP2)


def COMMAND(connection: Connection, subcommand: bytes | None = None, *words: bytes) -> bytes:
    """Describe the commands that this server has.

    Syntax: `COMMAND [COUNT|LIST|INFO|DOCS|GETKEYS|SUPPORT] [argument...]`. SUPPORT exists only in Tenfold, and lists
    how far each command of Redis is supported. Lacks GETKEYSANDFLAGS, and LIST with a filter.
    """
    commands = {**PUBLIC, **connection.commands}
    names = [word.upper() for word in words] or list(commands)
    match [b"INFO" if subcommand is None else subcommand.upper(), *words]:
        case [b"COUNT"]:
            return encode(len(commands), RESP2)
        case [b"LIST"]:
            return encode([name.lower() for name in commands], RESP2)
        case [b"SUPPORT"]:
            return encode(support_table(commands), RESP2)
        case [b"INFO", *_]:
            described = [_describe(commands[name]) if name in commands else None for name in names]
            return encode(described, connection.context.proto)
        case [b"DOCS", *_]:
            docs = {
                name.lower(): {b"summary": commands[name].doc.encode(), b"group": commands[name].group.encode()}
                for name in names
                if name in commands
            }
            return encode(docs, connection.context.proto)
        case [b"GETKEYS", name, *_] if name.upper() in PUBLIC:
            PUBLIC[name.upper()].check_arity(list(words))
            return encode(PUBLIC[name.upper()].keys(list(words)), RESP2)
        case [b"LIST", option, *_] if option.upper() == b"FILTERBY":
            raise error("COMMAND LIST FILTERBY is not supported")
    raise unknown_subcommand("command", subcommand or b"")


def _describe(command: Command) -> list[object]:
    """Return a command's entry in COMMAND INFO: its name, arity, flags and key positions.

    The positions are those of the first key and the last key, and the step between keys. If the keys are not at fixed
    positions, all three are 0 and the command has the flag `movablekeys`.
    """
    # A negative arity is Redis's notation for a minimum.
    arity = command.min_args if command.min_args == command.max_args else -command.min_args
    flags = []
    if command.write:
        flags.append("write")
    elif command.name.encode() in PUBLIC:
        flags.append("readonly")
    keys = command.keys
    if isinstance(keys, KeyRange):
        return [command.name.lower().encode(), arity, flags, keys.first, keys.last, keys.step]
    return [command.name.lower().encode(), arity, [*flags, "movablekeys"], 0, 0, 0]


def support_table(commands: Mapping[bytes, Command]) -> list[list[bytes]]:
    """Return the rows of COMMAND SUPPORT, one for each command in `commands` or in UNSUPPORTED.

    A row has the command's name, whether it is supported (yes, partly or no), and what it lacks. A command is partly
    supported if its docstring has the word "Lacks", and the text after that word is the third column.
    """
    rows = []
    for name in sorted({*commands, *UNSUPPORTED}):
        if name not in commands:
            rows.append([name, b"no", b""])
            continue
        _, _, lacking = commands[name].doc.partition("Lacks ")
        rows.append([name, b"partly" if lacking else b"yes", lacking.encode()])
    return rows
