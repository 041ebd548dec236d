"""Deliveries, in which a consumer passes messages, records and windows to the program.

Iteration never acknowledges. The program *enters* a delivery with a `with` statement, and the end of that block
*settles* it. Until then the delivery is *unsettled*. The model is `message.process()` of aio-pika.

A *source* is the service's part of a consumer, which fetches the items and acknowledges them. A *loop* is one iterator
over a consumer. All loops of a consumer share its source, which is open while there is a loop or an unsettled delivery.

A delivery that nobody enters would block its item for ever. It is therefore released in three cases:

- The program has dropped it. Its loop then raises an error.
- Its loop has waited for STALL_S because of it, and its backlog has not moved. That loop raises too.
- Its loop has ended, and its backlog has not moved for ORPHAN_S.

The *backlog* of a loop or a consumer consists of its unsettled deliveries and all older ones of the client, because
several consumers may share a pool of workers. It *moves* if one of them is being processed, or is settled.

A blocking loop would spend most of its time on hand-overs between its thread and the event loop. If the source allows
it, the only loop of a consumer therefore *reads ahead*: further deliveries are made ready for its thread, and those
that were processed are settled together. That ends after READ_AHEAD_S, or before anything else happens to the consumer.
The deliveries that were not taken then go back to the source.

A `Delivery` may be used in any thread. All other state belongs to the client's event loop.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from tenfold.client.core.read_ahead import ReadsAhead, pop_untaken
from tenfold.client.core.tasks import Cleanup, Tasks, closed_error
from tenfold.cluster.errors import TenfoldError, invalid

UNSETTLED_MAX = 100
"""A consumer waits while it has this many unsettled deliveries."""
STALL_S = 10.0
ORPHAN_S = 5.0
WARNING_S = 60.0
"""A loop logs a warning once it has waited this long for blocks that do not end."""
CHECK_INTERVAL_S = 0.5
"""The longest step of a source's wait while there are unsettled deliveries."""
READ_AHEAD_S = 0.05

_FORM = "write `for delivery in consumer:` and `with delivery as item:`, or with Client `async for` and `async with`"

_numbers = count(1)
"""Orders the deliveries of all consumers by age."""

log = logging.getLogger(__name__)


class Outcome(Enum):
    """How a delivery was settled."""

    PROCESSED = auto()
    FAILED = auto()
    NOT_ENTERED = auto()


class Status(Enum):
    """The result of one step of a source's wait."""

    ACTIVE = auto()
    """An item may be ready now, or may arrive later."""
    IDLE = auto()
    """The consumer's idle timeout has expired."""
    BLOCKED = auto()
    """Further items depend on an unsettled delivery."""


class Offer[T](NamedTuple):
    """An item of a source, and the function that is called once with the outcome of its delivery."""

    item: T
    on_settled: Callable[[Outcome], None]


class Source(NamedTuple):
    """The functions through which `Deliveries` runs a service's consumer."""

    open: Callable[[], Awaitable[None]]
    wait: Callable[[float], Awaitable[Status]]
    """Takes one step towards the next item. The argument is the loop's time from which the idle timeout counts."""
    close: Callable[[], Awaitable[None]]
    """Acknowledges what was processed, and releases the rest."""
    release_prefetched: Callable[[], None] = lambda: None
    """Called when the last loop has ended, but a delivery keeps the source open."""
    survives_cancellation: bool = True
    """Whether `wait` may be called again after it was cancelled. Otherwise the source is closed and opened again."""
    offers_valid_until: Callable[[], float] | None = None
    """Returns the loop's time up to which an offer may still be delivered. Without it, no loop reads ahead."""


class _LoopState:
    """What a consumer knows about a loop. It outlives the iterator, whose end it must not delay."""

    __slots__ = ("has_dropped_delivery", "has_ended", "is_stopping", "newest", "ready", "wait")

    def __init__(self) -> None:
        self.has_dropped_delivery = False
        self.has_ended = False
        self.is_stopping = False
        self.newest = 0  # the number of its latest delivery
        self.ready: deque[Delivery[Any]] = deque()  # read ahead; its thread takes them from the left
        self.wait: asyncio.Timeout | None = None  # of the request that is waiting


class _Unsettled:
    """What a consumer knows about a delivery. It outlives the `Delivery`, so that dropping that is noticed."""

    __slots__ = ("_claims", "is_entered", "loop", "number", "on_settled")

    def __init__(self, loop: _LoopState, on_settled: Callable[[Outcome], None]) -> None:
        self.loop = loop
        self.number = loop.newest = next(_numbers)
        self.on_settled = on_settled
        self.is_entered = False
        self._claims = [True]

    def claim(self) -> bool:
        """Return True to the first caller, which enters or releases the delivery. `pop` is atomic across threads."""
        try:
            return self._claims.pop()
        except IndexError:
            return False


class _Backlog:
    """The client's unsettled deliveries up to the one with the number `newest`. They can only become fewer."""

    def __init__(self, tasks: Tasks, newest: int) -> None:
        self._tasks = tasks
        self._newest = newest
        self._length = len(self._deliveries())

    def _deliveries(self) -> list[_Unsettled]:
        return [unsettled for unsettled in self._tasks.unsettled_deliveries if unsettled.number <= self._newest]

    def has_moved(self) -> bool:
        """Return whether a delivery is being processed, or was settled since the previous call."""
        deliveries = self._deliveries()
        previous_length, self._length = self._length, len(deliveries)
        return self._length < previous_length or any(unsettled.is_entered for unsettled in deliveries)


class Delivery[T]:
    """One message, record, batch or window of a consumer. A `with` or `async with` statement yields that item.

        for delivery in client.queue.consume("jobs"):
            with delivery as job:
                work(job)

    A block that ends normally, also by `break` or `return`, acknowledges the item. An exception releases the item for
    redelivery, and propagates. Any thread or task may enter a delivery, once.
    """

    __slots__ = ("_consumer", "_item", "_unsettled")

    def __init__(self, consumer: Deliveries, item: T, unsettled: _Unsettled) -> None:
        self._consumer = consumer
        self._item = item
        self._unsettled = unsettled

    def __enter__(self) -> T:
        if not self._unsettled.claim():
            if self._unsettled.is_entered:
                raise invalid("delivery", "was already entered; a failed item comes again in a new delivery")
            reason = f"its consumer was closed, or nobody entered it for {ORPHAN_S:g} s after the end of its loop"
            raise invalid("delivery", f"was released, because {reason}; the item will be delivered again")
        self._unsettled.is_entered = True
        return self._item

    def __exit__(self, kind: object, *_: object) -> None:
        self._consumer.settle_from_any_thread(self._unsettled, Outcome.PROCESSED if kind is None else Outcome.FAILED)

    async def __aenter__(self) -> T:
        return self.__enter__()

    async def __aexit__(self, kind: object, *_: object) -> None:
        self.__exit__(kind)

    def __del__(self) -> None:
        if self._unsettled.claim():
            self._unsettled.loop.has_dropped_delivery = True
            self._consumer.call_soon(self._consumer.settle, self._unsettled, Outcome.NOT_ENTERED)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a delivery cannot leave its process; enter it here, and pass its item to the other process")

    if not TYPE_CHECKING:  # A type checker must keep reporting `delivery.body` and `for record in delivery`.

        def __getattr__(self, name):
            raise AttributeError(f"a delivery has no attribute {name!r}; {_FORM}")

        def _refuse_sequence(self, *_):
            raise TypeError(f"a delivery is not a sequence; {_FORM}")

        __iter__ = __getitem__ = __len__ = _refuse_sequence

        def __bool__(self):
            return True


def peek_item(value: object) -> object:
    """Return the item of a delivery without entering it, and any other value as it is. The harness records that."""
    return value._item if isinstance(value, Delivery) else value


class Deliveries:
    """The loops and the unsettled deliveries of one consumer, of which there are at most `unsettled_max`."""

    def __init__(self, tasks: Tasks, source: Source, unsettled_max: int = UNSETTLED_MAX) -> None:
        self._tasks = tasks
        self._source = source
        self._unsettled_max = unsettled_max
        self._unsettled: dict[_Unsettled, None] = {}  # an ordered set, oldest first
        self._loops: dict[_LoopState, None] = {}  # those that have asked for an item, and have not ended
        self._cleanup: Cleanup | None = None  # closes the source that was opened last
        self._is_open = False
        self._is_closed = False  # for good, by the program
        self._stops_next_loop = False
        self._turn = asyncio.Lock()  # One loop at a time waits for the source.
        self._settlement = asyncio.Event()  # set if a delivery was settled during the current step of the wait
        self._orphan_timers: dict[_LoopState, asyncio.TimerHandle] = {}  # of the ended loops that have deliveries
        self._calls: deque[Callable[[], object]] = deque()  # from other threads, for the event loop
        self._read_ahead_timer: asyncio.TimerHandle | None = None  # set while a loop reads ahead
        self._processed: deque[_Unsettled] = deque()  # by other threads, but not yet settled

    def loop[T](self, poll: Callable[[], Offer[T] | None]) -> AsyncGenerator[Delivery[T]]:
        """Return a new loop. `poll` takes the source's next item if one is ready, and is called only if it is open."""
        return _Loop(self, poll)

    def stop(self) -> None:
        """End the running loops, or else the next one, at their next request. Their deliveries stay valid."""
        self._end_read_ahead()
        self._stops_next_loop = not self._loops
        for loop in self._loops:
            loop.is_stopping = True

    async def close(self, only: _LoopState | None = None) -> None:
        """End all loops, including later ones, or `only` one. Their unsettled deliveries are released."""
        self._is_closed |= only is None
        for loop in list(self._loops) if only is None else [only]:
            self.end_loop(loop)
            if loop.wait is not None and not loop.wait.expired():
                loop.wait.reschedule(asyncio.get_running_loop().time())
        self._release_unsettled(only)
        await self._wait_if_closing()

    # -- requests ------------------------------------------------------------------------------------------------------

    async def next_for[T](self, loop: _LoopState, poll: Callable[[], Offer[T] | None]) -> Delivery[T]:
        """Return a loop's next delivery. Raises StopAsyncIteration at its end."""
        if loop.has_ended or self._is_closed:
            raise StopAsyncIteration
        if self._tasks.is_closing:
            raise closed_error()
        self._tasks.require_loop()
        if self._read_ahead_timer is not None:
            self._end_read_ahead()
        if loop not in self._loops:
            self._loops[loop] = None
            loop.is_stopping, self._stops_next_loop = self._stops_next_loop, False
        if (offer := self._poll(loop, poll) or await self._wait_interruptibly(loop, poll)) is None:
            self.end_loop(loop)
            await self._wait_if_closing()
            raise StopAsyncIteration
        return self._deliver(loop, offer)

    def _deliver[T](self, loop: _LoopState, offer: Offer[T]) -> Delivery[T]:
        unsettled = _Unsettled(loop, offer.on_settled)
        self._unsettled[unsettled] = self._tasks.unsettled_deliveries[unsettled] = None
        return Delivery(self, offer.item, unsettled)

    def _poll[T](self, loop: _LoopState, poll: Callable[[], Offer[T] | None]) -> Offer[T] | None:
        if loop.has_dropped_delivery:
            loop.has_dropped_delivery = False
            raise invalid("consumer", f"a delivery was dropped without being entered, and will come again; {_FORM}")
        has_room = len(self._unsettled) < self._unsettled_max
        return poll() if self._is_open and has_room and not (loop.is_stopping or loop.has_ended) else None

    async def _wait_interruptibly[T](self, loop: _LoopState, poll: Callable[[], Offer[T] | None]) -> Offer[T] | None:
        """Wait for an item. The wait ends early if the consumer or the client is closed."""
        if loop.wait is not None:
            raise invalid("iterator", "another task is waiting for its next item; give each task its own `async for`")
        asked_at = asyncio.get_running_loop().time()
        loop.wait = wait = asyncio.timeout(None)
        try:
            with self._tasks.until_closed():
                async with wait, self._turn:
                    return await self._wait(loop, poll, asked_at)
        except TimeoutError:
            if wait.expired():
                return None
            raise
        finally:
            loop.wait = None

    async def _wait[T](self, loop: _LoopState, poll: Callable[[], Offer[T] | None], since: float) -> Offer[T] | None:
        """Run the source until it has an item. Return None once it is idle, or the loop was stopped."""
        now = asyncio.get_running_loop().time
        busy_at = now()  # when the consumer was last seen not to be stalled
        warn_at = busy_at + WARNING_S
        status = Status.ACTIVE
        backlog = None  # known only while the consumer is blocked
        while not (loop.is_stopping or loop.has_ended):
            if offer := self._poll(loop, poll):
                return offer
            if status is Status.IDLE:
                return None
            self._settlement.clear()
            is_full = len(self._unsettled) >= self._unsettled_max
            status = Status.BLOCKED if is_full else await self._step(since)
            if status is Status.BLOCKED:
                with suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_INTERVAL_S):
                        await self._settlement.wait()
            if self._settlement.is_set():  # A failed item comes again, and a processed one may have blocked others.
                status, since = Status.ACTIVE, now()
            if status is not Status.BLOCKED:
                busy_at, warn_at, backlog = now(), now() + WARNING_S, None
                continue
            newest = max((unsettled.number for unsettled in self._unsettled), default=0)
            backlog = backlog or _Backlog(self._tasks, newest)
            if backlog.has_moved():
                busy_at = now()
                if busy_at > warn_at:
                    warn_at = float("inf")
                    log.warning("a consumer has waited %g s for the block of a delivery to end", WARNING_S)
            elif now() > busy_at + STALL_S:
                raise self._release_stalled()
        return None

    def _release_stalled(self) -> TenfoldError:
        """Release the deliveries that block the consumer, and return the error for its loop."""
        problem = f"has waited {STALL_S:g} s for its {len(self._unsettled)} unsettled deliveries, and none was entered"
        limit = f"it holds at most {self._unsettled_max}, and one for each group of a FIFO queue"
        self._release_unsettled()
        return invalid("consumer", f"{problem}, so they were released; {limit}; {_FORM}")

    async def _step(self, since: float) -> Status:
        """Open the source, or take one step of its wait. After an error, the next request opens it again."""
        try:
            if self._is_open:
                return await self._source.wait(since)
            await self._wait_if_closing()
            await self._source.open()
        except BaseException as error:
            if isinstance(error, Exception) or not self._source.survives_cancellation:
                self._start_closing()
            raise
        self._cleanup, self._is_open = self._tasks.cleanup(self._close_source), True
        return Status.ACTIVE

    # -- reading ahead -------------------------------------------------------------------------------------------------

    def read_ahead[T](self, loop: _LoopState, poll: Callable[[], Offer[T] | None]) -> None:
        """Make the deliveries that need no wait ready for a loop's thread, unless another loop may want them."""
        self._end_read_ahead()
        valid_until = self._source.offers_valid_until
        if valid_until is None or not self._is_open or loop.is_stopping or list(self._loops) != [loop]:
            return
        event_loop = asyncio.get_running_loop()
        ends_at = min(valid_until(), event_loop.time() + READ_AHEAD_S)
        self._read_ahead_timer = event_loop.call_at(ends_at, self._end_read_ahead)
        while len(self._unsettled) < self._unsettled_max and (offer := poll()):
            loop.ready.append(self._deliver(loop, offer))

    def take_ready(self, loop: _LoopState) -> Delivery[Any] | None:
        """Return a delivery that was read ahead, unless the event loop has to act first. Safe in any thread."""
        timer, tasks = self._read_ahead_timer, self._tasks
        if timer is None or self._calls or tasks.is_closing or tasks.owner_loop is None:
            return None
        try:  # The timer itself may be late, as after a pause of the process.
            return loop.ready.popleft() if tasks.owner_loop.time() < timer.when() else None
        except IndexError:
            return None

    def interrupt_read_ahead(self) -> None:
        """Let no thread take another delivery before the event loop has caught up. Safe in a signal handler."""
        self.call_soon(self._end_read_ahead)

    def _end_read_ahead(self) -> None:
        """Settle what other threads have processed, and return the deliveries that were not taken to the source."""
        timer, self._read_ahead_timer = self._read_ahead_timer, None
        while self._processed:
            self.settle(self._processed.popleft(), Outcome.PROCESSED)
        if timer is not None:
            timer.cancel()
            for loop in self._loops:
                for delivery in pop_untaken(loop.ready):
                    delivery._unsettled.claim()
                    self.settle(delivery._unsettled, Outcome.NOT_ENTERED)

    # -- settling ------------------------------------------------------------------------------------------------------

    def call_soon[*Ts](self, function: Callable[[*Ts], object], *arguments: *Ts) -> None:
        """Have the client's event loop call a function. Safe in any thread, and in the garbage collector."""
        if self._tasks.owner_loop is not None and not self._tasks.is_inherited:
            with suppress(RuntimeError):  # The event loop is closed.
                self._calls.append(partial(function, *arguments))
                self._tasks.owner_loop.call_soon_threadsafe(self._run_calls)

    def _run_calls(self) -> None:
        self._end_read_ahead()
        while self._calls:
            self._calls.popleft()()

    def settle_from_any_thread(self, unsettled: _Unsettled, outcome: Outcome) -> None:
        """Settle a delivery before the client serves the caller's next request."""
        if asyncio._get_running_loop() is self._tasks.owner_loop:
            self.settle(unsettled, outcome)
        elif outcome is Outcome.PROCESSED:
            self._processed.append(unsettled)
            if self._read_ahead_timer is None:  # This is read after the append, so that the timer cannot miss that.
                self.interrupt_read_ahead()
        else:
            self.call_soon(self.settle, unsettled, outcome)

    def settle(self, unsettled: _Unsettled, outcome: Outcome) -> None:
        """Pass a delivery's outcome to the source, unless the delivery has been released."""
        if unsettled in self._unsettled:
            del self._unsettled[unsettled], self._tasks.unsettled_deliveries[unsettled]
            unsettled.on_settled(outcome)
            self._settlement.set()
            if not self._loops and not self._unsettled:
                self._start_closing()

    def _release_unsettled(self, only: _LoopState | None = None) -> None:
        self._end_read_ahead()
        for unsettled in [unsettled for unsettled in self._unsettled if only in (None, unsettled.loop)]:
            self.settle(unsettled, Outcome.NOT_ENTERED if unsettled.claim() else Outcome.FAILED)

    # -- the end of a loop ---------------------------------------------------------------------------------------------

    def end_loop(self, loop: _LoopState) -> None:
        """Note that a loop asks for no more items. Its deliveries stay valid."""
        self._end_read_ahead()
        loop.has_ended = True
        self._loops.pop(loop, None)
        if not self._unsettled and not self._loops:
            self._start_closing()
        elif self._is_open and not self._tasks.is_closing:
            if not self._loops:
                self._source.release_prefetched()
            if loop not in self._orphan_timers:
                self._watch_orphans(loop, _Backlog(self._tasks, loop.newest))

    def _watch_orphans(self, loop: _LoopState, backlog: _Backlog) -> None:
        if any(unsettled.loop is loop for unsettled in self._unsettled):
            timer = asyncio.get_running_loop().call_later(ORPHAN_S, self._check_orphans, loop, backlog)
            self._orphan_timers[loop] = timer

    def _check_orphans(self, loop: _LoopState, backlog: _Backlog) -> None:
        """Release the deliveries of an ended loop unless its backlog has moved."""
        del self._orphan_timers[loop]
        if not backlog.has_moved():
            orphans = [unsettled for unsettled in self._unsettled if unsettled.loop is loop]
            for unsettled in filter(_Unsettled.claim, orphans):
                self.settle(unsettled, Outcome.NOT_ENTERED)
        self._watch_orphans(loop, backlog)

    def _start_closing(self) -> None:
        if self._is_open and self._cleanup is not None:
            self._is_open = False
            self._cleanup.start()

    async def _wait_if_closing(self) -> None:
        if not self._is_open and self._cleanup is not None:
            await self._cleanup.run()

    async def _close_source(self) -> None:
        self._is_open = False
        while self._orphan_timers:
            self._orphan_timers.popitem()[1].cancel()
        self._release_unsettled()
        await self._source.close()


class _Loop[T](ReadsAhead[Delivery[T]]):
    """One iterator over a consumer. Python drops it when its `for` statement ends."""

    def __init__(self, consumer: Deliveries, poll: Callable[[], Offer[T] | None]) -> None:
        self._consumer = consumer
        self._poll = poll
        self._state = _LoopState()

    async def asend(self, value: None = None, /) -> Delivery[T]:
        """Return the next delivery. After an error or a cancellation, the loop may continue."""
        return await self._consumer.next_for(self._state, self._poll)

    __anext__ = asend

    def read_ahead(self) -> None:
        self._consumer.read_ahead(self._state, self._poll)

    def take_ready(self) -> Delivery[T] | None:
        return self._consumer.take_ready(self._state)

    async def aclose(self) -> None:
        """End the loop, and release its unsettled deliveries."""
        await self._consumer.close(self._state)

    def __del__(self) -> None:
        if not self._state.has_ended:
            self._consumer.call_soon(self._consumer.end_loop, self._state)
