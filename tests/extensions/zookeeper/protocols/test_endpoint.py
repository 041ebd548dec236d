"""One node: kazoo, pipelining, limits, rights, faults, and the cluster's own commands."""

import json
import queue
import sys

import pytest
from kazoo.exceptions import ConnectionLoss

from tenfold import LocalCluster, SyncClient
from tenfold.extensions.zookeeper.engine.model import Error, Event, Op
from tenfold.extensions.zookeeper.protocols.zookeeper import wire
from tests.extensions.zookeeper.protocols.frames import OPEN, TIMEOUT_S, create, encode, multi, set_watches
from tests.process.command import run_text, tenfold
from tests.waiting import eventually


def test_kazoo_sees_a_member_leave(start_kazoo):
    member, observer = start_kazoo(), start_kazoo()
    events = queue.Queue()
    member.create("/group/member-", ephemeral=True, sequence=True, makepath=True)
    assert observer.get_children("/group", events.put) == ["member-0000000000"]
    member.stop()
    assert events.get(timeout=TIMEOUT_S).type == "CHILD" and observer.get_children("/group") == []
    assert observer.server_version() == (3, 8, 0) and "mntr is not supported" in observer.command(b"mntr")


def test_pipelined_requests_run_in_order_with_events_between_their_replies(connect):
    client = connect()
    client.send((Op.EXISTS, "/p/a", True), create("/p"), (Op.DELETE,), create("/p/a"), (Op.EXISTS, "/p/a", False))
    assert [(client.receive()[0], client.take_events()) for _ in range(5)] == [
        (Error.NO_NODE, []),
        (0, []),
        (Error.MARSHALLING_ERROR, []),
        (0, [(Event.CREATED, "/p/a")]),
        (0, []),
    ]


def test_more_requests_and_replies_than_fit_in_a_batch_or_the_backlog(connect):
    client = connect()
    client.send(create("/large", data=b"x" * 10**6), *[(Op.GET_DATA, "/large", False)] * 5, *[(Op.SYNC, "/")] * 1100)
    assert [len(client.receive()[1]) // 1000 for _ in range(1106)] == [0, *[1000] * 5, *[0] * 1100]
    assert (
        client.call(*multi(*[(Op.GET_DATA, "/large", False)] * 5, opcode=Op.MULTI_READ))[0] == Error.MARSHALLING_ERROR
    )


def test_a_persistent_watch_outlasts_a_one_shot_watch_on_its_path(connect):
    client = connect()
    client.call(Op.ADD_WATCH, "/w", 0)
    client.call(Op.EXISTS, "/w", True)
    client.call(*multi(create("/w"), (Op.DELETE, "/w", -1)))
    assert [client.call(Op.CHECK_WATCHES, "/w", kind)[0] for kind in (2, 3)] == [Error.NO_WATCHER, 0]
    client.call(Op.REMOVE_WATCHES, "/w", 3)
    client.call(*create("/w"))
    assert client.events == [(Event.CREATED, "/w"), (Event.DELETED, "/w")]


REFUSALS = {
    "path: a length of 4097, at most 4096": (create("/" + "x" * 4096), Error.BAD_ARGUMENTS),
    "acl: a length of 101": ((Op.CREATE, "/refused", b"", OPEN * 101, 0), Error.BAD_ARGUMENTS),
    "at most 2000 operations": (multi(*[create("/refused", 2)] * 2001), Error.BAD_ARGUMENTS),
    "watches: a length of 1000000000": (set_watches(0, 10**9, [], []), Error.BAD_ARGUMENTS),
    "reconfig is not supported": ((Op.RECONFIG,), Error.UNIMPLEMENTED),
    "createTTL is not supported in a multi": (multi(create("/refused"), (Op.CREATE_TTL,)), Error.UNIMPLEMENTED),
    "expireSession is not supported": ((Op.EXPIRE_SESSION,), Error.UNIMPLEMENTED),
    "quotas are not supported": (create("/zookeeper/quota/refused"), Error.UNIMPLEMENTED),
}


@pytest.mark.parametrize("reason", REFUSALS)
def test_a_refusal_changes_nothing_and_is_named_in_the_log(cluster, connect, reason):
    request, error = REFUSALS[reason]
    client = connect()
    assert client.call(*request) == (error, b"")
    assert b"refused" not in client.call(Op.GET_CHILDREN, "/", False)[1]
    eventually(lambda: reason in (cluster.layout.root / "n1/node.log").read_text())


def test_a_request_is_refused_by_its_length_alone(connect):
    client = connect()
    client.socket.sendall(encode(wire.FRAME_BYTES_MAX + 1))
    with pytest.raises(ConnectionError):
        client.receive()


def test_a_grant_covers_the_paths_with_its_prefix(cluster, start_kazoo, connect):
    start_kazoo().ensure_path("/teams")
    with SyncClient(cluster.addresses) as owner:
        login = "red:" + owner.access.create("red", "write:zookeeper:/teams/red").secret
    assert start_kazoo(auth_data=[("digest", login)]).Lock("/teams/red/lock").acquire()
    client = connect()
    client.call(Op.AUTH, 0, "digest", login)
    refused = [
        *((opcode, "/teams", False) for opcode in (Op.GET_DATA, Op.GET_CHILDREN2)),
        (Op.EXISTS, "/teams/blue", False),
        (Op.ADD_WATCH, "/teams", 1),
        set_watches(0, [], [], [], [], ["/teams"]),
        multi(create("/teams/red/a"), create("/teams/blue")),
        (Op.SET_ACL, "/teams/red", OPEN, -1),
    ]
    client.send(*refused)
    assert {client.receive() for _ in refused} == {(Error.NO_AUTH, b"")}


@pytest.mark.parametrize("change", ["revoke", "rotate"])
def test_a_local_client_gains_no_rights_by_reconnecting_with_an_invalid_credential(cluster, connect, change):
    client = connect()
    with SyncClient(cluster.addresses) as owner:
        login = Op.AUTH, 0, "digest", f"{change}:{owner.access.create(change, 'read:zookeeper').secret}"
        assert client.call(*login)[0] == 0
        getattr(owner.access, change)(change)
    with pytest.raises(ConnectionError):
        client.receive()
    for reconnected in (connect(session=client.session, password=client.password), connect()):
        reconnected.send(login, create(f"/{change}"))
        assert reconnected.receive()[0] == Error.AUTH_FAILED
    other = connect()
    assert other.call(Op.AUTH, 0, "digest", "ada:lovelace")[0] == 0
    assert other.call(Op.EXISTS, f"/{change}", False)[0] == Error.NO_NODE


def test_a_retry_after_a_lost_reply_duplicates_a_sequential_znode_but_not_a_lock(cluster, start_kazoo):
    client = start_kazoo()
    client.ensure_path("/jobs/lock")
    with cluster.faults.lose_reply("zookeeper", op="create", first=1):
        client.retry(client.create, "/jobs/job-", sequence=True)
    with cluster.faults.lose_reply("zookeeper", op="create", first=1):
        client.Lock("/jobs/lock").acquire()
    assert sorted(client.get_children("/jobs")) == ["job-0000000001", "job-0000000002", "lock"]
    assert len(client.get_children("/jobs/lock")) == 1


def test_an_expired_session_loses_its_znodes_and_its_request(cluster, start_kazoo):
    client = start_kazoo()
    states = queue.Queue()
    client.add_listener(states.put)
    client.create("/expiry/held", ephemeral=True, makepath=True)
    with cluster.faults.expire("zookeeper", first=1), pytest.raises(ConnectionLoss):
        client.create("/expiry/written")
    assert [states.get(timeout=TIMEOUT_S) for _ in range(3)] == ["SUSPENDED", "LOST", "CONNECTED"]
    assert client.get_children("/expiry") == []


def test_a_reset_fires_watches_and_keeps_sessions(cluster, connect):
    client = connect()
    client.call(*create("/old", mode=1))
    client.call(Op.EXISTS, "/old", True)
    cluster.reset()
    assert client.next_event() == (Event.DELETED, "/old")
    assert client.call(Op.GET_CHILDREN, "/", False) == (0, encode(["zookeeper"]))


@pytest.mark.long
def test_a_backup_has_the_tree(cluster, start_kazoo, tmp_path):
    _, stat = start_kazoo().create("/saved", b"value", include_data=True)
    restored = tmp_path / "restored"
    run_text(cluster.layout.root, "backup", tmp_path / "backup")
    lost = start_kazoo().set("/saved", b"lost")
    run_text(restored, "restore", tmp_path / "backup")
    try:
        run_text(restored, "up")
        client = start_kazoo(LocalCluster.at(restored).env()["ZOOKEEPER_HOSTS"])
        assert client.get("/saved") == (b"value", stat) and client.set("/saved", b"").mzxid > lost.mzxid
    finally:
        run_text(restored, "down")


PRODUCER = """
import contextlib, os, kazoo.client, kazoo.exceptions
zk = kazoo.client.KazooClient(os.environ["ZOOKEEPER_HOSTS"], 40, command_retry={"max_tries": -1})
zk.start(60)
with contextlib.suppress(kazoo.exceptions.NodeExistsError):
    zk.retry(zk.create, "/job-7", b"mail", sequence=%s)
zk.stop()
"""


@pytest.mark.extended
@pytest.mark.parametrize(("is_sequential", "verdict"), [(True, "differs"), (False, "ok")])
def test_exploration_finds_a_retried_sequential_create(is_sequential, verdict, tmp_path):
    options = "--faults", "lose-reply,expire", "--fail-fast", "--json", "--out", tmp_path
    process = tenfold("chaos", "explore", *options, "--", sys.executable, "-c", PRODUCER % is_sequential)
    assert json.loads(process.stdout)["verdict"] == verdict


def test_exists_needs_the_permission_to_read_but_a_restored_watch_does_not(connect):
    owner, stranger = connect(), connect()
    owner.call(Op.AUTH, 0, "digest", "ada:lovelace")
    owner.call(Op.CREATE, "/private", b"", [(31, "auth", "")], 0)
    assert owner.call(Op.EXISTS, "/private", False)[0] == 0
    assert stranger.call(Op.EXISTS, "/private", True)[0] == Error.NO_AUTH
    assert stranger.call(Op.CHECK_WATCHES, "/private", 3)[0] == Error.NO_WATCHER
    assert stranger.call(Op.EXISTS, "/private/missing", False)[0] == Error.NO_NODE
    stranger.call(*set_watches(stranger.zxid, ["/private"], [], []))
    assert stranger.take_events() == [], "an unreadable znode is not a deleted one"
    owner.call(Op.DELETE, "/private", -1)
