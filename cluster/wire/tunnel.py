"""Channels that reach a node through a forwarded port, such as that of `kubectl port-forward` or `ssh -L`.

A *tunnel* is a TCP connection that the node behind the forwarded port passes on to another member's node port. The
client asks for it with HTTP CONNECT (RFC 9110, section 9.3.6), and node/transport/tls_port.py carries it. TLS, the
login and the recipient are then between the client and that member, so every method works as on a direct connection.
A request is unsent only if the tunnel was never established. cluster/remote/tunnel_choice.py decides when to use one.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

from tenfold.cluster.limits import Limits
from tenfold.cluster.node_address import recipient_of
from tenfold.cluster.ports import ChannelBroken, Stream
from tenfold.cluster.wire.channel import GrpcChannel
from tenfold.cluster.wire.credentials import Credentials

NO_MEMBER = HTTPStatus.FORBIDDEN
"""The answer to CONNECT for an address that no member has."""
MEMBER_IS_DOWN = HTTPStatus.BAD_GATEWAY
"""The answer if nothing listens at the member's address."""
MEMBER_IS_UNREACHABLE = HTTPStatus.SERVICE_UNAVAILABLE
"""The answer if the member's address cannot be reached, or does not lead to a node of this cluster."""


@dataclass(frozen=True, slots=True)
class ForwardedPorts:
    """The addresses through which a client opens its tunnels. If there are several, all are IPv4 addresses."""

    addresses: tuple[str, ...]

    def __str__(self) -> str:
        return ", ".join(self.addresses)

    @property
    def limitation(self) -> str:
        """Why the endpoints of other protocols cannot be used, and what to do instead."""
        return (
            f"the nodes are reached through the forwarded port {self}, which carries only Tenfold's own protocol; "
            "run this inside the cluster's network, for example with `kubectl exec` or on a node's host"
        )

    def needs_tunnel(self, address: str) -> bool:
        """Return False for a forwarded port itself, unless a particular node is expected at that address."""
        _, _, node = recipient_of(address).partition("/")
        return bool(node) or address not in self.addresses


class TunnelChannel:
    """A `ports.Channel` to the member at `address`, whose errors tell a dead node from a closed forwarded port."""

    def __init__(self, address: str, limits: Limits, credentials: Credentials, ports: ForwardedPorts) -> None:
        self._channel = GrpcChannel(address, limits, credentials._replace(proxy=ports.addresses))
        self._ports = ports

    async def call(self, service: str, method: str, request: Any, *, timeout_s: float) -> Any:
        try:
            return await self._channel.call(service, method, request, timeout_s=timeout_s)
        except ChannelBroken as failure:
            raise self._explain(failure) from None

    async def replies(self, service: str, method: str, request: Any) -> AsyncGenerator[Any]:
        try:
            async with aclosing(self._channel.replies(service, method, request)) as replies:
                async for reply in replies:
                    yield reply
        except ChannelBroken as failure:
            raise self._explain(failure) from None

    def stream(self, service: str, method: str) -> Stream:
        return self._channel.stream(service, method)

    async def close(self) -> None:
        await self._channel.close()

    def _explain(self, failure: ChannelBroken) -> ChannelBroken:
        """Reword a failure to connect. Callers take "connection refused" to mean that the member itself is down."""
        explanations = {
            "connection refused": f"the forwarded port {self._ports} is closed; start the forwarding again",
            f"response code {MEMBER_IS_DOWN:d}": "connection refused",
            f"response code {MEMBER_IS_UNREACHABLE:d}": f"the node behind {self._ports} cannot reach it",
            f"response code {NO_MEMBER:d}": f"the node behind {self._ports} knows no member at its address",
        }
        if not failure.sent:
            for symptom, explanation in explanations.items():
                if symptom in str(failure).lower():
                    return ChannelBroken(explanation, sent=False)
        return failure
