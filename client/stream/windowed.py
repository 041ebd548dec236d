"""Aggregation in time windows: this module merges the stored state into the windows that `Stream.windows` yields.

The module `window_worker` processes the records, and `panes` defines the stored state. A window is delivered at least
once after it closes, and again if it changes later.

A *pane* is one partition's contribution to one window of one key. The consumer group stores it as a row, whose `name`
is the row's key and whose `number` is its version. The *watermark* is the event time up to which windows are closed.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from datetime import UTC, datetime
from functools import reduce
from itertools import groupby
from time import time
from typing import Any, NamedTuple

from msgspec import msgpack

from tenfold.client.core.iteration import PagedIteration
from tenfold.client.stream.definitions import define
from tenfold.client.stream.panes import (
    LATE_PREFIX,
    MIN_TIME_MS,
    PANE_PREFIX,
    Aggregation,
    Checkpoint,
    LateRecord,
    Panes,
    first_row_key_ending_after,
    parse_late_row_key,
    parse_pane_row_key,
)
from tenfold.client.stream.window_worker import NO_END, ClosedWindow, WindowWorker
from tenfold.cluster.formats.record_batches import Record
from tenfold.proto.gen.stream_group_pb2 import GroupRow


class Window(NamedTuple):
    """The aggregate `value` of one key in one window.

    `start_ms` (inclusive) and `end_ms` (exclusive) are Unix times in milliseconds. `over` is true once the window has
    closed; it rarely changes after that.
    """

    start_ms: int
    end_ms: int
    key: Any
    value: Any
    over: bool

    @property
    def start(self) -> datetime:
        """The inclusive start of the window, in UTC."""
        return datetime.fromtimestamp(self.start_ms / 1000, UTC)

    @property
    def end(self) -> datetime:
        """The exclusive end of the window, in UTC."""
        return datetime.fromtimestamp(self.end_ms / 1000, UTC)


class Windowed(WindowWorker[Window]):
    """A windowed aggregation, returned by `Stream.windows`.

    `async for` processes records and yields a delivery for each closed window. One member of the group receives each
    window, at least once, and again if it changes later. `await` processes records without delivering windows. Any
    client can read the stored state with `results` and `late`.
    """

    def __init__(self, rule: Aggregation, *member_arguments: Any) -> None:
        """Prepare to aggregate records as a member of a consumer group. `rule` defines the windows and their reducer.

        `member_arguments` are six values, in this order: the `Stream` that reads the records, the topic or topics, the
        name of the group, the position at which a new group begins, the session timeout in seconds, and the seconds
        without a record after which the iteration ends (None for never). A seventh may limit each request, in seconds.
        """
        super().__init__(*member_arguments)
        self._aggregation = rule

    def results(self, *, deadline_s: float | None = None) -> AsyncIterator[Window]:
        """Yield all windows, including open ones, in order of their end times."""

        async def read_windows() -> AsyncGenerator[Sequence[Window]]:
            await self._check_definition()
            watermark_ms = await self._watermark_ms()
            async for rows in self._scan(PANE_PREFIX, LATE_PREFIX):
                yield [closed.window for closed in await self._merge(rows, watermark_ms)]

        return PagedIteration(self._context, read_windows(), self._limit_s(deadline_s))

    def late(self, *, deadline_s: float | None = None) -> AsyncIterator[Record]:
        """Yield the records that arrived after all of their windows had closed."""

        def decode(row: GroupRow) -> Record:
            offset = parse_late_row_key(row.name)
            late = msgpack.decode(row.value, type=LateRecord)
            return Record(row.topic, row.partition, offset, late.time_ms, late.key, late.value, late.headers)

        async def read_records() -> AsyncGenerator[Sequence[Record]]:
            async for rows in self._scan(LATE_PREFIX, NO_END):
                yield [decode(row) for row in rows]

        return PagedIteration(self._context, read_records(), self._limit_s(deadline_s))

    # -- the abstract methods that `WindowWorker` calls ----------------------------------------------------------------

    @property
    def _definition(self) -> str:
        return define(self._aggregation.reducer, self._aggregation.kind)

    def _create_panes(self, offset: int, checkpoint: bytes = b"") -> Panes:
        """Return a partition's state, which resumes from `checkpoint`, or starts at `offset` if there is none."""
        return Panes(self._aggregation, offset, checkpoint)

    async def _undelivered(self) -> list[ClosedWindow[Window]]:
        """Return the next batch of closed windows whose current version has not been delivered, or an empty list."""
        watermark_ms = await self._watermark_ms()
        rows = await self._read_undelivered_rows(end=first_row_key_ending_after(watermark_ms))
        return await self._merge(rows, watermark_ms)

    # -- combining the partitions --------------------------------------------------------------------------------------

    async def _watermark_ms(self) -> int:
        """Return the time up to which windows are closed in all partitions, or MIN_TIME_MS if none has been read.

        This is the event time of the slowest partition, minus the allowed lateness. Idle partitions, which have had no
        records for a while, are left out. If all partitions are idle, the wall clock serves as the event time.
        """
        states = await self._groups.partition_states(self._group)
        checkpoints = [Checkpoint.decode(state.about) for state in states]  # `about` holds the checkpoint
        if not checkpoints:
            return MIN_TIME_MS
        active_times_ms = [checkpoint.max_time_ms for checkpoint in checkpoints if not checkpoint.is_idle]
        event_time_ms = min(active_times_ms) if active_times_ms else int(time() * 1000)
        return max(MIN_TIME_MS, event_time_ms - self._aggregation.lateness_ms)

    async def _merge(self, rows: Sequence[GroupRow], watermark_ms: int) -> list[ClosedWindow[Window]]:
        """Run `_merge_panes` where the user's reducer may call the client."""
        return await self._context.tasks.call_user(list, self._merge_panes(rows, watermark_ms))

    def _merge_panes(self, rows: Sequence[GroupRow], watermark_ms: int) -> Iterator[ClosedWindow[Window]]:
        """Combine the panes of all partitions into windows, and yield each with the receipt for its delivery.

        The panes of one window have the same row key, and must be adjacent in `rows`. A window counts as closed if it
        ends by `watermark_ms`.
        """
        # A sliding window stores more than the reducer's state, so each type of window supplies an adapter.
        adapt_to_stored_state = self._aggregation.kind.kept
        reducer = adapt_to_stored_state(self._aggregation.reducer)
        for row_key, same_window in groupby(rows, key=lambda row: row.name):
            panes = list(same_window)
            (start_ms, end_ms), key = parse_pane_row_key(row_key)
            state = reduce(reducer.join, (msgpack.decode(pane.value) for pane in panes))
            window = Window(start_ms, end_ms, msgpack.decode(key), reducer.result(state), over=end_ms <= watermark_ms)
            version = max(pane.number for pane in panes)
            yield ClosedWindow(window, GroupRow(name=row_key, number=version))
