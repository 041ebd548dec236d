"""Connects a node's protocols to its peer port, on which the nodes of other hosts reach them."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable

from tenfold.cluster.security.addresses import split_address

from tenfold.node.app import Node
from tenfold.node.transport.peer_streams import PEER_PORT, ProtocolFactory

START_PREFIX = "start/"
"""Before a protocol's name, this is a service that only starts the protocol and closes the stream."""


class PeerServices:
    """The protocols that serve peer streams. `start_protocol` starts one, and returns False if it is not enabled."""

    def __init__(self, start_protocol: Callable[[str], bool]) -> None:
        self._start_protocol = start_protocol
        self._factories: dict[str, ProtocolFactory] = {}
        self._offered: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)

    def offer(self, name: str, factory: ProtocolFactory) -> None:
        """Serve the streams for the protocol `name`, including those that are waiting for it."""
        self._factories[name] = factory
        self._offered[name].set()

    async def find(self, service: str) -> ProtocolFactory | None:
        """Start the protocol that a stream asks for, and return its factory once it is ready."""
        name = service.removeprefix(START_PREFIX)
        if not self._start_protocol(name) or name != service:
            return None
        await self._offered[name].wait()
        return self._factories[name]


class NodePeers:
    """The `PeerDirectory` of a running node."""

    def __init__(self, node: Node) -> None:
        self._peers = node.peers
        self._clock = node.ports.clock

    def peer_port_address(self, node: str) -> tuple[str, int] | None:
        port = self._peers.protocol_ports.get(node, {}).get(PEER_PORT)
        if not port or not self._peers.is_member(node):
            return None
        host, _ = split_address(self._peers.address_of(node))
        return host, port

    def is_member(self, node: str) -> bool:
        return self._peers.is_member(node)

    def silent_for_s(self, node: str) -> float:
        return self._clock.monotonic() - self._peers.last_contact_at(node)
