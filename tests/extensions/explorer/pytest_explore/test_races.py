"""Races between HTTP requests across the tests of a suite."""

import itertools
from types import SimpleNamespace

import pytest

from tenfold.extensions.explorer.pytest_explore.options import Options
from tests.extensions.explorer.pytest_explore.suite_world import Suite, http


async def deposit(db):
    await db.get("active")
    await db.set("active", True)
    await db.set("balance", await db.get("balance") + 10)


async def deposit_atomically(db):
    await db.get("active")
    await db.set("active", True)
    await db.incr("balance")


@pytest.mark.parametrize("has_checkpoints", [True, False])
@pytest.mark.parametrize(("handler", "routes"), [(deposit, [["POST /a", "POST /b"]]), (deposit_atomically, [])])
def test_serial_samples_do_not_outlive_a_fixture_with_random_values(tmp_path, has_checkpoints, handler, routes):
    balances = itertools.count(1000, step=137)
    tests = {name: [http(f"POST /{name}", handler)] for name in "ab"}
    suite = Suite(tests, module_fixture=lambda: {"balance": next(balances)}, has_checkpoints=has_checkpoints)
    assert [finding["routes"] for finding in suite.explore(tmp_path, "double-submit").findings] == routes


def test_a_cause_is_confirmed_in_one_test_and_reported_from_there(tmp_path):
    suite = Suite({name: [http(f"POST /{name}", deposit)] for name in "abc"}, keys={"balance": 5})
    (finding,) = suite.explore(tmp_path, "double-submit").findings
    assert (finding["failed_runs"], len(finding["also_in"])) == (2, 2)
    assert sorted(result.runs for result in suite.results.values()) == [2, 2, 3]


def test_a_test_that_passes_only_once_is_not_judged_by_its_branches(tmp_path):
    calls = itertools.count()

    async def once(db):
        await db.incr("attempts")
        return 429 if next(calls) else 200

    result = Suite({"a": [http("POST /once", once)]}).explore(tmp_path, "double-submit").results["a"]
    assert result.judged == 0 and "when it is run again without a fault" in result.reason


def test_a_fault_is_noted_as_untried_only_if_no_test_has_tried_it(tmp_path):
    tests = {"a": [http("POST /a", deposit_atomically)], "b": [http("PUT /b", deposit_atomically)]}
    suite = Suite(tests, keys={"balance": 5}).explore(tmp_path, "double-submit,resend,stall")
    assert set(suite.notes) == {"these faults of --faults were not tried on any request: stall"}


def test_a_replay_command_keeps_the_options_and_leaves_out_the_other_tests(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "tests").mkdir()
    files = [f"tests/test_{number}.py" for number in range(30)]
    for name in (*files, "ci.ini"):
        (tmp_path / name).touch()
    options = SimpleNamespace(pytest_command=["tenfold", "pytest", "--", *files, "-c", "ci.ini"])
    command = " ".join(Options.replay_command(options, "finding-1.yaml", files[7]))
    assert command == "tenfold pytest -- tests tests/test_7.py -c ci.ini --tenfold-replay=finding-1.yaml"


@pytest.mark.parametrize("faults", ["double-submit", pytest.param("double-submit,overlap", marks=pytest.mark.long)])
def test_views_that_share_only_helpers_have_an_entry_each_which_names_the_view(tmp_path, faults):
    async def load(db):
        return await db.get("score")

    async def commit(db, score):
        await db.set("score", score)

    async def like(db):
        score = await load(db)
        await commit(db, score + 1)

    async def share(db):
        score = await load(db)
        await commit(db, score + 10)

    async def forward(db):
        await share(db)

    tests = {view.__name__: [http(f"POST /{view.__name__}", view)] for view in (like, share, forward)}
    first, second = Suite(tests, keys={"score": 5}).explore(tmp_path, faults).findings
    assert " in like: " in first["headline"] and " in share: " in second["headline"]
    assert "POST /forward" in second["routes"]


def test_a_middleware_around_both_steps_is_not_named_as_the_reader(tmp_path):
    async def validate(db):
        return await db.get("score")

    async def save(db, score):
        await db.set("score", score + 1)

    async def middleware(db):
        await save(db, await validate(db))

    suite = Suite({"a": [http("POST /a", middleware)]}, keys={"score": 5}).explore(tmp_path, "double-submit")
    assert " in validate: " in suite.findings[0]["headline"]
