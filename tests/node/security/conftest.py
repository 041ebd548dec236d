"""A real node port with stand-in handlers, and channels to it."""

from contextlib import AsyncExitStack
from typing import NamedTuple

import pytest

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.security.certificates import create_authority
from tenfold.cluster.security.host_directory import Secrets, TrustFiles
from tenfold.node.config import NodeConfig, TlsConfig
from tenfold.node.security.node_security import NodeSecurity
from tenfold.node.security.setup import create_security, create_server
from tenfold.proto.gen import meta_pb2, node_pb2, trust_pb2
from tests.timeouts import add_timeouts

TIMEOUT_S = 60


def pytest_collection_modifyitems(items):
    add_timeouts(items, __file__, TIMEOUT_S)


class Handlers:
    """Answers every method, and records who called."""

    def __init__(self):
        self.callers = []

    async def status(self, request, context):
        self.callers.append(context.identity)
        return node_pb2.StatusReply()

    async def call(self, request, context):
        self.callers.append(context.identity)
        return node_pb2.CallReply(replies=[node_pb2.SubReply(body=part.body) for part in request.requests])

    async def stop(self, request, context):
        return node_pb2.StopReply()

    async def enroll(self, request, context):
        return trust_pb2.EnrollReply()

    async def watch_map(self, request, context):
        yield meta_pb2.ShardMap()

    async def frames(self, requests, context):
        self.callers.append(context.identity)
        async for frame in requests:
            yield frame

    join = drain = remove = rebalance = set_replicas = set_leaders = driver_status = read_secrets = rotate = stop
    watch = snapshot = watch_map


class Port(NamedTuple):
    address: str
    security: NodeSecurity
    callers: list


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
def open_port(stack, tmp_path):
    """Starts a node port on loopback, whose secret is `the-secret`.

    With TLS, its token's secret is `the-token`, and it advertises `advertised`, a name that nothing connects to.
    """

    async def open_port(*, tls=True, advertised="node.invalid", lifetime_s=3600.0, secret="the-secret", **settings):
        config = NodeConfig(1, "00" * 16, "n1", "127.0.0.1:0", doors=ProtocolSettings(secret=secret), **settings)
        if tls:
            TrustFiles(tmp_path).create(create_authority(config.cluster_id), Secrets(1, "the-token", secret))
            config.tls = TlsConfig(lifetime_s)
            config.listen, config.address = config.address, f"{advertised}:1"
        security = create_security(config, tmp_path)
        handlers = Handlers()
        server = create_server([(name, handlers) for name in ("Node", "Peer", "Trust")], config, security, DEFAULT)
        port = await server.start()
        stack.push_async_callback(server.stop, 0)
        return Port(f"127.0.0.1:{port}", security, handlers.callers)

    return open_port


@pytest.fixture
def closing(stack):
    """Returns the channel that it is given, and closes it after the test."""

    def closing(channel):
        stack.push_async_callback(channel.close)
        return channel

    return closing
