"""Without a front, two transactions may race in the clean runs. That race is the finding, and never the baseline."""

import asyncio
from types import SimpleNamespace

import pytest

from tests.extensions.explorer.explore.races.racing_routes import COUPON
from tests.extensions.explorer.explore.races.web_world import Session, explore_web

BEFORE_UPDATE_S = 0.0
BEFORE_COMMIT_S = 0.015


def explore_two_threads(delay_s, *, for_update=False, **options):
    async def redeem(world, number):
        db = Session(world, SimpleNamespace(server="web", number=number, call=SimpleNamespace(headers=())))
        await db.pause(number * delay_s)
        db.begin()
        if not (await db.read("coupons", "C1", for_update=for_update))["used"]:
            await db.pause(0.005)
            await db.change("coupons", "C1", used=True)
            await db.pause(0.02)
            await db.add("credits", {"amount": 10})
        await db.commit()

    async def server(client):
        await asyncio.gather(redeem(client.world, 0), redeem(client.world, 1))

    return explore_web([], [], COUPON, "race", workers={"web": server}, has_tasks=True, **options)


@pytest.mark.parametrize("delay_s", [BEFORE_UPDATE_S, BEFORE_COMMIT_S])
@pytest.mark.parametrize("check", [None, lambda data: len(data.table("credits")) == 1])
def test_the_double_redemption_is_the_finding(delay_s, check):
    (finding,) = explore_two_threads(delay_s, check=check).findings
    assert "(2 records instead of 1)" in finding.headline


def test_a_row_lock_is_no_race():
    assert explore_two_threads(BEFORE_UPDATE_S, for_update=True).verdict == "ok"
