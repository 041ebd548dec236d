"""A new leader gets the keys of the last term that was served, or none."""

import asyncio
from collections import deque
from random import Random
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.environment import DEADLINE_S
from tenfold.node.engines.cache.errors import unknown_command
from tenfold.node.engines.cache.sharding import shard_state
from tenfold.node.transport.cluster_clock import ClusterClock
from tests.waiting import advance_time

pytestmark = pytest.mark.virtual_time
DB = 15


class Leaders:
    """The engines of three nodes, which call each other directly. Raft's part is played by `elect`."""

    def __init__(self):
        self.term = 0
        self.cut_off = set()
        self.after_call = lambda: None
        self.engines = {}
        for name in ("n1", "n2", "n3"):
            self.start(name)

    def start(self, name):
        host = MagicMock()
        host.node.ports.random = Random(1)
        host.node.config.node = name
        host.node.ports.clock = HostClock(asyncio.get_running_loop())
        host.node.peers.cluster_clock = ClusterClock(host.node.ports.clock, lambda: False)
        host.node.shards = SimpleNamespace(data_shards=1, replicas={1: MagicMock(shard=1, previous_terms={})})
        engine = self.engines[name] = CacheEngine(host)
        engine.links.internal_commands = {b"_GIVE": engine.handover.on_hand_over}
        engine.links.live_nodes = lambda: sorted(self.engines.keys() - self.cut_off)
        engine.links.call_node = self._call

    async def _call(self, node, context, args):
        handler = self.engines[node].links.internal_commands.get(args[0])
        if handler is None:
            raise unknown_command(args)
        reply = await handler(context, *args[1:])
        self.after_call()
        return reply

    def elect(self, name):
        replica = self.engines[name].env.shards.replicas[1]
        self.term += 1
        replica.core.term = self.term
        replica.previous_terms[self.term] = self.term - 1

    async def take_over(self, name):
        engine = self.engines[name]
        engine.handover.start_takeover(1, engine.env.shards.replicas[1])
        await engine.handover.takeover_of(1)
        return engine.handover.shard_states[1].space(DB)

    async def serve(self, name):
        self.elect(name)
        return await self.take_over(name)

    def retire(self, name):
        self.engines[name].handover.retire(1, self.engines[name].handover.shard_states[1])


async def leave_outdated_key_on_n1():
    """Let n2 overwrite a key while n1 is cut off, and then discard its own keys."""
    leaders = Leaders()
    (await leaders.serve("n1")).put(b"key", b"old")
    leaders.cut_off = {"n1"}
    (await leaders.serve("n2")).put(b"key", b"new")
    leaders.retire("n2")
    await advance_time(DEADLINE_S + 1)
    leaders.cut_off = set()
    return leaders


@pytest.mark.parametrize("successor", ["n1", "n2", "n3"])
async def test_a_term_whose_keys_were_discarded_is_not_skipped(successor):
    leaders = await leave_outdated_key_on_n1()
    assert (await leaders.serve(successor)).data == {}


async def test_nor_by_a_second_takeover_in_the_same_term():
    leaders = await leave_outdated_key_on_n1()
    assert (await leaders.take_over("n2")).data == {}


async def test_nor_after_its_leader_has_restarted():
    leaders = await leave_outdated_key_on_n1()
    leaders.start("n2")
    assert (await leaders.serve("n3")).data == {}


async def test_terms_that_were_never_served_are_skipped():
    leaders = Leaders()
    (await leaders.serve("n1")).put(b"key", b"kept")
    leaders.elect("n2")
    leaders.elect("n1")
    assert (await leaders.serve("n3")).data == {b"key": b"kept"}


@pytest.mark.parametrize("node", ["n1", "n2"], ids=["retired", "incoming"])
async def test_a_change_of_persistence_discards_the_keys_between_two_leaders(node):
    leaders = Leaders()
    (await leaders.serve("n1")).put(b"key", b"outdated")
    leaders.retire("n1")
    leaders.after_call = lambda: leaders.engines[node].handover.reset_database(DB)
    leaders.after_call()
    assert (await leaders.serve("n2")).data == {}


@pytest.mark.parametrize("mishap", ["discarded at the source", "evicted at the target"])
async def test_a_container_that_loses_parts_on_its_way_is_dropped(monkeypatch, mishap):
    monkeypatch.setattr(shard_state, "PAGE_BYTES", 0)
    leaders = Leaders()
    (await leaders.serve("n1")).put(b"list", deque([b"element"] * (shard_state.PART_ELEMENTS + 1)))
    if mishap == "discarded at the source":
        leaders.after_call = leaders.engines["n1"].handover._retired_states.clear
    else:
        leaders.engines["n2"].env.memory.limit_bytes = 10_000
    assert (await leaders.serve("n2")).data == {}


async def start_held_takeover():
    """Let n2 fetch a key from n1 and wait for n3, which answers once the returned event is set."""

    async def answer_later(*args):
        await may_answer.wait()
        return await leaders.engines["n3"].handover.on_hand_over(*args)

    leaders, may_answer = Leaders(), asyncio.Event()
    (await leaders.serve("n1")).put(b"key", b"kept")
    leaders.engines["n3"].links.internal_commands[b"_GIVE"] = answer_later
    leaders.elect("n2")
    engine = leaders.engines["n2"]
    engine.links.is_responsive = lambda node: node not in leaders.cut_off
    engine.handover.start_takeover(1, engine.env.shards.replicas[1])
    await advance_time(1)
    assert engine.handover.shard_states[1] is None and engine.env.memory.used_bytes
    return leaders, engine, may_answer


async def test_a_takeover_waits_for_a_slow_node_only_while_it_is_heard():
    leaders, engine, _ = await start_held_takeover()
    leaders.cut_off = {"n3"}
    await asyncio.wait_for(engine.handover.takeover_of(1), 1)
    assert engine.handover.shard_states[1].space(DB).data == {b"key": b"kept"}


@pytest.mark.parametrize("mishap", ["cancelled", "deposed", "elected again"])
async def test_an_interrupted_takeover_serves_nothing_and_the_next_one_gets_the_keys(mishap):
    leaders, engine, may_answer = await start_held_takeover()
    takeover, replica = engine.handover.takeover_of(1), engine.env.shards.replicas[1]
    if mishap == "cancelled":
        takeover.cancel()
    elif mishap == "deposed":
        replica.leading = False
    else:
        leaders.elect("n2")
    may_answer.set()
    await asyncio.gather(takeover, return_exceptions=True)
    assert engine.handover.shard_states[1] is None and engine.env.memory.used_bytes == 0
    replica.leading = True
    assert (await leaders.serve("n2")).data == {b"key": b"kept"}


async def test_a_second_retirement_frees_the_first_and_is_kept_for_its_own_time():
    leaders = Leaders()
    space = await leaders.serve("n1")
    space.put(b"key", b"old")
    space.finish_write(b"key")
    memory = leaders.engines["n1"].env.memory
    bytes_of_one_copy = memory.used_bytes
    (await leaders.serve("n1")).put(b"key", b"new")
    await advance_time(DEADLINE_S - 1)
    leaders.retire("n1")
    assert memory.used_bytes == bytes_of_one_copy
    await advance_time(2)
    assert (await leaders.serve("n2")).data == {b"key": b"new"}
