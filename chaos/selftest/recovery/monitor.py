"""Records in the history what `checkers/cluster.py` needs: how the cluster served, recovered and agreed."""

import asyncio
import time
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Any

from tenfold.chaos.base.convergence import NodeCrashed, NotConverged, RecoveryError, ShardsLost, wait_until_converged
from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.selftest.checkers.cluster import CONVERGED, LOST_FOR_GOOD, QUARANTINED
from tenfold.chaos.selftest.checkers.result import Progress
from tenfold.chaos.selftest.history import CLUSTER, Recorder
from tenfold.chaos.selftest.recovery.canary import Canary
from tenfold.chaos.selftest.recovery.comparison import ReplicaComparer
from tenfold.chaos.selftest.recovery.contention import record_contention
from tenfold.chaos.selftest.recovery.node_logs import NodeLogs
from tenfold.chaos.selftest.recovery.node_watch import NodeWatch
from tenfold.chaos.selftest.waiting import wait_with_progress
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.client.client import Client
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.telemetry import events

RECORDED_EVENTS = {
    events.SNAPSHOT_INSTALLED: Situation.SNAPSHOT_INSTALLED,
    events.STATE_RESTORED: Situation.RESTART_FROM_STATE,
    events.TORN_TAIL_DISCARDED: Situation.TORN_TAIL,
    events.REPLICA_QUARANTINED: QUARANTINED,
}
"""The names in the history of the events that nodes report."""
LAST_CHANCE_S = 10.0
"""After a step has timed out, the cluster has this long to show that it was not the reason."""


@asynccontextmanager
async def _in_background(work: Coroutine[Any, Any, None], name: str) -> AsyncIterator[None]:
    task = asyncio.create_task(work, name=name)
    try:
        yield
    finally:
        if task.done():
            task.result()  # It ends only with an error.
        await cancel_and_wait([task])


class RecoveryMonitor:
    """Observes a cluster during an experiment. `timeline` supplies the events of the nodes."""

    def __init__(self, cluster: ClusterHandle, recorder: Recorder, timeline: ClusterTimeline, logs: NodeLogs) -> None:
        self.crashed_nodes = logs.crashed_nodes
        self._logs = logs
        self._cluster = cluster
        self._recorder = recorder
        self._comparer = ReplicaComparer(cluster, recorder)
        self._watch: NodeWatch | None = None
        timeline.on_event = self._record_event

    @asynccontextmanager
    async def observing(self, progress: Progress, *, compares_under_load: bool) -> AsyncIterator[None]:
        """Observe a block that injects faults and heals the cluster, or else raises RecoveryError."""
        try:
            comparing = self._comparer.compare_recovered
            local = self._cluster if isinstance(self._cluster, LocalCluster) else None
            async with (
                _in_background(record_contention(local, self._recorder), "CPU waits") if local else nullcontext(),
                _in_background(self._logs.watch(), "watch the logs"),
                _in_background(comparing(), "compare replicas") if compares_under_load else nullcontext(),
            ):
                yield
        except RecoveryError:
            await self._record_if_unhealthy()
            raise
        else:
            self._recorder.record(CLUSTER, "ok", CONVERGED)
            await wait_with_progress("the comparison of replicas", self._comparer.compare_all(), None, progress)

    @asynccontextmanager
    async def observing_service(self, client: Client, nemesis: Nemesis) -> AsyncIterator[None]:
        """Observe whether shards answer and keep their leaders during a block. The canary uses `client`."""
        shard_map = await self._cluster.shard_map()
        watch = self._watch = NodeWatch(self._cluster, self._recorder, shard_map)
        canary = Canary(client, len(shard_map.shards) - 1)
        asking = canary.record(self._recorder, watch.voters_of, lambda shard: shard in nemesis.resting_shards)
        async with _in_background(run_together([watch.run(), asking]), "observe the service"):
            yield

    def voters_of(self, shard: int) -> list[list[str]]:
        """Return a shard's sets of voters, or none before `observing_service` has begun."""
        return self._watch.voters_of(shard) if self._watch else []

    def record_hit(self, situation: Situation, node: str, note: str) -> None:
        """Record that an aimed fault has found a node in a situation."""
        self._recorder.record(CLUSTER, "info", situation, node=node, note=note)

    def _record_event(self, event: events.Event) -> None:
        shard = int(event.fields["shard"]) if "shard" in event.fields else None
        if event.name == events.NODE_RESTARTED:
            self._comparer.note_restart(event.node)
        elif event.name == events.SNAPSHOT_INSTALLED and shard is not None:
            self._comparer.note_recovery(event.node, [shard])
        if name := RECORDED_EVENTS.get(event.name):
            occurred_ns = self._recorder.now_ns() - round(max(0.0, time.time() - event.time_s) * 1e9)
            self._recorder.record(
                CLUSTER, "info", name, node=event.node, shard=shard, note=event.text, occurred_ns=occurred_ns
            )

    async def _record_if_unhealthy(self) -> None:
        try:
            await wait_until_converged(self._cluster, LAST_CHANCE_S, self.crashed_nodes)
        except NodeCrashed:
            pass  # The crash is recorded already.
        except ShardsLost as error:
            self._recorder.record(CLUSTER, "fail", LOST_FOR_GOOD, note=str(error))
        except NotConverged as error:
            record = partial(self._recorder.record, CLUSTER, "fail", CONVERGED)
            for shard, stuck in error.stuck_shards.items():
                record(shard=shard, needed_nodes=stuck.needed_nodes, note=stuck.problem)
            if not error.stuck_shards:
                record(note=error.problem)
