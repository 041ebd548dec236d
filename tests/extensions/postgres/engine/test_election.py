"""The election rules, the relay and the member. `tenfold sim run --workload sql` tests them together."""

import asyncio
import itertools
import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.client.kv.results import KvValue
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.postgres.engine import election
from tenfold.extensions.postgres.engine.election import Position, Promise, State
from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.member import Member, Phase
from tenfold.extensions.postgres.engine.ports import Ports, ReplicationStatus
from tenfold.extensions.postgres.engine.relay import Relay
from tenfold.extensions.postgres.engine.sockets import SERVER_SOCKET, peer_socket
from tenfold.extensions.postgres.protocols.postgres.proxy import Proxy
from tenfold.node.faults.node_faults import NodeFaults

NODES = ["n1", "n2", "n3", "n4", "n5"]
positions = st.builds(Position, st.integers(5, 7), st.integers(0, 9))


@given(st.integers(1, 5), st.lists(positions, min_size=5, max_size=5), st.data())
def test_a_winner_has_what_any_majority_had_on_disk(count, ends, data):
    voters = NODES[:count]
    state = State(7, "n1", voters, [(7, 0)], bootstrapped=True)
    promised = data.draw(st.sets(st.sampled_from(voters)))
    promises = {node: Promise(8, ends[NODES.index(node)]) for node in promised}
    # The furthest position that a majority has on disk.
    acknowledged = sorted(ends[:count], reverse=True)[election.majority(voters) - 1]
    winners = [node for node in voters if election.wins(state, node, promises)]
    assert all(promises[node].wal_end >= acknowledged for node in winners)
    assert bool(winners) == (len(promised) >= election.majority(voters))


def test_only_promises_for_the_next_term_count_and_only_of_voters():
    state = State(7, "n1", NODES[:3], [(7, 0)], bootstrapped=True)
    end = Position(7, 5)
    promises = {"n1": Promise(7, end), "n2": Promise(8, end), "n4": Promise(8, end)}
    assert not election.wins(state, "n2", promises)
    assert not election.wins(state, "n4", promises | {"n3": Promise(8, end)})
    assert election.wins(state, "n2", promises | {"n3": Promise(8, end)})


def test_the_lease_of_one_term_is_not_that_of_the_next():
    state = State(7, "n1", NODES[:3], [(7, 0)], bootstrapped=True)
    reelected = election.next_state(state, "n1", election.incumbent_promise(state))
    assert reelected.lease_value != state.lease_value
    assert (reelected.term, reelected.voters, reelected.open, reelected.bootstrapped) == (8, state.voters, False, True)


def test_a_standby_may_stream_only_if_its_wal_is_a_prefix_of_the_primary_s():
    state = State(6, "n1", NODES[:3], [(5, 100), (6, 200)], bootstrapped=True, previous_terms={5: 4, 6: 5})
    assert election.is_prefix(state, Position(6, 900))  # of the current term
    assert election.is_prefix(state, Position(5, 200))
    assert not election.is_prefix(state, Position(5, 201))  # it kept writing after term 6 began
    assert not election.is_prefix(state, Position(4, 101))
    assert not election.is_prefix(state, Position(3, 50))  # older than the recorded terms


def test_a_term_that_the_primary_s_log_never_saw_is_in_no_prefix():
    """n3 takes term 3 and writes WAL that no standby receives. Then n1 wins, which has more of term 2."""
    state = State(2, "n1", NODES[:3], [(2, 31)], open=True, bootstrapped=True, previous_terms={2: 1})
    for winner, end in (("n3", Position(2, 44)), ("n1", Position(2, 50))):
        state = election.next_state(state, winner, Promise(state.term + 1, end))
    assert not election.is_prefix(state, Position(3, 46))
    assert election.is_prefix(state, Position(2, 44)) and election.is_prefix(state, Position(4, 60))
    state = election.next_state(state, "n3", Promise(5, Position(3, 46)))
    assert election.is_prefix(state, Position(3, 46)) and not election.is_prefix(state, Position(4, 46))


@given(st.sets(st.sampled_from(NODES), min_size=1), st.sets(st.sampled_from(NODES)), st.sets(st.sampled_from(NODES)))
def test_majorities_of_old_and_new_voters_overlap(voters, members, streaming):
    new = election.next_voters(State(1, "n1", sorted(voters), [(1, 0)], bootstrapped=True), members, streaming)
    assert election.majority(voters) + election.majority(new) > len(voters | set(new))
    assert set(new) - voters <= streaming & members


def test_the_first_voters_are_all_that_stream():
    first = election.next_state(None, "n2", None)
    assert election.next_voters(first, NODES[:3], ["n3", "n1", "n9"]) == ["n2", "n1", "n3"]


def test_databases_are_created_again_only_before_anything_was_acknowledged():
    promise = Promise(2, Position(1, 50))
    first = election.next_state(None, "n1", None)
    assert election.next_state(first, "n2", promise).voters == ["n2"]
    established = State(1, "n1", NODES[:3], [(1, 0)], open=True, bootstrapped=True)
    assert election.next_state(established, "n2", promise).term_starts == [(1, 0), (2, 50)]


def test_the_quorum_is_a_majority_with_the_primary():
    assert election.synchronous_standby_names(["n1"], "n1") == ""
    assert election.synchronous_standby_names(NODES[:3], "n2") == 'ANY 1 ("n1", "n3")'
    assert election.synchronous_standby_names(NODES[:4], "n1") == 'ANY 2 ("n2", "n3", "n4")'


async def test_the_relay_forwards_nothing_until_the_connection_is_allowed(tmp_path):
    received = []
    answers = [False, True]
    relay = Relay()
    primary = str(tmp_path / "primary")
    relay_path = str(tmp_path / "relay")

    async def may_connect(target):
        assert target == primary
        return answers.pop(0)

    async def serve(reader, writer):
        received.append(await reader.read(9))
        writer.write(b"log")
        writer.close()

    relay.wait_until_ready = AsyncMock(return_value=True)
    relay.may_connect = may_connect
    relay.set_target(primary)
    async with asyncio.timeout(10), await asyncio.start_unix_server(serve, primary), await relay.listen(relay_path):
        for expected in (b"", b"log"):
            reader, writer = await asyncio.open_unix_connection(relay_path)
            writer.write(b"I have all")
            assert await reader.read() == expected
            writer.close()
    assert received == [b"", b"I have al"]


async def test_the_relay_closes_the_primary_connection_of_a_standby_that_left_while_waiting(tmp_path):
    relay = Relay()
    primary = str(tmp_path / "primary")
    relay_path = str(tmp_path / "relay")
    closed = asyncio.Event()

    async def may_connect(target):
        standby.close()
        await asyncio.Event().wait()

    async def serve(reader, writer):
        await reader.read()
        writer.close()
        closed.set()

    relay.wait_until_ready = AsyncMock(return_value=True)
    relay.may_connect = may_connect
    async with asyncio.timeout(10), await asyncio.start_unix_server(serve, primary), await relay.listen(relay_path):
        _, standby = await asyncio.open_unix_connection(relay_path)
        relay.set_target(primary)
        await closed.wait()


async def test_the_proxy_learns_the_primary_while_the_local_server_starts():
    state = State(3, "n2", NODES[:3], [(3, 0)], open=True, bootstrapped=True)
    renewals = itertools.count(1)
    proxy = Proxy()
    starting = asyncio.Event()

    async def get_many(keys):
        return [KvValue(msgspec.json.encode(state), 1), KvValue(state.lease_value, next(renewals))]

    def watch(prefix):
        raise TenfoldError(Code.UNAVAILABLE, prefix)

    async def stop(shutdown_signal):
        starting.set()

    kv = SimpleNamespace(get_many=get_many, watch=watch)
    server = SimpleNamespace(
        node="n1",
        damage="",
        look_for_damage=AsyncMock(),
        mark_term=AsyncMock(),
        has_data=True,
        is_running=False,
        has_crashed=False,
        node_exists=True,
        stop=stop,
        start=asyncio.Event().wait,
        socket_of=lambda node: peer_socket(node, SERVER_SOCKET),
    )
    member = Member(Ports(SimpleNamespace(kv=kv), server, Relay(), proxy, NodeFaults("").clock, list, None), "")
    task = asyncio.ensure_future(member.run())
    async with asyncio.timeout(20):
        await starting.wait()
        while proxy.primary is None or proxy.lease_valid_until < time.monotonic():
            await asyncio.sleep(0.02)
    assert proxy.primary == peer_socket("n2", SERVER_SOCKET) and member.is_catching_up
    task.cancel()


async def test_a_primary_without_a_free_connection_does_not_step_down():
    store = {}
    relay = Relay()
    deposed = False
    health_checks = 0
    finished = asyncio.Event()

    async def get_many(keys):
        return [store.get(key) for key in keys]

    async def transaction(compares, puts):
        store.update({put.key: KvValue(put.value, 1) for put in puts})
        return SimpleNamespace(succeeded=True, version=1)

    def watch(prefix):
        raise TenfoldError(Code.UNAVAILABLE, prefix)

    async def fail_as_full():
        nonlocal health_checks
        health_checks += 1
        relay.on_disconnect()  # triggers the next step at once
        if health_checks == 5:
            finished.set()
        raise ServerError("53300", "sorry, too many clients already")

    async def stop(shutdown_signal):
        nonlocal deposed
        deposed = True
        finished.set()

    async def do_nothing(**options):
        pass

    kv = SimpleNamespace(get_many=get_many, watch=watch, transaction=transaction)
    clock = SimpleNamespace(monotonic=lambda: health_checks * 3.0, wall_ms=lambda: 0)
    server = SimpleNamespace(
        node="n1",
        damage="",
        look_for_damage=AsyncMock(),
        mark_term=AsyncMock(),
        has_data=True,
        is_running=True,
        has_crashed=False,
        node_exists=True,
        stop=stop,
        start=do_nothing,
        create_data=do_nothing,
        create_defaults=do_nothing,
        configure=lambda quorum: None,
        read_replication_status=fail_as_full,
    )
    member = Member(Ports(SimpleNamespace(kv=kv), server, relay, Proxy(), clock, list, None), "")
    task = asyncio.ensure_future(member.run())
    async with asyncio.timeout(20):
        await finished.wait()
    assert not deposed
    task.cancel()


@pytest.mark.parametrize("write_takes_effect", [True, False])
async def test_a_voter_change_of_unknown_outcome_is_completed_before_the_next(write_takes_effect):
    stored = State(3, "n1", NODES[:3], [(3, 0)], open=True, bootstrapped=True)
    streaming = ["n2", "n3", "n5"]
    events = []

    async def compare_and_set(key, value, version):
        nonlocal stored
        is_first_write = "n4" not in streaming
        if write_takes_effect or not is_first_write:
            stored = msgspec.json.decode(value, type=State)
        if is_first_write:
            streaming.append("n4")  # now another change is possible too
            raise TenfoldError(Code.UNAVAILABLE, "the reply was lost")
        return version + 1

    async def read_replication_status():
        return ReplicationStatus(list(streaming), quorum_in_force=True)

    async def commit_term_record(term, secret):
        events.append("commit")

    async def wake_peers(nodes):
        return []

    server = SimpleNamespace(
        node="n1",
        damage="",
        socket_path="n1",
        configure=events.append,
        read_replication_status=read_replication_status,
        commit_term_record=commit_term_record,
    )
    client = SimpleNamespace(kv=SimpleNamespace(compare_and_set=compare_and_set))
    member = Member(Ports(client, server, Relay(), Proxy(), NodeFaults("").clock, lambda: NODES, wake_peers), "")
    member._phase = Phase.ESTABLISHED
    with pytest.raises(TenfoldError):
        await member._lead(stored, 1)
    for _ in range(5):
        await member._lead(stored, 1)
        await asyncio.sleep(0)  # lets the term record commit
    distinct_events = [event for event, _ in itertools.groupby(events)]
    assert distinct_events == ['ANY 2 ("n2", "n3", "n5")', "commit", 'ANY 2 ("n2", "n3", "n5", "n4")', "commit"]
