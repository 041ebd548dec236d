"""Tunnels carry the connections of Postgres between hosts."""

import asyncio

from tenfold.extensions.postgres.engine import tunnels
from tenfold.extensions.postgres.engine.sockets import peer_of
from tenfold.node.transport.peer_streams import PeerStreams
from tests.node.transport.stream_peer import OURS, Echo, serving, tls_of


async def test_a_tunnel_leads_to_the_postgres_socket_of_another_host(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with serving({tunnels.SERVICE: lambda: tunnels.connect_to_own_server("server")}) as directory:
        own_tunnels = tunnels.Tunnels(PeerStreams("n1", directory, tls_of(OURS), None))
        path = own_tunnels.socket_of("n2")
        assert peer_of(path) == "n2"
        assert not await tunnels.probe_server(path), "the other node is up, but its server is not"
        server = await asyncio.get_running_loop().create_unix_server(Echo, "server")
        while not await tunnels.probe_server(path):
            pass
        reader, writer = await asyncio.open_unix_connection(path)
        payload = bytes(range(256)) * 8192  # More than is buffered before the stream is open.
        writer.write(payload)
        assert await reader.readexactly(len(payload)) == payload
        writer.close()
        server.close()
        own_tunnels.close()
    assert not list(tmp_path.glob("postgres/*"))
