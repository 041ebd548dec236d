"""Makes the disk of a real node hang."""

import asyncio
from contextlib import asynccontextmanager

from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule

WITHIN_S = 30
"""Far longer than a failover on a busy host, and far shorter than the hang."""
HANG_S = 120


@asynccontextmanager
async def hanging_disk(cluster, node, *, blocks_loop=False):
    await cluster.faults.add(Rule(Kind.SLOW_DISK, (node,), amount_s=HANG_S, blocking_s=HANG_S if blocks_loop else 0))
    try:
        async with asyncio.timeout(WITHIN_S):
            yield
    finally:
        await cluster.kill(node)  # A graceful stop would wait for the disk.
