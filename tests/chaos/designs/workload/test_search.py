"""The search for a bug in a workload file: what it finds, what it says, and which options it honours."""

import json
import sys

import pytest
from typer.testing import CliRunner

from tenfold import InvalidArgument
from tenfold.chaos.designs.search.source import find_constants
from tenfold.chaos.selftest.sim.commands import search, workload_file
from tenfold.chaos.sim_cli import app
from tenfold.experiment import simulate
from tests.chaos.designs.workload.designs import SEATS, TOP_UPS, write_workload

pytestmark = pytest.mark.long

UNREACHABLE = """
import asyncio, time
async def step(client, history):
    assert await client.kv.put("token", str(time.time()), ttl=7 * 86_400)
    await client.kv.put("session", "alive", ttl=90)
    if history.client == 9:
        await client.kv.delete("token")
    await asyncio.sleep(10)
"""
EXPIRING = """
async def setup(client):
    await client.kv.put("settings", "1", ttl=7200)
async def step(client, history):
    assert await client.kv.get("settings"), "the settings are gone"
"""
SECOND_FAILURE = """
import asyncio
from tenfold import UnknownOutcome
async def step(client, history):
    try:
        await client.kv.put("order", "1", deadline_s=1)
    except UnknownOutcome:
        try:
            await client.kv.put("refund", "1", deadline_s=1)
        except UnknownOutcome:
            assert False, "the refund failed too"
    await asyncio.sleep(5)
"""


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.path", [*sys.path])
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(workload_file, "SHRINK_TRIES", 1)


@pytest.fixture
def run_search(tmp_path, monkeypatch):
    """Return a function that runs the command in this process, and returns its result and the options of its seeds."""
    planned = []

    def run_cases(cases, jobs, add, **_):
        for case in cases:
            planned.append(case.options)
            add(case, case.run())

    def run(source, seeds, *arguments):
        monkeypatch.setattr(search, "seeds_of_a_minute", lambda: range(1, seeds + 1))
        path = write_workload(tmp_path, source)
        return CliRunner().invoke(app, ["run", "--workload", str(path), *arguments], standalone_mode=False), planned

    monkeypatch.setattr(workload_file, "run_cases", run_cases)
    monkeypatch.setattr(workload_file, "_shrink_and_save", lambda *_, **__: workload_file.Finding({}, []))
    return run


@pytest.mark.parametrize(
    ("source", "reason"),
    [(TOP_UPS, "topped up twice"), (EXPIRING, "the settings are gone"), (SECOND_FAILURE, "the refund failed too")],
    ids=["lost-reply", "long-run", "error-handler"],
)
def test_a_bug_is_found_without_options(run_search, source, reason):
    done, _ = run_search(source, 40, "--json")
    assert done.return_value == 1 and reason in json.loads(done.stdout)["seeds"][-1]["reasons"][0]


def test_an_ok_names_what_it_has_not_reached(run_search):
    done, planned = run_search(UNREACHABLE, 8)
    assert done.return_value == 0
    assert [line for line in done.stdout.splitlines() if line.startswith("not ")] == [
        "not reached: no request was sent at design.py:7",
        "not reached: no run outlasted 604800 s, the ttl at design.py:4",
        "not tried: design.py:4 reads the wall clock; skew it with --faults clock:client",
    ]
    assert {options.nodes for options in planned} == {1, 3} and min(options.shards for options in planned) > 1


def test_keys_that_share_a_shard_only_by_chance_are_not_ok(run_search):
    source = """
    import asyncio
    from tenfold.client.kv.results import Put
    async def step(client, history):
        await asyncio.sleep(10)
        assert await client.kv.put("other", "1")
        await client.kv.transaction([], [Put("ann", "1"), Put("bob", "1")])
    """
    done, _ = run_search(source, 3)
    assert done.return_value == 2 and "share a shard" in done.stderr


@pytest.mark.parametrize(
    ("arguments", "nodes", "kinds"),
    [
        ("--faults kill:client", 1, {"kill:client"}),
        ("--faults kill", 3, {"kill"}),
        ("--faults none --nodes 4", 4, set()),
        ("--faults none --seeds 1..1", 3, set()),
    ],
)
def test_explicit_options_win(run_search, arguments, nodes, kinds):
    _, planned = run_search(UNREACHABLE, 2, "--minutes", "0.05", "--clients", "2", *arguments.split())
    assert {(options.nodes, options.duration_s, options.clients) for options in planned} == {(nodes, 3.0, 2)}
    assert {fault.kind for options in planned for fault in options.faults()} == kinds


async def test_simulate_raises_with_the_story_even_in_an_event_loop(tmp_path):
    with pytest.raises(AssertionError, match=r"(?s)sold twice.*paused.*replay with"):
        simulate(write_workload(tmp_path, SEATS))


def test_simulate_returns_only_for_the_verdict_ok(tmp_path):
    simulate(write_workload(tmp_path, SEATS, fixed=True), runs=3)
    with pytest.raises(AssertionError, match="nothing was checked"):
        simulate(write_workload(tmp_path, SECOND_FAILURE), runs=1)


@pytest.mark.parametrize(("path", "runs", "field"), [("a.py", 0, "runs"), ("kv", 1, "path"), ("a.py", 1, "workload")])
def test_simulate_refuses_bad_arguments(path, runs, field):
    with pytest.raises(InvalidArgument, match=field):
        simulate(path, runs)


def test_a_timeout_that_is_only_compared_with_a_clock_is_outlasted(run_search):
    source = """
    import asyncio, time
    GRACE = 55 * 60
    async def step(client, history):
        started = time.time()
        await client.kv.put("a", "1")
        assert time.time() - started < GRACE
        await asyncio.sleep(60)
    """
    done, _ = run_search(source, 7, "--faults", "pause:client")
    assert done.return_value == 1 and "1 violation" in done.stdout


@pytest.mark.parametrize(
    "source",
    [
        "GRACE = timedelta(minutes=45)",
        "GRACE = int(os.getenv('GRACE', '2700'))",
        "assert datetime.now() - created > datetime.timedelta(0, 900, hours=0.5)",
    ],
)
def test_a_timeout_of_the_design_need_not_be_a_plain_number(tmp_path, source):
    assert find_constants(write_workload(tmp_path, f"\n{source}")) == [2700]
