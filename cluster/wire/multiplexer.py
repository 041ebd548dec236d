"""Carries many unary calls over one stream.

Unary calls are multiplexed over one long-lived stream where the protocol has one (see `CARRIERS`). gRPC's cost is per
call, and two stream messages cost a third of a call. Multiplexed calls are independent, except that they lose their
connection together. The server side is `node/transport/calls.py`.

A call times out after a period without *progress*, which is the arrival of a piece of a large body at either end (see
pieces.py). The pieces of other calls count too, because the connection delivers in order. A node reports a call that
has timed out there, so that such a call does not wait for the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator
from typing import Any

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import ChannelBroken, Stream, WrongNode
from tenfold.cluster.progress import Progress
from tenfold.cluster.wire.frames import ClientFrameStream
from tenfold.cluster.wire.piece_sizes import PieceSizes
from tenfold.cluster.wire.pieces import PIECE_BYTES, PartialBody, split_frame
from tenfold.cluster.wire.services import Method
from tenfold.cluster.wire.status import error_of
from tenfold.proto.gen.node_pb2 import CallFrame

STREAM_REFUSALS = (Code.OVERLOADED, Code.MAP_BEHIND, Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)
"""The errors with which a node refuses a stream before it has read from it."""
EXTENSION_S_MIN = 0.001  # The event loop cannot wait for less.
UNDECODABLE_BODY = b"\xff"
"""Every release refuses this request before any handler runs."""
FRAME_BYTES = 64  # the most that a CallFrame without an error adds to its body


def current_task_is_cancelled() -> bool:
    """Return whether the running task itself is being cancelled, and not only something that it awaits."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


class CallMultiplexer:
    """Carries the unary calls of one method over one stream, matching replies to calls by number.

    A writer task and a reader task are added to `tasks`. Callers never wait in a write themselves, because cancelling a
    write ends the stream for every call.
    """

    def __init__(
        self,
        stream: Stream,
        method: Method,
        tasks: set[asyncio.Task[None]],
        body_bytes_max: int,
        piece_sizes: PieceSizes | None = None,
    ) -> None:
        self.ended = False
        self._stream = stream
        self._method = method
        self._tasks = tasks
        self._reply_futures: dict[int, asyncio.Future[Any]] = {}
        self._unsent: dict[int, CallFrame] = {}
        self._unsent_pieces: dict[int, Iterator[CallFrame]] = {}
        self._has_unsent = asyncio.Event()
        self._timers: dict[int, asyncio.TimerHandle] = {}
        self._wants_pieces = not isinstance(stream, ClientFrameStream)  # A Unix socket is never a slow link.
        self._node_takes_pieces: bool | None = None  # Its first reply shows that.
        self._partial_reply = PartialBody(body_bytes_max)
        self._pieces_received = 0  # by the node
        self._piece_sizes = piece_sizes or PieceSizes()
        self._progress = Progress()
        self._last_number = 0
        self._highest_sent = 0  # the highest call number that may have been sent, or 0 before the first write
        self._start_task(self._write_loop())

    def _start_task(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in a task that the channel awaits when it closes."""
        task = asyncio.create_task(work, name="calls")
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        """End the multiplexer if its reader or writer has stopped unexpectedly."""
        self._tasks.discard(task)
        if not self.ended:  # a program that cancels all its tasks also cancels these
            self._end(ChannelBroken("the stream was cancelled"))

    async def call(self, body: bytes, timeout_s: float, transfer_s: float = 0.0) -> Any:
        """Send a serialized request and return the parsed reply. Progress extends the wait, up to `transfer_s`.

        Raises TimeoutError, ChannelBroken or the handler's TenfoldError. This is the hot path of every request, so it
        stays in one function.
        """
        is_large = self._wants_pieces and len(body) > PIECE_BYTES
        if is_large and self._node_takes_pieces is None:
            await self._ask_for_pieces(timeout_s, transfer_s)
        self._last_number += 1
        number = self._last_number
        loop = asyncio.get_running_loop()
        is_split = is_large and self._node_takes_pieces
        frame = CallFrame(number=number, timeout_ms=max(1, int(timeout_s * 1000)), body=b"" if is_split else body)
        if self._wants_pieces:
            frame.takes_pieces = True
            frame.reply_piece_bytes = self._piece_sizes.reply_bytes
            began_at = loop.time()
        if is_split:
            self._unsent_pieces[number] = split_frame(frame, body, self._piece_sizes.request_bytes)
            self._has_unsent.set()
        # The first frame always goes through the writer task, which then starts the reader.
        elif self._highest_sent and not self._unsent and self._stream.write_now(frame):
            # Written directly, as the writer task would run after all tasks that the last reply woke.
            self._highest_sent = number
        else:
            self._unsent[number] = frame
            self._has_unsent.set()
        reply_future = self._reply_futures[number] = loop.create_future()
        self._timers[number] = loop.call_later(timeout_s, self._on_timeout, number, timeout_s, transfer_s - timeout_s)
        try:
            outcome = await reply_future
        except asyncio.CancelledError:
            self._unsent_pieces.pop(number, None)
            if self._unsent.pop(number, None) is None and not self.ended:
                # A frame without a timeout cancels the call on the node.
                self._unsent[number] = CallFrame(number=number)
                self._has_unsent.set()
            if current_task_is_cancelled():
                raise
            raise TimeoutError("no response within the deadline") from None
        finally:
            self._timers[number].cancel()
            del self._timers[number], self._reply_futures[number]
        if not isinstance(outcome, tuple):  # the exception with which `_end` failed this call
            raise outcome
        reply, reply_body = outcome
        if reply.has_timed_out:
            raise TimeoutError("no response within the deadline")
        if reply.code:
            raise error_of(reply.code, reply.message, reply.details)
        if self._wants_pieces and len(body) + len(reply_body) > PIECE_BYTES:
            if reply.takes_pieces:  # A reply of one piece is progress too. Release 0.9.0 confirms no such request.
                self._progress.advance()
            self._piece_sizes.note_call(len(body), len(reply_body), loop.time() - began_at)
        return self._method.reply.FromString(reply_body)

    async def _ask_for_pieces(self, timeout_s: float, transfer_s: float) -> None:
        """Get a first reply from the node, because an older release would drop the pieces of a request."""
        try:
            await self.call(UNDECODABLE_BODY, timeout_s, transfer_s)
        except TenfoldError:
            if self._node_takes_pieces is None:  # It has refused the whole stream.
                raise
        if self.ended:
            raise ChannelBroken("the stream has ended", sent=False)

    def _on_timeout(self, number: int, timeout_s: float, extension_left_s: float) -> None:
        """End a call, or extend it if there was progress within `timeout_s`."""
        loop = asyncio.get_running_loop()
        extension_s = min(self._progress.stalls_at(timeout_s) - loop.time(), extension_left_s)
        if extension_s < EXTENSION_S_MIN:
            self._piece_sizes.note_failure()
            self._reply_futures[number].cancel()
        else:
            left_s = extension_left_s - extension_s
            self._timers[number] = loop.call_later(extension_s, self._on_timeout, number, timeout_s, left_s)

    def _take_frame(self) -> CallFrame:
        """Remove and return the oldest small frame, or else the next piece of the oldest large one."""
        if self._unsent:
            return self._unsent.pop(next(iter(self._unsent)))
        oldest = next(iter(self._unsent_pieces.values()))
        frame = next(oldest)
        if not frame.is_piece:
            del self._unsent_pieces[frame.number]
        return frame

    async def _write_loop(self) -> None:
        """Write the queued frames. Start the reader after the first write."""
        try:
            while not self.ended:
                if not self._unsent and not self._unsent_pieces:
                    self._has_unsent.clear()
                    await self._has_unsent.wait()
                    continue
                frame = self._take_frame()
                is_first_write = not self._highest_sent
                self._highest_sent = max(self._highest_sent, frame.number)
                await self._stream.write(frame)
                if is_first_write:
                    self._start_task(self._read_loop())
        except Exception as error:  # after any failure, no caller may be left waiting
            self._end(error)

    async def _read_loop(self) -> None:
        """Hand each reply to the call that waits for it. Over a Unix socket, that does not wake this task."""
        if isinstance(self._stream, ClientFrameStream):
            self._stream.intercept = self._deliver
        try:
            while (frame := await self._stream.read()) is not None:
                self._deliver(frame)
            self._end(ChannelBroken("the stream has ended"))
        except (Exception, asyncio.CancelledError) as error:
            self._end(error)

    def _deliver(self, frame: CallFrame) -> bool:
        """Give a reply to its call, unless that has ended. Returns True, by which an interceptor consumes a message."""
        body = self._assemble(frame) if self._wants_pieces else frame.body
        if body is None:
            return True
        reply_future = self._reply_futures.get(frame.number)
        if reply_future is not None and not reply_future.done():
            reply_future.set_result((frame, body))
        return True

    def _assemble(self, frame: CallFrame) -> bytes | None:
        """Record the progress that a frame shows. Return the body of a reply if that is now complete."""
        is_last_piece = not frame.is_piece and frame.number == self._partial_reply.number
        if frame.is_piece or is_last_piece or frame.pieces_received > self._pieces_received:
            self._progress.advance()
        if frame.pieces_received:
            self._pieces_received = frame.pieces_received
            return None
        if frame.is_piece:
            self._piece_sizes.note_reply_piece(self._partial_reply.add(frame))
            return None
        self._node_takes_pieces = frame.takes_pieces
        return self._partial_reply.complete(frame) if is_last_piece else frame.body

    def _end(self, error: BaseException) -> None:
        """Close the stream and fail all pending calls.

        Their outcome is unknown, unless the call was never sent or the node refused the whole stream.
        """
        self.ended = True
        self._stream.cancel()
        self._unsent.clear()
        self._unsent_pieces.clear()
        self._has_unsent.set()
        was_rejected = isinstance(error, WrongNode) or (
            isinstance(error, TenfoldError) and error.code in STREAM_REFUSALS
        )
        for number, reply_future in self._reply_futures.items():
            if reply_future.done():
                continue
            if was_rejected:
                reply_future.set_result(error)
            else:  # A ChannelBroken has `sent` False if the stream never connected.
                may_have_been_sent = number <= self._highest_sent and getattr(error, "sent", True)
                if may_have_been_sent:
                    self._piece_sizes.note_failure()
                reply_future.set_result(ChannelBroken(str(error), sent=may_have_been_sent))
