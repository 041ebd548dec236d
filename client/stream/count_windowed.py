"""Aggregation in count windows, each of which holds a fixed number of records of one key.

This module turns the stored state into the windows that `Stream.count_windows` yields. The module `window_worker`
processes the records, and `count_panes` defines the stored state.

A *pane* is the stored state of one window. The consumer group stores one row for each full window, under PANE_PREFIX,
and one row for all the open windows of each key, under OPEN_PREFIX. A row's `name` is its key, and its `number` is its
version.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from typing import Any, NamedTuple

from msgspec import msgpack

from tenfold.client.core.iteration import PagedIteration
from tenfold.client.stream.count_panes import (
    OPEN_PREFIX,
    CountAggregation,
    CountPane,
    CountPanes,
    FullPane,
    decode_open_panes,
)
from tenfold.client.stream.definitions import define
from tenfold.client.stream.panes import PANE_PREFIX
from tenfold.client.stream.reader import ReaderOwner, Start
from tenfold.client.stream.window_worker import NO_END, ClosedWindow, WindowWorker
from tenfold.proto.gen.stream_group_pb2 import GroupRow


class CountWindow(NamedTuple):
    """The aggregate `value` of `records` consecutive records of one key.

    `first_offset` and `last_offset` are those of its first and last record. `topic`, `partition` and `first_offset`
    identify the window. `over` is true once the window has closed. A count window closes when it is full, and never
    changes after that.
    """

    key: Any
    value: Any
    records: int
    over: bool
    topic: str
    partition: int
    first_offset: int
    last_offset: int


class CountWindowed(WindowWorker[CountWindow]):
    """An aggregation in count windows, returned by `Stream.count_windows`.

    `async for` processes records and yields a delivery for each full window. One member of the group receives each
    window, at least once. `await` processes records without delivering windows. Any client can read the stored state
    with `results`.
    """

    def __init__(
        self,
        aggregation: CountAggregation,
        stream: ReaderOwner,
        topic: str | Sequence[str],
        group: str,
        start: Start,
        silence: float,
        idle: float | None,
        deadline_s: float | None = None,
    ) -> None:
        """Prepare to aggregate one or more topics as a member of the consumer group `group`.

        `aggregation` defines the windows, and `stream` reads the records. A new group begins at `start`. `silence` is
        the session timeout in seconds. The iteration ends after `idle` seconds without a record, or never if it is
        None.
        """
        super().__init__(stream, topic, group, start, silence, idle, deadline_s)
        self._aggregation = aggregation

    def results(self, *, deadline_s: float | None = None) -> AsyncIterator[CountWindow]:
        """Yield the full windows in order of their last offsets, and then the open ones.

        This is not a snapshot. A window that fills during the call may be missing.
        """

        async def read_windows() -> AsyncGenerator[Sequence[CountWindow]]:
            await self._check_definition()
            async for rows in self._scan(PANE_PREFIX, NO_END):
                yield await self._compute(map(self._full_window, rows))
            async for rows in self._scan(OPEN_PREFIX, PANE_PREFIX):
                yield await self._compute(self._open_windows(rows))

        return PagedIteration(self._context, read_windows(), self._limit_s(deadline_s))

    # -- the abstract methods that `WindowWorker` calls ----------------------------------------------------------------

    @property
    def _definition(self) -> str:
        return define(self._aggregation.reducer)

    def _create_panes(self, offset: int, checkpoint: bytes = b"") -> CountPanes:
        """Return a partition's state, which resumes from `checkpoint`, or starts at `offset` if there is none."""
        return CountPanes(self._aggregation, offset, checkpoint)

    async def _undelivered(self) -> list[ClosedWindow[CountWindow]]:
        """Return the next batch of full windows that have not been delivered, or an empty list.

        Each window comes with the receipt that marks it as delivered once the program has processed it.
        """
        rows = await self._read_undelivered_rows(NO_END)
        windows = await self._compute(map(self._full_window, rows))
        return [
            ClosedWindow(window, receipt=GroupRow(name=row.name, number=row.number))
            for window, row in zip(windows, rows, strict=True)
        ]

    # -- decoding rows -------------------------------------------------------------------------------------------------

    async def _compute(self, windows: Iterator[CountWindow]) -> list[CountWindow]:
        """Exhaust a lazy iterator where the user's reducer may call the client."""
        return await self._context.tasks.call_user(list, windows)

    def _open_windows(self, rows: Sequence[GroupRow]) -> Iterator[CountWindow]:
        """Decode the rows of open windows."""
        for row in rows:
            for pane in decode_open_panes(row.value):
                yield self._window(row, row.name.removeprefix(OPEN_PREFIX), pane, is_closed=False)

    def _full_window(self, row: GroupRow) -> CountWindow:
        """Decode the row of a full window."""
        stored = msgpack.decode(row.value, type=FullPane)
        return self._window(row, stored.key, stored.pane, is_closed=True)

    def _window(self, row: GroupRow, encoded_key: bytes, pane: CountPane, *, is_closed: bool) -> CountWindow:
        """Build the window that the program sees from `pane`, which is stored in `row`.

        `encoded_key` is the grouping key as MessagePack. `is_closed` is true for a full window and false for an open
        one.
        """
        return CountWindow(
            key=msgpack.decode(encoded_key),
            value=self._aggregation.reducer.result(pane.state),
            records=pane.records,
            over=is_closed,
            topic=row.topic,
            partition=row.partition,
            first_offset=pane.first_offset,
            last_offset=pane.last_offset,
        )
