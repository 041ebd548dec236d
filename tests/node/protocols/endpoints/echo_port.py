"""A port with a protocol's TLS settings that echoes what it receives, and its clients."""

import asyncio
import socket
import ssl
import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager
from importlib import import_module

import uvloop

from tenfold.cluster import extensions
from tenfold.cluster.extensions import Part
from tenfold.cluster.security.certificates import create_authority, issue_certificate
from tenfold.node.protocols.endpoints.listeners import listen
from tenfold.node.protocols.endpoints.tls import EndpointTls

CLUSTER_CA = create_authority("cluster")
PUBLIC_CA = create_authority("public")
PLAINTEXT_CLIENT = """
import socket, sys
with socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60) as connection:
    connection.sendall(b"plaintext")
    sys.stdout.buffer.write(connection.recv(1000))
"""


def server_context(host):
    pair = issue_certificate(CLUSTER_CA, "test", [host], 3600)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    with tempfile.NamedTemporaryFile() as file:
        file.write(pair.certificate + pair.key)
        file.flush()
        context.load_cert_chain(file.name)
    return context


def trusting(authority):
    return ssl.create_default_context(cadata=authority.certificate.decode())


class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(data)


@asynccontextmanager
async def echo_port(protocol, *, is_required):
    context = server_context("127.0.0.1")
    sock = socket.create_server(("127.0.0.1", 0))
    port = sock.getsockname()[1]
    refusal = import_module(extensions.modules(Part.PROTOCOL, "endpoint")[protocol]).PLAINTEXT_REFUSAL
    listener = await listen(sock, Echo, EndpointTls(protocol, lambda: context, is_required, refusal))
    async with asyncio.timeout(60):
        yield port
    listener.close()


async def echo(port, **options):
    reader, writer = await asyncio.open_connection("127.0.0.1", port, **options)
    writer.write(b"12345678")
    answer = await reader.read(100)
    writer.close()
    return answer


async def answer_to_another_process(port):
    command = [sys.executable, "-ISc", PLAINTEXT_CLIENT, str(port)]
    return (await asyncio.to_thread(subprocess.run, command, capture_output=True, check=True)).stdout


def check_required_tls(protocol, refusal):
    async def check():
        async with echo_port(protocol, is_required=True) as port:
            assert (await answer_to_another_process(port)).startswith(refusal)
            assert await echo(port, ssl=trusting(CLUSTER_CA)) == b"12345678"
            assert await echo(port) == b"12345678"

    uvloop.run(check())  # The event loop of a node.
