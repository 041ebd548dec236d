"""The queue consumer, which passes messages to a loop or to concurrent handlers.

A message is acknowledged only after the program has processed it. Until then it stays hidden from other consumers. If
the program fails, stops or dies, the message is delivered again.

To *release* a message is to return it to the queue for redelivery. A *long poll* is a receive that waits for a message.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Sequence
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from math import inf

from tenfold.client.core.arguments import as_int, to_milliseconds, type_error
from tenfold.client.core.iteration import Deliveries, Doubt
from tenfold.client.core.tasks import Tasks, await_shielded
from tenfold.client.core.user_threads import UserThreads
from tenfold.client.queue.in_flight import InFlightMessages, MessageSource
from tenfold.client.queue.operations import Message

CONCURRENCY_MAX = 1000
VISIBILITY_MS_MIN = 100
"""The shortest visibility timeout. A shorter one would expire before it can be extended."""
BUSY_POLL_S_MIN = 0.01
BUSY_POLL_S_MAX = 1.0
"""The bounds of one long poll while a worker is busy. Short polls let the pool notice promptly that it is idle."""

Handler = Callable[[Message], object]
"""Processes a message. If it returns an awaitable, that is awaited."""

NextMessage = Callable[[], Awaitable[Message | None]]
"""Returns a worker's next message, or None if the worker should stop."""


class Consumer:
    """A queue consumer, returned by `Queue.consume`. Use `async for`, or await it to run its handler."""

    def __init__(
        self,
        queue: MessageSource,
        tasks: Tasks,
        name: str,
        handler: Handler | None,
        concurrency: int,
        visibility: float,
        idle: float | None,
        deadline_s: float | None = None,
    ) -> None:
        """Validate the arguments, and prepare to consume the queue called `name`.

        `queue` is the client's queue service, and `tasks` lets the client stop the consumer when it closes. `handler`
        processes each message, and is None for `async for`. Up to `concurrency` messages are held at a time, each with
        a visibility timeout of `visibility` seconds. The consumer stops after `idle` seconds without a message, or
        never if it is None. `deadline_s` limits each request.
        """
        # These conversions are called only for their checks.
        as_int(concurrency, "concurrency", 1, CONCURRENCY_MAX)
        to_milliseconds(visibility, "visibility", VISIBILITY_MS_MIN)
        if idle is not None and idle != inf:
            to_milliseconds(idle, "idle")
        self._context = queue._context
        self._context.check_deadline(deadline_s)
        self._tasks = tasks
        self._name = name
        self._handler = handler
        self._concurrency = concurrency
        self._idle_s = inf if idle is None else idle
        self._start_holding = partial(InFlightMessages, queue, name, visibility, deadline_s)
        self._doubt = Doubt()

    def __aiter__(self) -> AsyncGenerator[Message, None]:
        return Deliveries(self._context, self._iterate, self._doubt, sys._getframe().f_back, is_divisible=True)

    def __await__(self) -> Generator[object, None, None]:
        """Run the handler on each message until the consumer is idle. Raises InvalidArgument if there is no handler."""
        if (program_exit := (yield from self._run_handler().__await__())) is not None:
            raise program_exit

    async def _run_handler(self) -> BaseException | None:
        """Run the pool. Return a handler's SystemExit or KeyboardInterrupt, for the caller's thread to raise."""
        if not callable(self._handler):
            expected = "a function that takes a message; without a handler, use `async for`"
            raise type_error("handler", self._handler, expected)
        with self._tasks.until_closed():
            pool = _WorkerPool(self._start_holding(), self._name, self._handler, self._concurrency, self._idle_s)
            async with self._tasks.cleanup(pool.stop):
                return await pool.run()

    async def _iterate(self) -> AsyncGenerator[Message, None]:
        """Yield messages, and acknowledge each one when the loop asks for the next.

        If the loop exits early, its current message and the prefetched ones are released.
        """
        in_flight = self._start_holding()
        async with self._tasks.cleanup(in_flight.close):
            while messages := await in_flight.receive(self._concurrency, _now() + self._idle_s):
                for message in messages:
                    in_flight.mark_started(message)
                    yield message
                    in_flight.ack(message)


class _WorkerPool:
    """Runs a handler on up to `concurrency` messages at a time.

    For a standard queue, one dispatcher receives a batch for all idle workers. A batch from a FIFO queue belongs to one
    group and could not be processed concurrently, so each of its workers receives single messages for itself.

    `queue` is the queue's name. The pool stops once no worker has had a message for `idle_s` seconds.
    """

    def __init__(
        self, in_flight: InFlightMessages, queue: str, handler: Handler, concurrency: int, idle_s: float
    ) -> None:
        self._in_flight = in_flight
        self._queue = queue
        self._handler = handler
        self._concurrency = concurrency
        self._idle_s = idle_s
        self._threads = UserThreads(for_handlers=True)  # The workers limit its threads, by making one call each.
        self._loop = asyncio.get_running_loop()
        self._busy_workers = 0  # A worker counts as busy from the moment at which its message is received.
        self._last_finished_at = 0.0  # The loop's time when a handler last finished, or when the pool started.
        self._idle_workers: deque[asyncio.Future[Message | None]] = deque()  # Each awaits its next message.
        self._dispatcher_wakeup: asyncio.Future[None] | None = None  # Completes when a worker becomes idle.
        self._running: list[asyncio.Task[None]] = []
        self._ended: asyncio.Future[BaseException | None] = self._loop.create_future()
        """Done once the pool is to stop. Cancelling `run` cancels it."""

    async def run(self) -> BaseException | None:
        """Process messages until the pool has been idle for `idle_s`, or return a handler's request to exit."""
        self._last_finished_at = _now()
        if (first_message := await self._receive_one()) is None:
            return None
        self._running = self._start_tasks(first_message)
        for task in self._running:
            task.add_done_callback(self._on_task_done)
        return await self._ended

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        """End `run` when a task has failed or the last one has finished."""
        self._running.remove(task)
        error = None if task.cancelled() else task.exception()
        if self._ended.done():
            return
        if task.cancelled():
            self._ended.cancel()
        elif error is not None:
            self._ended.set_exception(error)
        elif not self._running:
            self._ended.set_result(None)

    async def stop(self) -> None:
        """Cancel the async handlers, wait for those in threads, and then acknowledge or release every message."""
        self._ended.cancel()
        self._threads.close()
        for task in self._running:
            if not task.cancelling():  # A second cancellation would interrupt it while it releases its message.
                task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)
        await self._in_flight.close()

    def _start_tasks(self, first_message: Message) -> list[asyncio.Task[None]]:
        """Start the workers and, unless the first message shows that this is a FIFO queue, the dispatcher."""
        tasks = []
        next_message: NextMessage
        if first_message.group:  # Every message of a FIFO queue has a group, so a group is taken to mean FIFO.
            next_message = self._receive_one
        else:
            next_message = self._wait_for_dispatch
            tasks.append(asyncio.create_task(self._dispatch()))
        tasks.append(asyncio.create_task(self._run_worker(first_message, next_message)))
        for _ in range(self._concurrency - 1):
            tasks.append(asyncio.create_task(self._run_worker(None, next_message)))
        return tasks

    async def _run_worker(self, first_message: Message | None, next_message: NextMessage) -> None:
        """Process messages one at a time. Acknowledge each if the handler returns, and otherwise release it.

        The worker begins with `first_message`, if there is one, and stops when `next_message` returns None.
        """
        process = self._handler if iscoroutinefunction(self._handler) else self._process_in_thread
        message = first_message or await next_message()
        while message is not None:
            try:
                await process(message)
            except (SystemExit, KeyboardInterrupt) as program_exit:  # In a task, it would stop the event loop.
                if not self._ended.done():
                    self._ended.set_result(program_exit)
            except (Exception, asyncio.CancelledError) as error:
                await self._release_failed(message, error)
            else:
                self._in_flight.ack(message)
            self._busy_workers -= 1
            self._last_finished_at = self._loop.time()
            message = None if self._ended.done() else await next_message()

    async def _release_failed(self, message: Message, error: BaseException) -> None:
        """Release a message whose handler has raised. That is a failed attempt, unless the pool has cancelled it."""
        if isinstance(error, asyncio.CancelledError):
            if self._ended.done():
                await self._in_flight.release(message, tried=False)
                return
            if (worker := asyncio.current_task()) is not None:  # The handler may have cancelled its own task.
                worker.uncancel()
        report = f"the handler failed on a message from queue {self._queue!r}; the message is released"
        self._loop.call_exception_handler({"message": report, "exception": error})
        await self._in_flight.release(message)

    async def _process_in_thread(self, message: Message) -> None:
        """Run a synchronous handler in a thread. A thread cannot be interrupted, so cancellation waits for it.

        If the handler succeeds while the consumer is being cancelled, its message is still acknowledged.
        """
        try:
            call = self._threads.start(self._handler, message)
        except RuntimeError as error:  # The handler has not run, so this must not count as a failed attempt.
            if not self._ended.done():
                self._ended.set_exception(error)
            raise asyncio.CancelledError from error
        try:
            result = await await_shielded(call)
        except asyncio.CancelledError:
            await asyncio.gather(call, return_exceptions=True)
            # A handler that returned an awaitable has not done its work yet.
            if call.exception() is None and not isawaitable(call.result()):
                self._in_flight.ack(message)
            raise
        if isawaitable(result):
            await result

    def _wait_for_dispatch(self) -> asyncio.Future[Message | None]:
        """Register a worker as idle, and return the future through which the dispatcher passes it a message."""
        worker: asyncio.Future[Message | None] = self._loop.create_future()
        self._idle_workers.append(worker)
        if self._dispatcher_wakeup is not None and not self._dispatcher_wakeup.done():
            self._dispatcher_wakeup.set_result(None)
        return worker

    async def _dispatch(self) -> None:
        """Repeatedly receive one message for each idle worker. Stop all workers when the pool has become idle."""
        while True:
            while not self._idle_workers:
                self._dispatcher_wakeup = self._loop.create_future()
                await self._dispatcher_wakeup
            self._dispatcher_wakeup = None
            messages = await self._receive(len(self._idle_workers))
            if not messages:
                break
            for message in messages:
                worker = self._idle_workers.popleft()
                if not worker.done():  # If the worker was cancelled, `stop` releases the message.
                    worker.set_result(message)
        for worker in self._idle_workers:
            if not worker.done():
                worker.set_result(None)

    async def _receive_one(self) -> Message | None:
        """Receive a message for one worker, or return None if the pool has become idle and the worker should stop."""
        messages = await self._receive(1)
        return messages[0] if messages else None

    async def _receive(self, count: int) -> Sequence[Message]:
        """Receive up to `count` messages, and count one more worker as busy for each.

        The result is empty only if no worker is busy and nothing has arrived for `idle_s` since the last one finished.
        """
        while True:
            was_busy = self._busy_workers > 0
            last_finished_at = self._last_finished_at
            now = self._loop.time()
            poll_s = 0.0
            if was_busy:  # The longer the handlers take, the longer the polls.
                poll_s = min(max(BUSY_POLL_S_MIN, now - last_finished_at), BUSY_POLL_S_MAX)
            idle_at = last_finished_at + self._idle_s  # when the pool stops, unless a worker is busy
            wait_until = max(idle_at, now + poll_s)
            messages = await self._in_flight.receive(count, wait_until)
            self._busy_workers += len(messages)
            # In a FIFO pool, another worker may have received, or even finished, a message during the poll.
            none_finished = last_finished_at == self._last_finished_at
            stayed_idle = not was_busy and not self._busy_workers and none_finished
            if messages or stayed_idle:
                return messages


def _now() -> float:
    return asyncio.get_running_loop().time()
