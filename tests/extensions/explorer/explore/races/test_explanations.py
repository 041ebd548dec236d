"""What an entry says about a race. Each application is the outline of one in which a public race was reported."""

import pytest

from tests.extensions.explorer.explore.races.racing_routes import CHECK, COUNTER, only
from tests.extensions.explorer.explore.races.web_world import explore_web

CODE = [("codes", "c1", {"user": "ann"})]


def operations(entry):
    return [(step.request.http.lane, step.request.message.operation) for step in entry.diagnosis.steps]


def test_a_claim_that_comes_after_the_harm_is_one_cause_at_every_hold():
    async def exchange(db, code):
        if await db.read("codes", code) is None:
            return 400
        await db.add("tokens", {"secret": db.new_id()})
        await db.remove("codes", code)
        return 200

    finding = only(explore_web([exchange], ["POST /exchange/c1"], CODE).findings)
    assert (len(finding.variants), len(finding.ids)) == (1, 1)
    assert finding.remedy.startswith("Send the DELETE of codes first")


@pytest.mark.long
def test_a_purge_that_finds_nothing_is_not_where_the_condition_belongs():
    async def exchange(db, code):
        if (await db.read("codes", code))["user"] != "ann":
            return 400
        await db.remove("codes", "expired")
        await db.change("codes", code, user="")
        await db.add("tokens", {"secret": db.new_id()})
        return 200

    finding = only(explore_web([exchange], ["POST /exchange/c1"], CODE).findings)
    assert finding.remedy.startswith("Put the condition into the WHERE clause of the UPDATE of codes")


@pytest.mark.long
def test_of_two_reads_that_look_unchanged_the_one_that_finds_a_row_is_blamed():
    class Abridged(dict):
        def __str__(self):  # The trace shows only the start of a long row.
            return "1 row"

    async def exchange(db, code):
        row = await db.read("codes", code)
        await db.read("codes", "expired", columns="id")
        if row["used"]:
            return 400
        await db.change("codes", code, used=True)
        await db.add("tokens", {"secret": db.new_id()})
        return 200

    finding = only(explore_web([exchange], ["POST /exchange/c1"], [("codes", "c1", Abridged(used=False))]).findings)
    assert finding.diagnosis.steps[0].request.message.summary == "SELECT codes c1"


def test_a_request_that_fails_at_a_vanished_row_is_explained_by_its_second_read():
    async def delete(db, code):
        if await db.read("checks", code) is None:
            return 404
        db.begin()
        if await db.read("checks", code, for_update=True) is None:
            return 500
        await db.remove("pings", code)
        await db.remove("checks", code)
        await db.commit()
        return 200

    warning = only(explore_web([delete], ["DELETE /delete/c1"], CHECK).warnings)
    assert operations(warning) == [("A", "SELECT"), ("B", "DELETE"), ("A", "SELECT")]
    assert (warning.cause.key, len(warning.ids)) == ("check-then-act", 1)
    assert "may be gone" in warning.remedy


def test_a_record_that_returns_blames_the_insert_after_an_update_without_effect():
    async def rename(db, code):
        if (check := await db.read("checks", code)) is None:
            return 404
        if not await db.change("checks", code, name="new"):
            await db.add("checks", check | {"name": "new"}, key=code)
        return 200

    async def delete(db, code):
        return 204 if await db.remove("checks", code) else 404

    finding = only(explore_web([rename, delete], ["POST /rename/c1", "POST /delete/c1"], CHECK).findings)
    assert finding.harm == "postgres:checks/c1 exists although it was deleted"
    assert finding.remedy.startswith("The UPDATE of checks finds no row")


def test_a_copy_of_an_old_value_names_the_read_of_that_row():
    async def save(db):
        draft = await db.get("draft")
        await db.get("theme")
        await db.add("revisions", {"previous": draft})
        await db.set("draft", {"title": "new"})
        return 200

    async def client(request):
        await request("POST /create")
        await request("POST /save")

    async def create(db):
        await db.set("draft", {"title": "old"})
        return 200

    finding = only(explore_web([create, save], client, faults="double-submit").findings)
    read, _, write = finding.story
    assert "GET draft" in read and "INSERT revisions" in write
    assert finding.remedy.startswith("If the copy must be current")


def test_outcomes_with_equal_counts_show_the_value_that_differs():
    async def visit(db):
        await db.change("counters", "visits", n=(await db.read("counters", "visits"))["n"] + 1)
        return 200

    overlapped, serial = only(explore_web([visit], ["POST /visit"], COUNTER).findings).comparison
    assert overlapped.outcome.endswith("1 changed in postgres:counters (visits.n: 6)")
    assert serial.outcome.endswith("1 changed in postgres:counters (visits.n: 7)")


def test_a_wrong_field_is_not_listed_again_for_a_row_that_refers_to_it():
    async def visit(db):
        counter, check = db.world.data.rows
        check.value["counter_id"] = counter.value  # as a dump shows a foreign key
        await db.change("counters", "visits", n=(await db.read("counters", "visits"))["n"] + 1)
        return 200

    finding = only(explore_web([visit], ["POST /visit"], [*COUNTER, *CHECK]).findings)
    assert finding.harm == "n of postgres:counters/visits is 6 instead of 7"


def test_a_lost_update_is_recognised_although_its_statement_has_another_shape_in_the_serial_order():
    async def rename(db, code):
        check = await db.read("checks", code)
        changes = dict(sorted((check | {"name": "new"}).items(), reverse=check["status"] == "up"))
        await db.change("checks", code, **changes)
        return 200

    async def ping(db, code):
        await db.change("checks", code, status="up", pings=lambda count: count + 1)
        return 200

    rows = [("checks", "c1", {"name": "old", "status": "new", "pings": 0})]
    finding = only(explore_web([rename, ping], ["POST /rename/c1", "GET /ping/c1"], rows, "overlap").findings)
    assert finding.cause.key == "lost-update"
    assert finding.harm == "the changes of pings and status of postgres:checks/c1 are lost"
    assert [run.outcome.rpartition("(")[2] for run in finding.comparison[:2]] == [
        "c1.pings: unchanged)",
        "c1.pings: 1)",
    ]


def test_a_database_with_a_random_name_is_the_same_in_every_run():
    async def register(db):
        table = db.world.table = getattr(db.world, "table", f"test_{db.new_id()}/users")
        if not await db.rows(table):
            await db.add(table, {"name": "ann"})
        return 200

    finding = only(explore_web([register], ["POST /register"]).findings)
    assert finding.harm == "postgres:test_*/users gains 2 records instead of 1"


def test_a_duplicate_key_names_the_insert_that_took_it():
    async def create(db):
        await db.read("keys", "login")
        await db.change("keys", "login", uses=lambda count: count + 1)
        if await db.read("keys", "new"):
            return 400
        await db.read("keys", "login")
        await db.add("keys", {"uses": 0}, key="new")
        return 201

    exploration = explore_web([create], ["POST /create"], [("keys", "login", {"uses": 0})])
    assert operations(only(exploration.entries)) == [("A", "SELECT"), ("B", "INSERT"), ("A", "INSERT")]


def test_a_lock_that_is_released_before_the_commit_is_named_and_the_steps_keep_their_order():
    async def book(db):
        db.begin()
        if not await db.set("lock", 1, nx=True, ex="lease"):
            return 409
        if is_free := not await db.rows("seats"):
            await db.add("seats", {"row": 1})
        await db.delete("lock")
        await db.commit()
        return 201 if is_free else 409

    finding = only(explore_web([book], ["POST /book"]).findings)
    assert operations(finding) == [("A", "INSERT"), ("B", "SELECT"), ("B", "INSERT")]
    assert finding.story[0].endswith("and commits later.") and finding.remedy.endswith("Commit first.")


def test_an_upsert_of_a_value_that_was_read_is_a_lost_update():
    async def visit(db):
        await db.upsert("counters", "visits", {"n": (await db.read("counters", "visits"))["n"] + 1})
        return 200

    finding = only(explore_web([visit], ["POST /visit"], COUNTER).findings)
    assert finding.cause.key == "lost-update" and "DO UPDATE clause" in finding.remedy


def test_an_optimistic_update_whose_result_is_ignored_is_a_step():
    async def edit(db):
        version = (await db.read("counters", "visits"))["n"]
        await db.change("counters", "visits", where={"n": version}, n=version + 1)
        await db.add("revisions", {"version": version + 1})
        return 200

    finding = only(explore_web([edit], ["POST /edit"], COUNTER).findings)
    assert operations(finding) == [("A", "SELECT"), ("B", "UPDATE"), ("A", "UPDATE"), ("A", "INSERT")]
    assert "Check its result" in finding.remedy


def test_a_resent_request_that_fails_is_not_called_a_race():
    async def delete(db, code):
        return 204 if await db.remove("checks", code) else 500

    warning = only(explore_web([delete], ["DELETE /delete/c1"], CHECK, "resend").warnings)
    assert warning.headline.startswith("Repeated request in DELETE /delete/{id}: B fails with 500")
    assert "Answer the repeat" in warning.remedy


def explore_ticket(faults):
    async def use(db):
        if (await db.read("tickets", "1"))["is_used"]:
            await db.remove("tickets", "1")
            return 409
        await db.change("tickets", "1", is_used=True)
        await db.add("visits", {})
        return 200

    return only(explore_web([use], ["PUT /use"], [("tickets", "1", {"is_used": False})], faults).findings)


def test_a_record_that_only_a_serial_order_deletes_is_not_said_to_have_been_deleted():
    finding = explore_ticket("double-submit")
    assert 'postgres:tickets/1 exists although "A then B" deletes it' in finding.harm
    assert finding.reservations == []


def test_a_race_that_has_absorbed_a_harmful_repeat_says_so():
    assert only(explore_ticket("double-submit,resend").reservations).startswith("A repeat after the end")


def test_a_field_that_a_serial_order_leaves_alone_is_not_called_absent():
    async def toggle(db):
        is_done = (await db.read("tasks", "1"))["is_done"]
        await db.change("tasks", "1", is_done=not is_done, was_touched=True)
        return 200

    rows = [("tasks", "1", {"is_done": False, "was_touched": False})]
    finding = only(explore_web([toggle], ["POST /toggle"], rows).findings)
    assert finding.harm == "is_done of postgres:tasks/1 is true instead of unchanged"


@pytest.mark.parametrize(("accepted", "refused"), [(200, 400), (302, 200), (200, 302), (200, 500)])
def test_a_code_that_is_accepted_twice_is_said_first_and_the_data_is_not_called_right(accepted, refused):
    async def enter(db):
        if not (await db.read("codes", "c1"))["user"]:
            return refused
        await db.change("codes", "c1", user="")
        return accepted

    harm = only(explore_web([enter], ["POST /enter"], CODE).warnings).harm
    assert harm.startswith("both requests succeed, although") and harm.endswith("is accepted twice")


@pytest.mark.parametrize(("users", "has_note"), [(["ann"], True), (["ann", "ann"], True), (["ann", "bob"], False)])
def test_a_note_says_that_only_one_user_was_tried(users, has_note):
    async def vote(db, _choice):
        await db.change("counters", "visits", n=lambda n: n + 1)
        return 200

    async def client(request):
        for choice, user in enumerate(users):
            await request(f"POST /vote/{choice}", authorization=user)

    assert ("one user" in explore_web([vote], client, COUNTER).notes) == has_note
