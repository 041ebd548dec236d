"""The real implementation of `ports.Connect`."""

from __future__ import annotations

import asyncio
import ssl


async def connect_tcp(
    protocol: asyncio.Protocol, host: str, port: int, tls: ssl.SSLContext | None = None
) -> asyncio.Transport:
    """Open a TCP connection, and attach `protocol` to it. Raises OSError."""
    transport, _ = await asyncio.get_running_loop().create_connection(lambda: protocol, host, port, ssl=tls)
    return transport
