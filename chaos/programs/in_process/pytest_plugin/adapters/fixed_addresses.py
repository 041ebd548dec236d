"""Lead Python clients of a fixed address, such as localhost:6379, to the cluster instead of the host's own server."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable
from functools import wraps
from types import MappingProxyType
from typing import Any

from .context import HOST, LOOPBACK_NAMES, Context, Patches

POSTGRES_SOCKET = ".s.PGSQL.5432"


def _redirect(family: int, address: Any, context: Context) -> Any:
    """Return the address to use instead. Raises ConnectionRefusedError if the cluster has none of that family."""
    cluster = context.cluster
    if family == socket.AF_UNIX and isinstance(address, str) and address.endswith(POSTGRES_SOCKET):
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Tenfold hides the host's own Postgres; use DATABASE_URL")
    if family not in (socket.AF_INET, socket.AF_INET6) or address[0] not in LOOPBACK_NAMES:
        return address
    protocol = next((name for name, port in cluster.standard_ports.items() if port == address[1]), None)
    if protocol is None:
        context.tried_ports.add(address[1])
    if protocol is None or cluster.ports.get(protocol) == address[1]:
        return address
    if protocol not in cluster.ports or family == socket.AF_INET6:  # A client of `localhost` goes on to IPv4.
        raise ConnectionRefusedError(errno.ECONNREFUSED, f"Tenfold hides the host's own server on port {address[1]}")
    context.in_use.add("fixed addresses")
    return HOST, cluster.ports[protocol]


def _patch_class(socket_class: Any, context: Context) -> None:
    def redirecting(connect: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(connect)
        def connect_to_cluster(connection: Any, address: Any) -> Any:
            return connect(connection, _redirect(connection.family, address, context))

        return connect_to_cluster

    for name in ("connect", "connect_ex"):
        setattr(socket_class, name, redirecting(getattr(socket_class, name)))


def _patch_uvloop(module: Any, context: Context) -> None:
    """uvloop connects in C, without a Python socket."""
    connect, connect_unix = module.Loop.create_connection, module.Loop.create_unix_connection

    async def create_connection(
        loop: Any, protocol_factory: Any, host: Any = None, port: Any = None, **options: Any
    ) -> Any:
        if str(port) in map(str, context.cluster.standard_ports.values()):
            for *_, resolved in await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM):
                if (address := _redirect(socket.AF_INET, resolved, context)) != resolved:
                    host, port = address
                    break
        elif host in LOOPBACK_NAMES and str(port).isdecimal():
            context.tried_ports.add(int(port))
        return await connect(loop, protocol_factory, host, port, **options)

    async def create_unix_connection(loop: Any, protocol_factory: Any, path: Any = None, **options: Any) -> Any:
        _redirect(socket.AF_UNIX, path and os.fsdecode(path), context)
        return await connect_unix(loop, protocol_factory, path, **options)

    module.Loop.create_connection, module.Loop.create_unix_connection = create_connection, create_unix_connection


PATCHES: Patches = MappingProxyType(
    {
        "socket": lambda module, context: _patch_class(module.socket, context),
        "gevent._socket3": lambda module, context: _patch_class(module.socket, context),
        "uvloop": _patch_uvloop,
    }
)
