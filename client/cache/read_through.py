"""Read-through loading with protection against cache stampedes, behind `Cache.load`.

A *loader* is the application's function that computes a value after a cache miss. The key's leader grants one client a
*lease* to run it, and stores the result only under that lease, which any write, delete or invalidation of the key
revokes (Nishtala et al., "Scaling Memcache at Facebook", 2013).

Every caller reads the key and asks for the lease itself, so it never gets an answer that is older than its call. The
callers of one client get the same token for as long as the lease lasts, and those with the same token share one loader.

A loader cannot be stopped, and may hang. A load's *first callers* are those that joined it before any caller had left.
Once they have all left, its lease is no longer renewed, and the load is *given up* when the lease is overdue: any
caller may then start another. If none does, the loader can still store its value. A loader that returns after it was
given up was only slow, so the client gives later loads twice that time.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from inspect import isawaitable, iscoroutinefunction
from typing import NamedTuple, cast

from tenfold.client.cache.commands import LEASE, LEASE_MS, READ, RELEASE, RENEW, STORE
from tenfold.client.cache.connection import RedisCommand, RedisReply
from tenfold.client.cache.sender import Sender
from tenfold.client.core.arguments import as_bytes
from tenfold.client.core.context import ClientContext
from tenfold.client.core.session import draw_session_id
from tenfold.client.kv.results import Value
from tenfold.cluster.errors import TenfoldError

LEASE_S = LEASE_MS / 1000
RENEWAL_S = LEASE_S / 3
REFRESH_PATIENCE_S = 10.0
"""How long a refresh in the background counts as a caller of its load."""
POLL_S = 0.02
"""How often a client checks for the value while another client loads it."""
ENDED_TOKENS_KEPT = 256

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


def _expires_within(pttl_ms: int, period_ms: int) -> bool:
    """Return whether a key expires within a period. Its PTTL is negative if it never expires."""
    return 0 <= pttl_ms <= period_ms


class LoadRequest(NamedTuple):
    """The arguments of one call to `Cache.load`."""

    db_and_key: tuple[int, bytes]
    loader: Loader
    lifetime: Lifetime
    tags: list[bytes]
    deadline_s: float | None


class _Offer(NamedTuple):
    """A key's value, its PTTL, and the token of its lease if this client is to load it."""

    value: bytes | None
    left_ms: int
    token: bytes | None


@dataclass(slots=True, eq=False)
class _Load:
    """One run of a loader, which the caller with `request` has started."""

    request: LoadRequest
    started_at: float
    settled: asyncio.Event = field(default_factory=asyncio.Event)  # set when it has ended or is given up
    value: bytes = b""
    error: BaseException | None = None
    is_revoked: bool = False
    is_given_up: bool = False
    first_callers: int = 0  # that are still waiting
    has_lost_a_caller: bool = False

    async def wait(self) -> None:
        """Wait until the load has ended or is given up. Cancelling the caller does not cancel the loader."""
        if self.has_lost_a_caller:  # Callers that time out one after another would keep a hung load going for ever.
            await self.settled.wait()
            return
        self.first_callers += 1
        try:
            await self.settled.wait()
        finally:
            self.first_callers -= 1
            self.has_lost_a_caller = True

    def call_in_thread(self) -> Awaitable[Value] | Value:
        """Call the loader, unless the load was given up while it waited for a thread."""
        if self.is_given_up:
            raise TimeoutError("the load was given up before its loader started")
        return self.request.loader()

    def result(self) -> bytes:
        """Return the loaded value, or raise the loader's error."""
        if self.error is not None:
            raise self.error
        return self.value


class ReadThrough:
    """The loads that one client has in progress."""

    def __init__(self, context: ClientContext, sender: Sender) -> None:
        self._context = context
        self._sender = sender
        self._owner = b"%d" % draw_session_id(context.identity)
        self._loads: dict[bytes, _Load] = {}  # by the token of the lease
        self._ended_tokens: deque[bytes] = deque(maxlen=ENDED_TOKENS_KEPT)
        self._polls: dict[tuple[int, bytes], asyncio.Event] = {}
        """The keys that another client is loading. Each event is set when the caller that polls has stopped."""
        self._refreshing: set[tuple[int, bytes]] = set()
        self._patience_s = 0.0  # No load is given up before it has run this long.

    async def get(self, request: LoadRequest) -> bytes:
        """Return a key's value, from the cache or from the loader, and start a background refresh if one is due."""
        value, left_ms = await self._execute(request, READ, *request.tags)
        if not request.lifetime.is_fresh(value, left_ms):
            with self._context.tasks.until_closed():
                return await self._load_or_wait(request)
        if not request.lifetime.is_before_refresh(value, left_ms) and request.db_and_key not in self._refreshing:
            self._refreshing.add(request.db_and_key)
            self._context.tasks(self._refresh_ahead(request), "cache-ahead")
        return cast(bytes, value)

    async def _load_or_wait(self, request: LoadRequest) -> bytes:
        """Load the value. If another caller is doing that, return the stale value, or else wait for the new one."""
        while True:
            offer = await self._ask_for_lease(request)
            if offer.value is None and offer.token is None:
                offer = await self._poll(request, offer)
            load = self._load_under(offer, request)
            if load is not None and load.is_given_up:  # The leader returns the same token until it is released.
                await self._execute(request, RELEASE, offer.token or b"")
            elif load is not None and load.request is request:
                await load.wait()
                return load.result()
            elif offer.value is not None:
                return offer.value
            elif load is not None:
                await self._join(load)
                if not load.is_given_up and not load.is_revoked:
                    return load.result()

    async def _join(self, load: _Load) -> None:
        """Wait for another caller's load. If this caller is a loader, that load must not wait for its thread."""
        await self._context.tasks.loader_threads.admit_if_nested(load.call_in_thread)
        await load.wait()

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
            offer = await self._ask_for_lease(request)
            load = self._load_under(offer, request)
            if load is not None and load.is_given_up:
                await self._execute(request, RELEASE, offer.token or b"")
            elif load is not None:
                with suppress(TimeoutError):  # Nobody cancels this caller, so it leaves by itself.
                    async with asyncio.timeout(REFRESH_PATIENCE_S):
                        await load.wait()
                await load.settled.wait()
                load.result()
        except TenfoldError:
            if not self._context.tasks.is_closing:
                raise
        finally:
            self._refreshing.discard(request.db_and_key)

    async def _ask_for_lease(self, request: LoadRequest) -> _Offer:
        """An offer can arrive after the load under its lease has ended. A new load could not store its value then."""
        refresh_ms = request.lifetime.stale_ms + request.lifetime.ahead_ms
        while True:
            offer = _Offer(*await self._execute(request, LEASE, self._owner, b"%d" % refresh_ms, *request.tags))
            if offer.token is None or offer.token not in self._ended_tokens:
                return offer
            await self._execute(request, RELEASE, offer.token)  # The load's own release may have failed.

    def _load_under(self, offer: _Offer, request: LoadRequest) -> _Load | None:
        """Return the load that runs under the offer's lease, if it has one, and start it if necessary."""
        token = offer.token
        if token is None:
            return None
        if token not in self._loads:
            load = self._loads[token] = _Load(request, self._context.clock.monotonic())
            renewals = self._context.tasks(self._renew(load, token), "cache-lease")

            def end(task: asyncio.Task[None]) -> None:
                if task.cancelled():
                    load.error = asyncio.CancelledError()
                renewals.cancel()
                self._ended_tokens.append(token)
                self._loads.pop(token).settled.set()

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
            load.value = await self._call_loader(load)
        except (Exception, asyncio.CancelledError) as error:
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            load.error = error
        else:
            if load.is_given_up:
                self._patience_s = max(self._patience_s, 2 * self._age_s(load))
            ttl_ms = 0 if request.lifetime.ttl_ms is None else request.lifetime.ttl_ms + request.lifetime.stale_ms
            with suppress(TenfoldError):  # The value is valid even if the cache cannot take it.
                load.is_revoked = not await self._execute(
                    request, STORE, token, load.value, b"%d" % ttl_ms, *request.tags
                )
                release.discard()
                return
        release.start()  # The callers do not wait, because in an outage this takes another deadline.

    async def _renew(self, load: _Load, token: bytes) -> None:
        """Keep other clients from taking the lease over while the load has callers, and then give the load up."""
        is_valid = True
        await asyncio.sleep(RENEWAL_S)
        while load.first_callers or self._age_s(load) < self._patience_s:
            with suppress(TenfoldError):
                is_valid = is_valid and await self._execute(load.request, RENEW, token)
            await asyncio.sleep(RENEWAL_S)
        load.has_lost_a_caller = True
        await asyncio.sleep(LEASE_S - RENEWAL_S)
        load.is_given_up = True
        load.settled.set()

    def _age_s(self, load: _Load) -> float:
        return self._context.clock.monotonic() - load.started_at

    async def _call_loader(self, load: _Load) -> bytes:
        """Run a loader, in a thread unless it is a coroutine function."""
        loader, threads = load.request.loader, self._context.tasks.loader_threads
        result = loader() if iscoroutinefunction(loader) else await threads.run(load.call_in_thread)
        return as_bytes(await result if isawaitable(result) else result, "loader")

    def _execute(self, request: LoadRequest, name: bytes, *arguments: bytes) -> Awaitable[RedisReply]:
        db, key = request.db_and_key
        return self._sender.execute(db, (name, key, *arguments), request.deadline_s)
