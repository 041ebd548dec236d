"""Start a cluster's Postgres ahead of a program. It starts on its first connection, which may outlast a timeout."""

from __future__ import annotations

from contextlib import suppress

from tenfold.cluster.handle import ClusterHandle

START_S_MAX = 60
"""Creating the databases and copying them to the standbys takes a few seconds, and much longer on a busy host."""


async def start_postgres(cluster: ClusterHandle) -> None:
    """Wait until Postgres accepts connections. If it cannot, the program's own first connection shows the error."""
    url = cluster.env().get("DATABASE_URL")
    if url is None:
        return
    import psycopg  # It takes long to import.

    with suppress(psycopg.Error):
        await (await psycopg.AsyncConnection.connect(url, connect_timeout=START_S_MAX)).close()
