"""The explanations of a write, a shard's logs, its elections and its moves, on whole nodes in virtual time."""

import asyncio
import re
from dataclasses import replace
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.explain.explainer import explain_get, explain_put
from tenfold.cluster.explain.moves import explain_moves
from tenfold.cluster.explain.shard import explain_shard
from tenfold.cluster.ring.ring import shard_of
from tenfold.cluster.telemetry.events import create_event
from tenfold.cluster.telemetry.sampler import Sampler
from tenfold.proto.gen.meta_pb2 import Member, SetRebalancing
from tests.node.cluster_world import FAST, ClusterWorld

pytestmark = pytest.mark.virtual_time


async def sample_and_dial(world):
    dial = world.dial(world.process("viewer"))
    async with Sampler(world.addresses, dial=dial) as sampler:
        return await sampler.sample(), dial


async def explain(world, shard=1):
    return await explain_shard(*await sample_and_dial(world), shard)


def last_win(explanation):
    return next(election for election in explanation.elections if election.outcome == "won")


def column(explanation, node):
    position = [replica.node for replica in explanation.replicas].index(node)
    return [row.cells[position] for row in explanation.log]


async def leader_name(world, **options):
    return (await world.wait_for_leader(**options)).config.node


async def test_a_crash_is_the_cause_and_the_votes_follow_it():
    async with ClusterWorld() as world:
        await world.put(b"before", b"value")
        old = await leader_name(world)
        await world.crash(old)
        new = await leader_name(world)
        await world.put(b"after", b"a secret")
        explanation = await explain(world)
        (voter,) = set(world.names) - {old, new}
        election = last_win(explanation)
        assert (election.candidate, election.term) == (new, world.nodes[new].shards.replicas[1].core.term)
        assert [(step.node, step.kind) for step in election.steps] == [
            (new, "cause"),
            (new, "pre-vote"),
            (voter, "granted"),
            (new, "candidate"),
            (voter, "granted"),
            (new, "won"),
            (old, "silent"),
        ]
        assert f"loses its connection to the leader, {old}. {new} wins with 2 of 3 votes." in election.summary
        first = explanation.elections[-1]  # Only its voters remember it.
        assert (first.term, first.candidate, first.outcome) == (1, old, "won")
        assert column(explanation, new)[-1].text == "put after" and "a secret" not in repr(explanation)
        assert column(explanation, old)[-1].state == "unknown"


async def test_a_partition_shows_as_silence_and_as_a_conflicting_entry():
    async with ClusterWorld() as world:
        await world.put(b"before", b"value")
        old = await leader_name(world)
        world.partition(old)
        doomed = asyncio.create_task(world.put(b"doomed", b"value", node=world.nodes[old]))
        new = await leader_name(world, excluding=old)
        await doomed
        await world.advance_time(5)
        explanation = await explain(world)
        election = last_win(explanation)
        assert election.candidate == new
        silent_ms = int(election.steps[0].text.split()[-2].replace(",", ""))
        assert f"hears nothing from the leader, {old}" in election.summary
        assert FAST.election_ticks_min <= silent_ms / FAST.tick_ms <= FAST.election_ticks_max
        assert election.steps[-1].node == old and "no majority has answered" in election.steps[-1].text
        assert [cell.text for cell in column(explanation, old) if cell.state == "conflicting"] == ["put doomed"]
        (attempt,) = (attempt for attempt in explanation.elections if (attempt.candidate, attempt.term) == (old, 2))
        assert attempt.outcome == "lost" and "never starts this term" in attempt.summary


async def test_a_voter_says_why_it_refuses_a_candidate_with_an_old_log():
    async with ClusterWorld() as world:
        await world.put(b"first", b"value")
        leader = await leader_name(world)
        behind, current = sorted(set(world.names) - {leader})
        await world.crash(behind)
        await world.put(b"second", b"value")
        await world.crash(leader)
        await world.advance_time(5)
        world.nodes[current].shards.replicas[1].core.election_timeout = 10**6  # The other one must campaign first.
        await world.start(behind)
        await world.advance_time(5)
        (attempt,) = (attempt for attempt in (await explain(world)).elections if attempt.candidate == behind)
        assert attempt.outcome != "won"
        (refusal,) = (step for step in attempt.steps if step.kind == "refused")
        assert refusal.node == current and "its log is newer" in refusal.text


async def test_a_transfer_has_the_reason_of_the_old_leader_and_no_pre_vote():
    async with ClusterWorld() as world:
        preferred = await leader_name(world)
        await world.crash(preferred)
        interim = await leader_name(world)
        await world.start(preferred)
        await world.until(lambda: world.leader(1) is world.nodes[preferred], "the preferred leader is back")
        election = last_win(await explain(world))
        assert election.summary.startswith(f"{interim} hands over to {preferred}, because the shard map prefers")
        assert [step.kind for step in election.steps][:3] == ["transfer", "cause", "candidate"]


async def test_looking_wakes_no_idle_shard_and_refuses_an_unknown_one():
    async with ClusterWorld() as world:
        await world.put(b"key", b"value")
        cores = [node.shards.replicas[1].core for node in world.nodes.values()]
        await world.until(lambda: all(core.quiescent for core in cores), "the shard is idle")
        await explain(world)
        assert all(core.quiescent for core in cores)
        with pytest.raises(InvalidArgument, match="shard"):
            await explain(world, shard=2)


async def test_the_moves_to_a_new_node_are_those_of_the_map_with_their_keys():
    shards = 4
    keys = [f"key{number}".encode() for number in range(20)]
    async with ClusterWorld(shards=shards, limits=replace(FAST, driver_ms=100)) as world:
        async with world.client() as client:
            await asyncio.gather(*(client.kv.put(key, b"value") for key in keys))
        with capture_logs() as lines:
            await world.join("n4")
            await world.until(lambda: [member.state for member in world.map().members] == [Member.UP] * 4, "n4 is up")
            await world.change(set_rebalancing=SetRebalancing(on=True))
            await world.until(lambda: not world.map().rebalancing, "the rebalance ends")
        events = [create_event(0, "N", line["category"], line["event"], line) for line in lines if "category" in line]
        (arrival,) = await explain_moves(*await sample_and_dial(world), events)
        assert arrival.node == "n4"
        assert {move.shard for move in arrival.moves} == set(world.nodes["n4"].shards.replicas)
        for received, move in enumerate(arrival.moves):
            own_keys = sorted(key.decode() for key in keys if shard_of(key, shards) == move.shard)
            assert (move.state, move.keys.count, move.keys.first) == ("done", len(own_keys), own_keys[:5])
            assert move.source not in [replica.node for replica in world.row(move.shard).replicas]
            assert move.why.startswith(f"{move.source} had {shards} replicas, and n4 had {received}.")
        moved = sum(move.keys.count for move in arrival.moves)
        assert f"3 of all 12 replicas (25%). These shards now have {moved} of the 20 keys." in arrival.summary


@pytest.mark.parametrize("delay_ms", [150, 300])
async def test_a_slowed_follower_is_explained_with_the_injected_delay(delay_ms):
    async with ClusterWorld() as world:
        await world.put(b"key", b"value")
        leader = await leader_name(world)
        slow, fast = sorted(set(world.names) - {leader})
        cluster = SimpleNamespace(node_addresses=world.addresses, dial=world.dial(world.process("viewer")))
        world.network.link(slow, leader).delay_s = lambda: delay_ms / 1000
        put = await explain_put(cluster, b"key", b"again")
        round_trips = {step.peer: step.duration_ms for step in put.steps if step.kind == "ack"}
        assert round_trips[slow] == pytest.approx(delay_ms, abs=10) and round_trips[fast] < 10
        assert put.majority == sorted([leader, fast]) and list(put.late) == [slow]
        assert f"took {round_trips[slow]:.1f} ms to answer" in put.summary


async def test_the_time_spent_on_a_slow_follower_before_the_spare_one_is_named():
    async with ClusterWorld() as world:
        await world.put(b"key", b"value")
        cluster = SimpleNamespace(node_addresses=world.addresses, dial=world.dial(world.process("viewer")))
        usual = await explain_put(cluster, b"key", b"first")
        (slow,) = set(usual.majority) - {usual.leader}
        world.network.link(slow, usual.leader).delay_s = lambda: 0.3
        put = await explain_put(cluster, b"key", b"second")
        first, second = (step for step in put.steps if step.kind == "send")
        waited = f"waited {second.at_ms - first.at_ms:.1f} ms for {slow}, and then turned to {second.peer}"
        assert waited in put.summary and "did not wait" not in put.summary


async def test_a_stale_read_at_the_leader_says_why_it_is_not_stale_and_names_a_follower():
    async with ClusterWorld() as world:
        await world.put(b"key", b"value")
        leader = await leader_name(world)
        cluster = SimpleNamespace(node_addresses=world.addresses, dial=world.dial(world.process("viewer")))
        summary = (await explain_get(cluster, b"key", "stale", leader)).summary
        assert summary.startswith(f"{leader} is the leader, which serves a stale read like a lease read.")
        follower = re.search(r"--node (n\d)", summary)[1]
        assert "may be out of date" in (await explain_get(cluster, b"key", "stale", follower)).summary


async def test_an_election_is_dated_by_its_outcome_and_not_by_a_first_attempt_long_before():
    async with ClusterWorld() as world:
        await world.put(b"before", b"value")
        old = await leader_name(world)
        await world.crash(old)
        world.partition(min(world.nodes))
        await world.advance_time(8)
        world.partition()
        await leader_name(world)
        election = last_win(await explain(world))
        assert election.age_s < 2
        assert next(step.text for step in election.steps if step.kind == "won").endswith(" s after its first attempt")
