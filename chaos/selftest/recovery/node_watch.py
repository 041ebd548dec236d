"""Polls every node, and records when it was starved, what it led, and why it raised a term.

`checkers/node_health.py` and `checkers/stability.py` describe the events. A node's silence never excuses the node. Only
evidence from outside it does: the kernel kept it waiting for a CPU, or this process or the host's disk was late too.
"""

import asyncio
import os
import tempfile
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from tenfold.chaos.selftest.checkers.excuses import SECOND_NS
from tenfold.chaos.selftest.checkers.leaders import Interval
from tenfold.chaos.selftest.checkers.node_health import STARVED
from tenfold.chaos.selftest.checkers.stability import CAMPAIGN, LED, Cause, cause_of
from tenfold.chaos.selftest.history import CLUSTER, EventType, Recorder
from tenfold.chaos.selftest.recovery.contention import Contention, read_cpu_waits
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.node_client import TIMEOUT_S, NodeClient
from tenfold.cluster.ports import ChannelBroken, Dial
from tenfold.proto.gen import explain_pb2, meta_pb2, node_pb2

POLL_S = 0.25
DISK_POLL_S = 0.5
PROMPT_S = 0.25
"""A poll that is later than this heartbeat interval is not prompt. Raft, too, counts no more of a stall."""


class WatchedCluster(Protocol):
    """The part of `ClusterHandle` that a simulated cluster has too."""

    @property
    def dial(self) -> Dial: ...

    @property
    def node_addresses(self) -> Mapping[str, str]: ...

    @property
    def directory(self) -> Path | None: ...

    @property
    def is_local(self) -> bool: ...


class _Leadership(NamedTuple):
    incarnation: int
    term: int
    since_ns: int


class NodeWatch:
    """Watches a cluster whose shard map is `shard_map` at first."""

    def __init__(self, cluster: WatchedCluster, recorder: Recorder, shard_map: meta_pb2.ShardMap) -> None:
        self._cluster = cluster
        self._recorder = recorder
        self._map = shard_map
        self._client = NodeClient(cluster.dial)
        self._addresses = dict(cluster.node_addresses)
        self._leaderships: dict[tuple[str, int], _Leadership] = {}  # by node and shard
        self._inspected: dict[tuple[str, int], tuple[int, str]] = {}  # by node and shard: the term and the role
        self._recorded_campaigns: set[tuple[str, int, int]] = set()  # each with its node, shard and term
        self._contention: dict[str, Contention] = defaultdict(Contention)

    def voters_of(self, shard: int) -> list[list[str]]:
        """Return a shard's voters, or those before and after a move that is in progress."""
        replicas = self._map.shards[shard].replicas
        before = sorted(replica.node for replica in replicas if replica.stage != meta_pb2.Replica.LEARNER)
        after = sorted(replica.node for replica in replicas if replica.stage != meta_pb2.Replica.LEAVING)
        return [before] if before == after else [before, after]

    async def run(self) -> None:
        """Watch until cancelled."""
        try:
            await run_together(
                [self._watch_members(), self._watch_disk(), self._repeat(None, self._sample_cpu_waits, POLL_S)]
            )
        finally:
            for node, shard in list(self._leaderships):
                self._end_leadership(node, shard, "ok")
            await self._client.close()

    async def _watch_members(self) -> None:
        """Poll each member of the shard map, including those that join later."""
        polls: dict[str, asyncio.Task[None]] = {}
        try:
            while True:
                for node in (member.node for member in self._map.members if member.node not in polls):
                    polls[node] = asyncio.create_task(self._repeat(node, partial(self._poll, node), POLL_S))
                await asyncio.sleep(POLL_S)
                for poll in filter(asyncio.Task.done, polls.values()):
                    poll.result()  # It ends only with an error.
        finally:
            await cancel_and_wait(list(polls.values()))

    async def _watch_disk(self) -> None:
        """Time syncs beside the nodes' files. The host's disk can stall all nodes while they still respond."""
        if (directory := self._cluster.directory) is not None and self._cluster.is_local:
            await self._repeat(None, partial(asyncio.to_thread, _sync_file, directory), DISK_POLL_S)

    async def _sample_cpu_waits(self) -> bool:
        """Ask the kernel about the nodes of this host. This never waits, so it is late only if this process is."""
        if isinstance(self._cluster, LocalCluster):
            for node in self._addresses:
                run = self._cluster.layout.read_run(node)
                self._contention[node].add_sample(self._recorder.now_ns(), read_cpu_waits(run.pid) if run else {})
        return True

    async def _repeat(self, node: str | None, poll: Callable[[], Awaitable[bool]], every_s: float) -> None:
        """Call `poll` again and again, and record what the host explains of a long gap between two successes."""
        prompt_ns = (every_s + PROMPT_S) * SECOND_NS
        succeeded_ns = self._recorder.now_ns()

        def record_if_late() -> None:
            gap = Interval(succeeded_ns, self._recorder.now_ns())
            if gap.end_ns - gap.start_ns > prompt_ns:
                for start_ns, end_ns in [gap] if node is None else self._contention[node].during(gap):
                    self._recorder.record(CLUSTER, "info", STARVED, node=node, occurred_ns=start_ns, until_ns=end_ns)

        try:
            while True:
                if await poll():
                    record_if_late()
                    succeeded_ns = self._recorder.now_ns()
                await asyncio.sleep(every_s)
        finally:
            record_if_late()

    async def _poll(self, node: str) -> bool:
        """Ask a node for its status, follow what has changed, and return whether it has answered."""
        address = self._addresses.get(node)
        reply = await self._client.status(address) if address else None
        if address is None or reply is None or reply.node != node:
            self._addresses = dict(self._cluster.node_addresses)  # A node may come back at another port.
            return False
        self._follow_leaderships(reply)
        if reply.epoch > self._map.epoch and (shard_map := await self._client.shard_map(address)):
            self._map = max(self._map, shard_map, key=lambda candidate: candidate.epoch)
        changed = [replica for replica in reply.replicas if self._has_changed(node, replica)]
        await asyncio.gather(*(self._follow_campaigns(node, address, replica) for replica in changed))
        return True

    def _follow_leaderships(self, reply: node_pb2.StatusReply) -> None:
        for replica in reply.replicas:
            key = (reply.node, replica.shard)
            is_leader = replica.role == "leader"
            known = self._leaderships.get(key)
            if known is not None and not (is_leader and replica.term == known.term):
                is_deposed = reply.incarnation == known.incarnation and replica.term > known.term
                self._end_leadership(*key, "fail" if is_deposed else "ok")
            if is_leader and key not in self._leaderships:
                self._leaderships[key] = _Leadership(reply.incarnation, replica.term, self._recorder.now_ns())

    def _end_leadership(self, node: str, shard: int, outcome: EventType) -> None:
        _, term, since_ns = self._leaderships.pop((node, shard))
        voters = self.voters_of(shard)
        self._recorder.record(
            CLUSTER, outcome, LED, node=node, shard=shard, term=term, occurred_ns=since_ns, voters=voters
        )

    def _has_changed(self, node: str, replica: node_pb2.ReplicaStatus) -> bool:
        """Return whether a replica may have campaigned. What it did before its first poll is of no interest."""
        state = (replica.term, replica.role)
        return self._inspected.setdefault((node, replica.shard), state) != state

    async def _follow_campaigns(self, node: str, address: str, replica: node_pb2.ReplicaStatus) -> None:
        """Record a replica's new campaigns. A transfer waits until it is decided, since only its outcome excuses it."""
        request = explain_pb2.InspectRequest(shard=replica.shard, with_elections=True)
        try:
            report = await self._client.call(address, "Inspect", request, TIMEOUT_S, service="Explain")
        except ChannelBroken, TimeoutError, TenfoldError:
            return
        self._inspected[node, replica.shard] = (replica.term, replica.role)
        for campaign in report.elections.campaigns:
            is_open = campaign.term == report.term and report.role == "candidate"
            if campaign.has_started and not (is_open and cause_of(campaign) is Cause.TRANSFER):
                self._record_campaign(node, replica.shard, campaign, report.elections.now_s)

    def _record_campaign(self, node: str, shard: int, campaign: explain_pb2.Campaign, now_s: float) -> None:
        if (node, shard, campaign.term) in self._recorded_campaigns:
            return
        self._recorded_campaigns.add((node, shard, campaign.term))

        def on_history_clock(time_s: float) -> int:
            return max(0, self._recorder.now_ns() - round((now_s - time_s) * SECOND_NS))

        self._recorder.record(
            CLUSTER,
            "ok" if campaign.won_s else "fail",
            CAMPAIGN,
            node=node,
            shard=shard,
            term=campaign.term,
            value=cause_of(campaign).value,
            occurred_ns=on_history_clock(campaign.began_s),
            until_ns=on_history_clock(campaign.won_s) if campaign.won_s else None,
        )


def _sync_file(directory: Path) -> bool:
    """Write and sync a byte in the directory's file system, and return whether that worked."""
    with suppress(OSError), tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        file.write(b"\0")
        os.fsync(file.fileno())
        return True
    return False
