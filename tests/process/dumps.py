"""Read a dump of a cluster's data."""

import asyncio

from tenfold import Client
from tenfold.client.dump import dump
from tests.process.gates import open_gate


def read_dump(cluster):
    async def read():
        async with Client.from_directory(cluster.layout.root) as client, open_gate(cluster.addresses["n1"]) as gate:
            records = await dump(client)
            assert [
                request.summary
                for request in gate.requests
                if request.protocol == "native" and not request.is_housekeeping
            ] == []
            return records

    return asyncio.run(read())
