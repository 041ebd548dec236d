"""Measures what a write costs in a calm cluster, before the workloads of a comparison start.

The clients take turns to put distinct keys, one at a time, so that no two writes share a message or a sync. The nodes'
own counters give the work of all of them, including the heartbeats of that time. The event belongs to `CLUSTER`:

write-cost  `result` has the median latency `write_ms`, the same from each zone, and each figure of `COUNTERS`
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from statistics import median

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.selftest.history import CLUSTER, Recorder
from tenfold.chaos.selftest.recovery.node_watch import WatchedCluster
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot
from tenfold.chaos.selftest.workloads.generic.register import keys_in_shard
from tenfold.cluster.grouping import group_by_key
from tenfold.cluster.local.node_client import NodeClient

WRITE_COST = "write-cost"
WRITE_FROM_ZONE = "write_from_{}_ms"
WRITES = 36
VALUE = "v" * 100
COUNTERS = {
    "messages_per_write": "peer_messages_sent",
    "syncs_per_write": "synced_rounds",
    "bytes_per_write": "peer_message_bytes_sent",
}
"""The counter in a node's status behind each figure."""
SETTLE_S = 0.15
"""The followers outside a write's majority get this long to finish it."""
STATUS_TIMEOUT_S = 30.0


async def record_write_cost(
    recorder: Recorder, slots: Sequence[ClientSlot], shards: int, cluster: WatchedCluster
) -> None:
    """Raises RecoveryError if a node does not answer, and TenfoldError if a write fails."""

    async def put(slot: ClientSlot, key: str) -> float:
        sent_ns = recorder.now_ns()
        await slot.start(slot.client.kv.put(key, VALUE), WRITE_COST)
        return (recorder.now_ns() - sent_ns) / 1e6

    async def read_counters() -> Counter[str]:
        await asyncio.sleep(SETTLE_S)
        nodes, addresses = NodeClient(cluster.dial), cluster.node_addresses
        try:
            replies = await nodes.statuses(addresses, STATUS_TIMEOUT_S)
        finally:
            await nodes.close()
        if silent := sorted(addresses.keys() - replies.keys()):
            raise RecoveryError(f"{silent[0]} did not report its counters")
        return sum((Counter(dict(reply.counters)) for reply in replies.values()), Counter())

    keys = [keys_in_shard(shard, shards, WRITE_COST) for shard in range(1, shards + 1)]
    # A client's first write to a shard also finds the leader, and begins a session.
    await asyncio.gather(*(put(slot, next(of_shard)) for slot in slots for of_shard in keys))
    before = await read_counters()
    turns = [(slots[turn % len(slots)], keys[turn // len(slots) % shards]) for turn in range(WRITES)]
    writes = [(slot.zone, await put(slot, next(of_shard))) for slot, of_shard in turns]
    spent = await read_counters() - before
    latencies_ms = {WRITE_FROM_ZONE.format(zone): times for zone, times in group_by_key(writes).items() if zone}
    latencies_ms["write_ms"] = [latency_ms for _, latency_ms in writes]
    figures = {name: round(median(times), 3) for name, times in latencies_ms.items()}
    figures |= {name: round(spent[counter] / WRITES, 2) for name, counter in COUNTERS.items()}
    recorder.record(CLUSTER, "ok", WRITE_COST, result=figures)
