"""Each remedy is given for its bug, and each fix that it offers removes the entry. A `fix` of None is the bug.

tests/extensions/explorer/process/test_race_remedies.py applies further remedies on a real Postgres.
"""

from contextlib import asynccontextmanager, nullcontext, suppress

import pytest

from tenfold.extensions.explorer.explore.races import remedies
from tests.extensions.explorer.explore.races.racing_routes import CHECK, COUNTER, assert_passes, only
from tests.extensions.explorer.explore.races.web_world import SqlError, explore_web

pytestmark = pytest.mark.long


def assert_advised_or_fixed(exploration, fix, advice):
    if fix:
        assert_passes(exploration)
    else:
        assert advice in only(exploration.entries).remedy


@asynccontextmanager
async def redis_lock(db, name, attempts=1000):
    """Hold a lock, or raise TimeoutError. The default number of attempts outlasts a run."""
    for _ in range(attempts):
        if await db.set(name, "locked", nx=True):
            break
        await db.pause(2)
    else:
        raise TimeoutError
    yield
    await db.delete(name)


@pytest.mark.parametrize("fix", [None, "commit first"])
def test_a_lock_that_is_released_before_the_commit(fix):
    async def book(db):
        db.begin()
        if not await db.set("lock", 1, nx=True, ex="lease"):
            return 409
        if is_free := not await db.rows("seats"):
            await db.add("seats", {"row": 1})
        if fix:
            await db.commit()
            await db.delete("lock")
        else:
            await db.delete("lock")
            await db.commit()
        return 201 if is_free else 409

    assert_advised_or_fixed(explore_web([book], ["POST /book"]), fix, remedies.EARLY_UNLOCK)


@pytest.mark.parametrize(("fix", "status_of_repeat"), [(None, 500), ("like the first", 204), ("a 4xx", 404)])
def test_a_repeat_that_fails(fix, status_of_repeat):
    async def delete(db, code):
        return 204 if await db.remove("checks", code) else status_of_repeat

    assert_advised_or_fixed(explore_web([delete], ["DELETE /delete/c1"], CHECK, "resend"), fix, remedies.FAILED_REPEAT)


@pytest.mark.parametrize("fix", [None, "answer like the first read"])
def test_a_row_that_vanishes_between_two_reads(fix):
    async def delete(db, code):
        if await db.read("checks", code) is None:
            return 404
        db.begin()
        if await db.read("checks", code, for_update=True) is None:
            return 404 if fix else 500
        await db.remove("checks", code)
        await db.commit()
        return 200

    assert_advised_or_fixed(explore_web([delete], ["DELETE /delete/c1"], CHECK), fix, remedies.VANISHED_ROW)


@pytest.mark.parametrize("fix", [None, "stop", "row lock"])
def test_an_insert_after_an_update_that_finds_no_row(fix):
    async def rename(db, code):
        db.begin()
        if (check := await db.read("checks", code, for_update=fix == "row lock")) is None:
            return 404
        if not await db.change("checks", code, name="new"):
            if fix == "stop":
                return 404
            await db.add("checks", check | {"name": "new"}, key=code)
        await db.commit()
        return 200

    async def delete(db, code):
        return 204 if await db.remove("checks", code) else 404

    exploration = explore_web([rename, delete], ["POST /rename/c1", "POST /delete/c1"], CHECK, "overlap")
    assert_advised_or_fixed(exploration, fix, "The UPDATE of checks finds no row")


@pytest.mark.parametrize("fix", [None, "row lock"])
def test_a_stale_copy_of_a_row(fix):
    async def save(db):
        db.begin()
        check = await db.read("checks", "c1", columns="name", for_update=bool(fix))
        await db.add("revisions", {"previous": check["name"]})
        await db.change("checks", "c1", name="new")
        await db.commit()
        return 200

    exploration = explore_web([save], ["POST /save"], CHECK)
    assert_advised_or_fixed(exploration, fix, "If the copy must be current, read its source with SELECT ... FOR UPDATE")


@pytest.mark.parametrize("fix", [None, "lock"])
def test_a_stale_copy_of_a_key(fix):
    async def save(db):
        async with redis_lock(db, "lock") if fix else nullcontext():
            await db.add("revisions", {"previous": await db.get("draft")})
            await db.set("draft", {"title": "new"})
        return 200

    async def client(request):
        await request.store.set("draft", {"title": "old"})
        await request("POST /save")

    assert_advised_or_fixed(explore_web([save], client), fix, "If the copy must be current, let one lock cover")


@pytest.mark.parametrize("fix", [None, "one transaction", "refused write first"])
def test_a_refused_request_that_leaves_a_write(fix):
    async def attempt(db):
        if fix == "one transaction":
            db.begin()
        if fix != "refused write first":
            await db.add("attempts", {"answer": 42})
        try:
            await db.add("gradings", {}, key="ann")
        except SqlError:
            return 409
        if fix == "refused write first":
            await db.add("attempts", {"answer": 42})
        if fix == "one transaction":
            await db.commit()
        await db.change("counters", "visits", n=lambda n: n + 1)
        await db.remove("gradings", "ann")
        return 200

    assert_advised_or_fixed(explore_web([attempt], ["POST /attempt"], COUNTER), fix, remedies.HALF_DONE)


@pytest.mark.parametrize("fix", [None, "one order and a timeout"])
def test_two_requests_that_wait_for_each_other(fix):
    async def transfer(db, *accounts):
        first, second = sorted(accounts) if fix else accounts
        attempts = 3 if fix else 1000
        with suppress(TimeoutError):
            async with redis_lock(db, first, attempts), redis_lock(db, second, attempts):
                await db.add("transfers", {"from": accounts[0]})
            return 200
        return 409

    exploration = explore_web([transfer], ["POST /transfer/ann/bob", "POST /transfer/bob/ann"], faults="overlap")
    assert_advised_or_fixed(exploration, fix, remedies.HANG)


@pytest.mark.parametrize("fix", [None, "check the result"])
def test_a_one_time_value_whose_delete_is_not_checked(fix):
    async def reveal(db):
        if (voucher := await db.read("vouchers", "1")) is None:
            return 404
        if not await db.remove("vouchers", "1") and fix:
            return 404
        db.http.response = voucher["code"]
        return 200

    exploration = explore_web([reveal], ["POST /reveal"], [("vouchers", "1", {"code": "K7-QX"})])
    assert_advised_or_fixed(exploration, fix, remedies.CLAIM_BY_DELETING)


@pytest.mark.parametrize("fix", [None, "retry"])
def test_a_serialization_failure(fix):
    async def visit(db):
        for _ in range(2 if fix else 1):
            db.begin()
            counter = await db.read("counters", "visits")
            try:
                await db.change("counters", "visits", snapshot=counter, n=counter["n"] + 1)
            except SqlError:
                continue
            await db.commit()
            return 200
        return 500

    assert_advised_or_fixed(explore_web([visit], ["POST /visit"], COUNTER), fix, "run the whole transaction again")


@pytest.mark.parametrize("conflict_status", [409, 200])
@pytest.mark.parametrize("fix", [None, "condition"])
def test_a_check_before_an_increment_is_no_lost_update(fix, conflict_status):
    async def save(db):
        version = (await db.read("drafts", "1"))["version"]
        if version == 1 and await db.change("drafts", "1", where=fix and {"version": 1}, version=version + 1):
            return 200
        await db.change("drafts", "1", conflicted=True)
        return conflict_status

    exploration = explore_web([save], ["POST /save"], [("drafts", "1", {"version": 1, "conflicted": False})])
    assert_advised_or_fixed(exploration, fix, "Put the condition into the WHERE clause")


@pytest.mark.parametrize("fix", [None, "compute and check in the write", "row lock"])
def test_a_lost_update_whose_read_is_also_a_check(fix):
    """The first sale can lose an update, and the second can sell the last item twice."""

    async def buy(db):
        db.begin()
        count = (await db.read("stock", "1", for_update=fix == "row lock"))["n"]
        if fix == "compute and check in the write":
            has_sold = count and await db.change("stock", "1", where={"n": count}, n=lambda n: n - 1)
        else:
            has_sold = count and await db.change("stock", "1", n=count - 1)
        await db.commit()
        return 200 if has_sold else 409

    exploration = explore_web([buy], ["POST /buy"] * 3, [("stock", "1", {"n": 2})], "double-submit")
    assert_advised_or_fixed(exploration, fix, remedies.COMPUTE_AND_CHECK)
