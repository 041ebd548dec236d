"""Watch a range of keys. The changes of each shard arrive in log order, with no gaps and no duplicates.

A task per shard follows that shard's leader (see `core/shard_stream.py`) and fills `watch_buffer.py`. A shard
keeps only its recent changes. Its *floor* is the log index up to which it has discarded them. A *position* says how
far one shard's changes have been read. A *token* is a string that encodes the positions of all watched shards, and
lets a later watch resume from there.

Invariant: the token of an event records, for every shard, exactly what the caller has received up to and including
that event. Events that are still queued do not count, so a resumed watch delivers them again.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Self

from tenfold.client.core.context import ClientContext
from tenfold.client.core.cursor import FeedPosition, decode_token, encode_token, query_hash
from tenfold.client.core.read_ahead import pop_untaken
from tenfold.client.core.retry import classify_failure
from tenfold.client.core.shard_stream import follow_changes
from tenfold.client.core.sync_wrapper import SyncWrapper, blocking
from tenfold.client.core.tasks import cancel_and_wait, closed_error
from tenfold.client.kv.watch_buffer import ShardUpdate, WatchBuffer, buffered_size
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.lost_shards import name_shards
from tenfold.proto.gen import kv_pb2

REFUSED_S_MAX = 5.0
"""How long a watch waits for a node at its limit to free a place, as it does when the leaders spread out again."""
HAND_OVER_BYTES = 256 * 1024
"""How much of its buffer a blocking watch passes to the caller's thread along with one event."""


class Change(StrEnum):
    """The kind of change that a WatchEvent reports."""

    PUT = "put"
    DELETE = "delete"
    EXPIRE = "expire"


_CHANGES = {kv_pb2.KvEvent.PUT: Change.PUT, kv_pb2.KvEvent.DELETE: Change.DELETE, kv_pb2.KvEvent.EXPIRE: Change.EXPIRE}


TokenParts = tuple[bytes, int, tuple[tuple[int, FeedPosition], ...]]
"""The arguments of `encode_token`: the cluster's ID, the hash of the watched range, and the position in each shard.

Every event carries them, and they are encoded only if the token is read.
"""


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """One change to a key.

    `version` is the log index of the change in the key's shard. `value` is empty unless the change is a put.
    """

    change: Change
    key: bytes
    value: bytes
    version: int
    _position: TokenParts

    @property
    def token(self) -> str:
        """A token for `Kv.watch` that resumes with the event after this one."""
        return encode_token(*self._position)


def parse_event(raw: bytes) -> tuple[int, kv_pb2.KvEvent]:
    """Decode an event, and return its log index and the event."""
    event = kv_pb2.KvEvent.FromString(raw)
    return event.version, event


class Watch:
    """A stream of changes to keys, returned by `Kv.watch`.

    Use it with `async with`, or call `start` and `stop`. Iterating also starts it. Only one task may iterate.

    Once started, the watch reconnects indefinitely after failovers and network errors. It ends with an error that
    no retry can fix, such as Compacted or the code WRONG_CLUSTER. The details of Compacted contain `floors`, the log
    index up to which each affected shard has discarded its history, and `oldest_token`, which every shard accepts.

    It also ends, with the code OVERLOADED, if a node keeps refusing it because of a limit on watches. That takes five
    seconds, or half of the deadline if that is less. A new watch can resume from `token`.
    """

    def __init__(
        self,
        context: ClientContext,
        start: bytes,
        end: bytes,
        shards: list[int],
        token: str | None,
        deadline_s: float | None = None,
    ) -> None:
        """Prepare to watch the keys with `start <= key < end` in `shards`. An empty `end` means no upper limit.

        `token` resumes an earlier watch, and None starts from now. Fails with the code INVALID_CURSOR if the token
        belongs to another watch.
        """
        context.check_deadline(deadline_s)
        self._context = context
        self._deadline_s = context.deadline_s if deadline_s is None else deadline_s
        self.is_for_user = False  # A node sets this if it watches on behalf of a client, whose limits then apply.
        self._range = (start, end)
        self._query_hash = query_hash(start, end)
        self._positions: dict[int, FeedPosition | None] = dict.fromkeys(shards)
        """By shard: the position that the caller has reached, or None until the starting position is known."""
        if token is not None:
            resumed = decode_token(token, context.router.cluster_id, self._query_hash)
            if resumed.keys() != self._positions.keys():
                raise TenfoldError(
                    Code.INVALID_CURSOR, "token: belongs to a watch on different shards; start a new watch without it"
                )
            self._positions.update(resumed)
        self._buffer = WatchBuffer(context)  # `stop` replaces it.
        self._started: dict[int, asyncio.Future[None]] = {}
        """By shard: done once its leader has confirmed the starting position, or reported it as discarded."""
        self._streams: list[asyncio.Task[None]] = []  # one `_follow` task per shard
        self._floors: dict[int, int] = {}  # by shard: the log index up to which its history is discarded
        self._stream_error: TenfoldError | None = None  # the error that ended the watch
        self._final_error: TenfoldError | None = None  # the same, with the floors of all shards
        self._handed_over: deque[tuple[TokenParts, WatchEvent]] = deque()
        """The events that `SyncWatch` has yet to return, each with the position before it."""
        self._hand_over_turn = asyncio.Lock()

    @property
    def token(self) -> str:
        """A token that resumes after the last event returned. Raises RuntimeError if the watch has not started."""
        with suppress(IndexError):
            return encode_token(*self._handed_over[0][0])
        return encode_token(*self._token_parts())

    def _token_parts(self) -> TokenParts:
        """Capture the current position in every shard. Raises RuntimeError if the watch has not started."""
        positions = tuple((shard, position) for shard, position in self._positions.items() if position is not None)
        if len(positions) < len(self._positions):
            raise RuntimeError("the watch has not started, so it has no token; call `start` first")
        return self._context.router.cluster_id, self._query_hash, positions

    async def start(self) -> None:
        """Start the watch and wait until every shard has confirmed its starting position.

        Fails with the code NOT_LEADER if a shard does not confirm within the watch's deadline. Raises Compacted if the
        history since the token has been discarded, and fails with the code OVERLOADED if a node has too many watches.
        """
        self._context.tasks.require_loop()
        if self._started:
            return
        first_observation = self._context.router.observations.latest_number + 1
        self._started = {shard: self._context.future() for shard in self._positions}
        self._streams = [
            self._context.tasks(self._follow(shard), f"watch of shard {shard}") for shard in self._positions
        ]
        try:
            async with asyncio.timeout(self._deadline_s):
                with self._context.tasks.until_closed():
                    await asyncio.gather(*self._started.values())
            if self._floors:
                raise self._compacted_error()
        except TimeoutError:
            # The timeout cancelled the futures that were still pending.
            unconfirmed = sorted(shard for shard, started in self._started.items() if started.cancelled())
            await self.stop()
            raise self._unconfirmed_error(unconfirmed, first_observation) from None
        except BaseException:
            await self.stop()
            raise

    def _unconfirmed_error(self, shards: list[int], first_observation: int) -> TenfoldError:
        """Build the error for shards that did not confirm the watch before the deadline."""
        outages = (self._context.router.outage(shard, first_observation) for shard in shards)
        troubles = sorted({trouble.text for outage in outages for trouble in outage.troubles})
        problem = f"{name_shards(shards)}: no leader confirmed the watch within {self._deadline_s:g} s"
        return TenfoldError(Code.NOT_LEADER, "; ".join([problem, *troubles, "see `tenfold status`"]))

    async def stop(self) -> None:
        """Stop the watch, if it is running. Starting it again resumes after the last event returned.

        If another task is waiting for an event, its iteration ends. A task that asks for an event later starts the
        watch again.
        """
        for (_, _, positions), _ in pop_untaken(self._handed_over):
            self._positions.update(positions)
        streams = self._streams
        self._streams = []
        self._started = {}
        self._buffer.close()
        self._buffer = WatchBuffer(self._context)
        await cancel_and_wait(streams)  # This comes last, so that a cancellation leaves the watch stopped.

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def __aiter__(self) -> AsyncIterator[WatchEvent]:
        return self

    async def __anext__(self) -> WatchEvent:
        """Start the watch if necessary, and wait for the next event.

        Once an error has ended the watch, every call raises that error. Raises StopAsyncIteration if `stop` is called
        during the wait.
        """
        return self._advance(await self._next_update())

    def _advance(self, update: ShardUpdate) -> WatchEvent:
        """Move the position past an update, and return its event."""
        self._positions[update.shard] = update.position
        event = update.event
        return WatchEvent(_CHANGES[event.kind], event.key, event.value, event.version, self._token_parts())

    async def _hand_over(self) -> bool:
        """Wait for an event, and move it and those behind it to `_handed_over`. Return False if the watch stops."""
        async with self._hand_over_turn:  # An interrupted wait ends before the next one begins.
            if self._context.tasks.is_closing:
                raise closed_error()
            if not self._handed_over:
                try:
                    first = await self._next_update()
                except StopAsyncIteration:
                    return False
                position = self._token_parts()
                for update in (first, *self._buffer.take_updates(HAND_OVER_BYTES)):
                    event = self._advance(update)
                    self._handed_over.append((position, event))
                    position = event._position
            return True

    async def _next_update(self) -> ShardUpdate:
        if self._stream_error is None:
            await self.start()
            update = await self._buffer.take()
            if update is None:
                raise StopAsyncIteration
            if isinstance(update, ShardUpdate):
                return update
            self._stream_error = update
        if self._final_error is None:
            self._final_error = await self._add_all_floors(self._stream_error)
        raise self._final_error

    async def _follow(self, shard: int) -> None:
        """Read one shard's change feed and queue its updates, or the error that ends it.

        The first update or error completes the shard's future in `_started`. A Compacted error also records the shard's
        floor.
        """
        started = self._started[shard]
        buffer = self._buffer
        position = self._positions[shard]
        try:
            is_owed_room = False
            while True:
                position, drained = await self._fill_buffer(shard, position, is_owed_room=is_owed_room)
                await drained.wait()
                is_owed_room = True
        except Exception as failure:
            error, _ = classify_failure(failure)
            if error.code is Code.COMPACTED:
                self._floors[shard] = int(str(error.details["floor"]))  # `str` only because details are typed `object`.
            if started.done():  # `start` no longer waits for this shard, so the iterating task gets the error.
                buffer.add_error(error)
                if error.code is Code.OVERLOADED:
                    self._release_places()
            elif error.code is Code.COMPACTED:
                started.set_result(None)  # `start` raises one error for all compacted shards.
            else:
                started.set_exception(error)
            if not isinstance(failure, TenfoldError):  # It is a bug, so the loop's exception handler gets it too.
                raise

    def _release_places(self) -> None:
        """End the other streams of a refused watch, so that another watch can continue in its place."""
        if all(started.done() for started in self._started.values()):  # Otherwise `start` still waits for them.
            for stream in self._streams:
                if stream is not asyncio.current_task():
                    stream.cancel()

    async def _fill_buffer(
        self, shard: int, position: FeedPosition | None, *, is_owed_room: bool
    ) -> tuple[FeedPosition | None, asyncio.Event]:
        """Buffer a shard's events after `position` until the buffer stays full, and then close the stream.

        Returns the position reached, and an event that is set when the buffer has drained. With `is_owed_room`, the
        first event is buffered in any case, so that busier shards cannot keep this one out.
        """
        started = self._started[shard]
        buffer = self._buffer
        refused_s_max = min(REFUSED_S_MAX, self._deadline_s / 2)
        changes = follow_changes(
            self._context,
            "kv",
            parse_event,
            shard,
            self._range,
            position,
            refused_s_max=refused_s_max,
            is_for_user=self.is_for_user,
        )
        async with aclosing(changes):
            async for next_position, event in changes:
                if not started.done():
                    started.set_result(None)
                if event is not None:
                    size = buffered_size(event)
                    if not is_owed_room and not buffer.has_room(size):
                        drained = buffer.next_drain()
                        if not await buffer.drains_soon(drained):
                            return position, drained
                    is_owed_room = False
                    buffer.add(ShardUpdate(shard, next_position, event), size)
                elif not buffer.advance(shard, next_position):  # The caller has all events before this position.
                    self._positions[shard] = next_position
                position = next_position
        raise AssertionError("the changes end only with an error")

    async def _add_all_floors(self, error: TenfoldError) -> TenfoldError:
        """Extend a Compacted error with the floors of all affected shards. Other errors are returned unchanged.

        A slow caller may also be behind the floors of shards whose streams have read far ahead. A second watch from the
        caller's position finds those. This watch is stopped first.
        """
        if error.code is not Code.COMPACTED:
            return error
        await self.stop()
        probe = Watch(self._context, *self._range, list(self._positions), self._oldest_token(), self._deadline_s)
        with suppress(TenfoldError):  # Compacted is expected, and a shard without a leader cannot answer.
            await probe.start()
        await probe.stop()
        self._floors |= probe._floors
        return self._compacted_error()

    def _compacted_error(self) -> TenfoldError:
        """Build the Compacted error for the floors that are known so far."""
        ranges = ", ".join(f"up to {floor} in shard {shard}" for shard, floor in sorted(self._floors.items()))
        first_shard, first_floor = next(iter(self._floors.items()))
        return TenfoldError(
            Code.COMPACTED,
            f"the watch history was discarded {ranges}; read the keys again and start a new watch",
            shard=first_shard,
            floor=first_floor,
            floors=self._floors,
            oldest_token=self._oldest_token(),
        )

    def _oldest_token(self) -> str:
        """Return the token of the current position, advanced to the floor in each compacted shard.

        A shard whose position is not known yet gets the start of its log.
        """
        positions = {shard: position or FeedPosition(after=0, skip=0) for shard, position in self._positions.items()}
        positions |= {shard: FeedPosition(after=floor, skip=0) for shard, floor in self._floors.items()}
        return encode_token(self._context.router.cluster_id, self._query_hash, positions)


class SyncWatch(SyncWrapper[Watch]):
    """The blocking version of `Watch`. Enter it with `with`, then iterate over it."""

    start = blocking(Watch.start)
    stop = blocking(Watch.stop)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(TenfoldError):  # A closed client has stopped the watch.
            self.stop()

    def __iter__(self) -> Iterator[WatchEvent]:
        return self

    def __next__(self) -> WatchEvent:
        watch = self._facade
        while True:
            if watch._handed_over and not watch._context.tasks.is_closing:
                with suppress(IndexError):  # Another thread has stopped the watch.
                    return watch._handed_over.popleft()[1]
            if not self._run(watch._hand_over()):
                raise StopIteration

    @property
    def token(self) -> str:
        """A token that resumes after the last event returned. Raises RuntimeError if the watch has not started."""
        with suppress(TenfoldError):  # After the client has closed, the token no longer changes.
            return self._run(self._read_token())
        return self._facade.token

    async def _read_token(self) -> str:
        """Read the token on the event loop, so that an interrupted hand-over is not seen half done."""
        return self._facade.token
