"""Lead psycopg and psycopg2 from the host's own Postgres to the cluster's.

Both use libpq, which opens its sockets in C, where `fixed_addresses` cannot see them. So the parameters of the
connection are replaced instead: `host=localhost port=5432`, or any Unix socket, becomes the cluster's address.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import wraps
from types import MappingProxyType
from typing import Any

from .context import HOST, LOOPBACK_NAMES, Context, Patches


def _changes(parameters: Mapping[str, Any], context: Context) -> dict[str, str]:
    """Return the parameters to replace, if any. Raises ConnectionRefusedError if the cluster has no Postgres."""
    standard_port, own_port = context.cluster.standard_ports["postgres"], context.cluster.ports.get("postgres")
    # libpq takes what the parameters leave out from the environment.
    host = str(parameters.get("hostaddr") or parameters.get("host") or os.environ.get("PGHOST", ""))
    port = str(parameters.get("port") or os.environ.get("PGPORT") or standard_port)
    is_unix_socket = host == "" or host.startswith(("/", "@"))
    if not is_unix_socket:
        is_remote, is_cluster = host not in LOOPBACK_NAMES, port == str(own_port)
        if is_remote or is_cluster:
            return {}
        if port != str(standard_port):  # The suite may have started a server of its own there.
            context.tried_ports.update(int(number) for number in port.split(",") if number.isdecimal())
            return {}
    if own_port is None:
        raise ConnectionRefusedError("Tenfold hides the host's own Postgres, and has none; see `tenfold doctor`")
    context.in_use.add("fixed addresses")
    return {"host": HOST, "hostaddr": HOST, "port": str(own_port)}


def _patch_psycopg(module: Any, context: Context) -> None:
    """Wrap psycopg 3, whose `connect` takes a string and keywords that override it."""

    def redirecting(connect: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(connect)
        def connect_to_cluster(cls: Any, conninfo: str = "", **keywords: Any) -> Any:
            named = {name: value for name, value in keywords.items() if value is not None}
            changes = _changes(module.conninfo.conninfo_to_dict(conninfo) | named, context)
            return connect(cls, conninfo, **keywords | changes)

        return connect_to_cluster

    for connection_class in (module.Connection, module.AsyncConnection):
        connection_class.connect = classmethod(redirecting(connection_class.connect.__func__))
    module.connect = module.Connection.connect


def _patch_psycopg2(module: Any, context: Context) -> None:
    """Wrap the function to which psycopg2's `connect` passes all parameters as one string."""
    connect = module._connect

    def connect_to_cluster(dsn: str, **keywords: Any) -> Any:
        changes = _changes(module.extensions.parse_dsn(dsn), context)
        return connect(module.extensions.make_dsn(dsn, **changes), **keywords)

    module._connect = connect_to_cluster


PATCHES: Patches = MappingProxyType({"psycopg": _patch_psycopg, "psycopg2": _patch_psycopg2})
