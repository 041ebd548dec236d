"""Following the Postgres primary during a run."""

import asyncio
from contextlib import asynccontextmanager

from tenfold.client.node_roles import Primary
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.explorer.chaos_test import primaries


class ClusterWithPostgres:
    async def has_used_protocol(self, name):
        return name == "postgres"


async def test_a_first_connection_that_times_out_is_tried_again(monkeypatch):
    """It does on a busy host, or if a node is paused when the program first uses Postgres."""
    failures = [TenfoldError(Code.UNREACHABLE, "no node could be reached")]
    has_read = asyncio.Event()

    @asynccontextmanager
    async def create_client(cluster, **options):
        if failures:
            raise failures.pop()
        yield

    async def read_primary(client):
        has_read.set()
        return Primary("n2", accepts_connections=True)

    monkeypatch.setattr(primaries, "create_client", create_client)
    monkeypatch.setattr(primaries, "read_primary", read_primary)
    async with primaries.watching_primary(ClusterWithPostgres()) as terms:
        await asyncio.wait_for(has_read.wait(), 30)
    assert [term.node for term in terms] == ["n2"]
