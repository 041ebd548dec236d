"""ZooKeeper's frames.

Only ZooKeeperError escapes from the parsers. An accepted request can be run, traced and answered. One that fails
changes nothing, and afterwards every znode has a valid path, its parent, and the right count of children.
"""

from collections import Counter
from contextlib import closing, suppress
from types import SimpleNamespace

import apsw

from tenfold.extensions.zookeeper.engine.model import WRITES, Op, ZooKeeperError, check_path, parent_of
from tenfold.extensions.zookeeper.engine.store import Store
from tenfold.extensions.zookeeper.protocols.zookeeper import trace, wire
from tenfold.node.engines.database.base import CallContext
from tenfold.proto.gen.zookeeper_pb2 import ZkBatch, ZkCaller, ZkRequest
from tests.extensions.zookeeper.protocols.frames import OPEN, create, encode, multi, set_watches

INPUT_BYTES_MAX = 1024
DICTIONARY = [*map(encode, (*Op, -1, -2, 2**31 - 1, "/a", "/a/b", "auth", "digest", "ip")), b"/", b"..", b"\0", b"\xff"]
CALLER = ZkCaller(session=1, connection=1, address="127.0.0.1", digests=["ada:hash"])


def seeds():
    requests = [
        create("/a/c-", mode=3),
        (Op.CREATE_CONTAINER, "/c", None, [(31, "auth", ""), (1, "ip", "127.0.0.0/8")], 4),
        multi((Op.DELETE, "/a/b", 0), (Op.SET_DATA, "/a", b"x", -1), create("/a/b"), (Op.CHECK, "/a", 1)),
        multi(create("/b"), (Op.DELETE, "/a", -1)),
        multi((Op.GET_DATA, "/a", True), (Op.GET_CHILDREN, "/b", False), opcode=Op.MULTI_READ),
        set_watches(1, ["/a"], ["/b"], [], ["/"], ["/a/b"]),
        (Op.SET_ACL, "/a", OPEN, 0),
        (Op.ADD_WATCH, "/a", 1),
        (Op.AUTH, 0, "digest", "ada:lovelace"),
        (Op.CLOSE_SESSION,),
    ]
    return [encode(1, *request) for request in requests]


def parse(frame):
    request = ZkRequest(opcode=wire.Reader(frame, wire.INT.size).integer(), caller=CALLER)
    wire.parse_body(frame, request)
    return request


def check(data):
    for parser in (wire.parse_handshake, wire.parse_auth):
        with suppress(ZooKeeperError):
            parser(data)
    try:
        request = parse(data)
    except ZooKeeperError:
        return
    with closing(apsw.Connection(":memory:")) as database:
        database.execute(Store.schema)
        store = Store(database)
        call = CallContext(b"", 0, SimpleNamespace(changed_keys=set()))
        znodes = parse(encode(1, *multi(create("/a"), create("/a/b", mode=1))))
        store.do(ZkBatch(requests=[ZkRequest(opcode=Op.CREATE_SESSION, caller=CALLER), znodes]), call)
        select_all = "SELECT * FROM zk_node; SELECT * FROM zk_event"
        before = database.execute(select_all).fetchall()
        (result,) = (store.do if request.opcode in WRITES else store.answer)(ZkBatch(requests=[request]), call).results
        trace.detail(request)
        if trace.summarize(request, result).code != "ok":
            assert database.execute(select_all).fetchall() == before
        if not result.error:
            wire.encode_body(request, result)
        children = dict(database.execute("SELECT path, children FROM zk_node"))
    assert Counter(map(parent_of, children)) == Counter(children | {"": 1})
    for path in children:
        check_path(path)
