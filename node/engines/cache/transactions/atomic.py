"""Checks and runs the Redis commands inside a MULTI transaction or a Lua script.

This module runs scripts and the commands that use no key. It passes all other commands to a `ScriptHost`, which hides
whether the database is stored in one shard or spread over all of them.

`args` is a whole command, including its name, and `words` are only arguments. A *reply* is already encoded in RESP.
`proto` is the RESP version of a reply. Errors, integers and strings are the same in both versions, and use RESP2.
"""

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple, Protocol

from tenfold.cluster.ports import PreciseClock
from tenfold.node.engines.cache.commands.arguments import integer
from tenfold.node.engines.cache.commands.spec import UNLIMITED
from tenfold.node.engines.cache.commands.table import PUBLIC
from tenfold.node.engines.cache.errors import RedisError, error, printable, wrong_arity
from tenfold.node.engines.cache.resp import OK_REPLY, RESP2, encode
from tenfold.node.engines.cache.scripting.functions import FUNCTION_CALLS
from tenfold.node.engines.cache.scripting.runner import Call, ScriptAborted, ScriptRunner, parse_shebang

SCRIPTS = frozenset((b"EVAL", b"EVAL_RO", b"EVALSHA", b"EVALSHA_RO")) | FUNCTION_CALLS
KEYLESS = frozenset((b"PING", b"ECHO", b"TIME", b"PUBLISH", b"UNWATCH"))
"""These use no key, so `run` executes them without the database."""
WHOLE_DATABASE = frozenset((b"KEYS", b"SCAN", b"DBSIZE", b"RANDOMKEY", b"FLUSHDB"))
"""These are atomic only where one shard holds the whole database."""
DIGEST_CHARACTERS = 40
"""The length of a SHA-1 digest in hexadecimal. Redis checks it before the other arguments of EVALSHA."""

ARITY: Mapping[bytes, tuple[int, int]] = MappingProxyType(
    {
        **dict.fromkeys(SCRIPTS, (3, UNLIMITED)),
        b"PING": (1, UNLIMITED),
        b"ECHO": (2, 2),
        b"TIME": (1, 1),
        b"PUBLISH": (3, 3),
        b"UNWATCH": (1, 1),
        b"KEYS": (2, 2),
        b"SCAN": (2, UNLIMITED),
        b"DBSIZE": (1, 1),
        b"RANDOMKEY": (1, 1),
        b"FLUSHDB": (1, UNLIMITED),
    }
    | {name: (command.min_args, command.max_args) for name, command in PUBLIC.items()}
)
"""The minimum and maximum length of `args` for every command that is allowed in a transaction or a script."""


class ScriptHost(Protocol):
    """A database that keeps other clients away from the keys while a transaction or a script runs."""

    steady_clock: PreciseClock

    async def call(self, args: list[bytes], proto: int) -> bytes:
        """Run a command on keys or on the whole database, and return its encoded reply."""

    async def publish(self, channel: bytes, message: bytes) -> int:
        """Publish a message and return the number of its receivers."""


class Script(NamedTuple):
    """The parsed arguments of EVAL."""

    source: bytes
    keys: Sequence[bytes]
    argv: Sequence[bytes]


def has_valid_arity(name: bytes, args: list[bytes]) -> bool:
    """Return whether a command has an allowed number of arguments. `name` is in upper case and must be in ARITY."""
    min_args, max_args = ARITY[name]
    return min_args <= len(args) <= max_args


def parse_script(args: list[bytes]) -> Script:
    """Parse `EVAL source numkeys key... arg...`. Raises RedisError if `numkeys` is invalid."""
    count = integer(args[2])
    words = args[3:]
    if count > len(words):
        raise error("Number of keys can't be greater than number of args")
    if count < 0:
        raise error("Number of keys can't be negative")
    return Script(args[1], words[:count], words[count:])


def server_time(clock: PreciseClock) -> list[bytes]:
    """Return the reply of TIME: the Unix time in seconds, and the microseconds within that second."""
    now_us = clock.wall_ns() // 1000
    seconds, microseconds = divmod(now_us, 1_000_000)
    return [b"%d" % seconds, b"%d" % microseconds]


async def run(host: ScriptHost, runner: ScriptRunner, args: list[bytes], proto: int) -> bytes:
    """Run one command whose arity was checked, and return its encoded reply, which may be an error.

    Raises ScriptAborted if a script exceeds a limit. Its earlier commands have taken effect by then.
    """
    name = args[0].upper()
    if name not in SCRIPTS and name not in KEYLESS:
        return await host.call(args, proto)
    try:
        if name in SCRIPTS:
            return await _run_script(host, runner, args, proto)
        return await _run_keyless(host, name, args[1:])
    except ScriptAborted:
        raise
    except RedisError as failure:
        return encode(failure, proto)


async def _run_keyless(host: ScriptHost, name: bytes, words: list[bytes]) -> bytes:
    """Run one of the KEYLESS commands."""
    if name == b"PUBLISH":
        return encode(await host.publish(*words), RESP2)
    if name == b"TIME":
        return encode(server_time(host.steady_clock), RESP2)
    if name == b"UNWATCH":
        return OK_REPLY
    # PING and ECHO remain. Both return their argument, which is optional for PING.
    if len(words) > 1:
        raise wrong_arity("PING")
    return encode(words[0] if words else "PONG", RESP2)


async def _run_script(host: ScriptHost, runner: ScriptRunner, args: list[bytes], proto: int) -> bytes:
    """Run EVAL or a variant, and return its reply. Raises RedisError if the script is unknown or its call is invalid.

    An EVALSHA of a known script has been turned into an EVAL before it gets here, so any EVALSHA fails. Its arguments
    are still checked, in the same order as Redis checks them. An FCALL of a known function has become an EVAL too, so
    any FCALL fails at once.
    """
    name = args[0].upper()
    if name in FUNCTION_CALLS:
        raise error("Function not found")
    if name.startswith(b"EVALSHA") and len(args[1]) != DIGEST_CHARACTERS:
        raise _no_script()
    script = parse_script(args)
    if name.startswith(b"EVALSHA"):
        raise _no_script()
    read_only = name == b"EVAL_RO" or _declares_no_writes(script.source)

    async def call(command: Call) -> bytes:
        """Run a command that the script has issued with `redis.call` or `redis.pcall`."""
        refusal = _refusal_in_script(command.args, read_only=read_only)
        return encode(refusal, RESP2) if refusal else await run(host, runner, command.args, command.proto)

    return await runner.run(script.source, script.keys, script.argv, proto, call)


def _declares_no_writes(source: bytes) -> bool:
    """Return whether a script's first line, such as `#!lua flags=no-writes`, makes it read-only."""
    _, flags = parse_shebang(source)
    return b"no-writes" in flags


def _no_script() -> RedisError:
    return RedisError("NOSCRIPT No matching script. Please use EVAL.")


def _refusal_in_script(args: list[bytes], *, read_only: bool) -> RedisError | None:
    """Return the error for a command that a script may not call, or None if it may."""
    name = args[0].upper()
    if name in SCRIPTS or name == b"UNWATCH":
        return error("This Redis command is not allowed from script")
    if name not in ARITY:
        return error(f"Unknown Redis command called from script, or one that scripts cannot use: {printable(name)}")
    if not has_valid_arity(name, args):
        return error("Wrong number of args calling Redis command from script")
    writes = PUBLIC[name].write if name in PUBLIC else (name in (b"FLUSHDB", b"PUBLISH"))
    if read_only and writes:
        return error("Write commands are not allowed from read-only scripts.")
    return None
