"""Lead psycopg and psycopg2 from the host's own Postgres to the cluster's. libpq opens its sockets in C."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import wraps
from types import MappingProxyType
from typing import Any

from .context import HOST, LOOPBACK_NAMES, Context, Patches


def _changes(parameters: Mapping[str, Any], context: Context) -> dict[str, str]:
    """Return the parameters to replace. Raises ConnectionRefusedError if the cluster has no Postgres."""
    host = str(parameters.get("hostaddr") or parameters.get("host") or os.environ.get("PGHOST", ""))
    port = str(parameters.get("port") or os.environ.get("PGPORT") or context.cluster.standard_ports["postgres"])
    own_port = context.cluster.ports.get("postgres")
    is_socket = host == "" or host.startswith(("/", "@"))
    if not (is_socket or host in LOOPBACK_NAMES) or (port == str(own_port) and not is_socket):
        return {}
    if port != str(context.cluster.standard_ports["postgres"]) and not is_socket:
        context.tried_ports.update(int(number) for number in port.split(",") if number.isdecimal())
        return {}
    if own_port is None:
        raise ConnectionRefusedError("Tenfold hides the host's own Postgres, and has none; see `tenfold doctor`")
    context.in_use.add("fixed addresses")
    return {"host": HOST, "hostaddr": HOST, "port": str(own_port)}


def _patch_psycopg(module: Any, context: Context) -> None:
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
    connect = module._connect

    def connect_to_cluster(dsn: str, **keywords: Any) -> Any:
        changes = _changes(module.extensions.parse_dsn(dsn), context)
        return connect(module.extensions.make_dsn(dsn, **changes), **keywords)

    module._connect = connect_to_cluster


PATCHES: Patches = MappingProxyType({"psycopg": _patch_psycopg, "psycopg2": _patch_psycopg2})
