"""Finds the Postgres primary of a local cluster by asking each server."""

import asyncio
from contextlib import suppress

from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.sockets import SERVER_SOCKET
from tenfold.extensions.postgres.engine.superuser import query


async def find_primary(cluster):
    while True:
        for node in cluster.nodes:
            with suppress(ServerError):
                path = str(cluster.layout.node_directory(node) / "postgres" / SERVER_SOCKET)
                if await query(path, "select pg_is_in_recovery()") == [(False,)]:
                    return node
        await asyncio.sleep(0.1)
