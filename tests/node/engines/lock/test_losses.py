"""The events that a node logs about lost locks."""

import asyncio

import pytest
from structlog.testing import capture_logs

from tenfold.node.engines.lock.losses import LOGGED_PER_WINDOW_MAX, WINDOW_S, LossLog
from tenfold.node.engines.lock.table import EXPIRED_REASON
from tenfold.proto.gen.lock_pb2 import LockEvent


def expiry(token):
    return b"a", LockEvent(kind=LockEvent.LOST, name="jobs", token=token, reason=EXPIRED_REASON).SerializeToString()


@pytest.mark.virtual_time
async def test_a_flood_of_expiries_is_counted_and_waiters_are_left_out():
    losses = LossLog()
    with capture_logs() as lines:
        losses.add(1, map(expiry, range(9)))
        async with asyncio.timeout(WINDOW_S + 1):
            while "count" not in lines[-1]:
                await asyncio.sleep(0.05)
        losses.add(1, [expiry(20)])
    assert [line.get("fencing_token") for line in lines] == [1, 2, 3, 4, 5, None, 20]
    assert lines[5]["count"] == 3


@pytest.mark.virtual_time
async def test_nothing_is_reported_as_omitted_if_every_loss_was_logged():
    with capture_logs() as lines:
        for excess in (0, 1):  # The second log's report shows that the windows have ended.
            LossLog().add(1, map(expiry, range(1, LOGGED_PER_WINDOW_MAX + 1 + excess)))
        while "count" not in lines[-1]:
            await asyncio.sleep(0.05)
    assert [line["count"] for line in lines if "count" in line] == [1]
