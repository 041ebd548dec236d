"""A deposed leader of the cache may refuse a read by hanging up, but no node may return the old value."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.chaos.selftest.scenarios.scenario import Violated
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.services.cache import probes
from tenfold.client.cache.connection import Connection

HANG_UP = b""
OK = b"+OK\r\n"
OLD = b"$3\r\nold\r\n"
NEW = b"$3\r\nnew\r\n"


def connection_that_receives(replies):
    reader = asyncio.StreamReader()
    reader.feed_data(replies)
    reader.feed_eof()
    return Connection(reader, Mock())


async def run_probe(monkeypatch, *, deposed, other):
    """Run the probe against two nodes that give these replies to its read, and return the trial."""
    connections = {connection_that_receives(deposed): "n1", connection_that_receives(OK + other): "n2"}
    monkeypatch.setattr(probes, "_connections", lambda trial: nullcontext(connections))
    monkeypatch.setattr(probes, "run_redis", AsyncMock())
    monkeypatch.setattr(probes.steps, "SHORT_TIMER_S", 0)
    trial = Mock(Trial, victim="n1", new_name=lambda: "key", is_deposed_leader_running=True)
    await probes.read_from_deposed_leader(trial)
    return trial


async def test_a_hang_up_counts_as_a_refusal(monkeypatch):
    trial = await run_probe(monkeypatch, deposed=HANG_UP, other=NEW)
    trial.require_unaware_leader.assert_awaited_once()


@pytest.mark.parametrize(("deposed", "other"), [(OLD, NEW), (OLD, HANG_UP), (HANG_UP, OLD)])
async def test_a_stale_value_fails_even_if_another_node_hangs_up(monkeypatch, deposed, other):
    with pytest.raises(Violated, match="GET key was b'old' instead of b'new'"):
        await run_probe(monkeypatch, deposed=deposed, other=other)
