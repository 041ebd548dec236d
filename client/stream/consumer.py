"""The member of a consumer group that delivers records, alone or in batches.

Deliveries may be settled in any order. The member commits up to the oldest record of each partition that is unsettled
or has failed. It delivers failed records again before any others, so a loop that takes one at a time keeps their order.
"""

import asyncio
from bisect import insort
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from operator import itemgetter

from tenfold.client.core.arguments import as_int
from tenfold.client.core.deliveries import CHECK_INTERVAL_S, Deliveries, Delivery, Offer, Outcome, Source, Status
from tenfold.client.stream.group import Member, OwnedPartition, Page
from tenfold.client.stream.reader import ReaderOwner, Start
from tenfold.cluster.formats.record_batches import Record
from tenfold.proto.gen.stream_group_pb2 import GroupPart

COMMIT_INTERVAL_S = 0.5
COMMIT_GRACE_S = 0.1
"""If a commit is this late, the program may be blocking the event loop. Its loop then waits, for at most this long."""

Records = Sequence[Record]


class Consumer(Member):
    """A member of a consumer group, returned by `Stream.consume`. Loop over its deliveries with `async for`."""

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
        super().__init__(stream, topic, group, start, silence, idle, deadline_s)
        source = Source(self._open, self._wait, self._end_membership, offers_valid_until=self._catch_up_at)
        self._deliveries = Deliveries(self._context.tasks, source)
        self._page: Page | None = None  # the one whose records are being delivered
        self._position = 0  # in that page
        self._failed: list[tuple[OwnedPartition, Records]] = []  # sorted by offset
        self._commit_late_at = inf  # on the event loop's clock
        self._committed = asyncio.Event()  # set by each periodic commit

    def __aiter__(self) -> AsyncGenerator[Delivery[Record]]:
        return self._deliveries.loop(partial(self._poll, 1, itemgetter(0)))

    def batches(self, most: int = 1000) -> AsyncGenerator[Delivery[Records]]:
        """Yield deliveries of up to `most` records each.

            async for delivery in client.stream.consume("clicks", group="billing").batches():
                async with delivery as records:
                    ...

        The records of a batch come from a single partition.
        """
        return self._deliveries.loop(partial(self._poll, as_int(most, "most", low=1), list))

    def stop(self) -> None:
        """End the loop at its next request. Unlike after `break`, it commits its processed records before it ends.

        A loop that is waiting for a record ends within half a second.
        """
        self._deliveries.stop()

    async def close(self) -> None:
        """End the loops, commit the processed records, and leave the group. Unsettled records are delivered again."""
        await self._deliveries.close()

    # -- the source of the deliveries ----------------------------------------------------------------------------------

    async def _open(self) -> None:
        self._page, self._failed, self._commit_late_at = None, [], inf
        await self._join(self._commit_periodically)

    def _catch_up_at(self) -> float:
        """Return the event loop's time after which the member needs a commit or a heartbeat before it delivers more."""
        return min(self._commit_late_at, self._session_valid_until)

    def _poll[T](self, size: int, to_item: Callable[[Records], T]) -> Offer[T] | None:
        """Take up to `size` records, unless the member has to catch up first."""
        if asyncio.get_running_loop().time() > self._catch_up_at():
            return None
        if (batch := self._take_failed(size) or self._take_from_page(size)) is None:
            return None
        share, records = batch
        share.unprocessed.add(records[0].offset)
        share.unsettled_count += 1
        return Offer(to_item(records), partial(self._settle, share, records))

    def _take_failed(self, size: int) -> tuple[OwnedPartition, Records] | None:
        while self._failed:
            share, records = self._failed.pop(0)
            if not (share.is_revoked or share.is_lost):
                if rest := records[size:]:  # A loop with larger batches has failed.
                    share.unprocessed.add(rest[0].offset)
                    self._failed.insert(0, (share, rest))
                return share, records[:size]
        return None

    def _take_from_page(self, size: int) -> tuple[OwnedPartition, Records] | None:
        if (page := self._page) is None:
            return None
        share = page.share
        if share.is_revoked or share.is_lost:
            self._page = None
            return None
        records = page.records[self._position : self._position + size]
        self._position += size
        if self._position < len(page.records):
            share.offset = records[-1].offset + 1
        else:  # This also skips any offsets without records at the end of the page.
            self._page, share.offset = None, page.next_offset
        return (share, records) if records else None

    def _settle(self, share: OwnedPartition, records: Records, outcome: Outcome) -> None:
        share.unsettled_count -= 1
        if outcome is Outcome.PROCESSED:
            share.unprocessed.remove(records[0].offset)
        else:
            insort(self._failed, (share, records), key=lambda batch: batch[1][0].offset)

    async def _wait(self, _since: float) -> Status:
        """Wait for the next page, or catch up if records are waiting."""
        if self._page is not None or self._failed:
            await self._catch_up()
            return Status.ACTIVE
        self._page, self._position = await self._next_page(self._pages), 0
        if self._page is not None:
            return Status.ACTIVE
        if self._idle_timeout_expired():
            return Status.IDLE
        keeps_another_member_waiting = any(s.is_revoked and s.unsettled_count for s in self._shares.values())
        return Status.BLOCKED if keeps_another_member_waiting else Status.ACTIVE

    async def _catch_up(self) -> None:
        """Let a late commit finish, and wait for the next heartbeat if the session may have expired.

        Until the heartbeat's response arrives, `is_lost` may be false for a partition that another member has taken.
        """
        now = asyncio.get_running_loop().time
        if now() > self._commit_late_at:
            await _wait_for_next(self._committed, COMMIT_GRACE_S)
            self._commit_late_at = now() + COMMIT_INTERVAL_S + COMMIT_GRACE_S
        if now() > self._session_valid_until:
            if self._task_error is not None:
                raise self._task_error
            await _wait_for_next(self._session_renewed, CHECK_INTERVAL_S)

    # -- commits -------------------------------------------------------------------------------------------------------

    async def _commit_periodically(self) -> None:
        """Commit the processed offsets every COMMIT_INTERVAL_S, until cancelled."""
        while True:
            self._commit_late_at = asyncio.get_running_loop().time() + COMMIT_INTERVAL_S + COMMIT_GRACE_S
            await asyncio.sleep(COMMIT_INTERVAL_S)
            await self._commit(self._uncommitted())
            self._committed.set()

    def _uncommitted(self) -> Mapping[OwnedPartition, GroupPart]:
        """Return the commit message of each partition whose offset has moved or that can be given up.

        A revoked partition can be given up once its deliveries are settled.
        """
        parts = {}
        for share in self._shares.values():
            should_release = share.is_revoked and not share.unsettled_count
            # The offset is NO_OFFSET until `_seek` has set it, and means nothing in a new topic of the same name.
            is_positioned = share.offset >= 0 and not self._incarnations[share.id].has_ended
            if is_positioned and (should_release or share.processed_offset != share.committed_offset):
                parts[share] = share.commit_message(leaving=should_release)
        return parts


async def _wait_for_next(event: asyncio.Event, timeout_s: float) -> None:
    """Wait until the event is set again, or for the timeout."""
    event.clear()
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
