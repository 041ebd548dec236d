"""Races between the requests of different tests, each of which sends one."""

from pathlib import Path

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.extensions.explorer.gating.plan import HttpPoint, Pairing
from tenfold.extensions.explorer.in_process.pytest_plugin.summary import _merge_route_pairs
from tenfold.extensions.explorer.pytest_explore.replay_file import read_replay
from tests.extensions.explorer.pytest_explore.suite_world import Suite, http


async def find(db):
    return await db.get("note")


async def edit(db):
    if not await find(db):
        return 404
    await db.set("note", "edited")


async def archive(db):
    if not await find(db):
        return 404
    await db.set("note", "archived")


async def remove(db):
    await db.delete("note")


def explore(directory, *, has_checkpoints=True, **tests):
    return Suite(tests, {"note": "new"}, has_checkpoints=has_checkpoints).explore(directory, "overlap")


def pairs_of(suite):
    return {" and ".join(pair["routes"]): pair for pair in _merge_route_pairs(list(suite.results.values()))}


@pytest.mark.parametrize("has_checkpoints", [True, False])
def test_an_edit_brings_back_what_another_test_deletes(tmp_path, has_checkpoints):
    tests = {"edit": [http("POST /edit", edit)], "remove": [http("DELETE /note", remove)]}
    suite = explore(tmp_path, has_checkpoints=has_checkpoints, **tests)
    (finding,) = suite.findings
    assert "redis:db0/note exists although it was deleted" in finding["summary"]
    assert "SET XX" in finding["remedy"]
    assert pairs_of(suite)["DELETE /note and POST /edit"]["judged"] == 1
    replay = read_replay(Path(finding["replay"]))
    assert (replay.test.partition("::")[2], replay.other_test.partition("::")[2]) == ("edit", "remove")


@pytest.mark.long
def test_the_remedy_of_set_xx_keeps_the_note_deleted(tmp_path):
    async def edit_if_present(db):
        if not await find(db) or not await db.set("note", "edited", xx=True):
            return 404

    suite = explore(tmp_path, edit=[http("POST /edit", edit_if_present)], remove=[http("DELETE /note", remove)])
    assert not any(result.findings or result.warnings for result in suite.results.values())
    assert pairs_of(suite)["DELETE /note and POST /edit"]["judged"] == 1


def test_a_replay_file_that_lacks_its_second_test_is_refused(tmp_path):
    (finding,) = explore(tmp_path, edit=[http("POST /edit", edit)], remove=[http("DELETE /note", remove)]).findings
    path = Path(finding["replay"])
    path.write_text(path.read_text().replace("other_test:", "# other_test:"))
    with pytest.raises(InvalidArgument, match="needs both `other_test`"):
        read_replay(path)


@pytest.mark.long
def test_each_line_that_loses_data_is_one_entry_however_many_partners_show_it(tmp_path):
    handlers = {"edit": edit, "archive": archive, "remove": remove, "purge": remove}
    suite = explore(tmp_path, **{name: [http(f"POST /{name}", handler)] for name, handler in handlers.items()})
    assert [finding["routes"] for finding in suite.findings] == [
        ["POST /edit", "POST /purge", "POST /remove"],
        ["POST /archive", "POST /purge", "POST /remove"],
    ]


def test_a_request_that_only_fills_a_cache_is_a_partner(tmp_path):
    async def show(db):
        if not await db.get("cached"):
            await db.set("cached", await db.get("note"), ex=True)

    async def replace(db):
        await db.set("note", "replaced")
        await db.delete("cached")

    (finding,) = explore(tmp_path, show=[http("GET /note", show)], replace=[http("POST /note", replace)]).findings
    assert finding["headline"].startswith("Stale cache fill in GET /note and POST /note")


def test_a_request_that_works_only_with_its_own_data_has_not_met_the_other(tmp_path):
    async def remove_as_admin(db):
        return await remove(db) if await db.get("admin") else 403

    removal = [lambda db: db.set("admin", 1), http("DELETE /note", remove_as_admin)]
    suite = explore(tmp_path, edit=[http("POST /edit", edit, mocks={"mail"})], remove=removal)
    (pair,) = pairs_of(suite).values()
    assert (suite.findings, pair["judged"]) == ([], 0)
    assert pair["reason"] == "DELETE /note gets 403 with the data of the other test"


def test_a_request_is_never_sent_in_a_test_that_lacks_its_mocks(tmp_path):
    edits, removals = [http("POST /edit", edit, mocks={"mail"})], [http("DELETE /note", remove, mocks={"bank"})]
    suite = explore(tmp_path, edit=edits, remove=removals)
    (pair,) = pairs_of(suite).values()
    assert suite.whole_runs == [(), ()] and "lacks a mock" in pair["reason"]


def test_the_test_with_the_mock_holds_the_request_of_the_one_without(tmp_path):
    suite = explore(tmp_path, edit=[http("POST /edit", edit)], remove=[http("DELETE /note", remove, mocks={"bank"})])
    assert len(suite.results["remove"].findings) == len(suite.findings) == 1


def test_routes_without_common_data_are_not_paired(tmp_path):
    async def count(db):
        await db.set("visits", (await db.get("visits") or 0) + 1)

    suite = explore(tmp_path, edit=[http("POST /edit", edit)], count=[http("POST /count", count)])
    assert (pairs_of(suite), suite.whole_runs) == ({}, [(), ()])


def test_a_pairing_without_a_loan_has_the_text_from_which_released_journals_derive_their_ids():
    point = HttpPoint("POST /a")
    assert repr(Pairing(point, point)) == f"Pairing(a={point}, b={point}, order=(<Lane.A: 'A'>, <Lane.B: 'B'>))"
