"""The probe of the cache's TTLs tells a wrong expiry from a jump of the clock and from lost keys."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, Violated
from tenfold.chaos.selftest.services.cache import volatile_expiry
from tenfold.chaos.selftest.services.cache.volatile_expiry import CACHE_DATABASE, WAYS_TO_EXPIRE, TimedReplies


@pytest.mark.parametrize(
    ("readings", "outcome"),
    [
        ("0 set, 900 there, 1001 gone", None),
        ("0 set, 9000000 gone", None),
        ("0 set, -9000 there, 500 there, 1001 gone", None),
        ("0 set, 1100 there, 0 set, 1100 there", Violated),
        ("0 set, 900 gone, 0 set, 900 gone", Violated),
        ("0 set, 900 gone, 0 set, 1001 gone", None),
        (", ".join(["0 set, 100 lost"] * volatile_expiry.ATTEMPTS_MAX), NoOccasion),
    ],
)
async def test_the_nodes_clock_decides(monkeypatch, readings, outcome):
    polls = [
        TimedReplies([state == "there"] * len(WAYS_TO_EXPIRE) + [state != "lost"], int(time_ms), int(time_ms))
        for time_ms, state in map(str.split, readings.split(", "))
    ]
    monkeypatch.setattr(volatile_expiry, "_run_timed", AsyncMock(side_effect=polls))
    monkeypatch.setattr(volatile_expiry, "POLL_S", 0)
    trial = AsyncMock(new_name=lambda: "name")
    trial.client.cache.settings.return_value = {CACHE_DATABASE: MagicMock(write="none")}
    with pytest.raises(outcome) if outcome else nullcontext():
        await volatile_expiry.expire_cached_keys(trial)
