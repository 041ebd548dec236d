"""Routes with races, and assertions on what the explorer reports for them."""

from tenfold.extensions.explorer.explore.runs import Result
from tests.extensions.explorer.explore.races.web_world import SqlError

COUPON = [("coupons", "C1", {"used": False})]
COUNTER = [("counters", "visits", {"n": 5})]
CHECK = [("checks", "c1", {"name": "old", "status": "new"})]


def assert_passes(exploration):
    assert (exploration.verdict, exploration.entries, exploration.unjudged) == ("ok", [], {})
    assert exploration.coverage.totals[Result.PASSED]


def only(entries):
    (entry,) = entries
    return entry


async def redeem(db, code):
    db.begin()
    if (await db.read("coupons", code))["used"]:
        return 409
    await db.change("coupons", code, used=True)
    await db.add("credits", {"code": code, "id": db.new_id()})
    await db.commit()
    return 200


def registration(*, handles_error=False, before=None, after=None):
    async def register(db):
        if await db.read("users", "ann"):
            status = 409
        else:
            if before:
                await db.add(before, {"user": "ann"})
            try:
                await db.add("users", {"name": "ann"}, key="ann")
                status = 201
            except SqlError:
                status = 409 if handles_error else 500
        if after:
            await db.add(after, {"status": status})
        return status

    return register
