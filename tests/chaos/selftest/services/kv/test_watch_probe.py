"""A watch that has fallen behind the change feed is no occasion, but a silent gap is a violation."""

from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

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
    changes = [("put", b"2"), ("delete", b""), ("put", b"3"), ("expire", b""), ("put", b"name")]

    async def iterate(f, key, watch):
        for change, value in watch.changes:
            yield SimpleNamespace(change=change, value=value)

    @asynccontextmanager
    async def watch(key, token=None):
        opened = MagicMock(changes=changes[skipped if token else 0 :])
        opened.__aiter__.return_value = [SimpleNamespace(token="token")]
        yield opened

    trial = MagicMock(new_name=lambda: "name", fail_over=AsyncMock())
    trial.calls.iterate = iterate
    trial.client.kv = SimpleNamespace(
        watch=watch, put=AsyncMock(), delete=AsyncMock(), get=AsyncMock(return_value=None)
    )
    with pytest.raises(Violated, match="resumed from a token") if skipped else nullcontext():
        await watch_through_failover(trial)
