"""Read-through loading with protection against cache stampedes, behind `Cache.load`.

A loader is the application's function that computes a value after a cache miss. Callers that use the same client share
one task per key. Across clients, a lock key with a TTL elects the caller that runs the loader. That caller stores the
value under WATCH, so a write or an invalidation during the load is not overwritten with a stale value. Deleting a
missing key breaks no WATCH, so `Cache.delete` also revokes the lock, without which nothing is stored (the leases of
Nishtala et al., "Scaling Memcache at Facebook", 2013).

A value can have tags, which are labels by which keys are invalidated together. TAG is Tenfold's command to set them.

The lock's value is a random owner token. A holder that stalls past the TTL can therefore neither renew nor delete the
lock of its successor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from typing import NamedTuple

from tenfold.client.cache.connection import Connection, ConnectionPool, RedisCommand
from tenfold.client.core.arguments import as_bytes
from tenfold.client.core.context import ClientContext
from tenfold.client.core.tasks import await_shielded
from tenfold.client.kv.results import Value

LOCK_PREFIX = b"\0loading "
"""The key of a lock is this prefix followed by the key that is being loaded."""
LOCK_TTL_MS = 3000
"""If the process that runs a loader dies, another caller takes over after this long."""
LOCK_RENEWAL_S = 1.0
"""A third of the lock's TTL."""
LOCK_TOKEN_BYTES = 16
LOCK_UPDATE_ATTEMPTS = 5
"""How many times a renewal or a release of the lock is tried.

One attempt may not be enough, because the invalidation of any tag breaks every WATCH in the database."""
POLL_S = 0.02
"""How often a caller checks for the value while another process loads it."""

Loader = Callable[[], Awaitable[Value] | Value]


class Lifetime(NamedTuple):
    """The lifetime of a loaded value.

    It is fresh for `ttl_ms`, is refreshed ahead in the last `ahead_ms` of that time, and may then be served stale for
    `stale_ms`. The methods take the key's value and `left_ms`, the time until Redis deletes it (its PTTL),
    which includes `stale_ms`. That time is negative if the key never expires.
    """

    ttl_ms: int | None
    stale_ms: int
    ahead_ms: int

    def is_fresh(self, value: bytes | None, left_ms: int) -> bool:
        """Return whether the value exists and is not stale. `left_ms` is the key's PTTL."""
        return value is not None and not _expires_within(left_ms, self.stale_ms)

    def is_before_refresh(self, value: bytes | None, left_ms: int) -> bool:
        """Return whether the value is fresh and not yet due to be refreshed ahead. `left_ms` is the key's PTTL."""
        return value is not None and not _expires_within(left_ms, self.stale_ms + self.ahead_ms)

    def set_command(self, key: bytes, value: bytes) -> RedisCommand:
        """Return the SET command that stores a value with this lifetime."""
        if self.ttl_ms is None:
            return (b"SET", key, value)
        return (b"SET", key, value, b"PX", self.ttl_ms + self.stale_ms)

    def fresh(self, value: bytes | None, left_ms: int) -> bool:
        """Deprecated alias of `is_fresh`."""
        return self.is_fresh(value, left_ms)

    def young(self, value: bytes | None, left_ms: int) -> bool:
        """Deprecated alias of `is_before_refresh`."""
        return self.is_before_refresh(value, left_ms)

    def put(self, key: bytes, value: bytes) -> RedisCommand:
        """Deprecated alias of `set_command`."""
        return self.set_command(key, value)


def _expires_within(pttl_ms: int, period_ms: int) -> bool:
    """Return whether a key expires within a period. Its PTTL is negative if it never expires."""
    return 0 <= pttl_ms <= period_ms


class LoadRequest(NamedTuple):
    """The arguments of one call to `Cache.load`.

    `place` is the database number and the key, and `ends` is the lifetime of the loaded value. These two names remain
    for compatibility; the properties `db_and_key` and `lifetime` return the same values.
    """

    place: tuple[int, bytes]
    loader: Loader
    ends: Lifetime
    tags: list[bytes]
    deadline_s: float | None

    @property
    def db_and_key(self) -> tuple[int, bytes]:
        """The database number and the key."""
        return self.place

    @property
    def lifetime(self) -> Lifetime:
        """How long the loaded value is cached."""
        return self.ends


class LoadResult(NamedTuple):
    """A value. `is_cached` is false if it was loaded but not stored, in which case it may be stale."""

    value: bytes
    is_cached: bool


class _LoadLock(NamedTuple):
    """One caller's claim to the lock of a key that is being loaded."""

    key: bytes
    owner_token: bytes

    def acquire_command(self) -> RedisCommand:
        """Return the command that takes the lock. Its reply is nil if another caller holds it."""
        return (b"SET", self.key, self.owner_token, b"NX", b"PX", LOCK_TTL_MS)

    async def renew(self, connection: Connection) -> None:
        """Restart the lock's TTL, if this caller still holds it."""
        await self._execute_if_owner(connection, (b"PEXPIRE", self.key, LOCK_TTL_MS))

    async def release(self, connection: Connection) -> None:
        """Delete the lock, if this caller still holds it."""
        await self._execute_if_owner(connection, (b"DEL", self.key))

    async def watch_if_held(self, connection: Connection) -> bool:
        """Add the lock to the connection's watches, and return whether this caller still holds it."""
        _, owner_token = await connection.execute((b"WATCH", self.key), (b"GET", self.key))
        return bool(owner_token == self.owner_token)

    async def _execute_if_owner(self, connection: Connection, command: RedisCommand) -> None:
        """Run a command only if the lock still has this caller's token. This ends the connection's other watches.

        After LOCK_UPDATE_ATTEMPTS aborted transactions, give up silently. The lock then expires with its TTL.
        """
        for _ in range(LOCK_UPDATE_ATTEMPTS):
            *_, owner_token = await connection.execute((b"UNWATCH",), (b"WATCH", self.key), (b"GET", self.key))
            if owner_token != self.owner_token:
                await connection.execute((b"UNWATCH",))
                return
            if await _execute_if_unchanged(connection, [command]):
                return


class ReadThrough:
    """The loads that one client has in progress."""

    def __init__(self, context: ClientContext, pool: ConnectionPool) -> None:
        self._context = context
        self._pool = pool
        self._loads: dict[tuple[int, bytes], asyncio.Task[LoadResult]] = {}
        self._refreshing: set[tuple[int, bytes]] = set()

    async def get(self, request: LoadRequest) -> bytes:
        """Return a key's value, from the cache or from the loader.

        If this client is already reading or loading the key, wait for that result. Start again if it was not cached,
        because it may then be stale. Cancelling a caller does not cancel the shared task.
        """
        # A finished task stays listed until its callbacks have run. Waiting for it would never yield to the loop.
        while (shared := self._loads.get(request.db_and_key)) is not None and not shared.done():
            result = await await_shielded(shared)
            if result.is_cached:
                return result.value
        task = asyncio.get_running_loop().create_task(self._read_or_load(request))
        self._loads[request.db_and_key] = task
        task.add_done_callback(partial(self._forget_load, request.db_and_key))
        return (await await_shielded(task)).value

    def _forget_load(self, db_and_key: tuple[int, bytes], task: asyncio.Task[LoadResult]) -> None:
        """Remove a finished load from the list, unless a newer one has already replaced it."""
        if self._loads.get(db_and_key) is task:
            del self._loads[db_and_key]

    async def _read_or_load(self, request: LoadRequest) -> LoadResult:
        """Return the cached value if it is fresh, and start a background refresh if one is due. Otherwise load it.

        If another caller holds the lock, return the stale value if there is one, or else poll until there is a value
        or the lock is free.
        """
        db, key = request.db_and_key
        while True:
            value, left_ms = await self._pool.execute(db, *_read_with_ttl(key), deadline_s=request.deadline_s)
            if request.lifetime.is_fresh(value, left_ms):
                is_due_for_refresh = not request.lifetime.is_before_refresh(value, left_ms)
                if is_due_for_refresh and request.db_and_key not in self._refreshing:
                    self._refreshing.add(request.db_and_key)
                    self._context.tasks(self._refresh_ahead(request), "cache-ahead")
                return LoadResult(value, is_cached=True)
            if (result := await self._load_under_lock(request)) is not None:
                return result
            if value is not None:  # It is stale, and another caller is loading the new one.
                return LoadResult(value, is_cached=True)
            await asyncio.sleep(POLL_S)

    async def _refresh_ahead(self, request: LoadRequest) -> None:
        """Reload in the background. An error goes to the loop's exception handler, and the next read tries again."""
        try:
            await self._load_under_lock(request)
        finally:
            self._refreshing.discard(request.db_and_key)

    async def _load_under_lock(self, request: LoadRequest) -> LoadResult | None:
        """Take the key's lock, run the loader and store its value.

        If the previous holder of the lock has just stored a value, that is returned instead. Returns None if another
        caller holds the lock, or if the connection failed before the loader started. Raises the loader's error.
        """
        db, key = request.db_and_key
        token = self._context.identity.randrange(0, 256**LOCK_TOKEN_BYTES).to_bytes(LOCK_TOKEN_BYTES)
        lock = _LoadLock(LOCK_PREFIX + key, token)
        (acquired,) = await self._pool.execute(db, lock.acquire_command(), deadline_s=request.deadline_s)
        if not acquired:
            return None
        loading = None  # The loader's task, once it has started.
        is_cached = False
        try:
            async with self._pool.borrow(db) as connection:
                _, value, left_ms = await connection.execute((b"WATCH", key), *_read_with_ttl(key))
                was_just_loaded = request.lifetime.is_before_refresh(
                    value, left_ms
                )  # By the previous holder of the lock.
                if was_just_loaded:
                    await lock.release(connection)
                    return LoadResult(value, is_cached=True)
                loading = asyncio.get_running_loop().create_task(_call_loader(request.loader))
                await self._renew_lock_until_done(db, lock, loading, connection)
                if loading.exception() is None and await lock.watch_if_held(connection):
                    is_cached = await _execute_if_unchanged(connection, _store_commands(request, loading.result()))
                await lock.release(connection)
        except OSError:
            if loading is None:
                return None
            # The loader has started, so its value is returned below even though it may not have been cached.
        except asyncio.CancelledError:
            if loading is not None:
                loading.cancel()
            raise
        loaded_value = await loading  # This raises the loader's error, now that the connection is no longer borrowed.
        return LoadResult(loaded_value, is_cached)

    async def _renew_lock_until_done(
        self, db: int, lock: _LoadLock, loading: asyncio.Task[bytes], watching: Connection
    ) -> None:
        """Extend the lock's TTL every LOCK_RENEWAL_S until the loader has returned or raised.

        `watching` has the WATCH on the key that is being loaded. A renewal would end that, so it uses another
        connection. Raises OSError if `watching` has failed, because the value can then no longer be stored.
        """
        while True:
            await asyncio.wait([loading], timeout=LOCK_RENEWAL_S)
            if loading.done():
                return
            with suppress(OSError):  # The next renewal uses a new connection, and is still in time.
                async with self._pool.borrow(db) as connection:
                    await lock.renew(connection)
            await watching.execute((b"PING",))


def _read_with_ttl(key: bytes) -> tuple[RedisCommand, RedisCommand]:
    """Return the commands that read a key's value and its remaining time in milliseconds."""
    return (b"GET", key), (b"PTTL", key)


async def _call_loader(loader: Loader) -> bytes:
    """Run a loader, in a thread unless it is a coroutine function."""
    result = loader() if iscoroutinefunction(loader) else await asyncio.to_thread(loader)
    return as_bytes(await result if isawaitable(result) else result, "loader")


def _store_commands(request: LoadRequest, value: bytes) -> list[RedisCommand]:
    """Return the commands that store a loaded value with its lifetime and its tags."""
    _, key = request.db_and_key
    commands = [request.lifetime.set_command(key, value)]
    if request.tags:
        commands.append((b"TAG", key, *request.tags))
    return commands


async def _execute_if_unchanged(connection: Connection, commands: list[RedisCommand]) -> bool:
    """Run commands in a transaction. Return False, having run none, if a key that the connection watches changed."""
    replies = await connection.execute((b"MULTI",), *commands, (b"EXEC",))
    return replies[-1] is not None  # EXEC replies with nil if a watched key has changed.
