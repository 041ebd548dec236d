"""Lead Python clients of a fixed address, such as localhost:6379, to the cluster instead of the host's own server.

Every pure Python client ends up in `socket.connect`, so that is where the address is replaced: ("localhost", 6379)
becomes ("127.0.0.1", 21734) if the cluster serves Redis there. gevent and uvloop connect by their own means, and get
the same treatment. In an isolated suite the cluster has the standard ports itself, and nothing needs replacing.
"""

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
    """Return the address to connect to, which is `address` itself unless that is a standard port of this host.

    Raises ConnectionRefusedError if the cluster has nothing to offer in its place.
    """
    cluster = context.cluster
    is_postgres_socket = family == socket.AF_UNIX and isinstance(address, str) and address.endswith(POSTGRES_SOCKET)
    if is_postgres_socket:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Tenfold hides the host's own Postgres; use DATABASE_URL")
    if family not in (socket.AF_INET, socket.AF_INET6) or address[0] not in LOOPBACK_NAMES:
        return address
    port = address[1]
    protocol = next((name for name, standard_port in cluster.standard_ports.items() if standard_port == port), None)
    if protocol is None:
        context.tried_ports.add(port)
        return address
    if cluster.ports.get(protocol) == port:
        return address
    if protocol not in cluster.ports or family == socket.AF_INET6:  # A client of `localhost` goes on to IPv4.
        raise ConnectionRefusedError(errno.ECONNREFUSED, f"Tenfold hides the host's own server on port {port}")
    context.in_use.add("fixed addresses")
    return HOST, cluster.ports[protocol]


def _patch_class(socket_class: Any, context: Context) -> None:
    """Wrap the methods with which a class of sockets connects."""

    def redirecting(connect: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(connect)
        def connect_to_cluster(connection: Any, address: Any) -> Any:
            return connect(connection, _redirect(connection.family, address, context))

        return connect_to_cluster

    for name in ("connect", "connect_ex"):
        setattr(socket_class, name, redirecting(getattr(socket_class, name)))


def _patch_uvloop(module: Any, context: Context) -> None:
    """Wrap the methods of uvloop's event loop, which connects in C, without a Python socket."""
    connect, connect_unix = module.Loop.create_connection, module.Loop.create_unix_connection

    async def create_connection(
        loop: Any, protocol_factory: Any, host: Any = None, port: Any = None, **options: Any
    ) -> Any:
        is_standard_port = str(port) in map(str, context.cluster.standard_ports.values())
        if is_standard_port:
            # Any name may stand for loopback. uvloop creates its socket later, so IPv6 can be replaced by IPv4 too.
            for *_, resolved in await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM):
                address = _redirect(socket.AF_INET, resolved, context)
                if address != resolved:
                    host, port = address
                    break
        elif host in LOOPBACK_NAMES and str(port).isdecimal():
            context.tried_ports.add(int(port))
        return await connect(loop, protocol_factory, host, port, **options)

    async def create_unix_connection(loop: Any, protocol_factory: Any, path: Any = None, **options: Any) -> Any:
        _redirect(socket.AF_UNIX, path and os.fsdecode(path), context)  # It only refuses.
        return await connect_unix(loop, protocol_factory, path, **options)

    module.Loop.create_connection, module.Loop.create_unix_connection = create_connection, create_unix_connection


PATCHES: Patches = MappingProxyType(
    {
        "socket": lambda module, context: _patch_class(module.socket, context),
        "gevent._socket3": lambda module, context: _patch_class(module.socket, context),
        "uvloop": _patch_uvloop,
    }
)
