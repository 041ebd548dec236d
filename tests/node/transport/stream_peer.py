"""A node's end of peer streams, with TLS, on loopback."""

import asyncio
import socket
import time
from contextlib import asynccontextmanager

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.security.certificates import PEER_NAME, create_authority
from tenfold.node.security.certificate import NodeCertificate
from tenfold.node.transport.liveness import Liveness
from tenfold.node.transport.peer_streams import PeerStreams, PeerTls

TIMEOUT_S = 30
OURS = NodeCertificate(create_authority("00" * 16), "n2", [], 3600)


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
