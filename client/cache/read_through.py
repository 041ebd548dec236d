"""Read-through loading with protection against cache stampedes, behind `Cache.load`.

A *loader* is the application's function that computes a value after a cache miss. The key's leader grants one client a
*lease* to run it, and stores the result only under that lease, which any write, delete or invalidation of the key
revokes (Nishtala et al., "Scaling Memcache at Facebook", 2013).

Every caller reads the key and asks for the lease itself, so it never gets an answer that is older than its call. The
callers of one client get the same token for as long as the lease lasts, and those with the same token share one loader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from inspect import isawaitable, iscoroutinefunction
from typing import NamedTuple

from tenfold.client.cache.commands import LEASE, LEASE_MS, READ, RELEASE, RENEW, STORE
from tenfold.client.cache.connection import RedisCommand, RedisReply
from tenfold.client.cache.old_nodes import OldNodes
from tenfold.client.cache.sender import Sender
from tenfold.client.core.arguments import as_bytes
from tenfold.client.core.context import ClientContext
from tenfold.client.core.session import draw_session_id
from tenfold.client.core.user_threads import run_in_thread
from tenfold.client.kv.results import Value
from tenfold.cluster.errors import TenfoldError

RENEWAL_S = LEASE_MS / 3 / 1000
POLL_S = 0.02
"""How often a client checks for the value while another client loads it."""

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


class _Offer(NamedTuple):
    """A key's value, its PTTL, and the token of its lease if this client is to load it."""

    value: bytes | None
    left_ms: int
    token: bytes | None


@dataclass(slots=True)
class _Load:
    """One run of a loader, which the caller with `request` has started."""

    request: LoadRequest
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    value: bytes = b""
    error: BaseException | None = None
    is_revoked: bool = False

    async def result(self) -> bytes:
        """Return the loaded value, or raise the loader's error. Cancelling the caller does not cancel the loader."""
        await self.ended.wait()
        if self.error is not None:
            raise self.error
        return self.value


class ReadThrough:
    """The loads that one client has in progress."""

    def __init__(self, context: ClientContext, sender: Sender, old_nodes: OldNodes) -> None:
        self._context = context
        self._sender = sender
        self._old_nodes = old_nodes
        self._owner = b"%d" % draw_session_id(context.identity)
        self._loads: dict[bytes, _Load] = {}  # by the token of the lease
        self._polls: dict[tuple[int, bytes], asyncio.Event] = {}
        """The keys that another client is loading. Each event is set when the caller that polls has stopped."""
        self._refreshing: set[tuple[int, bytes]] = set()

    async def get(self, request: LoadRequest) -> bytes:
        """Return a key's value, from the cache or from the loader, and start a background refresh if one is due."""
        value: bytes
        value, left_ms = await self._execute(request, READ)
        if not request.lifetime.is_fresh(value, left_ms):
            with self._context.tasks.until_closed():
                return await self._load_or_wait(request)
        if not request.lifetime.is_before_refresh(value, left_ms) and request.db_and_key not in self._refreshing:
            self._refreshing.add(request.db_and_key)
            self._context.tasks(self._refresh_ahead(request), "cache-ahead")
        return value

    async def _load_or_wait(self, request: LoadRequest) -> bytes:
        """Load the value. If another caller is doing that, return the stale value, or else wait for the new one."""
        while True:
            offer = await self._ask_for_lease(request)
            if offer.value is None and offer.token is None:
                offer = await self._poll(request, offer)
            load = self._load_under(offer, request)
            if load is not None and load.request is request:
                return await load.result()
            if offer.value is not None:
                return offer.value
            if load is not None:
                value = await load.result()
                if not load.is_revoked:
                    return value

    async def _poll(self, request: LoadRequest, offer: _Offer) -> _Offer:
        """Wait for a better offer than this empty one. One caller polls, and the others then have to ask again."""
        if (polling := self._polls.get(request.db_and_key)) is not None:
            await polling.wait()
            return offer
        self._polls[request.db_and_key] = asyncio.Event()
        try:
            while offer.value is None and offer.token is None:
                await asyncio.sleep(POLL_S)
                offer = await self._ask_for_lease(request)
            return offer
        finally:
            self._polls.pop(request.db_and_key).set()

    async def _refresh_ahead(self, request: LoadRequest) -> None:
        """Reload in the background. An error goes to the loop's exception handler, and the next read tries again."""
        try:
            load = self._load_under(await self._ask_for_lease(request), request)
            if load is not None:
                await load.result()
        except TenfoldError:
            if not self._context.tasks.is_closing:
                raise
        finally:
            self._refreshing.discard(request.db_and_key)

    async def _ask_for_lease(self, request: LoadRequest) -> _Offer:
        refresh_ms = request.lifetime.stale_ms + request.lifetime.ahead_ms
        return _Offer(*await self._execute(request, LEASE, self._owner, b"%d" % refresh_ms, *request.tags))

    def _load_under(self, offer: _Offer, request: LoadRequest) -> _Load | None:
        """Return the load that runs under the offer's lease, if it has one, and start it if necessary."""
        token = offer.token
        if token is None:
            return None
        if token not in self._loads:
            load = self._loads[token] = _Load(request)
            renewals = self._context.tasks(self._renew(request, token), "cache-lease")

            def end(task: asyncio.Task[None]) -> None:
                if task.cancelled():
                    load.error = asyncio.CancelledError()
                renewals.cancel()
                self._old_nodes.end_lease(token)
                self._loads.pop(token).ended.set()

            self._context.tasks(self._run(load, token), "cache-load").add_done_callback(end)
        return self._loads[token]

    async def _run(self, load: _Load, token: bytes) -> None:
        """Call the loader and store its value. If either fails, or the client closes, release the lease."""
        request = load.request

        async def release_lease() -> None:
            with suppress(TenfoldError):  # The lease then times out.
                await self._execute(request, RELEASE, token)

        release = self._context.tasks.cleanup(release_lease)
        try:
            load.value = await _call_loader(request.loader)
        except (Exception, asyncio.CancelledError) as error:
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            load.error = error
        else:
            ttl_ms = 0 if request.lifetime.ttl_ms is None else request.lifetime.ttl_ms + request.lifetime.stale_ms
            with suppress(TenfoldError):  # The value is valid even if the cache cannot take it.
                load.is_revoked = not await self._execute(
                    request, STORE, token, load.value, b"%d" % ttl_ms, *request.tags
                )
                release.discard()
                return
        release.start()  # The callers do not wait, because in an outage this takes another deadline.

    async def _renew(self, request: LoadRequest, token: bytes) -> None:
        """Keep other clients from taking the lease over, until it is revoked or this task is cancelled."""
        while True:
            await asyncio.sleep(RENEWAL_S)
            with suppress(TenfoldError):
                if not await self._execute(request, RENEW, token):
                    return

    def _execute(self, request: LoadRequest, name: bytes, *arguments: bytes) -> Awaitable[RedisReply]:
        db, key = request.db_and_key
        return self._sender.execute(db, (name, key, *arguments), request.deadline_s)


async def _call_loader(loader: Loader) -> bytes:
    """Run a loader, in a thread of its own unless it is a coroutine function."""
    result = loader() if iscoroutinefunction(loader) else await run_in_thread(loader)
    return as_bytes(await result if isawaitable(result) else result, "loader")
