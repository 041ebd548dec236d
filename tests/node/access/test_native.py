"""The guard of the node port, given low-level requests that no client method would build."""

import time

import pytest

from tenfold import Code, PermissionDenied
from tenfold.cluster.access.grants import SERVICES
from tenfold.node.access.machine_rights import check_watch
from tenfold.proto.gen.blob_pb2 import BlobOp, BlobQuery
from tenfold.proto.gen.kv_pb2 import KvAnswer, KvCommand, KvOp, KvQuery
from tenfold.proto.gen.lock_pb2 import LockCommand, LockQuery
from tenfold.proto.gen.node_pb2 import OPEN_SESSION, QUERY, SubReply, SubRequest, WatchRequest
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueQuery, QueueSettings
from tenfold.proto.gen.stream_group_pb2 import GroupOp
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp, StreamQuery
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnQuery
from tests.node.access.native_requests import command, credential, query, send, store_op, store_query


def blob_op(kind, *, clock_offset_s=0, **fields):
    return store_op("blob", BlobOp(kind=kind, ms=int((time.time() + clock_offset_s) * 1000), **fields))


def put(name):
    return KvCommand(ops=[KvOp(key=name.encode())])


REQUESTS = {
    "put": lambda name: command("kv", put(name)),
    "get": lambda name: query("kv", KvQuery(get={"keys": [b"mine", name.encode()]})),
    "scan": lambda name: query("kv", KvQuery(scan={"start": b"mine", "end": name.encode() + b"z"})),
    "compare": lambda name: command("kv", KvCommand(transaction={"compares": [{"key": name.encode()}]})),
    "else": lambda name: command("kv", KvCommand(transaction={"else_ops": put(name).ops})),
    "put in a transaction": lambda name: store_op("kv", put(name), "mine"),
    "fence": lambda name: command("kv", put("mine"), fences=[{"name": name}]),
    "joined acquire": lambda name: command("lock", LockCommand(join={"acquires": [{"name": name}]})),
    "force release": lambda name: command("lock", LockCommand(force_release={"name": name})),
    "list locks": lambda name: query("lock", LockQuery(list={"prefix": name})),
    "send": lambda name: store_op("queue", QueueOp(queue=name), "mine"),
    "redrive": lambda name: store_op("queue", QueueOp(kind=QueueOp.REDRIVE, queue="mine", other=name)),
    "forged source": lambda name: store_op("queue", QueueOp(queue="mine", history={"source": name})),
    "dead letters": lambda name: store_op(
        "queue", QueueOp(kind=QueueOp.SET, queue="mine", about=QueueSettings(dead=name).SerializeToString())
    ),
    "peek": lambda name: store_query("queue", QueueQuery(queue=name, prefix="mine")),
    "copy": lambda name: blob_op(BlobOp.COPY, bucket="mine", source={"bucket": name}),
    "delete objects": lambda name: blob_op(BlobOp.DELETE, bucket=name, targets=[{"key": "a"}]),
    "notify a queue": lambda name: store_op("blob", BlobOp(bucket="mine", settings={"notices": [{"queue": name}]})),
    "notify a topic": lambda name: store_op("blob", BlobOp(bucket="mine", settings={"notices": [{"topic": name}]})),
    "list objects": lambda name: store_query("blob", BlobQuery(kind=BlobQuery.LIST, bucket=name)),
    "append": lambda name: command("stream", StreamCommand(ops=[StreamOp(topic=name)])),
    "read a topic": lambda name: query("stream", StreamQuery(topic=name)),
    "read offsets": lambda name: query("stream", StreamQuery(kind=StreamQuery.OFFSETS, topic="mine", name=name)),
    "join a group": lambda name: store_op("stream", GroupOp(topics=[{"topic": "mine"}]), name),
    "subscribe": lambda name: store_op("stream", GroupOp(topics=[{"topic": name}]), "mine"),
}


@pytest.mark.parametrize("name", REQUESTS)
async def test_a_request_is_allowed_only_within_the_prefix(name):
    served, replies = await send(credential("admin:all:mine"), REQUESTS[name]("other"), REQUESTS[name]("mine"))
    assert [reply.code for reply in replies] == [Code.PERMISSION_DENIED, Code.OK]
    assert len(served) == 1


async def test_objects_cannot_be_published_or_unlocked_through_the_node_port():
    served, _ = await send(
        credential("admin:blob"),
        blob_op(BlobOp.PUT, about={"acl": {}}),
        blob_op(BlobOp.SET_DESCRIPTION, fields=["lock"]),
        blob_op(BlobOp.CONFIGURE_BUCKET, settings={"policy": "{}"}, fields=["tags"]),
        blob_op(BlobOp.CONFIGURE_BUCKET, fields=["public_access_block"]),
        blob_op(BlobOp.DELETE, bypass_governance=True),
        blob_op(BlobOp.DELETE, clock_offset_s=86_400),
        blob_op(BlobOp.PUT, clock_offset_s=-86_400),
    )
    assert not served


async def test_reading_everything_allows_no_change():
    changes = {name: build("mine") for name, build in REQUESTS.items() if build("mine").mode != QUERY}
    _, replies = await send(credential("read:all"), *changes.values())
    allowed = [name for name, reply in zip(changes, replies, strict=True) if not reply.code]
    assert allowed == ["compare", "join a group", "subscribe"]


async def test_what_concerns_all_services_needs_an_administrator_of_the_cluster():
    services = [f"admin:{name}" for name in SERVICES]
    served, _ = await send(
        credential(*services),
        store_query("access", KvQuery()),
        store_op("access", KvQuery()),
        store_query("search", KvQuery()),
        query("meta", KvQuery()),
        query("redis", KvQuery()),
        query("txn", TxnQuery(kind=TxnQuery.LEFT)),
        command("txn", TxnCommand(ops=[Txn(step=Txn.SENT, numbers=[1])])),
        store_op("queue", QueueOp(queue="a"), step=Txn.SEND, id=bytes(16)),
        store_op("queue", QueueOp(kind=99, queue="a")),
        store_op("blob", BlobOp(kind=BlobOp.ADVANCE_FLOOR)),
        store_query("blob", BlobQuery(kind=BlobQuery.SEALED)),
        store_op("stream", GroupOp(kind=GroupOp.APPEND)),
        SubRequest(capability="kv", body=b"\xff"),
    )
    assert served == []


async def test_a_shard_gets_only_the_key_that_was_checked():
    """Protobuf keeps the last of two values for a field, but the fast decoder of puts would see both."""
    two_keys = KvOp(key=b"other").SerializeToString() + KvOp(key=b"mine").SerializeToString()
    (served,), _ = await send(credential("write:kv:mine"), SubRequest(capability="kv", body=b"\n\r" + two_keys))
    assert b"other" not in served.body


async def test_a_scan_of_all_keys_leaves_out_settings():
    page = KvAnswer(items=[{"key": b"a"}, {"key": b"{cache}/0"}], count=2)
    scan = query("kv", KvQuery(scan={}))
    _, (reply,) = await send(credential("read:kv"), scan, reply=SubReply(body=page.SerializeToString()))
    assert KvAnswer.FromString(reply.body) == KvAnswer(items=[{"key": b"a"}], count=1)


async def test_a_credential_reaches_only_its_own_sessions_and_tokens():
    first, second = (credential("write:all", session_key=key) for key in (b"1", b"2"))
    _, (opened,) = await send(first, SubRequest(capability="kv", mode=OPEN_SESSION), reply=SubReply(session=7))

    async def session_reached(sender, session):
        (served,), _ = await send(sender, command("kv", put("a"), session=session))
        return served.session

    assert await session_reached(first, opened.session) == 7
    for sender, session in ((second, opened.session), (first, 8), (first, opened.session + 1)):
        assert await session_reached(sender, session) > 1 << 32

    tokens = {b"token"}
    for sender in (first, second):
        lookup = query("txn", TxnQuery(kind=TxnQuery.STATE, op={"key": b"token"}))
        (run, state), _ = await send(sender, store_op("kv", put("a"), token=b"token"), lookup)
        tokens |= {TxnCommand.FromString(run.body).ops[0].token, TxnQuery.FromString(state.body).op.key}
    assert len(tokens) == 3


@pytest.mark.parametrize(
    ("service", "start", "allowed_end"),
    [("kv", b"mine", b"minf"), ("lock", b"nmine", b"nmine\0"), ("lock", b"a12345678", b"a12345678\xff")],
)
def test_a_watch_stays_within_a_prefix_or_a_lease(service, start, allowed_end):
    app = credential("write:all:mine")
    check_watch(app, WatchRequest(capability=service, start=start, end=allowed_end))
    for end in (b"", b"z"):
        with pytest.raises(PermissionDenied):
            check_watch(app, WatchRequest(capability=service, start=start, end=end))
