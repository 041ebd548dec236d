"""Resource use: the CPU of an idle cluster, and the memory of a node with a million keys."""

from __future__ import annotations

import asyncio

from tenfold.bench.cluster import BenchCluster, RandomData
from tenfold.bench.targets import Target
from tenfold.client.cli.output import note

MIB = 1024 * 1024
SETTLE_S = 5.0
"""The pause before a measurement, in which background work finishes."""
IDLE_NODES = 5
IDLE_PERCENT_MAX = {"grpc": 3.3, "socket": 1.85}
"""By the transport between the nodes. A heartbeat costs more over gRPC."""
MEMORY_KEYS = 1_000_000
RSS_MIB_MAX = 500.0


async def measure_idle_cpu(seconds: float) -> list[Target]:
    """Measure the total CPU use of five nodes that get no requests, in percent of one core, with each transport."""
    return [await _measure_idle_cluster(transport, seconds) for transport in IDLE_PERCENT_MAX]


async def _measure_idle_cluster(transport: str, seconds: float) -> Target:
    async with BenchCluster(nodes=IDLE_NODES, replicas=3, transport=transport) as cluster:
        await asyncio.sleep(SETTLE_S)
        usage = cluster.usage()
        cpu_before_s = usage.cpu_seconds()
        await asyncio.sleep(seconds)
        percent = (usage.cpu_seconds() - cpu_before_s) / seconds * 100
    note(f"bench: {IDLE_NODES} idle nodes use {percent:.1f}% of one core over {transport}")
    name = "five idle nodes, twelve shards" + ("" if transport == "grpc" else f", with --transport {transport}")
    return Target(name, "% of one core", IDLE_PERCENT_MAX[transport], at_least=False, figure=percent)


async def measure_memory() -> list[Target]:
    """Measure the largest resident set size among three nodes that each hold every key."""
    async with BenchCluster(nodes=3, replicas=3) as cluster:
        await cluster.fill(RandomData(seed=4), MEMORY_KEYS)
        key_count = await cluster.client.kv.count()
        if key_count != MEMORY_KEYS:
            raise RuntimeError(f"the cluster holds {key_count:,} keys, not {MEMORY_KEYS:,}")
        await asyncio.sleep(SETTLE_S)
        sizes_mib = [size / MIB for size in cluster.usage().rss_bytes()]
    note(f"bench: resident {', '.join(f'{size:.0f}' for size in sizes_mib)} MiB")
    figures = {f"node_{number}_mib": size for number, size in enumerate(sizes_mib, 1)}
    name = f"a node with {MEMORY_KEYS:,} keys"
    return [Target(name, "MiB resident", RSS_MIB_MAX, at_least=False, figure=max(sizes_mib), rounds=[figures])]
