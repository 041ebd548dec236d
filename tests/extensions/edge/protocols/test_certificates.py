"""The edge's choice of a certificate."""

import asyncio

import pytest

from tenfold import InvalidArgument
from tenfold.cluster.security.certificates import issue_certificate
from tenfold.extensions.edge.client.certificates import as_pem, describe, server_context
from tenfold.extensions.edge.client.spec import Certificate
from tests.extensions.edge.protocols.harness import Harness
from tests.node.protocols.endpoints.echo_port import CLUSTER_CA, PUBLIC_CA, trusting


def certificate_for(authority, *hosts):
    pair = issue_certificate(authority, "test", hosts, 3600)
    return Certificate(chain=pair.certificate.decode(), key=pair.key.decode())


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
