"""A TLS client that sends and closes before the server has finished the handshake loses neither identity nor data."""

import asyncio
import socket
import ssl
from contextlib import closing, suppress

import uvloop

from tenfold.cluster.security.closed_clients import IdentifiedProtocol
from tenfold.node.protocols.endpoints.listeners import listen
from tenfold.node.protocols.endpoints.tls import EndpointTls
from tests.node.protocols.endpoints.echo_port import CLUSTER_CA, server_context, trusting

COMMANDS = b"set key 0 0 1 noreply\r\nx\r\n" * 5000


class Recorder(IdentifiedProtocol):
    def __init__(self):
        self.data = b""
        self.ended = asyncio.Event()

    def data_received(self, data):
        self.data += data

    def connection_lost(self, error):
        self.ended.set()


async def send_and_close(address):
    """The event loop does not run between the client's last handshake message and its close."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = trusting(CLUSTER_CA).wrap_bio(incoming, outgoing, server_hostname="127.0.0.1")
    with socket.create_connection(address) as client:
        client.setblocking(False)
        while True:
            with suppress(ssl.SSLWantReadError):
                tls.do_handshake()
                break
            client.sendall(outgoing.read())
            incoming.write(await asyncio.get_running_loop().sock_recv(client, 1 << 16))
        tls.write(COMMANDS)
        client.sendall(outgoing.read())


def test_the_owner_is_known_and_all_commands_arrive():
    async def check():
        recorder = Recorder()
        tls = EndpointTls("memcached", lambda: None)
        tls.serve_closing_clients(server_context("127.0.0.1"))
        sock = socket.create_server(("127.0.0.1", 0))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)  # Most commands are sent after the close.
        with closing(await listen(sock, lambda: recorder, tls)):
            await send_and_close(sock.getsockname())
            await asyncio.wait_for(recorder.ended.wait(), 20)
        assert recorder.is_owner
        assert len(recorder.data) == len(COMMANDS)

    uvloop.run(check())
