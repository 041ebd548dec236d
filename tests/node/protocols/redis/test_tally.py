"""Every command reaches the metrics, also if its reply outlasts the window in which it began and no other follows."""

import asyncio

import pytest

from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.node.engines.cache.durable.journal import Journal
from tenfold.node.protocols.redis.stream import RespStream
from tenfold.node.protocols.redis.tally import WINDOW_S
from tests.node.protocols.redis.redis_world import DurableWorld


@pytest.fixture
def tallies(monkeypatch):
    """The tally of each input. Another connection's batch always comes just before, and is the one that is timed."""
    seen = []
    data_received = RespStream.data_received

    def after_a_sample(stream, data):
        stream.tally.begin_sample()
        seen.append(stream.tally)
        data_received(stream, data)

    monkeypatch.setattr(RespStream, "data_received", after_a_sample)
    return seen


@pytest.fixture
async def world(tallies):
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world:
        yield world


def count_of(world, command):
    return world.nodes["n1"].requests["redis"][command].count


async def test_a_pipeline_with_a_slow_commit_is_counted(world, tallies, monkeypatch):
    commit = Journal.commit

    async def slow_commit(journal, *writes):
        await world.until(lambda: all(tally.wants_sample for tally in tallies), "the window has closed")
        await commit(journal, *writes)

    monkeypatch.setattr(Journal, "commit", slow_commit)
    await world.client().pipeline(transaction=False).append("a", 1).append("b", 1).strlen("a").execute()
    await world.until(lambda: (count_of(world, "APPEND"), count_of(world, "STRLEN")) == (2, 1), "they are counted")


async def test_a_command_that_a_fault_delays_is_counted(world):
    world.nodes["n1"].faults.add(Rule(Kind.SLOW, protocol="redis", op="APPEND", amount_s=3 * WINDOW_S))
    await world.client().append("a", 1)
    await world.until(lambda: count_of(world, "APPEND") == 1, "it is counted")
