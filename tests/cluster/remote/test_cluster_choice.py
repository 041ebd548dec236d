"""The choice between clusters that accept the same short token, with real node ports."""

import socket
from contextlib import AsyncExitStack

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.remote.cluster_choice import choose_cluster
from tenfold.cluster.security.certificates import create_authority
from tenfold.cluster.security.host_directory import Secrets, TrustFiles
from tenfold.cluster.security.succession import create_successor
from tenfold.cluster.security.token import Token, hash_certificate
from tenfold.cluster.wire.secure import TokenDial
from tenfold.node.config import NodeConfig, TlsConfig
from tenfold.node.security.setup import create_security, create_server
from tenfold.proto.gen import meta_pb2, node_pb2
from tests.refused import refused

pytestmark = pytest.mark.long

TOKEN = "the-token"
OURS, STRAY = create_authority("00" * 16), create_authority("11" * 16)


class Member:
    """A node that is linked to `peers` of `members`. Without members, it waits for its founders."""

    def __init__(self, members, peers):
        self._members, self._peers = members, peers

    async def watch_map(self, request, context):
        if not self._members:
            raise TenfoldError(Code.UNAVAILABLE)
        yield meta_pb2.ShardMap(members=[meta_pb2.Member()] * self._members)

    async def status(self, request, context):
        return node_pb2.StatusReply(peers_up=["peer"] * self._peers)

    def __getattr__(self, method):
        return None


@pytest.fixture
async def host(tmp_path_factory):
    async def start(authority, members=3, peers=1, token=TOKEN):
        directory = tmp_path_factory.mktemp("host")
        TrustFiles(directory).create(authority, Secrets(1, token, "secret"))
        config = NodeConfig(1, "00" * 16, "n1", "node.invalid:1", listen="127.0.0.1:0", tls=TlsConfig(3600))
        config.doors = ProtocolSettings()
        server = create_server([("Node", Member(members, peers))], config, create_security(config, directory), DEFAULT)
        stack.push_async_callback(server.stop, 0)
        return f"127.0.0.1:{await server.start()}"

    async with AsyncExitStack() as stack:
        yield start


async def chosen(*addresses, token=TOKEN):
    dial = TokenDial(token)
    await choose_cluster(dial, addresses)
    return await dial.ca_pem(addresses[0])


@pytest.mark.parametrize("stray_members", [0, 1])
async def test_a_stray_host_loses_even_to_one_address_of_a_larger_cluster(host, stray_members):
    stray, ours = await host(STRAY, stray_members, peers=0), await host(OURS)
    assert await chosen(stray, ours, await host(OURS)) == OURS.certificate
    assert await chosen(stray, stray, ours) == OURS.certificate
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert await chosen(stray, f"127.0.0.1:{silent.getsockname()[1]}", ours) == OURS.certificate


@pytest.mark.parametrize("members", [1, 3], ids=["equals", "the larger has no majority"])
async def test_it_does_not_guess(host, members):
    with refused(Code.WRONG_CLUSTER, "different clusters with the same token"):
        await chosen(await host(STRAY, 1, peers=0), await host(OURS, members, peers=0))


async def test_a_recovered_host_wins_against_the_larger_cluster_that_it_has_replaced(host):
    recovered = create_successor(OURS, "22" * 16)
    assert await chosen(await host(OURS), await host(recovered, 1, peers=0)) == recovered.certificate


async def test_a_majority_overrules_neither_the_token_nor_its_hash(host):
    ours = await host(OURS, 1, peers=0)
    assert await chosen(await host(STRAY, token="other"), await host(STRAY, token="other"), ours) == OURS.certificate
    full_token = Token(TOKEN, ca_hash=hash_certificate(OURS.certificate))
    with refused(Code.UNAUTHENTICATED, "another cluster"):
        await chosen(await host(STRAY), await host(STRAY), ours, token=full_token)
