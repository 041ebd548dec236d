"""Today's node answers the generated sequences as a node of the last release does.

In `chaos run`, the twin has the same code as the cluster, so an answer that has changed is the same on both sides. Here
the twin is the release, and there is no fault. Both sides have today's client. TEST_SEED draws other steps.
"""

import asyncio
import os
import zlib
from contextlib import asynccontextmanager
from functools import partial

import pytest

from tenfold import LocalCluster, __version__
from tenfold.chaos.selftest.experiment.artifacts import HISTORY, describe_cluster
from tenfold.chaos.selftest.history import Recorder, make_header, read_history
from tenfold.chaos.selftest.sequences.dice import Conditions
from tenfold.chaos.selftest.sequences.findings import check_sequences
from tenfold.chaos.selftest.sequences.runner import Access, Plan, SequenceRunner
from tenfold.chaos.selftest.sequences.sequence import CALL_DEADLINE_S
from tenfold.chaos.selftest.sequences.table import Side
from tenfold.chaos.selftest.service import CORE_SERVICES, load_tables, service_of, transparency_of
from tenfold.chaos.selftest.services.cache import operations as cache_operations
from tenfold.chaos.selftest.services.cache.operations import DurableKeys
from tenfold.chaos.selftest.workloads.registry import workloads_with
from tenfold.client.clusters import create_client
from tests.process.command import LIMIT_S, run_text
from tests.process.releases import LAST_RELEASE, check_out, run_release

pytestmark = pytest.mark.extended

SEED = zlib.crc32(os.environ.get("TEST_SEED", __version__).encode())
SHARDS = 4
ROUNDS = 10
STEPS_PER_ROUND = 150
MISSED_SHARE_MAX = 0.1
"""The steps are random, so a run may miss a rare operation."""
WORKLOADS = [name for name in dict.fromkeys([*CORE_SERVICES, *workloads_with("workload")]) if service_of(name)]
TABLES = {table.name: table for table in load_tables(WORKLOADS)}
"""Each gets a run of its own. In a shared one, the cheapest operations of a service would take most of its steps."""


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    return check_out(LAST_RELEASE, tmp_path_factory.mktemp("release"))


@pytest.fixture(autouse=True)
def comparable_stream(monkeypatch):
    """Excuse the `active-time` of consumers in XINFO STREAM FULL, which the upgrade guide lists as a correction."""
    without_clock_times = cache_operations._without_clock_times

    def without_active_time(reply):
        is_new_consumer = isinstance(reply, list) and reply[:5:2] == [b"name", b"seen-time", b"active-time"]
        return without_clock_times(reply[:4] + reply[6:] if is_new_consumer else reply)

    monkeypatch.setattr(cache_operations, "_without_clock_times", without_active_time)
    return without_active_time


@asynccontextmanager
async def node_of_release(checkout, directory):
    up = "-m", "tenfold", "up", "--nodes", "1", "--shards", str(SHARDS), "--dir", directory
    try:
        await asyncio.to_thread(run_release, checkout, *up)
        twin = LocalCluster.at(directory)
        yield twin
        await twin.close()
    finally:
        await asyncio.to_thread(run_text, directory, "down")


def access_to(cluster):
    return Access(partial(create_client, cluster, deadline_s=CALL_DEADLINE_S), variables=cluster.env())


async def configure_cache(access, *, is_twin):
    """All tables of the cache rely on the databases that one of them configures."""
    async with access.new_client() as client:
        await DurableKeys.prepare(Side(client, is_twin, Conditions(), access.variables))


async def run_sequences(table, checkout, directory, rounds=ROUNDS):
    """Return the history. Each round counts as a fault, so that the sequences compare their contents and retry."""
    plan = Plan([table], SEED, Conditions(), steps=STEPS_PER_ROUND)
    ended_rounds = 0
    async with LocalCluster(nodes=1, shards=SHARDS) as today, node_of_release(checkout, directory / "twin") as twin:
        if table.service == DurableKeys.service:
            await configure_cache(access_to(today), is_twin=False)
            await configure_cache(access_to(twin), is_twin=True)
        with Recorder(directory / HISTORY, make_header(SEED, {}, await describe_cluster(today))) as recorder:
            runner = SequenceRunner(recorder, plan, access_to(today), access_to(twin), lambda: ended_rounds)
            try:
                await runner.open()
                running = asyncio.create_task(runner.run())
                while ended_rounds < rounds:
                    await runner.sprint(LIMIT_S, must_end=running.done)
                    ended_rounds += 1
                runner.stop()
                await running
                await runner.read_back()
            finally:
                await runner.close()
    return read_history(directory / HISTORY)


def describe_differences(history):
    """Return a story for each sequence that differs. In it, "without faults" means the release."""
    findings = check_sequences(history, transparency_of(CORE_SERVICES))
    return ["\n".join([witness.text, *witness.story]) for witness in findings.violations]


@pytest.mark.parametrize("table", TABLES, ids=TABLES)
async def test_no_answer_has_changed_since_the_last_release(table, checkout, tmp_path):
    history = await run_sequences(TABLES[table], checkout, tmp_path)
    assert not (differences := describe_differences(history)), "\n\n".join(differences)
    assert not [event for event in history.sequences if event.type == "info"], "without a fault, no step may fail"
    compared = [event.result["step"]["operation"] for event in history.sequences if event.type == "ok"]
    operations = TABLES[table].operations().keys()
    assert len(compared) >= ROUNDS * STEPS_PER_ROUND
    assert len(operations - compared) <= MISSED_SHARE_MAX * len(operations)


def consumers(*fields):
    return [b"consumers", [[b"name", b"ann", b"seen-time", 7, *fields]]]


def test_the_active_time_of_a_consumer_is_excused(comparable_stream):
    assert comparable_stream(consumers(b"active-time", 7, b"pel-count", 2)) == consumers(b"pel-count", 2)


def test_the_field_after_the_active_time_is_still_compared(comparable_stream):
    today, release = consumers(b"active-time", 7, b"pel-count", 1), consumers(b"pel-count", 2)
    assert comparable_stream(today) != comparable_stream(release)


async def test_a_changed_answer_is_found(tmp_path):
    """The change is planted in the release, which also shows that the twin runs the release's code."""
    checkout = check_out(LAST_RELEASE, tmp_path)
    machine = checkout / "node/engines/kv/machine.py"
    before, answer, after = machine.read_text().partition("result.number = number")
    assert answer
    machine.write_text(f"{before}{answer} + 1{after}")
    differences = describe_differences(await run_sequences(TABLES["kv"], checkout, tmp_path, rounds=2))
    assert any(difference.startswith("client.kv.increment(") for difference in differences), differences
