"""The blob engine's background work: serving and maintaining chunk files, and applying lifecycle rules.

Blobs are objects in buckets, as in S3. Chunk files hold the data of objects, outside the Raft log. *Repair* fetches the
files that this node should have, a *sweep* is one pass of garbage collection, and *scrubbing* reads all files to detect
damage. *Master keys* encrypt the data keys of encrypted objects.

The chunk service is available from the node's start. Repair, garbage collection and scrubbing begin once the cluster
has chunk files. The leader of a shard applies the lifecycle rules of its buckets.
"""

import asyncio
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

from tenfold.cluster.formats.chunks import CHUNKS_DIRECTORY
from tenfold.cluster.local.layout import MASTER_KEYS
from tenfold.cluster.local.sync_journal import SyncJournal
from tenfold.node.directories import cluster_directory
from tenfold.node.engines.background import BackgroundTasks, local_sql, log_and_skip_errors, query_local_replica, repeat
from tenfold.node.engines.blob.chunk_service import ChunkService, Removal
from tenfold.node.engines.blob.deleted_buckets import next_deleted_bucket
from tenfold.node.engines.blob.references import UPLOAD_GRACE_MS, BodyReferences
from tenfold.node.engines.database.database import Execute
from tenfold.node.engines.reset.hook import Lifetime, SavedState
from tenfold.node.storage.chunks import ChunkFiles
from tenfold.node.storage.folder import RealFolder
from tenfold.node.storage.threads import Threads
from tenfold.proto.gen.blob_pb2 import BlobAnswer, BlobOp, BlobQuery
from tenfold.proto.gen.node_pb2 import BlobAudit, StatusReply

if TYPE_CHECKING:
    from tenfold.client.client import Client
    from tenfold.node.engines.host import EngineHost

# Each *_EVERY_S is the interval of a task. If the task is slow, its interval grows up to its *_EVERY_MAX_S, if any.
LIFECYCLE_EVERY_S = 60.0
LIFECYCLE_EVERY_MAX_S = 3600.0
LIFECYCLE_STEP_PAUSE_S = 0.05
"""Each step of a bucket's rules is a commit. The pause lets other operations go first."""
CLEAN_EVERY_S = 30.0
PRUNE_EVERY_S = 3600.0
REPAIR_EVERY_S = 5.0
AUDIT_EVERY_S = 5.0
SWEEP_EVERY_S = 30.0
SWEEP_EVERY_MAX_S = 300.0
SCRUB_EVERY_S = 60.0
IO_THREADS = 8


class PinnedFiles(SavedState):
    """Keeps the chunk files of a snapshot. They never change, so they need no copy."""

    def __init__(self, chunks: ChunkService) -> None:
        self._chunks = chunks
        self._names = Counter(chunks.names.keys())
        chunks.pins += self._names

    def discard(self) -> None:
        self._chunks.pins -= self._names


class BlobTasks(BackgroundTasks):
    """The blob tasks of one node. By default its files are in `chunks` below the node's working directory."""

    def __init__(self, chunks: ChunkService | None = None) -> None:
        if chunks is None:
            files = ChunkFiles(RealFolder(Path(CHUNKS_DIRECTORY), SyncJournal.find(Path())))
            master_keys_path = cluster_directory() / MASTER_KEYS
            chunks = ChunkService(files, master_keys_path, Threads(IO_THREADS, "chunks").run)
        self.chunks = chunks
        self.handlers = [("Chunk", self.chunks), ("MasterKeys", self.chunks.key_exchange)]
        self._host: EngineHost | None = None

    def configure_client(self, client: Client, node: str) -> None:
        """Let the in-process client access this node's files without the network."""
        client.blob._store.bodies.stores.local[node] = self.chunks

    async def run(self, host: EngineHost) -> None:
        """Apply lifecycle rules, maintain the chunk files, and exchange master keys with other hosts, forever."""
        self._host = host
        factor = host.node.limits.blob_periods_percent / 100
        self.chunks.node = host.node.config.node
        self.chunks.incarnation = host.node.incarnation
        self.chunks.turn = host.node.ports.slices.turn
        self.chunks.disk_faults = host.node.faults.disk
        self.chunks.is_backing_up = lambda: host.node.is_backing_up
        self.chunks.hang = lambda: host.node.health.hang
        host.node.reports.count_files = lambda: len(self.chunks.names)
        host.node.reports.counters["chunk files"] = lambda: self.chunks.counters
        work = [
            repeat(lambda: apply_lifecycle_rules(host), *_scale(LIFECYCLE_EVERY_S, LIFECYCLE_EVERY_MAX_S, factor)),
            repeat(lambda: clean_deleted_buckets(host), CLEAN_EVERY_S * factor),
            repeat(lambda: prune_obsolete_rows(host), PRUNE_EVERY_S),
            self._maintain_files(host, factor),
        ]
        if host.peer_streams is not None:  # The cluster spans hosts, each with its own master key file.
            work.append(self.chunks.key_exchange.run(host))
        await asyncio.gather(*work)

    async def drop_caches(self) -> None:
        """Remove the chunk files that a reset has made garbage, without the usual grace period for readers.

        This overrides the `ResetHook` method that is called after a reset has deleted the cluster's data. During a
        backup the files stay, and a later sweep removes them.
        """
        if self._host is not None and self.chunks.names:
            blob = (await self._host.client()).blob._store
            from tenfold.node.engines.blob.garbage import find_garbage

            for name in await find_garbage(blob, self.chunks, list(self.chunks.names), silent_shards=set()):
                await self.chunks.remove(name, Removal.GARBAGE)

    async def save(self, lifetime: Lifetime) -> SavedState:
        return PinnedFiles(self.chunks)

    async def _maintain_files(self, host: EngineHost, factor: float) -> None:
        """Wait until the cluster has chunk files, then repair, audit, sweep and scrub. `factor` scales the periods."""
        chunks = self.chunks
        node = host.node
        await chunks.in_use.wait()
        node.reports.status["chunk repair"] = lambda: StatusReply(missing_files=1)  # Unknown until the repairer runs.
        node.reports.status["blob audit"] = lambda: StatusReply(blob_audit=BlobAudit(condition=chunks.condition))
        blob = (await host.client()).blob._store
        # These modules import the client, which most nodes never need.
        from tenfold.node.engines.blob.audit import Auditor
        from tenfold.node.engines.blob.garbage import GarbageCollector
        from tenfold.node.engines.blob.repair import Repairer

        repairer = Repairer(node.config.node, blob, chunks, node.ports.clock, factor)
        node.reports.status["chunk repair"] = lambda: StatusReply(missing_files=repairer.count_backlog())
        collector = GarbageCollector(blob, chunks, node.ports.clock, factor)
        auditor = Auditor(blob, chunks, node.ports.clock, node.shards.led_replicas)
        node.reports.status["blob audit"] = auditor.report

        await asyncio.gather(
            repeat(repairer.repair, REPAIR_EVERY_S * factor, wake=self._new_loss_event()),
            repeat(auditor.audit, AUDIT_EVERY_S),
            repeat(collector.sweep, *_scale(SWEEP_EVERY_S, SWEEP_EVERY_MAX_S, factor)),
            repeat(
                lambda: chunks.scrub(node.limits.scrub_bytes_per_s), SCRUB_EVERY_S * factor, wake=self._new_loss_event()
            ),
        )

    def _new_loss_event(self) -> asyncio.Event:
        """Return an event that is set when a file is lost.

        It is set from the start, because files may have been lost while the node was not running.
        """
        event = asyncio.Event()
        self.chunks.on_lost.append(event.set)
        event.set()
        return event


def _scale(every_s: float, every_max_s: float, factor: float) -> tuple[float, float]:
    """Scale the bounds of a task's interval. A shortened one does not grow, or a short test would not see the task."""
    return every_s * factor, (every_s if factor < 1 else every_max_s) * factor


async def apply_lifecycle_rules(host: EngineHost) -> None:
    """Expire objects and uploads in the buckets of all shards that this node leads.

    A bucket whose rules fail is logged and skipped. The released field `ruled` says that a bucket has lifecycle rules.
    """
    for replica in host.node.shards.led_replicas():
        answer = BlobAnswer.FromString(query_local_replica(replica, "blob", BlobQuery(kind=BlobQuery.BUCKETS)))
        buckets_with_rules = [bucket.name for bucket in answer.buckets if bucket.ruled]
        for bucket in buckets_with_rules:
            with log_and_skip_errors("lifecycle rules not run", bucket=bucket):
                await _expire_in_bucket(host, bucket)


async def _expire_in_bucket(host: EngineHost, bucket: str) -> None:
    """Apply the lifecycle rules of one bucket to all its keys, one batch per commit."""
    after_key = ""
    has_more = True
    while has_more:
        client = await host.client()
        step = await client.blob._store.execute(BlobOp.EXPIRE, bucket, key=after_key)
        after_key = step.after
        has_more = step.has_more
        while step.upload:
            step = await client.blob._store.execute(BlobOp.EXPIRE, bucket, upload=step.upload)
        await asyncio.sleep(LIFECYCLE_STEP_PAUSE_S)


async def clean_deleted_buckets(host: EngineHost) -> None:
    """Delete the uploads and markers that deleted buckets have left in the shards that this node leads."""
    for replica in host.node.shards.led_replicas():
        with log_and_skip_errors("a deleted bucket was not cleaned", shard=replica.shard):
            while replica.leading and (sql := local_sql(replica)) and (bucket := next_deleted_bucket(sql)):
                await (await host.client()).blob._store.execute(BlobOp.CLEAN_BUCKET, bucket)
                await asyncio.sleep(LIFECYCLE_STEP_PAUSE_S)


async def prune_obsolete_rows(host: EngineHost) -> None:
    """Advance the floor of each led shard that has rows to prune, unless the sweeps of chunk files do that.

    A shard whose objects are all small has no such files.
    """
    for replica in host.node.shards.led_replicas():
        with log_and_skip_errors("obsolete rows of objects were not deleted", shard=replica.shard):
            wall_ms = host.node.ports.clock.wall_ms()
            if (sql := local_sql(replica)) and _needs_pruning(sql, wall_ms):
                blob = (await host.client()).blob  # This loads the client first, as the import thread does.
                from tenfold.node.engines.blob.garbage import advance_floor

                await advance_floor(blob._store, replica.shard, wall_ms)


def _needs_pruning(sql: Execute, wall_ms: int) -> bool:
    if not sql("SELECT 1 FROM sqlite_schema WHERE name='need'").get:
        return False
    floor_lag_s = (wall_ms - UPLOAD_GRACE_MS - BodyReferences(sql).floor_ms) / 1000
    if floor_lag_s < 2 * PRUNE_EVERY_S:  # A sweep has advanced it.
        return False
    return bool(sql("SELECT EXISTS(SELECT 1 FROM need WHERE uses=0) OR EXISTS(SELECT 1 FROM upload)").get)


TASKS_CLASS = BlobTasks
