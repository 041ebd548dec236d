"""An operation succeeds, fails definitely or has an unknown outcome. An applied write never fails definitely."""

import asyncio

import pytest

from tenfold.client.core.retry import ATTEMPT_TIMEOUT_CODES
from tenfold.client.kv.results import Compare, Condition, Increment, Put
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.proto.gen import node_pb2
from tests.client.core.outcomes import faults_in_sequence, outcome_code
from tests.client.fake_cluster import FakeCluster, Fault, decode_ops
from tests.client.virtual_time import advance_time
from tests.refused import refused


@pytest.mark.parametrize(
    ("fault", "refusal", "times", "expected", "applied"),
    [
        *[(fault, Code.OK, 0, Code.OK, b"2") for fault in Fault],
        # These errors end only one attempt, and there is time for another.
        *[
            (Fault.NONE, code, 1, Code.OK, b"2")
            for code in (*ATTEMPT_TIMEOUT_CODES, Code.UNKNOWN_OUTCOME, Code.OVERLOADED)
        ],
        # The first attempt was applied and its reply was lost. No later rejection resolves the doubt.
        (Fault.LOSE_REPLY, Code.NOT_LEADER, 999, Code.DEADLINE_EXCEEDED, b"2"),
        (Fault.LOSE_REPLY, Code.UNKNOWN_CAPABILITY, 1, Code.UNKNOWN_OUTCOME, b"2"),
        (Fault.NONE, Code.UNKNOWN_CAPABILITY, 1, Code.UNKNOWN_CAPABILITY, b"1"),
    ],
)
async def test_an_increment_is_applied_at_most_once_and_reports_the_right_outcome(
    cluster, client, fault, refusal, times, expected, applied
):
    """The first attempt suffers `fault`, and the next `times` attempts are rejected with `refusal`."""
    await client.kv.increment("n")
    first, refusals = len(cluster.calls) + (fault is not Fault.NONE), iter([refusal] * times)
    cluster.faults = faults_in_sequence(fault)
    cluster.refuse = lambda node, sub: (
        node_pb2.SubReply(code=code) if len(cluster.calls) > first and (code := next(refusals, None)) else None
    )
    assert await outcome_code(client.kv.increment("n", deadline_s=4.0)) is expected
    await cluster.close()  # Wait for the delayed duplicates.
    assert cluster.value(b"n") == applied


async def test_a_redirect_loop_between_two_replicas_backs_off():
    cluster = FakeCluster(shards=1, nodes=2)
    other = {"n1": "n2", "n2": "n1"}
    cluster.refuse = lambda node, sub: node_pb2.SubReply(code=Code.NOT_LEADER, leader=other[node])
    async with cluster.client(deadline_s=2.0) as client:
        assert await outcome_code(client.kv.put("k", b"v")) is Code.NOT_LEADER
        assert len(cluster.calls) < 100


async def test_a_client_resumes_promptly_after_all_nodes_have_hung(cluster, client):
    await client.kv.put("k", b"v")
    cluster.faults = lambda node, request: Fault.NO_GREETING
    put = asyncio.create_task(client.kv.put("k", b"w", deadline_s=60))
    await advance_time(20)
    cluster.faults = lambda node, request: Fault.NONE
    await asyncio.wait_for(put, 1)


async def test_no_leader_within_the_deadline_is_a_definite_failure(cluster, client):
    await client.kv.put("k", b"v")
    cluster.refuse = lambda node, sub: node_pb2.SubReply(code=Code.NOT_LEADER)
    for value in (b"w", b"w again"):  # The second error must report only its own duration.
        message = r"^shard 1: no leader found for (0\.9|1\.0) s; see `tenfold status`$"
        with refused(Code.NOT_LEADER, message):
            await client.kv.put("k", value, deadline_s=1.0)
    assert {node for node, _ in cluster.calls} == {"n1", "n2", "n3"}
    cluster.refuse = lambda node, sub: None
    sent = len(cluster.commands())
    assert await client.kv.put("k", b"x") > 0
    assert await client.kv.put("other", b"y") > 0
    later = [op.value for sub in cluster.commands()[sent:] for op in decode_ops(sub)]
    assert set(later) == {b"x", b"y"}, "the failed one is never sent again"


@pytest.mark.parametrize("session", [False, True])
@pytest.mark.parametrize("failure", ["killed", "paused"])
async def test_without_a_majority_every_operation_reports_that_there_is_no_leader(failure, session):
    """Two of three nodes have failed and the third has no leader. Only writes that were sent may be in doubt."""
    cluster = FakeCluster(shards=1)
    async with cluster.client(deadline_s=4.0) as client:
        if session:
            await client.kv.put("k", b"v")
        if failure == "killed":
            cluster.down = {"n1", "n2"}
        else:
            cluster.faults = lambda node, request: Fault.NONE if node == "n3" else Fault.HANG
        cluster.refuse = lambda node, sub: node_pb2.SubReply(code=Code.NOT_LEADER)
        kv = client.kv
        reads = [kv.get("k"), kv.get("k", consistency="lease"), kv.count(), kv.scan().page()]
        errors = await asyncio.gather(kv.put("k", b"w"), *reads, return_exceptions=True)
        errors += await asyncio.gather(kv.put("k", b"x"), return_exceptions=True)
        for error in errors:
            assert isinstance(error, TenfoldError)
            assert "no leader found for " in error.message
            doubtful = error in (errors[0], errors[-1]) and session and failure == "paused"
            assert error.code is (Code.DEADLINE_EXCEEDED if doubtful else Code.NOT_LEADER), error
            assert ("may or may not have been applied" in error.message) == doubtful


async def test_the_attempt_timeout_doubles_up_to_a_limit(cluster, client):
    await client.kv.put("k", b"v")
    cluster.faults = lambda node, request: Fault.HANG
    assert await outcome_code(client.kv.put("k", b"w", deadline_s=30)) is Code.DEADLINE_EXCEEDED
    assert [call.deadline_ms for _, call in cluster.calls[-5:-1]] == [2000, 4000, 8000, 8000]


async def test_the_state_machines_answer_resolves_the_doubt(cluster, client):
    """The reply that rejected a transaction is lost. The retry gets the stored rejection, which is definite."""
    await client.kv.put("{t}word", b"x")
    cluster.faults = faults_in_sequence(Fault.LOSE_REPLY)
    work = client.kv.transaction([], [Increment("{t}word"), Put("{t}other", b"y")])
    assert await outcome_code(work) is Code.NOT_A_NUMBER
    assert cluster.value(b"{t}other") is None


async def test_a_deadline_already_passed_sends_nothing(cluster, client):
    for deadline_s in (0.0, -1.0):
        assert await outcome_code(client.kv.put("k", b"v", deadline_s=deadline_s)) is Code.DEADLINE_PASSED
    assert await outcome_code(client.kv.get("k", deadline_s=float("nan"))) is Code.INVALID_ARGUMENT
    assert await outcome_code(client.kv.get("k", deadline_s=601)) is Code.INVALID_ARGUMENT
    assert not cluster.calls


async def test_operations_in_one_sub_request_expire_at_their_separate_deadlines(cluster, client):
    """The short one has an unknown outcome, because the sub-request is retried for the other and then applied."""
    await client.kv.put("k", b"v")
    overloaded = {"on": True}
    cluster.refuse = lambda node, sub: node_pb2.SubReply(code=Code.OVERLOADED) if overloaded["on"] else None
    short = asyncio.ensure_future(client.kv.put("short", b"v", deadline_s=0.3))
    long = asyncio.ensure_future(client.kv.put("long", b"v", deadline_s=5.0))
    assert await outcome_code(short) is Code.DEADLINE_EXCEEDED
    assert not long.done()
    overloaded["on"] = False
    await long
    assert cluster.value(b"short") == b"v"


async def test_an_expired_session_is_replaced_if_nothing_is_in_doubt(cluster, client):
    assert await client.kv.increment("n") == 1
    cluster.expire_sessions(1)
    assert sorted(await asyncio.gather(*[client.kv.increment(key) for key in ("n", "n", "m")])) == [1, 2, 3]
    assert len({sub.session for sub in cluster.commands()}) == 2


async def test_an_expired_session_makes_an_operation_in_doubt_unknown(cluster, client):
    assert await client.kv.increment("n") == 1
    cluster.faults = faults_in_sequence(Fault.LOSE_REPLY)
    doubtful = asyncio.ensure_future(client.kv.increment("n"))
    while cluster.value(b"n") != b"2":
        await asyncio.sleep(0.0001)
    cluster.expire_sessions(1)
    assert await outcome_code(doubtful) is Code.SESSION_EXPIRED
    assert cluster.value(b"n") == b"2", "and it is not applied again"
    assert await client.kv.increment("n") == 3


@pytest.mark.cluster(shards=3)
async def test_definite_errors_carry_their_details(cluster, client):
    version = await client.kv.compare_and_set("k", b"v", version=0)
    with refused(Code.VERSION_MISMATCH) as caught:
        await client.kv.compare_and_set("k", b"w", version=version + 1)
    assert caught.value.details == {"expected": version + 1, "found": version}
    assert await outcome_code(client.kv.compare_and_delete("k", version=version + 1)) is Code.VERSION_MISMATCH
    assert await client.kv.compare_and_delete("k", version=version)
    assert not await client.kv.delete("k")
    other_shard_key = next(f"x{i}" for i in range(99) if cluster.shard_of(b"x%d" % i) != cluster.shard_of(b"k"))
    calls = len(cluster.calls)
    crossed = client.kv.transaction([Compare("k", Condition.VERSION_EQUAL, 0)], [Put(other_shard_key, b"v")])
    assert await outcome_code(crossed) is Code.CROSS_SHARD
    assert len(cluster.calls) == calls
