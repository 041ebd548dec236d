"""TLS on the ports of the extensions' protocols."""

import asyncio

import pytest

from tenfold.node.protocols.endpoints.tls import POSTGRES_GSS_REQUEST, POSTGRES_SSL_REQUEST
from tests.node.protocols.endpoints.echo_port import CLUSTER_CA, check_required_tls, echo_port, trusting


@pytest.mark.parametrize(("protocol", "refusal"), [("aws", b"HTTP/1.1 400"), ("postgres", b"E")])
def test_plaintext_is_refused_in_the_words_of_the_protocol(protocol, refusal):
    check_required_tls(protocol, refusal)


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
