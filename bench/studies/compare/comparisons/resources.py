"""Resource use: the CPU of an idle cluster, and the memory of a node with a million keys."""

import asyncio
import time
from collections.abc import Mapping
from contextlib import AsyncExitStack

from tenfold.bench.harness.cluster import BenchCluster, RandomData
from tenfold.bench.harness.load import Figures, ProcessUsage, log_figures
from tenfold.bench.harness.peers.idle_process import IdleProcess
from tenfold.bench.harness.targets import Target
from tenfold.bench.studies.compare.guards import Comparison, lower_is_better
from tenfold.client.cli.output import note

MIB = 1024 * 1024
SETTLE_S = 5.0
"""The pause before a measurement, in which background work finishes."""
IDLE_NODES = 5
IDLE_WINDOW_S_MIN = 2.0
"""A shorter window could fall between two heartbeats of an idle shard."""
TRANSPORTS = ("grpc", "socket")
MEMORY_KEYS = 1_000_000
RSS_MIB_MAX = 500.0
"""Memory use does not depend on the machine's speed, so this limit needs neither a baseline nor rounds."""


async def compare_idle_cpu(rounds: int, seconds: float) -> list[Comparison]:
    """Compare the CPU use of five nodes without requests, for each transport, with that of one idle process.

    They hardly compete for the cores, so all are measured in the same windows.
    """
    results: list[Figures] = []
    async with AsyncExitStack() as stack:
        usages = {"idle_process": ProcessUsage((await stack.enter_async_context(IdleProcess())).pids)}
        for transport in TRANSPORTS:
            cluster = await stack.enter_async_context(BenchCluster(nodes=IDLE_NODES, replicas=3, transport=transport))
            usages[transport] = cluster.usage()
        await asyncio.sleep(SETTLE_S)
        for number in range(1, rounds + 1):
            results.append(await _measure_cpu_percentages(usages, max(seconds, IDLE_WINDOW_S_MIN)))
            log_figures(f"round {number}, % of one core", results[-1], ".2f")
    comparisons = []
    for transport in TRANSPORTS:
        name = "five idle nodes, twelve shards"
        label = "Idle cluster: CPU use of five nodes together"
        ratio_label = (
            "Idle cluster: CPU use of five nodes ÷ that of one Python process that wakes up 100 times a second"
        )
        if transport != "grpc":
            name += f", with --transport {transport}"
            label += f", with `--transport {transport}`"
            ratio_label = f"Idle cluster: the same ratio with `--transport {transport}`"
        comparison = lower_is_better(
            f"{name}, against an idle process", transport, "idle_process", results, label=ratio_label
        )
        comparisons.append(comparison.with_absolute(name, "% of one core", transport, label=label))
    return comparisons


async def _measure_cpu_percentages(usages: Mapping[str, ProcessUsage], seconds: float) -> Figures:
    """Wait for `seconds`, and return the percentage of one core that each group of processes used meanwhile."""
    before_s = {name: usage.cpu_seconds() for name, usage in usages.items()}
    started_at = time.perf_counter()
    await asyncio.sleep(seconds)
    elapsed_s = time.perf_counter() - started_at
    return {name: 100 * (usage.cpu_seconds() - before_s[name]) / elapsed_s for name, usage in usages.items()}


async def measure_memory() -> Target:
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
    return Target(
        name,
        "MiB resident",
        RSS_MIB_MAX,
        at_least=False,
        figure=max(sizes_mib),
        rounds=[figures],
        label="Keys: memory of the largest of three nodes that each hold a million keys",
    )
