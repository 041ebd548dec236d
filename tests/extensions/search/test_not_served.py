"""A client of a protocol that the cluster does not serve fails at once and says why."""

import asyncio
import socket

import msgspec
import pytest

from tenfold import Client, InvalidArgument, Unreachable
from tenfold.cluster.local.cluster_file import HOST, new_cluster
from tenfold.cluster.local.layout import Layout, RunFile
from tenfold.cluster.protocols import ProtocolSettings

REASON = "tantivy is not installed"


@pytest.fixture
def closed_port():
    """Bound, so that nothing else can listen there, and refusing connections."""
    with socket.socket() as reserved:
        reserved.bind((HOST, 0))
        yield reserved.getsockname()[1]


def client_of(directory, port, shut_by_node):
    layout, cluster = Layout(directory), new_cluster(2, 1, 1, [], [7001, 7002])
    layout.create(msgspec.structs.replace(cluster, doors=ProtocolSettings(ports={"elastic": port})))
    for node, shut in zip(cluster.names, shut_by_node, strict=True):
        layout.run_path(node).write_bytes(msgspec.json.encode(RunFile(1, f"{HOST}:{port}", 1, shut=shut)))
    return Client.from_directory(directory)


async def test_an_endpoint_that_no_node_could_open_is_named_with_its_reason(tmp_path, closed_port):
    client = client_of(tmp_path, closed_port, [{"elastic": REASON}] * 2)
    async with asyncio.timeout(10):
        with pytest.raises(InvalidArgument, match=f"does not serve elasticsearch: {REASON}"):
            await client.search.web.request("POST", "/_bulk", [], print, deadline_s=60)
    await client.close()


async def test_a_request_that_was_never_sent_has_definitely_failed(tmp_path, closed_port):
    """One node has the endpoint and may be restarting, so the client tries until its deadline."""
    client = client_of(tmp_path, closed_port, [{"elastic": REASON}, {}])
    with pytest.raises(Unreachable, match="no node accepts connections") as raised:
        await client.search.web.request("POST", "/_bulk", [], print, deadline_s=0.09)
    assert raised.value.definite
    await client.close()
