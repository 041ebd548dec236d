"""Which callers the node port admits, with real gRPC and real TLS."""

import asyncio
import os
import ssl
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tenfold.cluster.errors import Code, InvalidArgument, TenfoldError
from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.security.addresses import split_address
from tenfold.cluster.security.certificates import NODE_NAME, PEER_NAME, create_authority, issue_certificate
from tenfold.cluster.security.host_directory import Secrets
from tenfold.cluster.security.identity import OWNER, SECRET, Identity, Kind
from tenfold.cluster.types import Transport
from tenfold.cluster.wire.channel import GrpcChannel, GrpcStream, dial
from tenfold.cluster.wire.credentials import Credentials, Tls
from tenfold.cluster.wire.secure import TokenDial
from tenfold.node.security import certificate
from tenfold.node.security.rotated_secrets import new_rotated_secret
from tenfold.proto.gen import node_pb2, peer_pb2, trust_pb2
from tests.refused import refused

NOBODY = 65534
NODE = Identity(Kind.NODE, "n1")


def status(channel):
    return channel.call("Node", "Status", node_pb2.StatusRequest(), timeout_s=30)


def call(channel, body=b""):
    """Make a multiplexed call, which goes over the Unix socket if it may."""
    request = node_pb2.CallRequest(requests=[node_pb2.SubRequest(body=body)])
    return channel.call("Node", "Call", request, timeout_s=30)


async def send_frame(channel):
    stream = channel.stream("Peer", "Frames")
    try:
        await stream.write(peer_pb2.Frame(large_frame_follows=True))
        assert (await stream.read()).large_frame_follows
    finally:
        stream.cancel()


def tls_channel(port, server_name, key_pair=None):
    tls = Tls(port.security.ca_file.read_bytes(), server_name, key_pair)
    return GrpcChannel(port.address, credentials=Credentials(tls, unix_socket=False))


async def test_a_node_is_known_by_its_certificate(open_port, closing):
    port = await open_port()
    channel = closing(port.security.peer_dial(port.address))
    await send_frame(channel)
    body = os.urandom(3_000_000)  # more than the sockets buffer, so the relay has to pause
    assert (await call(channel, body)).replies[0].body == body
    assert port.callers == [NODE, NODE]


async def test_a_client_logs_in_with_the_token_in_either_form_or_with_the_secret(open_port, closing):
    port = await open_port()
    token = port.security.files.token()
    for credential in (token, "the-token", replace(token, secret="the-secret")):
        await call(closing(TokenDial(credential)(port.address)))
    assert port.callers == [OWNER, OWNER, SECRET]


async def test_wrong_tokens_are_refused(open_port, closing):
    port = await open_port()
    token = port.security.files.token()
    for bad_token, reason in (
        (replace(token, secret="the-tokeN"), "token is wrong"),
        (replace(token, name="nobody"), "token is wrong"),
        (replace(token, ca_hash="0" * 64), "another cluster"),
        ("the-tokeN", "does not know this token"),
    ):
        for request in (status, call):
            with refused(Code.UNAUTHENTICATED, reason):
                await request(closing(TokenDial(bad_token)(port.address)))
    with refused(Code.UNAUTHENTICATED, "needs a token"):
        await status(closing(tls_channel(port, NODE_NAME)))
    assert port.callers == []


async def test_a_rotated_token_is_refused_also_on_a_stream_that_was_open(open_port, closing):
    port = await open_port()
    token = port.security.files.token()
    old = closing(TokenDial(token)(port.address))
    await call(old)
    port.security.adopt(Secrets(2, "the-next-token", "the-secret"))
    with refused(Code.UNAUTHENTICATED, "rotated"):
        while True:
            with suppress(ChannelBroken):  # A call may be under way when its stream is ended.
                await call(old)
    await call(closing(TokenDial(port.security.files.token())(port.address)))


async def test_a_foreign_certificate_and_a_missing_one_fail_the_handshake(open_port, closing):
    port = await open_port()
    foreign = issue_certificate(create_authority("00" * 16), "n1", [], 3600)  # The CA even has the same name.
    for key_pair in (foreign, None):
        with pytest.raises(ChannelBroken):
            await send_frame(closing(tls_channel(port, PEER_NAME, key_pair)))
    with refused(Code.UNAUTHENTICATED, "needs a token"):
        await send_frame(closing(tls_channel(port, NODE_NAME, foreign)))
    assert port.callers == []


async def test_a_node_refuses_to_call_a_server_with_a_foreign_certificate(open_port, closing):
    port = await open_port()
    tls = Tls(create_authority("00" * 16).certificate, PEER_NAME, port.security.certificate.current)
    with pytest.raises(ChannelBroken):
        await status(closing(GrpcChannel(port.address, credentials=Credentials(tls))))
    assert port.callers == []


async def test_without_a_certificate_not_even_the_token_opens_the_peer_service(open_port, closing):
    port = await open_port()
    with refused(Code.PERMISSION_DENIED, "certificate of a node"):
        await send_frame(closing(TokenDial(port.security.files.token())(port.address)))
    assert port.callers == []


async def test_the_secret_administers_but_does_not_enroll_a_host(open_port, closing):
    port = await open_port()
    channel = closing(TokenDial(replace(port.security.files.token(), secret="the-secret"))(port.address))
    await channel.call("Node", "Stop", node_pb2.StopRequest(), timeout_s=30)
    with refused(Code.PERMISSION_DENIED, "join token"):
        await channel.call("Trust", "Enroll", trust_pb2.EnrollRequest(), timeout_s=30)


async def test_a_plaintext_peer_is_disconnected(open_port, closing):
    port = await open_port()
    for request in (send_frame, status):
        with pytest.raises(ChannelBroken):
            await request(closing(dial(port.address)))
    assert port.callers == []


async def test_a_host_on_loopback_lets_its_own_user_in_without_tls_but_not_as_a_peer(open_port, closing):
    port = await open_port(advertised="127.0.0.1")
    channel = closing(dial(port.address))
    await status(channel)
    with refused(Code.PERMISSION_DENIED, "certificate of a node"):
        await send_frame(channel)
    assert port.callers == [OWNER]


@pytest.mark.parametrize("greeting", [b"GET /ca.key HTTP/1.1\r\n\r\n", b"GET \r\n\r\n", b"GET " + 9000 * b"x", b"\0"])
async def test_the_port_hands_out_nothing_but_the_certificate_of_the_ca(open_port, greeting):
    port = await open_port()
    reader, writer = await asyncio.open_connection(*split_address(port.address))
    writer.write(greeting)
    with suppress(ConnectionResetError):
        assert await reader.read() == b""
    writer.close()


async def test_a_host_without_a_secret_refuses_an_address_that_others_can_reach(open_port):
    with pytest.raises(InvalidArgument, match="needs authentication"):
        await open_port(secret="")


async def presented_serial(address, ca_file):
    """Connect with Python's own TLS, strictly verifying the address, and return the certificate's serial number."""
    context = ssl.create_default_context(cafile=ca_file)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.set_alpn_protocols(["h2"])
    _, writer = await asyncio.open_connection(*split_address(address), ssl=context)
    serial = writer.get_extra_info("peercert")["serialNumber"]
    writer.transport.abort()
    return serial


async def test_an_expired_certificate_is_refused_and_a_renewed_one_replaces_it_everywhere(
    open_port, closing, stack, monkeypatch
):
    def issue_expired(authority, node, hosts, _lifetime_s):
        return issue_certificate(authority, node, hosts, -10)

    with monkeypatch.context() as patch:
        patch.setattr(certificate, "issue_certificate", issue_expired)
        port = await open_port(lifetime_s=3600)
    endpoint = await asyncio.start_server(
        lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=port.security.server_context()
    )
    stack.callback(endpoint.close)
    addresses = (port.address, f"127.0.0.1:{endpoint.sockets[0].getsockname()[1]}")
    channel = closing(port.security.peer_dial(port.address))
    with pytest.raises(ChannelBroken):
        await status(channel)
    for address in addresses:
        with pytest.raises(ssl.SSLCertVerificationError, match="expired"):
            await presented_serial(address, port.security.ca_file)

    expired = port.security.certificate.current
    monkeypatch.setattr(certificate, "RENEW_AFTER", 0.1 / 3600)
    stack.callback(asyncio.create_task(port.security.certificate.renew_forever()).cancel)
    while port.security.certificate.current is expired:
        await asyncio.sleep(0.01)
    for address in addresses:
        assert await presented_serial(address, port.security.ca_file)
    await status(channel)
    assert port.callers == [NODE]


async def test_a_local_cluster_knows_its_own_user_on_both_transports_and_checks_a_token_all_the_same(
    open_port, closing
):
    port = await open_port(tls=False)
    for request in (status, call):
        await request(closing(dial(port.address)))
        await request(closing(TokenDial("the-secret")(port.address)))
        with refused(Code.UNAUTHENTICATED, "token is wrong"):
            await request(closing(TokenDial("wrong")(port.address)))
    assert port.callers == [OWNER, SECRET, OWNER, SECRET]


@pytest.mark.parametrize(("settings", "uses_grpc"), [({}, True), ({"transport": Transport.SOCKET}, False)])
async def test_nodes_of_a_local_cluster_talk_grpc_unless_told_otherwise(open_port, closing, settings, uses_grpc):
    port = await open_port(tls=False, **settings)
    channel = closing(port.security.peer_dial(port.address))
    await send_frame(channel)
    stream = channel.stream("Peer", "Frames")
    stream.cancel()
    assert isinstance(stream, GrpcStream) is uses_grpc and port.callers[0] == OWNER


async def test_the_token_of_a_remote_cluster_is_never_sent_to_a_local_one(open_port, closing):
    port = await open_port(tls=False)
    token = f"tenfold1-{'0' * 64}::tenfold:remote"
    with refused(Code.UNAUTHENTICATED, "does not use TLS"):
        await status(closing(TokenDial(token)(port.address)))
    await status(closing(TokenDial(token, is_default=True)(port.address)))
    assert port.callers == [OWNER]


OTHER_USER = f"""
import asyncio, os, socket, sys
from tenfold.cluster.wire import local
from tenfold.cluster.wire.channel import dial
from tenfold.cluster.wire.secure import TokenDial
from tenfold.proto.gen.node_pb2 import CallRequest

async def attempt(dial):
    channel = dial(sys.argv[1])
    try:
        await channel.call("Node", "Call", CallRequest(), timeout_s=30)
        return "OK"
    except Exception as error:
        return error.code.name if hasattr(error, "code") else type(error).__name__
    finally:
        await channel.close()

async def main():
    await attempt(TokenDial("the-secret"))  # This imports everything while the files can still be read.
    os.setuid({NOBODY})
    print(await attempt(dial), await attempt(TokenDial("wrong")))
    local.is_own_unix_peer = lambda _: True  # Released clients use the Unix socket of any user.
    print(await attempt(dial), await attempt(TokenDial("the-secret")))

asyncio.run(main())
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can start a process of another user")
async def test_another_local_user_needs_the_secret(open_port):
    port = await open_port(tls=False)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", OTHER_USER, port.address, stdout=subprocess.PIPE
    )
    output, _ = await process.communicate()
    assert output.decode().split() == ["UNAUTHENTICATED", "UNAUTHENTICATED", "UNAUTHENTICATED", "OK"]
    assert port.callers == [SECRET, SECRET]


@pytest.mark.parametrize(("tls", "error"), [(False, TenfoldError), (True, ChannelBroken)])
async def test_a_caller_that_the_kernel_reports_as_another_user_is_refused(open_port, closing, monkeypatch, tls, error):
    port = await open_port(tls=tls, advertised="127.0.0.1")
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(error):
        await call(closing(dial(port.address)))
    assert port.callers == []


@pytest.mark.parametrize("dial_as", [dial, TokenDial("any-secret"), TokenDial("worker:its-secret")])
async def test_with_standard_ports_no_token_admits_another_user(open_port, closing, monkeypatch, dial_as):
    port = await open_port(tls=False, secret="")
    port.security.settings.standard_ports = True
    port.security.named_credentials = SimpleNamespace(verify=AsyncMock(return_value=True))
    for request in (status, call):
        await request(closing(dial_as(port.address)))
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    for request in (status, call):
        with pytest.raises(TenfoldError, match="serves only its own user"):
            await request(closing(dial_as(port.address)))
    assert len(port.callers) == 2


async def test_a_node_that_missed_a_rotation_sends_only_the_new_token_elsewhere(open_port, closing):
    port = await open_port()
    authority = port.security.certificate.authority
    old, current, newer = (new_rotated_secret(authority, version) for version in (2, 3, 5))
    port.security.adopt(Secrets(3, current, "the-secret"))
    foreign = new_rotated_secret(create_authority("other"), 4)
    for secret in (newer, old, foreign, "x" + newer[1:]):
        channel = closing(TokenDial(replace(port.security.files.token(), secret=secret))(port.address))
        for request in (status, call):
            with refused(Code.MAP_BEHIND if secret == newer else Code.UNAUTHENTICATED, "token"):
                await request(channel)
    assert not port.callers
