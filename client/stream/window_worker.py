"""The group member that aggregates records in windows, whether by time (`windowed`) or by count (`count_windowed`).

A *pane* is one partition's state of one window of one key. A *share* is this member's state of a partition that the
consumer group has assigned to it. A *checkpoint* is a partition's progress, including its offset. The *watermark* is
the event time up to which time windows are closed. To *deliver* a window is to pass it to the application.

A partition's changed panes, its offset and the flags that mark windows as undelivered are committed together in the
group's shard. A worker that crashes therefore loses nothing and counts nothing twice. A window is delivered at least
once after it closes.

The group stores panes as rows. In a `GroupRow`, `name` is the row's key, `news` marks it as undelivered, and `number`
is its version. A partition's checkpoint is stored in `GroupPart.about`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Sequence
from functools import partial
from time import time
from typing import Any, NamedTuple

from tenfold.client.core.deliveries import Deliveries, Delivery, Offer, Outcome, Source, Status
from tenfold.client.stream.count_panes import CountPanes
from tenfold.client.stream.definitions import decode_definition
from tenfold.client.stream.group import IDLE_CHECK_INTERVAL_S, Member, OwnedPartition, Page, TopicPartition
from tenfold.client.stream.panes import PANE_PREFIX, Panes
from tenfold.client.stream.reader import ReaderOwner, Start
from tenfold.cluster.errors import invalid
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupQuery, GroupRow

PARTITION_IDLE_S = 5.0
"""A partition without records for this long no longer holds back the watermark."""
DELIVERY_BATCH = 100
"""The number of windows that are delivered and acknowledged together."""
NO_END = b""
"""As the end of a scan, this selects all remaining rows."""
DEFINITION_KEY = b"d"
"""The key of the row in which a partition stores its worker's definition. It sorts before all other rows."""
MARK_DELIVERED = GroupOp.GIVEN
"""The operation that acknowledges the delivery of windows."""

PartitionState = Panes | CountPanes


class ClosedWindow[WindowType](NamedTuple):
    """A window, and the row that acknowledges this version of it."""

    window: WindowType
    receipt: GroupRow


class WindowWorker[WindowType](Member, ABC):
    """Processes the records of its partitions exactly once. A subclass defines the windows.

    `_seek` and `_release` extend the methods that `Member` calls when it gains or loses a partition.
    """

    wait_s = PARTITION_IDLE_S / 2
    """The longest wait of one fetch. It is short, because a partition counts as idle only after an empty fetch."""

    def __init__(
        self,
        stream: ReaderOwner,
        topic: str | Sequence[str],
        group: str,
        start: Start,
        silence: float,
        idle: float | None,
        deadline_s: float | None = None,
    ) -> None:
        """Prepare to read one or more topics through `stream` as a member of the consumer group `group`.

        A new group begins at `start`. `silence` is the session timeout in seconds. The iteration ends after `idle`
        seconds without a record, or never if it is None.
        """
        super().__init__(stream, topic, group, start, silence, idle, deadline_s)
        self._receipts: list[GroupRow] = []  # of the processed windows that are not marked as delivered yet
        self._ready: deque[ClosedWindow[WindowType]] = deque()  # the windows to deliver next
        self._unsettled_rows: set[bytes] = set()  # the row keys of the windows that the program has
        self._checked_at = 0.0  # when closed windows were last looked for, on the event loop's clock
        self._may_have_more = False  # that check found some, so the next one is due at once
        source = Source(self._open, self._wait, self._end_membership, survives_cancellation=False)
        self._deliveries = Deliveries(self._context.tasks, source)
        self._panes: dict[OwnedPartition, PartitionState] = {}  # of the owned partitions whose state has been restored

    @property
    @abstractmethod
    def _definition(self) -> str:
        """Describes how the windows are computed. The group stores it, and refuses a worker with another."""

    @abstractmethod
    def _create_panes(self, offset: int, checkpoint: bytes = b"") -> PartitionState:
        """Return a partition's state, which resumes from `checkpoint`, or starts at `offset` if there is none."""

    @abstractmethod
    async def _undelivered(self) -> list[ClosedWindow[WindowType]]:
        """Return the next closed windows whose current version has not been delivered."""

    def __aiter__(self) -> AsyncGenerator[Delivery[WindowType]]:
        return self._deliveries.loop(self._poll)

    def __await__(self) -> Generator[Any]:
        return self.run().__await__()

    async def run(self) -> None:
        """Process records without delivering windows, until the idle timeout expires. `await` does the same."""
        with self._context.tasks.until_closed():
            _, departure = await self._join()
            async with departure:
                while await self._step(delivers=False) is not Status.IDLE:
                    pass

    async def close(self) -> None:
        """End the loops over the windows, and leave the group. Unsettled windows are delivered again."""
        await self._deliveries.close()

    # -- delivering windows --------------------------------------------------------------------------------------------

    async def _open(self) -> None:
        self._ready.clear()
        await self._join()

    async def _wait(self, _since: float) -> Status:
        return await self._step(delivers=True)

    def _poll(self) -> Offer[WindowType] | None:
        if not self._ready:
            return None
        closed = self._ready.popleft()
        self._unsettled_rows.add(closed.receipt.name)
        return Offer(closed.window, partial(self._settle, closed))

    def _settle(self, closed: ClosedWindow[WindowType], outcome: Outcome) -> None:
        self._unsettled_rows.remove(closed.receipt.name)
        if outcome is Outcome.PROCESSED:
            self._receipts.append(closed.receipt)
        else:
            self._ready.appendleft(closed)

    async def _fetch_closed_windows(self) -> None:
        """Mark the processed windows as delivered, and queue the next ones that the program does not have yet."""
        # These may be settled meanwhile, and their rows would then still look undelivered.
        known_rows = self._unsettled_rows | {closed.receipt.name for closed in self._ready}
        await self._mark_delivered()
        delivering_partition = TopicPartition(self._topics[0], 0)  # its owner delivers the windows of the whole group
        if delivering_partition in self._shares:
            undelivered = await self._context.retry_forever(self._undelivered)
            self._ready += [closed for closed in undelivered if closed.receipt.name not in known_rows]

    async def _mark_delivered(self) -> None:
        if receipts := self._receipts[:]:
            await self._context.retry_forever(self._groups.do, self._group, kind=MARK_DELIVERED, rows=receipts)
            del self._receipts[: len(receipts)]

    # -- processing records --------------------------------------------------------------------------------------------

    async def _step(self, *, delivers: bool) -> Status:
        """Aggregate the next page, if one arrives soon. With `delivers`, also look for closed windows.

        They are looked for every IDLE_CHECK_INTERVAL_S, and at once if the last search found some.
        """
        now = asyncio.get_running_loop().time
        with self._context.each_request_within(self._deadline_s):
            page = await self._next_page(self._pages, timeout_s=0 if self._may_have_more else IDLE_CHECK_INTERVAL_S)
            if page is not None:
                await self._aggregate(page)
                if not self._may_have_more and now() < self._checked_at + IDLE_CHECK_INTERVAL_S:
                    return Status.ACTIVE
            self._checked_at = now()
            was_idle = page is None and self._idle_timeout_expired()  # A page may arrive during the requests below.
            await self._commit_idle_and_revoked()
            if delivers:
                await self._fetch_closed_windows()
        self._may_have_more = delivers and bool(self._ready)
        return Status.IDLE if was_idle and not self._may_have_more else Status.ACTIVE

    async def _commit_and_leave(self) -> None:
        await self._mark_delivered()
        await super()._commit_and_leave()

    async def _seek(self, share: OwnedPartition) -> None:
        """Set the offset of a newly assigned partition, and restore its panes.

        If the group's offset differs from that of the checkpoint, the offset was reset or the topic was dropped. The
        stored panes are then deleted, and aggregation starts again. Raises InvalidArgument if the group's windows were
        computed with another definition.
        """
        await super()._seek(share)
        await self._context.retry_forever(self._restore_panes, share)

    async def _restore_panes(self, share: OwnedPartition) -> None:
        """Load the panes of a partition whose offset is set. After a failure, this can start again."""
        panes = self._create_panes(share.offset, share.checkpoint)
        topic, partition = share.id
        was_reset = panes.offset != share.offset
        if was_reset:
            panes = self._create_panes(share.offset)
            await self._delete_rows(share)
        await self._check_or_store_definition(share)
        async for rows in self._scan(*panes.row_keys_to_restore(), topic=topic, partition=partition):
            panes.restore((row.name, row.value) for row in rows)
        if not share.is_lost:
            self._panes[share] = panes

    async def _delete_rows(self, share: OwnedPartition) -> None:
        """Delete all rows that the group stores for a partition."""
        topic, partition = share.id
        async for rows in self._scan(b"", NO_END, topic=topic, partition=partition):
            deletions = [GroupRow(name=row.name) for row in rows]  # a row without a value is deleted
            await self._commit({share: share.commit_message(rows=deletions)})

    async def _check_or_store_definition(self, share: OwnedPartition) -> None:
        """Store the definition in a partition that has none. Raises InvalidArgument if the group has another."""
        if share.id not in await self._check_definition():
            row = GroupRow(name=DEFINITION_KEY, value=self._definition.encode())
            await self._commit({share: share.commit_message(rows=[row])})

    def _release(self, share: OwnedPartition) -> None:
        """Stop reading a partition, and discard its panes from memory."""
        super()._release(share)
        self._panes.pop(share, None)

    async def _aggregate(self, page: Page) -> None:
        """Add the records of a page to their panes, and commit. Stops if the partition is lost."""
        share = page.share
        panes = self._panes.get(share)
        if panes is None:  # the partition was released while the page was queued
            return
        now_ms = int(time() * 1000)
        records = deque(page.records)

        def add_until_commit() -> None:
            panes.add(records.popleft(), now_ms)
            while records and not panes.needs_commit:
                panes.add(records.popleft(), now_ms)

        while records:
            if panes.needs_commit:
                await self._commit_panes(share, panes)
            if share.is_lost:
                return
            await self._context.tasks.call_user(add_until_commit)
        panes.offset = page.next_offset
        await self._commit_panes(share, panes)

    async def _commit_idle_and_revoked(self) -> None:
        """Commit the partitions that have just become idle, and give up those that were revoked."""
        idle_s = min(PARTITION_IDLE_S, self._idle_s / 2)  # so that windows close before the iteration ends
        restored = [(share, self._panes[share]) for share in self._shares.values() if share in self._panes]
        for share, panes in restored:
            is_idle = self._are_idle(idle_s, share)
            if share.is_revoked or (is_idle and not panes.is_idle):
                panes.is_idle = is_idle
                await self._commit_panes(share, panes)

    async def _commit_panes(self, share: OwnedPartition, panes: PartitionState) -> None:
        """Commit a partition's changed rows together with its checkpoint and offset.

        Changed panes are marked as undelivered. If the group has revoked the partition, the commit also gives it up.
        """
        rows = [
            GroupRow(name=change.key, value=change.value, news=change.key.startswith(PANE_PREFIX))
            for change in panes.take_changes()
        ]
        share.offset = panes.offset
        await self._commit(
            {share: share.commit_message(about=panes.encoded_checkpoint, rows=rows, leaving=share.is_revoked)}
        )

    # -- stored rows ---------------------------------------------------------------------------------------------------

    async def forget(self, *, deadline_s: float | None = None) -> None:
        """Delete the group's windows and its progress. Members that are still running start again."""
        with self._context.within(self._limit_s(deadline_s)):
            await self._groups.forget(self._group)

    def _limit_s(self, deadline_s: float | None) -> float | None:
        """Return a call's own time limit, or else that of the aggregation."""
        return self._deadline_s if deadline_s is None else deadline_s

    async def _check_definition(self) -> set[TopicPartition]:
        """Return the partitions that have stored a definition. Raises InvalidArgument if one differs from ours."""
        stored = [row async for rows in self._scan(DEFINITION_KEY, DEFINITION_KEY + b"\0") for row in rows]
        if others := {decode_definition(row.value) for row in stored} - {self._definition}:
            problem = f"has windows that were computed with {min(others)}, not with {self._definition}"
            raise invalid("group", f"{problem}; use another group, or delete these windows with `forget`")
        return {TopicPartition(row.topic, row.partition) for row in stored}

    async def _read_undelivered_rows(self, end: bytes) -> Sequence[GroupRow]:
        """Return the first page of undelivered panes whose row keys are below `end`. It may be empty.

        Subclasses use this to implement `_undelivered`.
        """
        # `news` selects the rows that are marked as undelivered.
        pages = self._scan(PANE_PREFIX, end, news=True, count=DELIVERY_BATCH)
        return await anext(pages, [])  # A tuple as the default raises SystemError in CPython (gh-128078).

    async def _scan(self, start: bytes, end: bytes, **filters: str | int) -> AsyncIterator[Sequence[GroupRow]]:
        """Yield pages of the group's rows whose keys run from `start` up to but excluding `end`. No page is empty.

        `filters` are fields of `GroupQuery`. `topic` and `partition` select the rows of one partition, `news` selects
        the undelivered rows, and `count` is the size of a page.
        """
        has_more = True
        while has_more:
            query = self._groups.query(self._group, kind=GroupQuery.ROWS, first=start, last=end, **filters)
            answer = await self._groups.ask(query)
            has_more = answer.more
            if answer.rows:
                start = answer.rows[-1].name + b"\0"  # the next possible key
                yield answer.rows
