"""The operations on locks."""

import asyncio
import itertools
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable
from contextlib import AsyncExitStack, aclosing, suppress
from types import MappingProxyType
from typing import Any, NamedTuple, cast

from tenfold.chaos.selftest.sequences.dice import FLAG, Maybe, count_back, expand, payload, recent
from tenfold.chaos.selftest.sequences.replies import Incomparable
from tenfold.chaos.selftest.sequences.sequence import WAITED_OUT_S
from tenfold.chaos.selftest.sequences.specified_table import LULL_TIMER_S, SpecifiedTable
from tenfold.chaos.selftest.sequences.table import LONG_S, POLL_S, Role, operation, reply_of
from tenfold.chaos.selftest.services.lock.specification import LocksSpecification
from tenfold.client.kv.results import Increment
from tenfold.client.lock.arguments import LockOptions, Mode
from tenfold.client.lock.held import Held
from tenfold.client.lock.session import LockSession
from tenfold.cluster.errors import Code, TenfoldError

LOCKS = ("a", "a", "b", "c")
GROUPS = (*LOCKS, "ab", "abc")
SHORT_TTLS_S = (1.0, 2.0, LULL_TIMER_S)
"""Such a lease is abandoned at once. The client renews none of `LONG_S` during a sequence."""
MODES = ("exclusive", "exclusive", "shared", "semaphore")
OWNERS = ("ann", "bob", "cy")
METADATA = payload(512)
PERMITS = (1, 1, 2)
DELAY = Maybe([0.3, 2.0, 60])
WAIT_S = 0.2
WAIT_ENDS_S = 0.9
"""A later timeout may be that of a request, in an outage."""
PERIOD_S = 1.0
NOTICE_S = 10.0
"""A holder must learn of a forced release if its shard has had one responsive leader for so long."""
INVALID = ({"ttl": 0.05}, {"ttl": 86_401}, {"ttl": 1, "ttl_ms": 1000}, {"wait": 1, "wait_ms": 1})
IN_BACKGROUND = (
    "in_background = lambda *names, **options: asyncio.ensure_future(client.lock.acquire(*names, **options))"
)


class Handle(NamedTuple):
    """The specification knows a `Held` by its metadata."""

    metadata: bytes
    held: Held


class Waiter(NamedTuple):
    name: str
    metadata: bytes
    task: asyncio.Future[Held]


class _HasRun(Exception):
    """Ends `run_once_every`, with the token of its run."""


class Locks(SpecifiedTable):
    """A few locks and a fenced counter with one hash tag. Handles are kept after their release."""

    name = service = "lock"
    specification = LocksSpecification
    sequences = 12
    timed = ("abandon",)
    excluded = MappingProxyType(
        {"wait_for_releases": "It sends nothing itself. The operations use it after a refusal or a cancellation."}
    )

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._tag = "{" + self.prefix + "}"
        self._counter = self._tag + "counter"
        self._serials = itertools.count(1)
        self._handles: list[Handle] = []
        self._notices: list[Held] = []  # the arguments of the functions of `when_lost`
        self._sessions: list[LockSession] = []
        self._lost_sessions: Counter[int] = Counter()  # the calls of `on_lost`
        self._waiters: dict[str, Waiter] = {}  # by owner

    def shards(self) -> set[int]:
        return self._shards_of(self._tag)

    @property
    def _locks(self) -> Any:
        return self.checked(self.client.lock)

    async def check[T](self, name: str, action: Awaitable[T], /, *positional: object, **keywords: object) -> T:
        async def unless_a_waiter_has_failed() -> T:
            try:
                return await action
            finally:
                for waiter in self._waiters.values():
                    if waiter.task.done() and (error := waiter.task.exception()):
                        raise Incomparable(f"a wait has ended in the background: {error}")

        return await super().check(name, unless_a_waiter_has_failed(), *positional, **keywords)

    def _how(
        self,
        mode: Mode = "exclusive",
        owner: str = OWNERS[0],
        metadata: str = "0B#",
        permits: int = 1,
        delay: float = 0,
        reentrant: bool = False,
    ) -> LockOptions:
        """An actor does one thing at a time, so an owner that is waiting acts under another name."""
        serial = next(self._serials)
        actor = f"{self.prefix}{serial if owner in self._waiters else owner}"
        capacity, permits = (3, permits) if mode == "semaphore" else (0, 0)
        data = b"%d:" % serial + expand(metadata)
        return LockOptions(mode, capacity, permits, owner, data, reentrant, round(1000 * delay), actor)

    async def _keep(self, metadata: object, acquiring: Awaitable[Held]) -> object:
        """Return the tokens of a new `Held`, or that the wait has timed out."""
        assert isinstance(metadata, bytes)
        began_s = self.side.leaders.now_s()
        try:
            held = await acquiring
        except TenfoldError as error:
            waited_s = self.side.leaders.now_s() - began_s
            await self.client.lock.wait_for_releases()  # A refused group gives its first locks back.
            if error.code is Code.DEADLINE_PASSED and 0.8 * WAIT_S < waited_s < WAIT_ENDS_S:
                return "timed out"
            raise
        self._handles.append(Handle(metadata, held))
        held.when_lost(self._notices.append)
        return held.tokens

    async def _inspect(self, handle: Handle) -> None:
        async def read() -> object:
            return _state_of(handle.held, self._notices)

        await self.check("inspect", read(), handle.metadata)

    def _grant(self, position: int) -> tuple[str, int, Handle]:
        handle = count_back(self._handles, position)
        name = count_back(handle.held.names, position)
        return name, handle.held.tokens[name], handle

    async def close(self) -> None:
        for waiter in self._waiters.values():
            if waiter.task.done() and not waiter.task.exception():
                waiter.task.result().abandon()
            waiter.task.cancel()
        self._waiters.clear()
        for handle in self._handles:
            handle.held.abandon()

    async def contents(self) -> None:
        await self._locks.list(self._tag)
        await self.check("read_counter", self.client.kv.get(self._counter))
        for handle in self._handles[-3:]:
            await self._inspect(handle)

    async def remove(self) -> None:
        for owner in list(self._waiters):
            await self.stop_waiting(owner)
        for lock in dict.fromkeys(LOCKS):
            await self.force_release(lock)
        await self.client.kv.delete(self._counter)

    @operation(
        Role.FILLS,
        10,
        locks=GROUPS,
        mode=MODES,
        owner=OWNERS,
        metadata=METADATA,
        permits=PERMITS,
        reentrant=FLAG,
        wait=Maybe([{"wait": WAIT_S}, {"wait_ms": round(1000 * WAIT_S)}]),
        is_separate=FLAG,
    )
    async def acquire(
        self, locks: str, wait: dict[str, Any] | None = None, is_separate: bool = False, **options: Any
    ) -> None:
        how = self._how(**options)
        arguments: dict[str, Any] = {"how": how, "ttl": LONG_S}
        if is_separate:
            rest = how._replace(mode="exclusive", owner=None)
            arguments = {"how": rest, "mode": how.mode, "owner": how.owner, "ttl_ms": 1000 * LONG_S}
        arguments |= wait if wait and len(locks) == 1 else {}
        names = [self._tag + lock for lock in locks]
        acquiring = self._keep(how.metadata, self.client.lock.acquire(names, **arguments))
        await self.check("acquire", acquiring, names, **arguments)

    @operation(Role.CHANGES, 0.5, mistake=range(len(INVALID)))
    async def acquire_invalid(self, mistake: int) -> None:
        await reply_of(self._locks.acquire([self._tag + "a"], how=self._how(), **INVALID[mistake]))
        await reply_of(self._locks.acquire([self._tag + "a"], how=self._how("semaphore", permits=4)))
        await self._locks.acquire([self._tag + "a"], how=self._how(delay=61))

    @operation(Role.FILLS, 4, locks=GROUPS, seconds=SHORT_TTLS_S, mode=MODES, owner=OWNERS, delay=DELAY, reentrant=FLAG)
    async def abandon(self, locks: str, seconds: float, **options: Any) -> None:
        """Acquire locks, and leave them to expire."""
        how, names = self._how(**options), [self._tag + lock for lock in locks]

        async def acquire() -> Held:
            held = await self.client.lock.acquire(names, ttl=seconds, how=how)
            held.abandon()
            self.calls.add(f"{self.calls.source.expression(held)}.abandon()")
            return held

        await self.check(
            "acquire", self.within(seconds / 3, self._keep(how.metadata, acquire())), names, how=how, ttl=seconds
        )
        await self.check("abandon", asyncio.sleep(0), how.metadata)

    @operation(
        Role.CHANGES,
        2,
        locks=GROUPS,
        mode=MODES,
        owner=OWNERS,
        delay=DELAY,
        reentrant=FLAG,
        is_separate=FLAG,
        is_lost=FLAG,
        raises=FLAG,
    )
    async def hold(
        self, locks: str, is_separate: bool = False, is_lost: bool = False, raises: bool = False, **options: Any
    ) -> None:
        async def leave() -> None:
            with suppress(InterruptedError):
                async with block:
                    if raises:
                        raise InterruptedError

        how, names = self._how(**options), [self._tag + lock for lock in locks]
        arguments: dict[str, Any] = how._asdict() if is_separate else {"how": how}
        if is_separate:
            arguments["delay"] = arguments.pop("delay_ms") / 1000
        arguments |= {"ttl": LONG_S, "wait": "never"}
        block = AsyncExitStack()
        entering = block.enter_async_context(self.client.lock.hold(names, **arguments))
        await self.check("hold", self._keep(how.metadata, entering), names, **arguments)
        self._handles.pop()
        if is_lost:
            await self.finish_waiting()
            await self._locks.force_release(names[-1])
        await self.check("leave", self.within(WAITED_OUT_S, leave()), how.metadata, raises=raises)

    @operation(Role.CHANGES, locks=("d", "de"), mode=MODES, delay=DELAY, expires=(False, True), cancels=(False, True))
    async def lose(self, locks: str, expires: bool, cancels: bool, **options: Any) -> None:
        """A block runs until its lease has run out, or one of its locks is taken away."""
        how, names = self._how(**options), [self._tag + lock for lock in locks]
        arguments: dict[str, Any] = {"how": how, "ttl": SHORT_TTLS_S[0] if expires else LONG_S, "wait": "never"}
        entered: asyncio.Future[Held] = asyncio.Future()
        notices: list[Held] = []
        leaders, began_s = self.side.leaders, self.side.leaders.now_s()

        async def run_block() -> None:
            hold = self.side.client.lock.hold(names, on_lost=notices.append, cancel_on_lost=cancels, **arguments)
            async with hold as held:
                if expires:
                    await held.renew_and_let_expire()
                entered.set_result(held)
                await (asyncio.Event() if cancels else held.lost).wait()

        async def enter() -> Held:
            either: list[asyncio.Future[Any]] = [entered, block]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if not entered.done():
                await block
            return entered.result()

        async def wait_for_end() -> object:
            due_s = leaders.now_s() + NOTICE_S
            while not (await asyncio.wait([block], timeout=1))[0]:
                if leaders.has_kept_leaders(self.shards(), began_s, due_s):
                    return {"ending": "none"} | _state_of(entered.result(), notices)
            ending = "cancelled" if block.cancelled() else await reply_of(block)
            return {"ending": ending} | _state_of(entered.result(), notices)

        self.calls.add(f"pass  # A block of hold({names}, ttl={arguments['ttl']}, cancel_on_lost={cancels}) begins.")
        block = asyncio.ensure_future(run_block())
        try:
            entering = self.within(min(WAITED_OUT_S, arguments["ttl"] / 3), self._keep(how.metadata, enter()))
            await self.check("hold", entering, names, **arguments)
            await self._inspect(self._handles[-1])
            if not expires:
                await self._locks.force_release(names[-1])
            await self.check("notice_loss", self.within(WAITED_OUT_S, wait_for_end()), how.metadata)
            self._handles.pop()
        finally:
            block.cancel()
            await asyncio.gather(block, return_exceptions=True)
        await self._locks.list(self._tag)

    @operation(Role.FILLS, lock=LOCKS, value=METADATA)
    async def campaign(self, lock: str, value: str) -> None:
        arguments: Any = self._tag + lock, self._how(metadata=value).metadata
        options: dict[str, Any] = {"ttl": LONG_S, "wait": "never"}
        campaigning = self._keep(arguments[1], self.client.lock.campaign(*arguments, **options))
        await self.check("campaign", campaigning, *arguments, **options)

    @operation(Role.CHANGES, 0.5)
    async def run_once(self) -> None:
        name = self._tag + "job"

        async def work(held: Held) -> None:
            raise _HasRun(held.token)

        async def run() -> object:
            try:
                await self.side.client.lock.run_once_every(name, work, every=PERIOD_S)
            except _HasRun as result:
                return result.args[0]
            return None

        for _ in range(2):
            await self.check("run_once_every", self.within(2 * PERIOD_S, run()), name, None, every=PERIOD_S)

    @operation(
        Role.FILLS,
        2,
        locks=GROUPS,
        owner=OWNERS,
        position=recent,
        begins=Maybe([{"ttl": LONG_S}, {"ttl_ms": 1000 * LONG_S}]),
    )
    async def acquire_in_session(
        self, locks: str, owner: str, position: int, begins: dict[str, Any] | None = None
    ) -> None:
        """The session may have ended."""
        if begins or not self._sessions:
            lifetime = begins or {"ttl": LONG_S}
            await self.check("session", asyncio.sleep(0), len(self._sessions), **lifetime)
            lost = [len(self._sessions)]
            session = self.side.client.lock.session(**lifetime, on_lost=lambda _: self._lost_sessions.update(lost))
            self._sessions.append(session)
            self.calls.add(f"session{len(self._sessions) - 1} = client.lock.session(ttl={LONG_S})")
        number = count_back(range(len(self._sessions)), position)
        how, names = self._how("shared", owner), [self._tag + lock for lock in locks]

        async def acquire() -> Held:
            try:
                return await self._session(number).acquire(names, how=how)
            finally:
                await self.side.client.lock.wait_for_releases()

        await self.check("acquire_in_session", self._keep(how.metadata, acquire()), number, names, how=how)

    def _session(self, number: int) -> LockSession:
        return self.calls.follow(self._sessions[number], f"session{number}")

    @operation(Role.DRAINS, position=recent, renews=FLAG, is_block=(False, True), is_lost=(False, True))
    async def end_session(
        self, position: int, renews: bool = False, is_block: bool = False, is_lost: bool = False
    ) -> None:
        if is_lost or not self._sessions:
            await reply_of(self.acquire_in_session("s", OWNERS[0], position))
        if is_lost:
            await self.force_release("s")
        number = count_back(range(len(self._sessions)), position)

        async def end() -> object:
            session = self._session(number)
            try:
                await (session.__aexit__(None, None, None) if is_block else session.end())
            finally:
                notices = self._lost_sessions.pop(number, 0)
            return notices

        if renews:
            await reply_of(self.check("renew_session", self._session(number).renew(), number))
        await self.check("end_session", self.within(WAITED_OUT_S, end()), number, is_block=is_block)

    @operation(Role.FILLS, 6, lock=LOCKS, mode=MODES, owner=OWNERS, permits=PERMITS)
    async def start_waiting(self, lock: str, owner: str, **options: Any) -> None:
        await self.finish_waiting()
        if owner in self._waiters:
            return
        name, how = self._tag + lock, self._how(owner=owner, **options)
        arguments: dict[str, Any] = {"how": how, "ttl": LONG_S}

        async def join_queue() -> None:
            self.calls.add_call(
                "in_background", [name], arguments | {"wait": "forever"}, set_up=["import asyncio", IN_BACKGROUND]
            )
            task = asyncio.ensure_future(self.side.client.lock.acquire(name, wait="forever", **arguments))
            self._waiters[owner] = Waiter(name, cast(bytes, how.metadata), task)
            while not (await asyncio.wait([task], timeout=POLL_S))[0]:
                if any(one.metadata == how.metadata for one in (await self.side.client.lock.check(name)).waiters):
                    return
            if task.exception():
                await self._waiters.pop(owner).task

        await self.check("start_waiting", join_queue(), name, **arguments)

    @operation(Role.CHANGES, 2)
    async def finish_waiting(self) -> None:
        """Take the results of the waiters that have got their locks."""
        for owner, (name, metadata, task) in list(self._waiters.items()):
            if task.done() or any(one.metadata == metadata for one in (await self._locks.check(name)).holders):
                await self.check("finish_waiting", self._keep(metadata, task), metadata)
                del self._waiters[owner]

    @operation(Role.DRAINS, 2, owner=OWNERS)
    async def stop_waiting(self, owner: str) -> None:
        async def cancel(task: asyncio.Future[Held]) -> None:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                await reply_of(task.result().release())
            await self.side.client.lock.wait_for_releases()

        if waiter := self._waiters.pop(owner, None):
            self.calls.add(f"pass  # The wait of {owner} is cancelled.")
            await self.check("stop_waiting", cancel(waiter.task), waiter.metadata)

    @operation(Role.CHANGES, 2, lock=LOCKS, modes=lambda dice: dice.choices(MODES[:3], k=len(OWNERS)))
    async def line_up(self, lock: str, modes: list[Mode]) -> None:
        for owner, mode in zip(OWNERS, modes, strict=True):
            await self.stop_waiting(owner)
            await self.start_waiting(lock, owner, mode=mode)
        await self.force_release(lock)
        await self._locks.check(self._tag + lock)

    @operation(Role.CHANGES, mode=("exclusive", "shared"), owners=(OWNERS[:2], OWNERS))
    async def wait_in_circle(self, mode: Mode, owners: list[str]) -> None:
        """Each owner takes a lock of its own, and then waits for that of the next."""
        locks = "xyz"[: len(owners)]
        for owner, lock in zip(owners, locks, strict=True):
            await self.stop_waiting(owner)
            await self.force_release(lock)
            await self.acquire(lock, owner=owner)
        for owner, lock in zip(owners, locks[1:] + locks[0], strict=True):
            await reply_of(self.start_waiting(lock, owner, mode=mode))

    @operation(Role.DRAINS, 7, position=recent, resigns=(False, True))
    async def release(self, position: int, resigns: bool) -> None:
        if self._handles:
            name = "resign" if resigns else "release"
            metadata, held = count_back(self._handles, position)
            await self.check(name, getattr(self.client.lock, name)(held), metadata)

    @operation(Role.DRAINS, 2, position=recent)
    async def confirm(self, position: int) -> None:
        async def confirm(held: Held) -> object:
            return (await self.calls.follow(held).confirm([Increment(self._counter, 1)])).results[0].number

        if self._handles:
            metadata, held = count_back(self._handles, position)
            await self.check("confirm", confirm(held), metadata, held.names)

    @operation(Role.CHANGES, position=recent)
    async def renew(self, position: int) -> None:
        if self._handles:
            metadata, held = count_back(self._handles, position)
            await self.check("renew", self.client.lock.renew(held), metadata)
            await self._inspect(Handle(metadata, held))

    @operation(Role.CHANGES, 2, position=recent, lifetime=({"ttl": 2.0}, {"ttl_ms": 6000}, {"ttl": LONG_S}))
    async def renew_token(self, position: int, lifetime: dict[str, Any]) -> None:
        if self._handles:
            name, token, (metadata, held) = self._grant(position)
            renewing = self.client.lock.renew_token(name, token, held.lease, **lifetime)
            await self.check("renew_token", renewing, name, token, metadata, **lifetime)

    @operation(Role.DRAINS, 2, position=recent, is_forced=(False, True))
    async def release_token(self, position: int, is_forced: bool) -> None:
        if self._handles:
            name, token, _ = self._grant(position)
            await (self._locks.force_release if is_forced else self._locks.release_token)(name, token)
            await self.use_fence(position, passes_held=True)  # A group may have kept its other locks.

    @operation(Role.DRAINS, 2, lock=LOCKS)
    async def force_release(self, lock: str) -> None:
        await self.finish_waiting()
        await self._locks.force_release(self._tag + lock)

    @operation(Role.CHANGES, 4, position=recent, only_reads=FLAG, passes_held=FLAG)
    async def use_fence(self, position: int, only_reads: bool = False, passes_held: bool = False) -> None:
        if self._handles:
            name, token, handle = self._grant(position)
            fence = handle.held if passes_held else (name, token)
            if only_reads:
                await self.check("read_counter", self.client.kv.get(self._counter, if_fence=fence), if_fence=fence)
            else:
                await self.check("increment", self.client.kv.increment(self._counter, if_fence=fence), if_fence=fence)

    @operation(Role.READS, 2, lock=LOCKS, limit=Maybe([1, 2]))
    async def inspect(self, lock: str, **options: Any) -> None:
        name = self._tag + lock

        async def observe() -> object:
            async with aclosing(cast(AsyncGenerator[object], self.side.client.lock.observe(name))) as leaders:
                return await anext(leaders)

        await self._locks.check(name)
        await self._locks.list(self._tag, start=name, **options)
        await self.check("observe", observe(), name)

    @operation(Role.DRAINS, lock=LOCKS)
    async def watch(self, lock: str) -> None:
        """Take the lock away from the holder that the watch reports."""
        await self.finish_waiting()
        name = self._tag + lock
        async with self.client.lock.watch(name) as changes:
            holder = (await self.check("watch", anext(changes), name)).holder
            if holder and await self._locks.force_release(name, holder.token):
                await self.check("next_change", anext(changes), name, holder.token)


def _state_of(held: Held, notices: list[Held]) -> dict[str, object]:
    return {"lost": bool(held.lost), "remaining_s": held.remaining_s, "notices": notices.count(held)}


TABLES = (Locks,)
