"""`tenfold bench failover`: how long writes stop after a leader is killed, alternating between Tenfold and etcd.

Both clusters have three nodes and run throughout. In Tenfold, the node that leads the most shards is killed. From then
on a new put goes to each of these shards every few milliseconds, and the gap ends when every shard has acknowledged
one. etcd has a single leader. Its puts go to the two surviving nodes, so that its client loses no time on the dead
one. The next kill waits until the restarted node has caught up.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Annotated

import typer

from tenfold.bench.cluster import SHARDS, BenchCluster, RandomData
from tenfold.bench.faults import injected
from tenfold.bench.peers import etcd
from tenfold.bench.peers.servers import enter_temporary_directory
from tenfold.bench.report import DEFAULT_OUT, OutOption, publish
from tenfold.bench.targets import Target, describe_missed, render_targets
from tenfold.chaos.base.statistics import quantiles
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note, render_table
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ring.ring import shard_of
from tenfold.cluster.types import META_SHARD

app = typer.Typer()

GAP_MS_MAX = 1500.0
PUT_INTERVAL_S = 0.01
RECOVERY_TIMEOUT_S = 60.0
ETCD_CATCH_UP_S = 2.0
"""Time for the restarted etcd node to catch up after it has begun to respond."""


async def measure_gap_ms(put: Callable[[], Awaitable[object]], killed_at: float) -> float:
    """Start a put every few milliseconds and return the time from `killed_at` to the first acknowledgement.

    `killed_at` is on the event loop's clock. Raises DeadlineExceeded if no put succeeds in time.
    """
    clock = asyncio.get_running_loop().time
    acknowledged_at: list[float] = []
    attempts: list[asyncio.Task[None]] = []

    async def attempt() -> None:
        """Try one put, and record the time if it is acknowledged."""
        try:
            await put()
        except Exception:  # Rejections and lost connections are expected until there is a new leader.
            return
        acknowledged_at.append(clock())

    try:
        while not acknowledged_at:
            if clock() - killed_at > RECOVERY_TIMEOUT_S:
                raise TenfoldError(Code.DEADLINE_EXCEEDED, f"no node accepted a put within {RECOVERY_TIMEOUT_S:g} s")
            attempts.append(asyncio.create_task(attempt()))
            await asyncio.sleep(PUT_INTERVAL_S)
        return (acknowledged_at[0] - killed_at) * 1000
    finally:
        for task in attempts:
            task.cancel()
        await asyncio.gather(*attempts, return_exceptions=True)


async def _fail_over_tenfold(cluster: BenchCluster, data: RandomData) -> float:
    """Kill and restart the node that leads the most data shards. Return its shards' longest gap in milliseconds."""
    leaders = await cluster.local.wait_ready()
    del leaders[META_SHARD]
    shards_led = Counter(leaders.values())
    victim = max(cluster.local.nodes, key=lambda node: shards_led[node])
    shards = [shard for shard, leader in leaders.items() if leader == victim]

    async def put_in_shard(shard: int) -> None:
        """Write a key that belongs to `shard`."""
        key = data.next_key()
        while shard_of(key, SHARDS) != shard:
            key = data.next_key()
        await cluster.client.kv.put(key, data.value)

    killed_at = asyncio.get_running_loop().time()
    async with injected(cluster.local, "kill", victim):
        gaps_ms = await asyncio.gather(*(measure_gap_ms(partial(put_in_shard, shard), killed_at) for shard in shards))
    await cluster.wait_until_caught_up()
    return max(gaps_ms)


async def _fail_over_etcd(cluster: etcd.EtcdCluster, data: RandomData) -> float:
    """Kill and restart etcd's leader. Return the gap in milliseconds."""
    async with etcd.EtcdClient(cluster.addresses) as client:
        victim = await client.find_leader()
    survivors = [address for index, address in enumerate(cluster.addresses) if index != victim]
    async with etcd.EtcdClient(survivors) as client:
        if not await client.is_ready():  # This also opens the connections, so that the gap does not include that.
            raise RuntimeError("etcd is not healthy before the kill of its leader")
        killed_at = asyncio.get_running_loop().time()
        await cluster.kill(victim)
        gap_ms = await measure_gap_ms(data.put_operation(client.put), killed_at)
    await cluster.restart(victim)
    async with etcd.EtcdClient(cluster.addresses) as client:
        await cluster.wait_ready(client.is_ready)
    await asyncio.sleep(ETCD_CATCH_UP_S)
    return gap_ms


async def measure_failovers(kills: int) -> dict[str, list[float]]:
    """Kill `kills` leaders of each system in turn, and return the gaps in milliseconds, by system.

    etcd is left out if it is not installed. Raises TenfoldError or RuntimeError if a cluster does not recover.
    """
    data = RandomData(seed=8)
    gaps_ms: dict[str, list[float]] = {"tenfold": []}
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(BenchCluster(nodes=3, replicas=3))
        etcd_cluster = None
        if not etcd.describe_missing():
            etcd_cluster = await stack.enter_async_context(etcd.EtcdCluster(enter_temporary_directory(stack)))
            gaps_ms["etcd"] = []
        for number in range(1, kills + 1):
            gaps_ms["tenfold"].append(await _fail_over_tenfold(cluster, data))
            if etcd_cluster is not None:
                gaps_ms["etcd"].append(await _fail_over_etcd(etcd_cluster, data))
            latest = ", ".join(f"{system} {gaps[-1]:,.0f} ms" for system, gaps in gaps_ms.items())
            note(f"bench: kill {number} of {kills}: {latest}")
    return gaps_ms


@command(app)
async def failover(
    output: Output,
    out: OutOption = DEFAULT_OUT,
    kills: Annotated[
        int, typer.Option("--kills", min=1, max=1000, help="Kill this many leaders in each cluster.")
    ] = 50,
) -> None:
    """Measure how long writes stop after a leader is killed, and compare with etcd.

    Each kill takes about ten seconds.
    """
    gaps_ms = await measure_failovers(kills)
    summary_ms = {system: quantiles(gaps) for system, gaps in gaps_ms.items()}
    name = f"without a leader, p99 of {kills} kills"
    target = Target(name, "ms", GAP_MS_MAX, at_least=False, figure=summary_ms["tenfold"]["p99"])
    document = {"kills": kills, "gaps_ms": gaps_ms, "summary_ms": summary_ms, "findings": [target.to_document()]}
    rows = [[system, *summary.values()] for system, summary in summary_ms.items()]
    table = render_table(("who", "p50 ms", "p99 ms", "max ms"), rows)
    sections = (table, etcd.describe_missing(), render_targets([target]))
    text = "\n\n".join(section for section in sections if section)
    publish(output, out, "failover", document, text, describe_missed([target]))
