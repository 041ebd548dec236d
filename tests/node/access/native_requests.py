"""Sends native requests through a node's check of rights."""

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import parse_grant
from tenfold.node.access.native import NativeGuard
from tenfold.proto.gen.node_pb2 import QUERY, CallReply, CallRequest, SubReply, SubRequest
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp, TxnQuery

TABLE_IDS = {"mine": "aa", "other": "bb"}


def credential(*grants, session_key=b"key"):
    return Credential("app", "secret", map(parse_grant, grants), session_key)


def command(service, message, **fields):
    return SubRequest(capability=service, body=message.SerializeToString(), **fields)


def query(service, message):
    return command(service, message, mode=QUERY)


def store_op(store, message, key="key", **fields):
    op = TxnOp(layer=store, key=key.encode(), body=message.SerializeToString())
    return command("txn", TxnCommand(ops=[Txn(ops=[op], **fields)]))


def store_query(store, message, key="key"):
    return query("txn", TxnQuery(op=TxnOp(layer=store, key=key.encode(), body=message.SerializeToString())))


async def send(sender, *subs, reply=None):
    """Return the requests that reach the shards, and the replies."""
    served = []

    async def serve(request):
        served.extend(request.requests)
        return CallReply(replies=[reply or SubReply() for _ in request.requests])

    async def read_tables():
        return [(table_id, name) for name, table_id in TABLE_IDS.items()]

    guard = NativeGuard()
    guard.names["items"].read = read_tables
    return served, (await guard.call(sender, CallRequest(requests=subs), serve)).replies
