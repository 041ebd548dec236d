"""Resolves the host name of a channel with getaddrinfo, and gives gRPC the IP addresses.

gRPC's default resolver, c-ares, knows only DNS and /etc/hosts, and not the other sources in nsswitch.conf, such as
mDNS. It can be replaced only for a whole process, and only before gRPC is imported, which a library cannot ensure.
"""

import asyncio
import math
import socket
from collections.abc import Callable
from typing import Any

from tenfold.cluster.ports import ChannelBroken, Stream
from tenfold.cluster.security.addresses import parse_ip

RESOLVE_AGAIN_S = 0.5
"""How soon a host name is looked up again while there is no connection. A restarted container has a new IP address."""


class Resolver:
    """The IP addresses of one `host:port`. With `others`, all must be IPv4, and gRPC takes the first that works."""

    def __init__(self, address: str, *others: str) -> None:
        host, _, self._port = address.rpartition(":")
        self._host = host.strip("[]")
        self._has_name = parse_ip(self._host) is None
        literal = f"ipv4:{','.join((address, *others))}" if others else f"dns:///{address}"
        self.target = "" if self._has_name else literal
        """The target for gRPC, or "" until a lookup has succeeded. A failed lookup leaves it unchanged."""
        self._addresses: set[str] = set()
        self._failure = "the channel is closed"
        self._lookup: asyncio.Task[None] | None = None
        self._due_at = 0.0

    def refresh(self) -> None:
        """Start to look the name up, unless that is in progress or has just been done."""
        if self._has_name and asyncio.get_running_loop().time() >= self._due_at:
            self._due_at = math.inf
            self._lookup = asyncio.create_task(self._look_up(), name="resolve")

    async def wait_for_target(self) -> None:
        """Return once there is a `target`. Raises ChannelBroken if the name cannot be resolved."""
        if not self.target:
            self.refresh()
            assert self._lookup is not None
            await asyncio.wait([self._lookup])
        if not self.target:
            raise ChannelBroken(f"cannot resolve {self._host}: {self._failure}", sent=False)

    async def close(self) -> None:
        if self._lookup is not None:
            self._lookup.cancel()
            await asyncio.wait([self._lookup])

    async def _look_up(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            records = await loop.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            self._failure = str(error)
        else:
            addresses = [_format_as_ipv6(record[4]) for record in records]
            if set(addresses) != self._addresses:  # A server may rotate its answers.
                self._addresses = set(addresses)
                self.target = "ipv6:" + ",".join(addresses)
        finally:
            self._due_at = loop.time() + RESOLVE_AGAIN_S


def _format_as_ipv6(address: tuple[Any, ...]) -> str:
    """Format a socket address. A target has one family, and gRPC reaches a mapped IPv4 address even without IPv6."""
    host, port, *flow_and_scope = address
    if not flow_and_scope:
        return f"[::ffff:{host}]:{port}"
    _, scope = flow_and_scope
    return f"[{host}%25{scope}]:{port}" if scope else f"[{host}]:{port}"


class UnresolvedStream:
    """A `ports.Stream` that is opened with `open_stream` once the resolver has a target."""

    def __init__(self, resolver: Resolver, open_stream: Callable[[], Stream]) -> None:
        self._resolver = resolver
        self._open_stream = open_stream
        self._stream: Stream | None = None
        self._is_cancelled = False

    async def _opened(self) -> Stream:
        await self._resolver.wait_for_target()
        if self._stream is None:
            if self._is_cancelled:
                raise ChannelBroken("the stream was cancelled", sent=False)
            self._stream = self._open_stream()
        return self._stream

    async def write(self, message: Any) -> None:
        await (await self._opened()).write(message)

    def write_now(self, message: Any) -> bool:
        return self._stream is not None and self._stream.write_now(message)

    async def read(self) -> Any | None:
        return await (await self._opened()).read()

    def cancel(self) -> None:
        self._is_cancelled = True
        if self._stream is not None:
            self._stream.cancel()
