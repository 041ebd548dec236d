"""Three nodes: the order of events between them, and clients whose node, the leader of the tree's shard, is killed."""

import queue
import subprocess
import threading
from pathlib import Path

import pytest

from tenfold import SyncLocalCluster
from tenfold.extensions.zookeeper.engine.model import STAT, Event, Op, Stat
from tests.extensions.zookeeper.protocols.frames import TIMEOUT_S, create, multi
from tests.waiting import eventually

pytestmark = pytest.mark.long

JARS = [
    Path(f"/usr/share/java/{name}.jar")
    for name in ("zookeeper", "guava", "curator-client", "curator-framework", "curator-recipes")
]


@pytest.fixture(scope="module")
def cluster():
    with SyncLocalCluster(nodes=3, shards=1, protocols=["zookeeper"]) as cluster:
        yield cluster


@pytest.fixture
def hosts(cluster):
    """Each node's own address, with the leader first."""
    cluster.up()
    leader = eventually(lambda: cluster.leaders().get(1))
    nodes = sorted(cluster.nodes, key=lambda node: node != leader)
    return {node: cluster.layout.read_run(node).endpoints["zookeeper"] for node in nodes}


def test_an_event_follows_the_read_that_set_its_watch_and_precedes_any_reply_with_the_change(hosts, connect):
    _, writer, reader = map(connect, hosts.values())
    writer.call(*create("/order"))
    watched_version = None
    for _ in range(150):
        writer.send((Op.SET_DATA, "/order", b"", -1))
        reader.send(*[(Op.GET_DATA, "/order", True), (Op.SET_DATA, "/", b"", -1)] * 2)
        for _ in range(2):
            version = Stat(*STAT.unpack(reader.receive()[1][-STAT.size :])).version
            assert len(reader.take_events()) == (watched_version not in (None, version))
            watched_version = version
            reader.receive()
        writer.receive()


def test_an_idle_client_gets_many_events_from_another_node_in_order(hosts, connect):
    _, writer, watcher = map(connect, hosts.values())
    watcher.call(Op.ADD_WATCH, "/many", 1)
    paths = ["/many", *(f"/many/{number}" for number in range(500))]
    writer.call(*multi(*map(create, paths)))
    assert [watcher.next_event() for _ in paths] == [(Event.CREATED, path) for path in paths]


def test_kazoo_recipes_keep_their_state_and_a_dead_client_expires(cluster, hosts, start_kazoo, connect):
    first, second = (start_kazoo(",".join(hosts.values()), randomize_hosts=False) for _ in range(2))
    sessions = first.client_id, second.client_id
    steps = queue.Queue()
    resign = threading.Event()
    lock = first.Lock("/lock", "first")
    lock.acquire()
    first.Barrier("/barrier").create()
    first.handler.spawn(first.Election("/election", "first").run, resign.wait)
    eventually(lambda: first.Election("/election").contenders() == ["first"])
    second.handler.spawn(lambda: second.Lock("/lock", "second").acquire() and steps.put("locked"))
    second.handler.spawn(second.Election("/election", "second").run, steps.put, "elected")
    eventually(lambda: lock.contenders() == first.Election("/election").contenders() == ["first", "second"])
    dead = connect(next(iter(hosts.values())), timeout_ms=8000)
    assert dead.call(*create("/dead", mode=1))[0] == 0

    cluster.kill(next(iter(hosts)))

    eventually(lambda: not first.retry(first.exists, "/dead"))
    assert not second.retry(second.Barrier("/barrier").wait, 0)
    # kazoo drops a watch with its connection. Its lock sets it again, but its barrier does not.
    second.handler.spawn(lambda: second.Barrier("/barrier").wait() and steps.put("passed"))
    assert (first.client_id, second.client_id) == sessions
    for action, step in (lock.release, "locked"), (resign.set, "elected"), (first.Barrier("/barrier").remove, "passed"):
        assert steps.empty()
        action()
        assert steps.get(timeout=TIMEOUT_S) == step


def test_the_java_client_and_curator_keep_their_sessions_and_watches(java, cluster, hosts):
    if not all(jar.exists() for jar in JARS):
        pytest.skip("Curator is not installed")
    program = Path(__file__).with_name("AcrossAKill.java")
    command = ["timeout", "300", *java, "-ea:AcrossAKill", "-cp", ":".join(map(str, JARS)), program, *hosts.values()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert "ready\n" in process.stdout
        cluster.kill(next(iter(hosts)))
        assert "done\n" in process.communicate("\n")[0]
