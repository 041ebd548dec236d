"""The rights, fault rules and traces of the Redis protocol apply to the native client, and bad requests fail."""

import asyncio

import pytest

from tenfold import Code, InvalidArgument, PermissionDenied, UnknownOutcome
from tenfold.client.cache.settings import durable_key_prefix
from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import parse_grant
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.limits import MIB
from tenfold.proto.gen.cache_pb2 import CachePiece, CacheRequest
from tenfold.proto.gen.node_pb2 import COMMAND, OPEN_SESSION, QUERY
from tenfold.proto.gen.trace_pb2 import WatchRequestsRequest
from tests.client.cache.cache_world import DURABLE, IN_MEMORY, returning

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("db", [DURABLE, IN_MEMORY])
async def test_a_credential_reaches_only_its_keys(world, ann, db):
    cache = ann.cache
    await cache.put("shared/a", "1", db=db)
    credential = Credential("app", "secret", map(parse_grant, ["write:cache:own/", "read:cache:shared/"]), b"key")
    world.nodes["n1"].access.replace([credential])
    world.nodes["n1"].access.restricting = lambda identity: credential
    *refusals, allowed = await asyncio.gather(
        cache.get("other", db=db),
        cache.put("shared/a", "2", db=db),
        cache.put("shared/a", bytes(3 * MIB), db=db),
        cache.delete("shared/a", db=db),
        cache.load("shared/b", returning("2"), db=db),
        cache.invalidate(prefix="shared/", db=db),
        cache.run("DEL", "shared/a", db=db),
        cache.stats(),
        cache.put("own/a", "2", db=db),
        return_exceptions=True,
    )
    assert allowed is None
    for refusal in refusals:
        assert isinstance(refusal, PermissionDenied) and isinstance(refusal, InvalidArgument)
    assert await cache.load("own/b", returning("3"), db=db) == b"3"
    assert await cache.get_many(["shared/a", "shared/b", "own/a", "own/b"], db=db) == [b"1", None, b"2", b"3"]


@pytest.mark.parametrize(
    ("kind", "fields", "error", "value"),
    [
        (Kind.ERROR, {}, InvalidArgument, None),
        (Kind.ERROR, {"code": "CLUSTERDOWN", "first": 2}, None, b"1"),
        (Kind.LOSE_REPLY, {}, UnknownOutcome, b"1"),
        (Kind.LOSE_REPLY, {"first": 1}, None, b"1"),
        (Kind.CUT_REPLY, {"first": 1}, None, b"1"),
        (Kind.LOSE_WRITE, {}, None, None),
        (Kind.HANG, {}, UnknownOutcome, None),
    ],
)
async def test_a_rule_hits_only_its_command_of_a_batch(world, ann, kind, fields, error, value):
    world.add_rule(kind, op="SET", resource="hit", **fields)
    hit, spared = await asyncio.gather(
        *(ann.cache.put(key, "1", deadline_s=1) for key in ("hit", "spared")), return_exceptions=True
    )
    assert spared is None and (hit is None if error is None else isinstance(hit, error))
    assert await ann.cache.get_many(["hit", "spared"]) == [value, b"1"]


@pytest.mark.parametrize("kind", [Kind.LOSE_REPLY, Kind.CUT_REPLY, Kind.HANG])
async def test_a_rule_breaks_the_reply_of_run(world, ann, kind):
    world.add_rule(kind, op="INCR")
    began_at = world.loop.time()
    with pytest.raises(UnknownOutcome):
        await ann.cache.run("INCR", "visits", deadline_s=1)
    has_waited = world.loop.time() - began_at > 0.9
    assert (has_waited, await ann.cache.get("visits")) == ((True, None) if kind is Kind.HANG else (False, b"1"))


async def test_a_slow_command_delays_no_other(world, ann):
    world.add_rule(Kind.SLOW, resource="slow", amount_s=3)
    began_at = world.loop.time()
    slow = asyncio.create_task(ann.cache.get("slow"))
    await ann.cache.get("fast", deadline_s=0.5)
    await slow
    assert world.loop.time() - began_at == pytest.approx(3, abs=0.2)


async def test_the_trace_shows_redis_commands(world, ann):
    trace = world.nodes["n1"].faults.tracer.watch(WatchRequestsRequest(protocol="redis"), None)
    await anext(trace)
    await ann.cache.load("key", returning("value"), ttl=1)
    await ann.cache.delete("key")
    seen = [(finished.request.summary, finished.reply.summary) for finished in (await anext(trace)).requests]
    await trace.aclose()
    assert seen == [("GET key", "nil"), ("SET key value PX 1000", "OK"), ("DEL key", "1")]


async def test_malformed_requests_are_refused_by_field(world):
    prefix = durable_key_prefix(DURABLE)
    for field, mode, fields in [
        ("db", QUERY, {"db": 16}),
        ("kind", QUERY, {"kind": 9}),
        ("mode", OPEN_SESSION, {}),
        ("session", COMMAND, {"words": [b"SET", b"key", b"value"], "lengths": [3]}),
        ("lengths", QUERY, {"words": [b"GET"], "lengths": [2]}),
        ("lengths", QUERY, {"kind": CacheRequest.SINGLE}),
        ("words", QUERY, {"words": [b"SET", b"key", b"value"], "lengths": [3]}),
        ("words", QUERY, {"lengths": [0]}),
        ("words", QUERY, {"kind": CacheRequest.RUN, "words": [b"PEER", b"secret"]}),
        ("total_bytes", QUERY, {"kind": CacheRequest.UPLOAD, "piece": CachePiece(total_bytes=1 << 30)}),
    ]:
        request = world.request("cache", prefix, CacheRequest(key_prefix=prefix, **fields), mode=mode)
        reply = await world.loop.start(world.processes["n1"], world.call(request), "call")
        assert (reply.code, reply.message.partition(":")[0]) == (Code.INVALID_ARGUMENT, field)
