"""Streams between hosts need a certificate of the cluster, and end when their peer falls silent."""

import asyncio
from contextlib import suppress

import pytest

from tenfold.cluster.security.certificates import create_authority
from tenfold.node.security.certificate import NodeCertificate
from tenfold.node.transport import peer_streams
from tenfold.node.transport.peer_streams import PeerStreams
from tests.node.transport.stream_peer import OURS, Echo, serving, tls_of

FOREIGN = NodeCertificate(create_authority("11" * 16), "n1", [], 3600)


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
