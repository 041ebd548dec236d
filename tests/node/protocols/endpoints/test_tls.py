"""TLS on a protocol's port, and the edge's choice of a certificate."""

import asyncio
import socket
import ssl
import subprocess
import sys
from contextlib import asynccontextmanager
from importlib import import_module

import pytest
import uvloop

from tenfold import InvalidArgument
from tenfold.cluster.security.certificates import create_authority, issue_certificate
from tenfold.extensions.edge.client.certificates import as_pem, describe, server_context
from tenfold.extensions.edge.client.spec import Certificate
from tenfold.node.protocols.endpoints.listeners import listen
from tenfold.node.protocols.endpoints.tls import POSTGRES_GSS_REQUEST, POSTGRES_SSL_REQUEST, EndpointTls
from tests.extensions.edge.protocols.harness import Harness

CLUSTER_CA = create_authority("cluster")
PUBLIC_CA = create_authority("public")
PLAINTEXT_CLIENT = """
import socket, sys
with socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60) as connection:
    connection.sendall(b"plaintext")
    sys.stdout.buffer.write(connection.recv(1000))
"""


def certificate_for(authority, *hosts):
    pair = issue_certificate(authority, "test", hosts, 3600)
    return Certificate(chain=pair.certificate.decode(), key=pair.key.decode())


def trusting(authority):
    return ssl.create_default_context(cadata=authority.certificate.decode())


class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(data)


@asynccontextmanager
async def echo_port(protocol, *, is_required):
    context = server_context(certificate_for(CLUSTER_CA, "127.0.0.1"))
    sock = socket.create_server(("127.0.0.1", 0))
    port = sock.getsockname()[1]
    refusal = import_module(f"tenfold.node.protocols.{protocol}.endpoint").PLAINTEXT_REFUSAL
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


@pytest.mark.parametrize(
    ("protocol", "refusal"),
    [("aws", b"HTTP/1.1 400"), ("redis", b"-ERR this endpoint requires TLS"), ("postgres", b"E")],
)
def test_required_tls_refuses_plaintext_except_from_the_node_itself(protocol, refusal):
    async def check():
        async with echo_port(protocol, is_required=True) as port:
            assert (await answer_to_another_process(port)).startswith(refusal)
            assert await echo(port, ssl=trusting(CLUSTER_CA)) == b"12345678"
            assert await echo(port) == b"12345678"

    uvloop.run(check())  # The event loop of a node.


async def test_optional_tls_accepts_both_and_a_failed_handshake_affects_nobody_else():
    async with echo_port("redis", is_required=False) as port:
        with pytest.raises(ssl.SSLCertVerificationError):
            await echo(port, ssl=trusting(PUBLIC_CA))
        assert await answer_to_another_process(port) == b"plaintext"
        assert await echo(port, ssl=trusting(CLUSTER_CA)) == b"12345678"


async def test_a_postgres_client_is_declined_gss_and_then_gets_tls():
    async with echo_port("postgres", is_required=True) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        for request, answer in ((POSTGRES_GSS_REQUEST, b"N"), (POSTGRES_SSL_REQUEST, b"S")):
            writer.write(request)
            assert await reader.read(100) == answer
        await writer.start_tls(trusting(CLUSTER_CA), server_hostname="127.0.0.1")
        writer.write(b"startup")
        assert await reader.read(100) == b"startup"
        writer.close()


async def test_the_edge_presents_the_certificate_for_the_requested_name():
    custom = certificate_for(PUBLIC_CA, "shop.test", "*.apps.test")
    stored = {"chain": custom.chain, "key": custom.key}

    async def get(host, authority):
        tls = {"ssl": trusting(authority), "server_hostname": host}
        reader, writer = await asyncio.open_connection("127.0.0.1", harness.port, **tls)
        writer.write(b"GET /api HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        response = await reader.read()
        writer.close()
        return response

    async with Harness(certificate={"shop.test": stored, "*.apps.test": stored}) as harness:
        for host in ("shop.test", "a.apps.test"):
            assert (await get(host, PUBLIC_CA)).startswith(b"HTTP/1.1 200")
        assert b"x-forwarded-proto: https\r\n" in harness.requests[-1]
        with pytest.raises(OSError):
            await get("localhost", CLUSTER_CA)

        cluster_context = server_context(certificate_for(CLUSTER_CA, "localhost"))
        harness.edge.certificates.cluster_context = lambda: cluster_context
        assert (await get("localhost", CLUSTER_CA)).startswith(b"HTTP/1.1 200")
        assert (await harness.request())[0] == 200
        assert b"x-forwarded-proto: http\r\n" in harness.requests[-1]


def test_a_certificate_is_read_as_editors_save_it_and_needs_its_own_key():
    custom = certificate_for(PUBLIC_CA, "Shop.test")
    for encoding in ("utf-8-sig", "utf-16"):
        assert as_pem(custom.chain.replace("\n", "\r\n").encode(encoding)) == custom.chain
    assert "shop.test" in [entry.host for entry in describe(custom.chain)]
    with pytest.raises(InvalidArgument, match="key: must be the certificate's private key"):
        server_context(Certificate(chain=custom.chain, key=PUBLIC_CA.key.decode()))
    with pytest.raises(InvalidArgument, match="certificate: must be"):
        describe(custom.key)
    with pytest.raises(InvalidArgument, match="names no host"):
        describe(PUBLIC_CA.certificate.decode())
