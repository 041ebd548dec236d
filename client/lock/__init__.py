"""Distributed locks, semaphores and leader election, available as `client.lock`. See docs/internals/locks.md.

Terms used throughout this package:

- A *lease* is a time limit that the client keeps renewing. When it expires, all locks held under it are released.
- An *attempt* is one try to acquire one lock. It is numbered within its lease, which makes retries idempotent.
- A *claim* is a shard's record of an attempt, as a holder or as a waiter.
- The *owner* is the holder's name as other clients see it. The *actor* is the task or thread that waits, and is what
  deadlock detection tracks. By default both are the name of the caller's `Owner` object.

Modules:

held.py, session.py, inspection.py, sync.py  the rest of the public API
arguments.py                                 options and their validation
acquire.py, release.py                       the requests of one attempt, with their retries
attempt.py, owner.py                         the state of an attempt, and the identity that makes it
lease.py                                     renewal, and when a lease counts as lost
listener.py                                  events about a lease's attempts
deadlock.py                                  deadlock detection across shards
calls.py                                     batching and encoding of requests
"""

import asyncio
import builtins
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from copy import copy

from tenfold.client.core.arguments import as_int, to_milliseconds
from tenfold.client.core.context import ClientContext
from tenfold.client.core.fencing import TOKEN_MAX, check_lock_name, parse_fences
from tenfold.client.core.iteration import Iteration
from tenfold.client.core.retry import is_transient
from tenfold.client.kv import Kv
from tenfold.client.lock.arguments import (
    DEFAULT_LOCK_OPTIONS,
    LockOptions,
    Mode,
    Wait,
    check_names,
    to_lease_ttl_ms,
    to_period_ms,
    to_wait_ms,
    with_owner_name,
)
from tenfold.client.lock.calls import LockCalls
from tenfold.client.lock.held import Held, Hold, OnLost
from tenfold.client.lock.inspection import Holder, LockInfo, LockWatch, list_locks, to_lock_info
from tenfold.client.lock.lease import Lease
from tenfold.client.lock.owner import Owner, Owners
from tenfold.client.lock.release import RELEASE_TASK_PREFIX
from tenfold.client.lock.session import LockSession
from tenfold.cluster.errors import Code, LeaseLost, TenfoldError, invalid
from tenfold.cluster.validation import require_in_range
from tenfold.proto.gen.lock_pb2 import LockCommand, LockForceRelease, LockRenew

CLOSE_TIMEOUT_S = 1.0
"""How long a closing client waits for releases. It is short, because the locks expire anyway."""


class Lock:
    """Acquire and inspect distributed locks. Available as `client.lock`.

        async with client.lock.hold("report", ttl=10) as held:
            await client.kv.put("report/state", "running", if_fence=held)

    A lock is held under a lease, which the client renews in the background. If the holder crashes or is partitioned
    from the cluster, the lease expires and the lock is released. Each grant has a fencing token that is higher than all
    earlier ones. A process that was paused may not notice in time that its lease has expired, so pass `if_fence=held`
    with its writes: the store then rejects those that carry an outdated token.

    Times are in seconds unless the name ends in `_ms`. If an acquire raises UnknownOutcome, the caller does not hold
    the lock. Anything that was granted is released in the background or expires with the lease.

    `deadline_s` overrides the client's deadline for one call. A `wait` comes on top of it.
    """

    def __init__(self, context: ClientContext, kv: Kv) -> None:
        self._context = context
        self._kv = kv
        self._calls = LockCalls(context)
        self._owners = Owners(context.identity)  # creates the `Owner` identities of this client's tasks and threads
        self._owner: Owner | None = None  # set only in the views that `_with_owner` returns, which SyncClient uses
        context.tasks.on_close(self._finish_releases)

    def _with_owner(self, owner: Owner) -> Lock:
        """Return a view of this service that acts as `owner` instead of the calling task."""
        view = copy(self)
        view._owner = owner
        return view

    # Acquiring and releasing

    def hold(
        self,
        names: str | Iterable[str],
        *,
        ttl: float = 10.0,
        wait: Wait = "forever",
        mode: Mode = "exclusive",
        capacity: int = 0,
        permits: int = 0,
        owner: str | None = None,
        actor: str | None = None,
        metadata: str | bytes = b"",
        reentrant: bool = False,
        delay: float = 0.0,
        how: LockOptions = DEFAULT_LOCK_OPTIONS,
        on_lost: OnLost | None = None,
        cancel_on_lost: bool = False,
        deadline_s: float | None = None,
    ) -> Hold:
        """Hold one or more locks for the duration of an `async with` block.

            async with client.lock.hold("name", ttl=10) as held:
                ...

        Unlike `acquire`, this waits indefinitely by default. Set `wait` to a number of seconds or to "never" to limit
        the wait. `names` is one lock or a group of up to 64, and `ttl` is the lease duration in seconds. `mode` is
        "exclusive", "shared" or "semaphore". The errors are those of `acquire`.

        `capacity` is a semaphore's total number of permits, and `permits` is the number to take. `owner` is the
        holder's name as others see it, and `metadata` is shown with it. `actor` identifies the caller for deadlock
        detection. `reentrant` lets the same owner acquire the lock again. `delay` keeps the lock unavailable for that
        many seconds after its lease is lost. Pass these options either individually or together as `how`.

        If the lock is lost, `held.lost` is set and `on_lost(held)` is called. The end of the block then raises
        LeaseLost, unless the block itself raised. With `cancel_on_lost`, which SyncClient does not support, the block
        is cancelled at once.
        """
        is_sync_client = self._owner is not None  # SyncClient calls through a view from `_with_owner`.
        if cancel_on_lost and is_sync_client:
            raise invalid(
                "cancel_on_lost", "not supported by SyncClient, which cannot cancel a thread; check `held.lost`"
            )
        delay_ms = to_milliseconds(delay, "delay")
        separate_options = LockOptions(
            capacity=capacity,
            permits=permits,
            owner=owner,
            metadata=metadata,
            reentrant=reentrant,
            delay_ms=delay_ms,
            actor=actor,
        )
        if separate_options != DEFAULT_LOCK_OPTIONS:
            if how != DEFAULT_LOCK_OPTIONS:
                raise invalid("how", "pass the options either in `how` or as separate arguments, not both")
            how = separate_options
        return Hold(
            lambda: self.acquire(names, ttl=ttl, wait=wait, mode=mode, how=how, deadline_s=deadline_s),
            on_lost,
            cancel_on_lost,
            deadline_s,
        )

    async def acquire(
        self,
        names: str | Iterable[str],
        *,
        ttl: float | None = None,
        wait: Wait = "never",
        ttl_ms: int | None = None,
        wait_ms: int | None = 0,
        mode: Mode = "exclusive",
        owner: str | None = None,
        how: LockOptions = DEFAULT_LOCK_OPTIONS,
        deadline_s: float | None = None,
    ) -> Held:
        """Acquire one lock, or a group of up to 64, and keep it until `release` is called.

        `ttl` is the lease duration in seconds, 10 by default. `mode` is "exclusive", "shared" or "semaphore". `owner`
        is the holder's name as others see it, and `how` sets further options. `wait` is "never" (the default),
        "forever" or a number of seconds. Waiters are served in arrival order, and a wait continues through a failover.

        `ttl_ms` and `wait_ms` are alternatives in milliseconds. A `wait_ms` of None means forever. Passing both forms
        of one option raises InvalidArgument. A `mode` other than "exclusive" overrides `how.mode`.

        The locks of a group are acquired one by one, in the same order on every client. Others may see some of them
        held before the whole group is. A waiter that is cut off for longer than `ttl` loses its place and any part of
        its group, and queues again.

        Raises LockHeld if the lock is unavailable and `wait` is "never". Its details contain `holder`, `remaining_ms`,
        `waiters` and `delay_remaining_ms`. Raises DeadlinePassed if the wait times out, and Deadlock if waiting would
        form a cycle. It can also fail with the code TOO_MANY_WAITERS, LOCK_MODE_DIFFERS or LOCK_TABLE_FULL.

        Deadlock detection and reentrancy identify the caller by its asyncio task, or by `LockOptions.actor`.
        """
        context = self._context
        ttl_ms = to_lease_ttl_ms(ttl, ttl_ms, context.limits)
        how = with_owner_name(how, owner)
        if isinstance(names, Iterator):  # It may be needed again.
            names = check_names(names, context.limits)
        wait_ms = left_ms = to_wait_ms(wait, wait_ms, context.limits)
        started_at = context.clock.monotonic()
        while True:
            session = self._single_use_session(ttl_ms)
            try:
                return await session.acquire(names, wait_ms=left_ms, mode=mode, how=how, deadline_s=deadline_s)
            except LeaseLost as error:
                has_expired = session.lost or error.details.get("expired")
                if wait_ms == 0 or not has_expired:
                    raise
            if wait_ms is not None:
                left_ms = wait_ms - int(1000 * (context.clock.monotonic() - started_at))
                if left_ms <= 0:
                    raise TenfoldError(Code.DEADLINE_PASSED, f"timed out waiting for {names!r}; it was not acquired")

    def _single_use_session(self, ttl_ms: int) -> LockSession:
        """Return a session for one `acquire`. Its lease ends with those locks."""
        return LockSession(Lease(self._calls, ttl_ms, single_use=True), self._kv, self._current_owner)

    def session(
        self, *, ttl: float | None = None, ttl_ms: int | None = None, on_lost: Callable[[str], None] | None = None
    ) -> LockSession:
        """Create a session in which several locks share one lease of `ttl` seconds, 10 by default.

        If the lease is lost in any shard, all of the session's locks are lost and `on_lost` is called with the reason.

        `ttl_ms` is the same duration in milliseconds. Passing both raises InvalidArgument.
        """
        lease = Lease(self._calls, to_lease_ttl_ms(ttl, ttl_ms, self._context.limits))
        lease.on_lost = on_lost
        return LockSession(lease, self._kv, self._current_owner)

    async def renew(self, held: Held, *, deadline_s: float | None = None) -> None:
        """Renew the lease of `held` now, in addition to the automatic renewals. Raises LeaseLost if it is not held."""
        await held.renew(deadline_s=deadline_s)

    async def release(self, held: Held, *, deadline_s: float | None = None) -> bool:
        """Release `held` and return whether it was still held. See `Held.release`."""
        return await held.release(deadline_s=deadline_s)

    async def wait_for_releases(self) -> None:
        """Wait for the background releases left by cancelled `acquire` and `release` calls.

        A closing client waits a second for them. After that, those locks stay held until their leases expire.
        """
        await self._context.tasks.wait_for_named(RELEASE_TASK_PREFIX)

    async def _finish_releases(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self.wait_for_releases()

    # Inspection

    async def check(self, name: str, *, deadline_s: float | None = None) -> LockInfo:
        """Return the current holders and waiters of a lock."""
        state, _ = await self._calls.get_state(self._check_name(name), deadline_s)
        return to_lock_info(state)

    async def list(
        self, prefix: str = "", *, start: str = "", limit: int | None = None, deadline_s: float | None = None
    ) -> builtins.list[LockInfo]:
        """Return the locks that start with `prefix` and have a holder, a waiter or a delay, sorted by name.

        The list begins at the name `start` and has at most `limit` locks. `deadline_s` limits each request.
        """
        if prefix:
            self._check_name(prefix, "prefix")
        if start:
            self._check_name(start, "start")
        if limit is not None:
            as_int(limit, "limit", 1)
        with self._context.each_request_within(deadline_s):
            return await list_locks(self._calls, prefix, start, limit, deadline_s)

    def watch(self, name: str, *, deadline_s: float | None = None) -> LockWatch:
        """Return an async iterator that yields the lock's current holder and then every change of holder."""
        return LockWatch(self._calls, self._check_name(name), deadline_s)

    # Administration

    async def force_release(self, name: str, token: int | None = None, *, deadline_s: float | None = None) -> bool:
        """Take a lock away from its holders, or only from the holder with `token`. Return whether any was released.

        The holder is notified but may keep working for a moment. Only fenced writes are protected against that.
        No `delay` follows. Without `token`, the call also ends a delay that has begun, and then returns True.
        """
        if token is not None:
            require_in_range("token", as_int(token, "token"), 1, TOKEN_MAX)
        # On the wire, the token 0 selects every holder.
        command = LockCommand(force_release=LockForceRelease(name=self._check_name(name), token=token or 0))
        result = await self._calls.command(self._calls.shard_of(name), command, deadline_s)
        return result.released

    async def renew_token(
        self,
        name: str,
        token: int,
        lease: int,
        *,
        ttl: float | None = None,
        ttl_ms: int | None = None,
        deadline_s: float | None = None,
    ) -> None:
        """Extend the lease of the lock that is held with `token`, from any process.

        `lease` is `Held.lease`. The lease then lasts at least `ttl` seconds, 10 by default, from this call's start.
        Raises LeaseLost if the lock is no longer held with that token.

        `ttl_ms` is the same duration in milliseconds. Passing both raises InvalidArgument.
        """
        limits = self._context.limits
        renewal = LockRenew(lease=as_int(lease, "lease", 1, TOKEN_MAX), ttl_ms=to_lease_ttl_ms(ttl, ttl_ms, limits))
        fences = parse_fences((name, token), limits)
        try:
            await self._calls.command(self._calls.shard_of(name), LockCommand(renew=renewal), deadline_s, fences=fences)
        except TenfoldError as error:
            if error.code in (Code.UNKNOWN_LEASE, Code.STALE_TOKEN):
                raise TenfoldError(Code.LEASE_LOST, f"{name!r} is no longer held with token {token}") from None
            raise

    async def release_token(self, name: str, token: int, *, deadline_s: float | None = None) -> bool:
        """Release the lock that is held with `token`, from any process. Return False if the lock is free.

        The holder is notified if it is still running. If the lock is held with a different token, the call fails with
        the code NOT_HOLDER and changes nothing.
        """
        with self._context.each_request_within(deadline_s):
            if await self.force_release(name, token):
                return True
            state, _ = await self._calls.get_state(name)
        if state.holders:
            holder = state.holders[0].owner
            raise TenfoldError(
                Code.NOT_HOLDER, f"{name!r} is held by {holder!r} with a token other than {token}; nothing was released"
            )
        return False

    # Leader election and periodic work

    async def campaign(
        self,
        name: str,
        value: str | bytes,
        *,
        ttl: float = 10.0,
        wait: Wait = "forever",
        deadline_s: float | None = None,
    ) -> Held:
        """Wait to be elected leader of `name`, and return the lock that represents the leadership.

        Observers see `value` as the leader's metadata. The leadership lasts until `resign` is called or the lease of
        `ttl` seconds is lost.
        """
        return await self.acquire(name, ttl=ttl, wait=wait, how=LockOptions(metadata=value), deadline_s=deadline_s)

    async def resign(self, held: Held, *, deadline_s: float | None = None) -> bool:
        """Give up leadership so that the next candidate is elected. Return whether it was still held."""
        return await held.release(deadline_s=deadline_s)

    def observe(self, name: str, *, deadline_s: float | None = None) -> AsyncIterator[Holder | None]:
        """Yield the current leader of `name` and then every change of leader. None means that there is no leader.

        `Holder.metadata` is the value that the leader passed to `campaign`.
        """

        async def follow_leaders() -> AsyncGenerator[Holder | None]:
            async with self.watch(name, deadline_s=deadline_s) as changes:
                async for change in changes:
                    yield change.holder

        return Iteration(self._context, follow_leaders(), deadline_s)

    async def run_once_every(
        self, name: str, work: Callable[[Held], Awaitable[None]], *, every: float, deadline_s: float | None = None
    ) -> None:
        """Run `work(held)` repeatedly, at most once per `every` seconds across all callers that use `name`.

        `every` can be up to one day. The lock is left to expire after each run, so the next run cannot start early. The
        method never returns, and keeps retrying while the cluster is unavailable.

        An exception from `work` is propagated, and that run still counts. Closing the client ends the method with the
        code SHUTTING_DOWN or with UnknownOutcome.
        """
        every_ms = to_period_ms(every, self._context.limits)
        while True:
            held = await self._acquire_next_period(name, every_ms, deadline_s)
            try:
                await work(held)
            finally:
                held.abandon()  # Do not release it, even after an error: the lock must block the rest of the period.

    async def _acquire_next_period(self, name: str, every_ms: int, deadline_s: float | None) -> Held:
        """Wait for the lock and start a full period on it, retrying while the cluster is unavailable.

        The lock's lease lasts one period of `every_ms` milliseconds, and is no longer renewed when this returns.
        A lost lease or an unknown outcome is retried too, because the work has not started yet.
        """
        context = self._context
        context.check_deadline(deadline_s)
        retries = context.retries()
        while True:
            try:
                # Use a new identity, or waiting for the previous period's lock would look like a deadlock with oneself.
                held = await self._with_owner(self._owners.new()).acquire(
                    name, ttl_ms=every_ms, wait_ms=None, deadline_s=deadline_s
                )
                await held.renew_and_let_expire(deadline_s=deadline_s)  # The lock expires one period from now.
                return held
            except TenfoldError as error:
                if context.tasks.is_closing or not (is_transient(error) or error.code is Code.LEASE_LOST):
                    raise
            await retries.pause()

    # Helpers

    def _current_owner(self) -> Owner:
        """Return the identity that was set with `_with_owner`, or else that of the calling task."""
        return self._owner or self._owners.for_current_task()

    def _check_name(self, name: str, field: str = "name") -> str:
        """Return `name` if it is a valid lock name. Otherwise raise InvalidArgument for the argument called `field`."""
        return check_lock_name(name, self._context.limits, field)
