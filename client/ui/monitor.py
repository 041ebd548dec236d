"""Samples the cluster on behalf of all open pages of the dashboard, and keeps the recent history.

A *sample* is one poll of all nodes. It yields a *snapshot* of the cluster's current state, a *point* for the charts,
and the *events*, such as elections, since the previous sample. The pages long-poll for these with `wait_for_update`.

The dashboard's *Services view* shows the data in the cluster, such as keys and queues. It reads that data separately,
whenever the *data version* in an update has changed.
"""

import asyncio
from collections import deque
from contextlib import suppress

from msgspec.structs import replace

from tenfold.client.cli.cluster.health import Evidence
from tenfold.client.cli.cluster.status_view import SHORTFALL_SHOWN_MIN, find_shortfalls, is_driver_idle
from tenfold.client.ui.connection import Connection
from tenfold.client.ui.state import (
    NodeView,
    Point,
    ProcessStatus,
    Snapshot,
    Update,
    collect_statuses,
    create_add_button,
    create_point,
    describe_fault,
    describe_nodes,
    judge_sample,
    summarize_operations,
)
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.handles import ActiveFault
from tenfold.cluster.node_address import NodeAddress
from tenfold.cluster.remote.remote_cluster import RemoteCluster
from tenfold.cluster.telemetry.events import LOCK_EXPIRED, LOCK_REVOKED, MOVE_STARTED, Event
from tenfold.cluster.telemetry.sampler import Sampler
from tenfold.cluster.telemetry.samples import Sample
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen import node_pb2

INTERVAL_S = 0.9
NODE_TIMEOUT_S = 0.7
"""Shorter than the interval, so that a paused node does not slow the page down."""
HISTORY_S = 15 * 60
EVENTS_MAX = 1000
OPERATIONS_WINDOW_S = 10
"""The rate and the latency of each operation are summarized over this many seconds."""
IDLE_REFRESH_SAMPLES = 6
"""While the cluster is idle, the data version changes once in this many samples, because a read wakes idle shards."""
DRIVER_REFRESH_SAMPLES = 5
"""The state of replica moves is read once in this many samples, because the metadata leader plans for each answer."""
ACTIVE_SAMPLES = 3
"""The cluster counts as active for this many samples after a request, whose effects may take a moment to show."""
NO_SAMPLE = Sample(time_s=0, epoch=0, nodes=(), shards=(), protocols=(), operations=(), events=())


class Monitor:
    """Polls the nodes while `run` is running. It needs no majority, and no node has to be up."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.sample = NO_SAMPLE
        """The latest sample."""
        self.moves = deque[Event](maxlen=EVENTS_MAX)
        """The events of moves, which other events must not push out."""
        self._sampler = self._create_sampler()
        self._cluster_id = ""
        self._snapshot = Snapshot()
        self._faults: list[ActiveFault] = []
        self._driver: node_pb2.DriverStatusReply | None = None
        self._shortfalls: list[str] = []
        self._shortfalls_epoch = 0  # that of the shard map in which they were found
        self._sequence = 0  # The number of samples so far. Each point and event is stored with its sample's number.
        self._data_version = 0
        self._active_until_sequence = 0
        self._points = deque[tuple[int, Point]](maxlen=round(HISTORY_S / INTERVAL_S))
        self._events = deque[tuple[int, Event]](maxlen=EVENTS_MAX)
        self._recent_samples = deque[Sample](maxlen=round(OPERATIONS_WINDOW_S / INTERVAL_S))
        self._sampled = asyncio.Condition()
        self._sample_now = asyncio.Event()  # Set to cut short the pause between two samples.

    def _create_sampler(self) -> Sampler:
        """Return a sampler that looks up the nodes' current addresses for each sample."""
        return Sampler(
            lambda: self._connection.cluster.node_addresses,
            timeout_s=NODE_TIMEOUT_S,
            dial=self._connection.cluster.dial,
        )

    async def run(self) -> None:
        """Sample until cancelled."""
        try:
            while True:
                next_sample_at = asyncio.get_running_loop().time() + INTERVAL_S
                self._sample_now.clear()
                await self._sample_and_publish()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(next_sample_at):
                        await self._sample_now.wait()
        finally:
            await self._sampler.close()

    def sample_now(self) -> None:
        """Take the next sample without delay, to show the effect of an action."""
        self._mark_active()
        self._sample_now.set()

    def _mark_active(self) -> None:
        """Make the Services view reload its data with each of the next ACTIVE_SAMPLES samples."""
        self._active_until_sequence = self._sequence + ACTIVE_SAMPLES

    async def wait_for_update(self, after: int) -> Update:
        """Wait for a sample that is newer than the sequence number `after`, and return everything since."""
        async with self._sampled:
            after = min(after, self._sequence)  # A number from the future would otherwise wait for a long time.
            await self._sampled.wait_for(lambda: self._sequence > after)
        points = [point for sequence, point in self._points if sequence > after]
        events = [event for sequence, event in self._events if sequence > after]
        return Update(self._sequence, self._data_version, self._snapshot, points, events)

    async def _sample_and_publish(self) -> None:
        """Take a sample, or record why that failed, and wake the pages that wait for an update.

        This also advances the data version if the Services view should read its data again.
        """
        try:
            await self._sample()
        except TenfoldError as error:  # The directory was purged. It may hold a cluster again later.
            self._connection.running = {}
            self.sample = NO_SAMPLE
            self._snapshot = Snapshot(problem=error.message.removeprefix("dir: "))  # The prefix names an argument.
        async with self._sampled:
            self._sequence += 1
            if self._sequence <= self._active_until_sequence or self._sequence % IDLE_REFRESH_SAMPLES == 0:
                self._data_version += 1
            self._sampled.notify_all()

    async def _sample(self) -> None:
        """Poll the nodes, replace the snapshot, and add the sample's point and events to the history.

        This also updates `Connection.running`, and refreshes a remote cluster's endpoints if the set of running nodes
        has changed.
        """
        connection = self._connection
        settings = connection.cluster.settings
        # A sampler remembers the newest shard map that it has seen, so a new cluster needs a new sampler.
        if settings.cluster_id != self._cluster_id:
            await self._sampler.close()
            self._sampler = self._create_sampler()
            self._cluster_id = settings.cluster_id
            self.moves.clear()
            self._faults, self._shortfalls, self._shortfalls_epoch = [], [], 0

        sample, evidence = await self._gather_evidence()
        nodes = describe_nodes(connection, sample.nodes, evidence)
        running = (
            node
            for node in nodes
            if node.status in (ProcessStatus.UP, ProcessStatus.UNRESPONSIVE, ProcessStatus.REFUSING)
        )
        previously_running = connection.running
        cluster_id = bytes.fromhex(settings.cluster_id)
        connection.running = {node.name: NodeAddress(node.sample.address, cluster_id, node.name) for node in running}
        if isinstance(connection.cluster, RemoteCluster) and connection.running != previously_running:
            with suppress(TenfoldError):  # The node whose endpoints the pages use may be the one that has failed.
                await connection.cluster.refresh()
        may_hide_traffic = any(not node.has_telemetry for node in sample.nodes)
        if sample.protocols or sample.events or may_hide_traffic:
            self._mark_active()
        self.sample = sample
        self.moves.extend(event for event in sample.events if event.name == MOVE_STARTED)
        connection.lock_losses.extend(event for event in sample.events if event.name in (LOCK_EXPIRED, LOCK_REVOKED))
        self._recent_samples.append(sample)
        self._snapshot = self._create_snapshot(sample, evidence, nodes)
        sequence = self._sequence + 1  # The caller publishes this sample under that number.
        self._points.append((sequence, create_point(sample, self._snapshot)))
        self._events.extend((sequence, event) for event in sample.events)

    def _create_snapshot(self, sample: Sample, evidence: Evidence, nodes: list[NodeView]) -> Snapshot:
        connection, shard_map = self._connection, self._sampler.shard_map
        health = judge_sample(sample.nodes, evidence)
        if self._shortfalls_epoch != shard_map.epoch:  # Planning a rebalance is too slow for every sample.
            self._shortfalls_epoch = shard_map.epoch
            self._shortfalls = find_shortfalls(shard_map, SHORTFALL_SHOWN_MIN)
        is_settled = self._driver is not None and self._driver.epoch == shard_map.epoch and is_driver_idle(self._driver)
        zones = (node.zone for node in sample.nodes)
        return Snapshot(
            health=health,
            shortfalls=self._shortfalls if is_settled else (),
            add_node=create_add_button(connection, zones) if evidence.is_local else None,
            is_local=evidence.is_local,
            replication_factor=shard_map.replication_factor or connection.cluster.settings.replication_factor,
            nodes=nodes,
            shards=[replace(shard, leader=health.leaders.get(shard.shard, "")) for shard in sample.shards],
            faults=[describe_fault(connection, fault) for fault in evidence.faults],
            operations=summarize_operations(self._recent_samples),
            postgres=sample.postgres,
        )

    async def _gather_evidence(self) -> tuple[Sample, Evidence]:
        """Take a sample, and return it with all that the judgement of health needs."""
        cluster = self._connection.cluster
        sample, _, _ = await asyncio.gather(self._sampler.sample(), self._refresh_driver(), self._refresh_faults())
        statuses = collect_statuses(cluster, sample.nodes, self._sampler.statuses)
        shard_map = self._sampler.shard_map if sample.shards else None
        lost = cluster.lost_shards(statuses)
        return sample, Evidence(
            statuses, shard_map, cluster.settings.shards, cluster.is_local, self._faults, self._driver, lost
        )

    async def _refresh_driver(self) -> None:
        """Read the state of replica moves after a change of the shard map, and otherwise every few samples."""
        is_outdated = self._driver is not None and self._driver.epoch != self._sampler.shard_map.epoch
        if META_SHARD not in self._snapshot.health.leaders:  # A search for the leader would delay the sample.
            self._driver = None
        elif is_outdated or self._sequence % DRIVER_REFRESH_SAMPLES == 1:
            try:
                self._driver = await self._connection.cluster.driver_status(NODE_TIMEOUT_S)
            except TenfoldError:
                self._driver = None

    async def _refresh_faults(self) -> None:
        """List the faults in force, or keep the previous ones if a node does not respond in time."""
        with suppress(TimeoutError, TenfoldError):
            async with asyncio.timeout(NODE_TIMEOUT_S):
                self._faults = await self._connection.faults.list()
