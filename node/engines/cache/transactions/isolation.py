"""Runs Lua scripts, and MULTI transactions that contain scripts, in a Redis database that is spread over all shards.

A script runs under locks on the keys that it declares in KEYS. An undeclared key is locked when the script first uses
it. Such locks are taken out of order and can deadlock, so the wait for them is limited. While CACHE_DATABASE is held in
memory only, it refuses an undeclared key unless that key is in the same shard as a declared one.

A *durable* database, which the error messages recommend, is stored in one shard and does not use this module. The error
TRYAGAIN means that nothing was executed, and ConnectionError means that the outcome is unknown.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from tenfold.client.cache import CACHE_DATABASE
from tenfold.cluster.ports import PreciseClock
from tenfold.node.engines.cache.commands.table import TABLE
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.errors import QUOTED_BYTES_MAX, RedisError, error, printable
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.reply_limit import TransactionBudget
from tenfold.node.engines.cache.resp import NULL_ARRAY_REPLY, OK_REPLY, RESP2, array, encode
from tenfold.node.engines.cache.scripting.runner import ScriptAborted
from tenfold.node.engines.cache.sharding.broadcast import publish
from tenfold.node.engines.cache.transactions import atomic
from tenfold.node.engines.cache.transactions.locks import KeyLocks, retry_until_served
from tenfold.node.engines.cache.transactions.multi_exec import fetch_watch_tokens

UNDECLARED_LOCK_S = 2.0
"""A script fails if it waits longer for an undeclared key. This ends a deadlock before any lock expires."""


def declared_keys(args: list[bytes]) -> list[bytes]:
    """Return the keys that a command names, or that a script declares in KEYS.

    The result is empty for any other command, and for a script with an invalid number of keys.
    """
    name = args[0].upper()
    if name in TABLE:
        return TABLE[name].keys(args)
    with suppress(RedisError):
        if name in atomic.SCRIPTS:
            return list(atomic.parse_script(args).keys)
    return []


class LockingHost:
    """The `atomic.ScriptHost` of a database that is spread over all shards.

    The caller has already locked `keys`, under the lock token in `context`. After running a script, it must call
    `release`.
    """

    def __init__(self, engine: CacheEngine, context: Context, keys: Iterable[bytes] = ()) -> None:
        self.steady_clock: PreciseClock = engine.env.steady_clock
        self._engine = engine
        self._context = context
        self._locked_keys = set(keys)
        self._undeclared_locks: list[tuple[KeyLocks, asyncio.Task[bytes]]] = []
        """The locks on undeclared keys, each with the task that acquires it."""

    async def run(self, args: list[bytes]) -> bytes:
        """Run one command or script of a transaction, and return its encoded reply."""
        try:
            return await atomic.run(self, self._engine.executor.scripts, args, self._context.proto)
        except ScriptAborted as failure:
            return encode(failure, RESP2)

    async def publish(self, channel: bytes, message: bytes) -> int:
        """Publish a message to the subscribers on all nodes, and return the number of its receivers."""
        return await publish(self._engine.links, channel, message)

    async def call(self, args: list[bytes], proto: int) -> bytes:
        """Run a command for a script, after locking the keys that the script did not declare.

        Returns the encoded reply. It is an error if the keys cannot be locked, or if the command needs the whole
        database, as SCAN does.
        """
        command = TABLE.get(args[0].upper())
        try:
            if command is None:
                raise error(f"{printable(args[0].upper())} inside a script needs a durable database")
            if undeclared := [key for key in command.keys(args) if key not in self._locked_keys]:
                await self._lock(undeclared)
        except RedisError as refusal:
            return encode(refusal, RESP2)
        return await self._engine.router.execute(self._context._replace(proto=proto), args)

    def release(self) -> None:
        """Unlock the undeclared keys in the background, even those whose lock is granted after the script gave up."""
        for lock, acquiring in self._undeclared_locks:
            self._engine.env.spawn(_release(lock, acquiring))

    def _refuse_other_shards(self, keys: list[bytes]) -> None:
        """Raise RedisError if one of these undeclared keys is in a shard in which the script has locked no key."""
        engine = self._engine
        db = self._context.db
        # If the script has declared no keys, the first one that it uses selects the shard.
        anchor_keys = self._locked_keys or keys[:1]
        allowed_shards = {engine.env.shard_of_key(db, key) for key in anchor_keys}
        for key in keys:
            if engine.env.shard_of_key(db, key) not in allowed_shards:
                quoted_key = printable(key[:QUOTED_BYTES_MAX])
                raise error(
                    f"the script uses the key '{quoted_key}' of another shard without declaring it; "
                    "pass it in KEYS, or use the durable database at REDIS_URL"
                )

    async def _lock(self, keys: list[bytes]) -> None:
        """Lock undeclared keys for the rest of the script. Raises RedisError if that is refused or takes too long."""
        engine = self._engine
        db = self._context.db
        if db == CACHE_DATABASE and engine.env.settings[db].write == "none":  # The persistence mode is "memory only".
            self._refuse_other_shards(keys)
        lock = KeyLocks(engine, self._context, keys)

        async def acquire() -> bytes:
            """Take the lock until `release`. The result is unused, but `retry_until_served` expects a reply."""
            await lock.__aenter__()
            return OK_REPLY

        # The task keeps running after the timeout, so that `release` can free a lock that is granted late.
        acquiring = engine.env.spawn(retry_until_served(acquire))
        self._undeclared_locks.append((lock, acquiring))
        await asyncio.wait([acquiring], timeout=UNDECLARED_LOCK_S)
        if not acquiring.done():
            quoted_key = printable(keys[0][:QUOTED_BYTES_MAX])
            raise error(f"the undeclared key '{quoted_key}' is locked by another client; pass it in KEYS")
        acquiring.result()  # Raises the error if locking failed.
        self._locked_keys.update(keys)


async def _release(lock: KeyLocks, acquiring: asyncio.Task[bytes]) -> None:
    """Release a lock once it has been granted."""
    with suppress(RedisError, ConnectionError, TimeoutError):
        await acquiring
        await lock.__aexit__()


async def run_isolated(
    engine: CacheEngine, context: Context, watched: dict[bytes, int], commands: list[list[bytes]]
) -> list[bytes] | None:
    """Run commands under locks on their keys, and return the encoded reply of each.

    `watched` maps each watched key to its token from `fetch_watch_tokens`. If one of those keys has changed, nothing
    runs and the result is None. Raises ConnectionError if it fails after some commands may have run.
    The commands continue even if a lock expires or is lost with its leader, and are then no longer isolated.
    """
    keys = [*watched, *(key for args in commands for key in declared_keys(args))]
    async with KeyLocks(engine, context, keys) as locked_context:
        if watched and await fetch_watch_tokens(engine, locked_context, watched) != watched:
            return None
        host = LockingHost(engine, locked_context, keys)
        budget = TransactionBudget()
        try:
            return [budget.admit(args, await host.run(args)) for args in commands]
        except RedisError, TimeoutError:  # These mean "not executed", but earlier commands may have run.
            raise ConnectionError from None  # It means that the outcome is unknown.
        finally:
            host.release()  # `KeyLocks` above releases only the watched and declared keys.


async def transact_with_scripts(
    engine: CacheEngine, context: Context, watched: dict[bytes, int], commands: list[list[bytes]]
) -> bytes:
    """Run a transaction that contains scripts, and return the reply of EXEC."""

    async def attempt() -> bytes:
        replies = await run_isolated(engine, context, watched, commands)
        return NULL_ARRAY_REPLY[context.proto] if replies is None else array(replies)

    return await retry_until_served(attempt)


async def evaluate_here(engine: CacheEngine, context: Context, *words: bytes, name: bytes = b"EVAL") -> bytes:
    """Run a script on this node. `name` is EVAL or a variant, and `words` are its arguments.

    Raises TRYAGAIN only before the script has started.
    """
    replies = await run_isolated(engine, context, {}, [[name, *words]])
    assert replies is not None  # No key is watched.
    return replies[0]


async def evaluate_for_peer(engine: CacheEngine, context: Context, *words: bytes) -> bytes:
    """Handle `_EVAL`: run a script for another node.

    That node repeats the request on TRYAGAIN, which must not happen once the script has run. If the script itself
    returns such an error, it is therefore sent as a RESP3 bulk error, which starts with `!`.
    """
    reply = await evaluate_here(engine, context, *words)
    if not reply.startswith(b"-TRYAGAIN"):
        return reply
    message = reply.removeprefix(b"-").removesuffix(b"\r\n")
    return b"!%d\r\n%b\r\n" % (len(message), message)


async def evaluate(engine: CacheEngine, context: Context, args: list[bytes]) -> bytes:
    """Run a script on the node that leads its first key, where most of its commands need no round trip.

    Returns the encoded reply. A script without keys, and any variant other than EVAL, runs on this node.
    """
    name = args[0].upper()
    keys = declared_keys(args)

    async def attempt() -> bytes:
        """Run the script once, on this node or on the one that serves its first key, and return the reply."""
        node = engine.env.node_id
        if keys and name == b"EVAL":  # `_EVAL` cannot carry the other variants.
            node = engine.leases.serving_node(engine.env.shard_of_key(context.db, keys[0])) or engine.env.node_id
        if node == engine.env.node_id:
            return await evaluate_here(engine, context, *args[1:], name=name)
        reply = await engine.links.call_node(node, context, [b"_EVAL", *args[1:]])
        if reply.startswith(b"!"):  # Turn the bulk error from `evaluate_for_peer` back into a simple one.
            _, _, message = reply.partition(b"\r\n")
            return b"-" + message
        return reply

    return await retry_until_served(attempt)
