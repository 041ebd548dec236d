"""TLS on a protocol's port."""

import ssl

import pytest

from tests.node.protocols.endpoints.echo_port import (
    CLUSTER_CA,
    PUBLIC_CA,
    answer_to_another_process,
    check_required_tls,
    echo,
    echo_port,
    trusting,
)


def test_required_tls_refuses_plaintext_except_from_the_node_itself():
    check_required_tls("redis", b"-ERR this endpoint requires TLS")


async def test_optional_tls_accepts_both_and_a_failed_handshake_affects_nobody_else():
    async with echo_port("redis", is_required=False) as port:
        with pytest.raises(ssl.SSLCertVerificationError):
            await echo(port, ssl=trusting(PUBLIC_CA))
        assert await answer_to_another_process(port) == b"plaintext"
        assert await echo(port, ssl=trusting(CLUSTER_CA)) == b"12345678"
