"""Streams between hosts need a certificate of the cluster, and end when their peer falls silent."""

import asyncio
import socket
import time
from contextlib import asynccontextmanager, suppress

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.security.certificates import PEER_NAME, create_authority
from tenfold.extensions.postgres.engine import tunnels
from tenfold.extensions.postgres.engine.sockets import peer_of
from tenfold.node.security.certificate import NodeCertificate
from tenfold.node.transport import peer_streams
from tenfold.node.transport.liveness import Liveness
from tenfold.node.transport.peer_streams import PeerStreams, PeerTls

TIMEOUT_S = 30
OURS = NodeCertificate(create_authority("00" * 16), "n2", [], 3600)
FOREIGN = NodeCertificate(create_authority("11" * 16), "n1", [], 3600)


class Directory:
    def __init__(self, address):
        self.address = address
        self.liveness = Liveness(time.monotonic, DEFAULT)

    def peer_port_address(self, node):
        return self.address

    def is_peer(self, node):
        return node in ("n1", "n2")


class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(data)


class Caller(Echo):
    """`outcome` becomes the first data, or None if the stream ends without any."""

    def __init__(self):
        self.outcome = asyncio.get_running_loop().create_future()
        self.ended = asyncio.Event()

    def data_received(self, data):
        self.outcome.set_result(data)

    def connection_lost(self, error):
        self.ended.set()
        if not self.outcome.done():
            self.outcome.set_result(None)


def tls_of(certificate):
    """Return contexts that present `certificate` and trust our cluster, whichever CA has signed that certificate."""
    client = certificate.create_context(server_side=False, mutual=True)
    client.load_verify_locations(cadata=OURS.authority.certificate.decode())
    return PeerTls(certificate.create_context(server_side=True, mutual=True), client, PEER_NAME)


@asynccontextmanager
async def serving(services):
    """Run the peer port of n2, and yield the directory that leads to it."""

    async def find(service):
        await asyncio.sleep(0)
        return services.get(service)

    listener = socket.create_server(("127.0.0.1", 0))
    directory = Directory(listener.getsockname())
    task = asyncio.create_task(PeerStreams("n2", directory, tls_of(OURS), find).serve(listener))
    try:
        async with asyncio.timeout(TIMEOUT_S):
            yield directory
    finally:
        task.cancel()
        await asyncio.wait([task])


async def call(streams, service="echo"):
    caller = Caller()
    try:
        await streams.connect("n2", service, caller)
    except OSError:
        caller.connection_lost(None)
    else:
        caller.transport.write(b"hello")
    await caller.outcome
    return caller


@pytest.mark.parametrize(
    ("node", "certificate", "service", "answer"),
    [
        ("n1", OURS, "echo", b"hello"),
        ("n1", FOREIGN, "echo", None),
        ("n9", OURS, "echo", None),
        ("n1", OURS, "x", None),
    ],
    ids=["a member", "a foreign certificate", "a removed node", "an unknown service"],
)
async def test_only_members_reach_a_service(node, certificate, service, answer):
    async with serving({"echo": Echo}) as directory:
        caller = await call(PeerStreams(node, directory, tls_of(certificate), None), service)
        assert caller.outcome.result() == answer
        if answer:
            caller.transport.abort()


async def test_a_stream_for_another_node_reaches_no_service():
    async with serving({"echo": Echo}) as directory:
        with pytest.raises(ConnectionRefusedError, match="the address of n3 leads to n2"):
            await PeerStreams("n1", directory, tls_of(OURS), None).connect("n3", "echo", Caller())


async def test_a_plaintext_peer_is_refused():
    async with serving({"echo": Echo}) as directory:
        reader, writer = await asyncio.open_connection(*directory.address)
        writer.write(b"echo n1\nhello")
        with suppress(ConnectionError):
            assert b"hello" not in await reader.read()
        writer.close()


async def test_the_streams_of_a_silent_peer_are_aborted(monkeypatch):
    monkeypatch.setattr(peer_streams, "CHECK_EVERY_S", 0.02)
    async with serving({"echo": Echo}) as directory:
        caller = await call(PeerStreams("n1", directory, tls_of(OURS), None))
        assert caller.outcome.result() == b"hello"
        directory.liveness.thresholds.gone_s = 0.01
        directory.liveness.tick()
        await caller.ended.wait()


async def test_a_tunnel_leads_to_the_postgres_socket_of_another_host(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with serving({tunnels.SERVICE: lambda: tunnels.connect_to_own_server("server")}) as directory:
        own_tunnels = tunnels.Tunnels(PeerStreams("n1", directory, tls_of(OURS), None))
        path = own_tunnels.socket_of("n2")
        assert peer_of(path) == "n2"
        assert not await tunnels.probe_server(path), "the other node is up, but its server is not"
        server = await asyncio.get_running_loop().create_unix_server(Echo, "server")
        while not await tunnels.probe_server(path):
            pass
        reader, writer = await asyncio.open_unix_connection(path)
        payload = bytes(range(256)) * 8192  # More than is buffered before the stream is open.
        writer.write(payload)
        assert await reader.readexactly(len(payload)) == payload
        writer.close()
        server.close()
        own_tunnels.close()
    assert not list(tmp_path.glob("postgres/*"))
