"""Tenfold and Debian's ZooKeeper give the same replies and events to the same random requests of three sessions.

Dates are left out, zxids are compared by their order, and session ids by their owner.
"""

import random
import subprocess

import pytest
from kazoo.client import KazooClient

from tenfold.bench.harness.peers.zookeeper import JAVA_OPTIONS, MAIN_CLASS
from tenfold.cluster.local.free_ports import free_ports
from tenfold.extensions.zookeeper.engine.model import STAT, Error, Op, Stat
from tenfold.extensions.zookeeper.protocols.zookeeper.wire import Reader
from tests.extensions.zookeeper.protocols.frames import OPEN, TIMEOUT_S, create, multi, set_watches

pytestmark = pytest.mark.long

STEPS = 1000
NAMES = ("a", "b", "é", "a/a", "a/b", "b/a", "a/a/a")
BAD_NAMES = ("", "a/", ".", "a/..", "a//b", "\1", "😀")
ACLS = (
    *[OPEN] * 12,
    *([], OPEN * 2, [(31, "world", "all")], [(31, "digest", "ada")], [(31, "unknown", "")], [(31, "ip", "nowhere")]),
    *([(31, "auth", "")], [(31, "auth", ""), (1, "world", "anyone")], [(29, "ip", "127.0.0.0/8")]),
    [(31, "ip", "127.0.0.2"), (16, "world", "anyone")],
)


@pytest.fixture(scope="module")
def real_server(java, tmp_path_factory):
    directory = tmp_path_factory.mktemp("zookeeper")
    (port,) = free_ports(1)
    settings = f"tickTime=2000\ndataDir={directory}\nclientPort={port}\nclientPortAddress=127.0.0.1\nforceSync=no\n"
    (directory / "zoo.cfg").write_text(settings)
    keep_containers = "-Dznode.container.checkIntervalMs=3600000"
    command = [*java, keep_containers, *JAVA_OPTIONS, MAIN_CLASS, directory / "zoo.cfg"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            client = KazooClient(f"127.0.0.1:{port}", connection_retry={"max_tries": -1, "max_delay": 0.2})
            client.start(2 * TIMEOUT_S)
            client.stop()
            client.close()
            yield f"127.0.0.1:{port}"
        finally:
            server.kill()


class Zxid(int):
    pass


class Script:
    """Sends the requests of a seed to one server. Session 0 has a digest, and only session 2 has persistent watches.

    This avoids two flaws of ZooKeeper 3.8: a persistent and a one-shot watch on one path replace each other, and
    `checkWatches` also finds the watches of other sessions. Where ZooKeeper 3.9 refuses `exists` because of an ACL,
    which 3.8.0 does not, the script sends `getData` instead.
    """

    def __init__(self, connect, seed):
        self.connect = connect
        self.rng = random.Random(seed)
        self.root = f"/seed-{seed}"
        self.owners = {0: None}
        self.clients = [self.open(number) for number in range(3)]
        self.clients[0].call(*create(self.root))

    def open(self, number, **options):
        client = self.connect(**options)
        self.owners[client.session] = number
        if number == 0:
            client.call(Op.AUTH, 0, "digest", "ada:lovelace")
        return client

    def path(self, bad_share=0.05):
        return f"{self.root}/{self.rng.choice(BAD_NAMES if self.rng.random() < bad_share else NAMES)}"

    def write(self, *further):
        choose = self.rng.choice
        data = choose((None, b"", b"x", b"\xff" * 9))
        version = choose((-1, -1, -1, 0, 1))
        return choose(
            [
                (Op.CREATE, self.path(), data, choose(ACLS), choose((0, 0, 0, 0, 1, 3, 3, 9))),
                (Op.CREATE, self.path(), data, OPEN, 0),
                (Op.DELETE, self.path(), version),
                (Op.SET_DATA, self.path(), data, version),
                *((opcode, self.path(), version) for opcode in further),
            ]
        )

    def request(self, number):
        choose = self.rng.choice
        path = choose([self.root, *[self.path()] * 5])
        watch = number != 2 and choose((False, True))
        parts = [part for part in (self.write(Op.CHECK) for _ in range(choose(range(4)))) if part[-1] != 9]
        reads = [(choose((Op.GET_DATA, Op.GET_CHILDREN)), self.path(), False) for _ in range(3)]
        add_watch = Op.ADD_WATCH, *choose(((f"{self.root}/a", 1), (f"{self.root}/b", 0), (self.root, 0)))
        return choose(
            [
                *[self.write()] * 8,
                *[multi(*parts)] * 2,
                multi(*reads, opcode=Op.MULTI_READ),
                (Op.CREATE2, f"{self.root}/", b"2", OPEN, choose((2, 3))),
                (Op.CREATE_CONTAINER, f"{self.root}/é", b"", OPEN, 4),
                (Op.SET_ACL, self.path(), choose(ACLS), choose((-1, 0, 1))),
                *((opcode, path, watch) for opcode in (Op.EXISTS, Op.GET_DATA, Op.GET_CHILDREN, Op.GET_CHILDREN2)),
                (choose((Op.GET_ACL, Op.GET_ACL, Op.SYNC, Op.GET_EPHEMERALS, Op.GET_ALL_CHILDREN_NUMBER)), path),
                add_watch if number == 2 else (Op.REMOVE_WATCHES, path, choose((1, 2, 3))),
            ]
        )

    def step(self):
        """Return a request, its reply, and the events that each session gets before its next reply."""
        number = self.rng.randrange(3)
        client = self.clients[number]
        request = self.request(number)
        draw = self.rng.random()
        if draw < 0.02:
            request = (Op.CLOSE_SESSION,)
        elif draw < 0.04 and number != 2:
            client.close()
            for _ in range(3):
                self.clients[2].call(*self.write())
            self.clients[number] = self.open(number, session=client.session, password=client.password)
            request = set_watches(client.zxid, *([self.path(0)] for _ in range(3)))
        if request[0] == Op.EXISTS and client.call(Op.GET_DATA, request[1], False)[0] == Error.NO_AUTH:
            request = (Op.GET_DATA, *request[1:])
        error, body = self.clients[number].call(*request)
        reader = Reader(body + b"end")
        reply = [Error(error).label] if error else self.decode(request[0], reader)
        assert reader.take(3) == b"end"
        if request[0] == Op.CLOSE_SESSION:
            self.clients[number] = self.open(number)
        for other in self.clients:
            if other is not self.clients[number]:
                other.call(Op.EXISTS, "/", False)
        events = [client.take_events() for client in self.clients]
        if request[0] == Op.CLOSE_SESSION:  # Its znodes are deleted in no particular order.
            events = list(map(sorted, events))
        return [number, [field for field in request if not isinstance(field, bytearray)], events, *reply]

    def decode(self, opcode, reader):
        fields = []
        if opcode in (Op.MULTI, Op.MULTI_READ):
            while not (header := (reader.integer(), reader.integer(1), reader.integer()))[1]:
                fields += [header, *self.decode(header[0], reader)]
        if opcode in (-1, Op.GET_ALL_CHILDREN_NUMBER, Op.ADD_WATCH):
            fields.append(reader.integer())
        if opcode in (Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.SYNC, Op.GET_DATA):
            fields.append(reader.buffer())
        if opcode in (Op.GET_CHILDREN, Op.GET_CHILDREN2, Op.GET_EPHEMERALS):
            fields.append(sorted(reader.text() for _ in range(reader.integer())))
        if opcode == Op.GET_ACL:
            fields += [(reader.integer(), reader.text(), reader.text()) for _ in range(reader.integer())]
        if opcode in (
            Op.CREATE2,
            Op.CREATE_CONTAINER,
            Op.EXISTS,
            Op.GET_DATA,
            Op.SET_DATA,
            Op.GET_ACL,
            Op.SET_ACL,
            Op.GET_CHILDREN2,
        ):
            stat = Stat(*STAT.unpack(reader.take(STAT.size)))
            fields += [*map(Zxid, (stat.czxid, stat.mzxid, stat.pzxid)), self.owners[stat.ephemeral_owner]]
            fields += [stat.version, stat.cversion, stat.aversion, stat.data_length, stat.num_children]
        return fields

    def transcript(self):
        steps = [self.step() for _ in range(STEPS)]
        zxids = sorted({field for step in steps for field in step if isinstance(field, Zxid)})
        return [[f"z{zxids.index(field)}" if isinstance(field, Zxid) else field for field in step] for step in steps]


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.extended) for seed in range(2, 7))])
def test_replies_and_events_are_those_of_zookeeper(real_server, connect, seed):
    expected = Script(lambda **options: connect(real_server, **options), seed).transcript()
    for ours, theirs in zip(Script(connect, seed).transcript(), expected, strict=True):
        assert ours == theirs, f"\nTenfold:   {ours}\nZooKeeper: {theirs}"


def test_handshakes_and_system_znodes_are_those_of_zookeeper(real_server, connect):
    def observe(address):
        client = connect(address, timeout_ms=10**6)
        yield client.timeout_ms, connect(address, timeout_ms=1).timeout_ms
        yield client.call(Op.WHO_AM_I)
        yield client.call(Op.GET_CHILDREN, "/zookeeper", False)
        yield client.call(Op.GET_DATA, "/zookeeper/config", False)[1][: -STAT.size]
        yield client.call(Op.SET_DATA, "/zookeeper/config", b"", -1)
        yield [client.call(Op.DELETE, path, -1) for path in ("/", "/zookeeper/config", "relative", "")]
        yield [client.call(*create(path)) for path in ("/", "/zookeeper", "relative", "")]
        yield client.call(Op.CREATE_TTL, "/ttl", b"", OPEN, 5, 0, 1000)
        yield client.call(Op.AUTH, 0, "unknown", "")
        yield connect(address, session=client.session, password=b"wrong" + bytes(11)).timeout_ms

    assert list(observe(None)) == list(observe(real_server))
