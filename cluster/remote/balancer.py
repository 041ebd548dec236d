"""A TCP load balancer on loopback, which gives single-address clients one address for a cluster on several hosts.

It stands in for the ports that the nodes of a local cluster share. Bytes pass unchanged, so TLS runs from the client
to the node, whose certificate is also valid for loopback.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial

from tenfold.cluster.remote.remote_cluster import RemoteCluster
from tenfold.cluster.security.addresses import join_address, split_address

LOOPBACK = "127.0.0.1"
CHECK_EVERY_S = 0.25
CHECK_TIMEOUT_S = 1.0
CONNECT_TIMEOUT_S = 2.0
READ_BYTES = 256 * 1024


class _Balancer:
    """Sends each new connection to the next healthy node. A node that fails keeps its open connections."""

    def __init__(self, cluster: RemoteCluster) -> None:
        self._cluster = cluster
        self._endpoints: dict[str, dict[str, str]] = {}  # By node, as it last reported them.
        self._healthy: set[str] = set()
        self._turns = itertools.count()
        self._connections: set[asyncio.Task[None]] = set()

    async def check(self, node: str) -> None:
        """Ask a node for its endpoints. It is healthy if it answers and has contact with a majority."""
        health = await self._cluster.check_node(node, CHECK_TIMEOUT_S)
        if health.endpoints:
            self._endpoints[node] = health.endpoints
        if health.has_majority:
            self._healthy.add(node)
        else:
            self._healthy.discard(node)

    async def keep_checking(self, node: str) -> None:
        while node in self._cluster.nodes:
            await asyncio.sleep(CHECK_EVERY_S)
            await self.check(node)

    def accept(self, protocol: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = asyncio.create_task(self._forward(protocol, reader, writer))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)

    def _candidates(self, protocol: str) -> list[str]:
        """Return the addresses to try for a new connection: the healthy ones in turn, and then the others."""
        nodes = sorted(node for node, endpoints in self._endpoints.items() if protocol in endpoints)
        healthy = [node for node in nodes if node in self._healthy]
        first = next(self._turns) % len(healthy) if healthy else 0
        ordered = dict.fromkeys([*healthy[first:], *healthy[:first], *nodes])
        return [self._endpoints[node][protocol] for node in ordered]

    async def _forward(self, protocol: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            for address in self._candidates(protocol):
                try:
                    async with asyncio.timeout(CONNECT_TIMEOUT_S):
                        node_reader, node_writer = await asyncio.open_connection(*split_address(address))
                except OSError:
                    continue
                with closing(node_writer):
                    await asyncio.gather(_copy(reader, node_writer), _copy(node_reader, writer))
                return

    async def close(self) -> None:
        await _cancel_all(list(self._connections))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy one direction of a connection until it ends, and then close the receiving side."""
    with closing(writer), suppress(OSError):
        while (data := await reader.read(READ_BYTES)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()


async def _cancel_all(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def behind_balancer(cluster: RemoteCluster) -> AsyncIterator[None]:
    """Run a balancer during the block, and let `cluster.endpoints` and `cluster.env` name its addresses.

    Kafka clients find the live brokers by themselves, so they keep the nodes' own addresses.
    """
    balancer = _Balancer(cluster)
    await asyncio.gather(*map(balancer.check, cluster.nodes))
    protocols, _ = cluster.endpoints()
    async with AsyncExitStack() as stack:
        stack.push_async_callback(balancer.close)
        checks = [asyncio.create_task(balancer.keep_checking(node)) for node in cluster.nodes]
        stack.push_async_callback(_cancel_all, checks)
        stack.callback(cluster.forwarded_endpoints.clear)
        for protocol in protocols.keys() - {"kafka"}:
            server = await asyncio.start_server(partial(balancer.accept, protocol), LOOPBACK, 0)
            stack.callback(server.close)
            cluster.forwarded_endpoints[protocol] = join_address(LOOPBACK, server.sockets[0].getsockname()[1])
        yield
