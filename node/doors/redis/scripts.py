"""Lua scripts. Each runs in a small machine of its own, in this process, and stops at each of its commands, which then runs wherever its keys are.

Law: a script that may take long runs beside the loop, since Lua frees Python's lock, so nobody waits for it but who wants its keys. Its time
between two commands, its time in all and its memory are bounded.
"""

from __future__ import annotations

import asyncio
import re
import time
from hashlib import sha1
from typing import TYPE_CHECKING, Any

from lupa import lua52

from tenfold.cluster.limits import MIB
from tenfold.node.doors.redis.across import HELD_S, Locked, patiently
from tenfold.node.doors.redis.channels import everywhere, publish
from tenfold.node.doors.redis.command import integer, refuse
from tenfold.node.doors.redis.greeting import TIME
from tenfold.node.doors.redis.reply import SLICE, Context, encode, pieces
from tenfold.node.doors.redis.routing import TABLE, Door
from tenfold.node.doors.redis.space import Refused

if TYPE_CHECKING:
    from tenfold.node.doors.redis.connection import Connection

KEPT_MAX = 1000
MEMORY_BYTES_MAX = 32 * MIB
BUSY_S = 1.0
BUSY = "BUSY the script ran for more than 1 s between two commands"
COMMANDS_MANY = 1000
"""A script with more ends when its keys are no longer locked; one with fewer has only waited for a leader."""
AT_ONCE_S = 0.002
LONG = re.compile(rb"while|for|repeat|goto|load|function|rep|find|match|sub|sort|concat")
"""Without any of these a script is short."""
PRELUDE = b"""
local create, resume, yield, pcall, error = coroutine.create, coroutine.resume, coroutine.yield, pcall, error
local hook, clock, text, most = debug.sethook, os.clock, ...
redis = {LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3, log = function() end}
function redis.pcall(...) return yield('call', ...) end
function redis.call(...)
  local reply = yield('call', ...)
  if type(reply) == 'table' and reply.err then error(reply, 0) end
  return reply
end
function redis.status_reply(text) return {ok = text} end
function redis.error_reply(text) return {err = text} end
function redis.sha1hex() error('redis.sha1hex is not supported', 0) end
unpack, loadstring = table.unpack, load  -- as scripts for Lua 5.1 know them
for _, name in ipairs{'os', 'io', 'package', 'require', 'dofile', 'loadfile', 'debug', 'python', 'collectgarbage', 'module',
                      'coroutine', 'newproxy', 'print'} do _G[name] = nil end
return function(script)
  local thread = create(function() return 'done', pcall(script) end)
  return function(...)
    local began = clock()
    local function look()
      if clock() - began > most then
        hook(thread, look, '', 1)  -- a pcall of the script's own does not save it
        error({err = text}, 0)
      end
    end
    hook(thread, look, '', 200)
    return resume(thread, ...)
  end
end
"""


class Scripts:
    """Texts by name, the latest ones: who finds his gone loads it again."""

    def __init__(self) -> None:
        self.texts: dict[bytes, bytes] = {}

    def keep(self, text: bytes) -> bytes:
        name = sha1(text, usedforsecurity=False).hexdigest().encode()
        self.texts[name] = self.texts.pop(name, text)
        if len(self.texts) > KEPT_MAX:
            del self.texts[next(iter(self.texts))]
        return name


class Machine:
    def __init__(self, text: bytes, keys: list[bytes], argv: list[bytes]) -> None:
        self.long = LONG.search(text) is not None
        self.lua = lua52.LuaRuntime(
            encoding=None, register_eval=False, register_builtins=False, unpack_returned_tuples=True,
            max_memory=MEMORY_BYTES_MAX,
        )  # fmt: skip
        begin = self.lua.execute(PRELUDE, BUSY.encode(), BUSY_S)
        names = self.lua.globals()
        names[b"KEYS"], names[b"ARGV"] = self.lua.table_from(keys), self.lua.table_from(argv)
        try:
            self.step = begin(self.lua.compile(text))
        except lua52.LuaSyntaxError as error:
            raise refuse(f"Error compiling script: {error.args[0].decode('latin-1')}") from None

    def lower(self, raw: bytes) -> Any:
        """A reply as scripts see it."""
        kind, line = raw[:1], raw[1 : raw.index(b"\r\n")]
        if kind == b"$":
            return False if line == b"-1" else raw[raw.index(b"\r\n") + 2 : -2]
        if kind == b":":
            return int(line)
        if kind in b"+-":
            return self.lua.table_from({b"ok" if kind == b"+" else b"err": line})
        return False if line == b"-1" else self.lua.table_from([self.lower(each) for each in pieces(raw)])

    def lift(self, value: Any) -> Any:
        """What a script returns, as a reply."""
        if value is None or value is False:
            return None
        if value is True:
            return 1
        if isinstance(value, float | int):
            return int(value) if -(1 << 63) <= value < 1 << 63 else -(1 << 63)
        if lua52.lua_type(value) == "table":
            if value[b"err"] is not None:
                return Refused(value[b"err"].decode("latin-1"))
            if value[b"ok"] is not None:
                return value[b"ok"].decode("latin-1")
            rows, at = [], 1
            while value[at] is not None:
                rows.append(self.lift(value[at]))
                at += 1
            return rows
        return value if isinstance(value, bytes) else None

    def go_on(self, reply: bytes | None, proto: int) -> list[Any] | bytes:
        """From the reply to its last command up to the next one, or to its own reply."""
        well, word, *rest = self.step() if reply is None else self.step(self.lower(reply))
        if well and word == b"call":
            return list(rest)
        fine, value = (rest[0], rest[1] if len(rest) > 1 else None) if well else (False, word)
        if not fine and lua52.lua_type(value) != "table":
            value = self.lua.table_from({b"err": b"ERR " + (value if isinstance(value, bytes) else b"script failed")})
        try:
            return encode(self.lift(value), proto)
        except RecursionError:
            return encode(refuse("reached lua stack limit"), proto)


async def stepped(door: Door, machine: Machine, reply: bytes | None, proto: int) -> list[Any] | bytes:
    """Most scripts are at their next command at once, which costs no turn of the loop."""
    machine.long |= len(reply or b"") > SLICE
    if not machine.long:
        return machine.go_on(reply, proto)
    work = door.threads.submit(machine.go_on, reply, proto)
    try:
        return work.result(AT_ONCE_S)
    except TimeoutError:
        return await asyncio.wrap_future(work)


async def run(door: Door, context: Context, text: bytes, keys: list[bytes], argv: list[bytes]) -> bytes:
    machine, reply, commands = Machine(text, keys, argv), None, 0
    async with Locked(door, context, keys) as own:
        began = rested = time.monotonic()
        while isinstance(told := await stepped(door, machine, reply, context.proto), list):
            reply, commands = await called(door, own._replace(proto=2), told), commands + 1
            if commands > COMMANDS_MANY and time.monotonic() - began > HELD_S:
                raise Refused(f"BUSY the script ran for more than {HELD_S:g} s")
            if time.monotonic() - rested > AT_ONCE_S:  # commands that are served here wait for nothing
                await asyncio.sleep(0)
                rested = time.monotonic()
    return told


async def called(door: Door, context: Context, args: list[Any]) -> bytes:
    """One command of a script."""
    if not args or any(not isinstance(each, bytes | int | float) for each in args):
        return b"-ERR Lua redis lib command arguments must be strings or integers\r\n"
    words = [
        each if isinstance(each, bytes) else b"%d" % each if each == each // 1 else b"%.17g" % each for each in args
    ]
    name = words[0].upper()
    if name in TABLE and name[:1] != b"_":
        return await door.ask(context, [name, *words[1:]])
    if name == b"PUBLISH" and len(words) == 3:
        return await publish(door, context, words[1], words[2])
    if name == b"TIME":
        return TIME(None)  # type: ignore[arg-type]
    return b"-ERR This command is not allowed from script\r\n"


async def evaluated(door: Door, context: Context, text: bytes, counted: bytes, *words: bytes) -> bytes:
    size = integer(counted)
    return await run(door, context, text, list(words[:size]), list(words[size:]))


async def EVAL(c: Connection, text: bytes, counted: bytes, *words: bytes) -> bytes:
    """Runs where the first key is led. Lacks cjson, cmsgpack, struct, bit and redis.sha1hex; it is Lua 5.2."""
    if not 0 <= integer(counted) <= len(words):
        wrong = "negative" if integer(counted) < 0 else "greater than number of args"
        raise refuse(f"Number of keys can't be {wrong}")
    c.scripts.keep(text)
    door = c.door

    async def placed() -> bytes:
        node = door.node(door.shard(c.context.db, words[0])) if integer(counted) else ""
        return await door.at(node or door.own, c.context, [b"_EVAL", text, counted, *words])

    return await patiently(placed)


async def EVALSHA(c: Connection, name: bytes, *words: bytes) -> bytes:
    """Lacks what EVAL lacks."""
    text = c.scripts.texts.get(name.lower())
    if text is None:
        raise Refused("NOSCRIPT No matching script. Please use EVAL.")
    return await EVAL(c, text, *words)


async def SCRIPT(c: Connection, what: bytes, *words: bytes) -> bytes:
    """Lacks DEBUG, FLUSH and KILL."""
    if what.upper() == b"LOAD" and len(words) == 1:
        Machine(words[0], [], [])  # refuses what does not compile
        return (await everywhere(c.door, c.context, [b"_SCRIPT", words[0]]))[0]
    if what.upper() == b"EXISTS" and words:
        return encode([int(each.lower() in c.scripts.texts) for each in words], 2)
    raise refuse("unknown subcommand or wrong number of arguments for 'script' command")
