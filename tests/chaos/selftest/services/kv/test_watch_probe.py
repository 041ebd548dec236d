"""A watch that has fallen behind the change feed is no occasion, but a silent gap is a violation."""

from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.chaos.selftest.scenarios.recorded_calls import MARKER
from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, Violated
from tenfold.chaos.selftest.services.kv.probes import watch_through_failover
from tenfold.cluster.errors import Code, TenfoldError


@pytest.mark.parametrize(("code", "outcome"), [(Code.COMPACTED, NoOccasion), (Code.INVALID_CURSOR, TenfoldError)])
async def test_only_a_compacted_feed_excuses_a_watch(code, outcome):
    trial = MagicMock()
    trial.client.kv.watch.side_effect = TenfoldError(code)
    with pytest.raises(outcome):
        await watch_through_failover(trial)


@pytest.mark.virtual_time
@pytest.mark.parametrize("skipped", [0, 1])
async def test_a_resumed_watch_must_not_skip_changes_silently(skipped):
    changes = [("put", b"2"), ("delete", b""), ("put", b"3"), ("expire", b""), ("put", f"name {MARKER}".encode())]

    @asynccontextmanager
    async def watch(key, token=None):
        events = [SimpleNamespace(change=change, value=value, token="token") for change, value in changes]
        opened = MagicMock()
        opened.__aiter__.return_value = events[skipped if token else 0 :]
        yield opened

    trial = MagicMock(new_name=lambda: "name", fail_over=AsyncMock())
    trial.client.kv = SimpleNamespace(
        watch=watch, put=AsyncMock(), delete=AsyncMock(), get=AsyncMock(return_value=None)
    )
    with pytest.raises(Violated, match="resumed from a token") if skipped else nullcontext():
        await watch_through_failover(trial)
