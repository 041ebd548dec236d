"""A channel resolves names with getaddrinfo, which here knows one that no resolver of gRPC does."""

import asyncio
import socket
from contextlib import suppress

import pytest

from tenfold.cluster.ports import ChannelBroken
from tenfold.cluster.wire import resolver
from tenfold.cluster.wire.channel import GrpcChannel
from tenfold.cluster.wire.credentials import Credentials
from tenfold.proto.gen.node_pb2 import CallRequest, StatusRequest, WatchRequest


async def watch(channel):
    assert len([reply async for reply in channel.replies("Node", "Watch", WatchRequest(after_index=2))]) == 2


async def call(channel):
    await channel.call("Node", "Call", CallRequest(), timeout_s=5)


async def call_directly(channel):
    await channel.call_directly("Node", "Status", StatusRequest(), 5)


@pytest.fixture
async def hosts(monkeypatch):
    """The IP addresses of `laptop.invalid`."""
    hosts = []

    async def getaddrinfo(name, port, **_):
        if name != "laptop.invalid" or not hosts:
            raise socket.gaierror("no such name")
        return [(0, 0, 0, "", (host, int(port), 0, 0) if ":" in host else (host, int(port))) for host in hosts]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(resolver, "RESOLVE_AGAIN_S", 0)
    return hosts


@pytest.fixture
async def channel(server):
    channel = GrpcChannel(f"laptop.invalid:{server.port}", credentials=Credentials(unix_socket=False))
    yield channel
    await channel.close()


@pytest.mark.parametrize("use", [watch, call, call_directly])
async def test_a_name_works_as_soon_as_the_host_knows_it(hosts, channel, use):
    with pytest.raises(ChannelBroken, match=r"laptop\.invalid: no such name", check=lambda error: not error.sent):
        await use(channel)
    hosts += ["::1", "127.0.0.1"]  # The server listens only on the second.
    await use(channel)


async def test_a_name_is_followed_to_its_new_address(hosts, channel):
    hosts.append("127.0.0.2")
    with pytest.raises(ChannelBroken):
        await call(channel)
    hosts[:] = ["127.0.0.1"]
    for _ in range(3):
        with suppress(ChannelBroken):
            await call(channel)
    await call(channel)
