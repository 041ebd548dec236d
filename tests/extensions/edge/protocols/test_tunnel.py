"""Tunnels whose sides have stopped sending before the tunnel opens."""

import asyncio
import socket
from types import SimpleNamespace

from tenfold.extensions.edge.protocols.edge.tunnel import PendingEnd, open_tunnel


class ObservedEnd(PendingEnd):
    def __init__(self):
        super().__init__()
        self.ended = asyncio.Event()

    def eof_received(self):
        self.ended.set()
        return super().eof_received()


async def half_closed_end(near, far):
    """Return the pending end on the socket `near`, once it has seen `far` stop sending."""
    far.setblocking(False)
    far.shutdown(socket.SHUT_WR)
    _, end = await asyncio.get_running_loop().create_connection(ObservedEnd, sock=near)
    await end.ended.wait()
    return end


async def test_a_tunnel_closes_if_both_sides_ended_before_it_opened():
    loop = asyncio.get_running_loop()
    client_near, client = socket.socketpair()
    backend_near, backend = socket.socketpair()
    server = SimpleNamespace(active_requests=1)
    tunnels = set()
    with client_near, client, backend_near, backend:
        async with asyncio.timeout(5):
            client_end = await half_closed_end(client_near, client)
            backend_end = await half_closed_end(backend_near, backend)
            open_tunnel(client_end.transport, backend_end.transport, server, tunnels)
            client_end.replay()
            backend_end.replay()
            assert await loop.sock_recv(backend, 1) == b""
            assert await loop.sock_recv(client, 1) == b""
    assert server.active_requests == 0 and not tunnels
