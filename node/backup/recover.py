"""Rebuilds a cluster that has permanently lost the majority of a shard's replicas.

The newest surviving copy of each shard goes into a temporary backup, which is restored as a new cluster in the same
directory. The old nodes' folders are moved aside unchanged.

A `Layout` gives the paths within a cluster's directory. The new cluster is built in a temporary *staging* directory
first. *Chunk files* hold the data of large objects, outside the shards, and *master keys* encrypt the objects' keys.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.local.layout import BEFORE_RECOVERY, MASTER_KEYS, Layout, make_directory
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.lock import directory_lock
from tenfold.cluster.local.master_keys import MasterKeys
from tenfold.cluster.ports import StateDamaged
from tenfold.cluster.topology import Topology
from tenfold.node.backup import postgres
from tenfold.node.backup.chunk_files import copy_chunk_files, list_chunk_files
from tenfold.node.backup.create import describe_cluster
from tenfold.node.backup.file_format import (
    BackupWriter,
    Manifest,
    ReportProgress,
    ShardHeading,
    read_backup,
    write_backup,
)
from tenfold.node.backup.lost_objects import LostObject
from tenfold.node.backup.restore import ClusterBuilder, NewSize, move_cluster, plan_cluster, staging_area
from tenfold.node.backup.survivors import (
    ShardSurvey,
    SurvivingReplica,
    open_stopped_node,
    replicas_of_running_node,
    survey_shards,
)
from tenfold.node.engines.blob.chunk_service import ChunkService
from tenfold.node.storage.chunks import CHUNKS_DIRECTORY, ChunkFiles
from tenfold.node.storage.folder import RealFolder
from tenfold.node.storage.threads import Threads


@dataclass(frozen=True, slots=True)
class Survey:
    """What is left of a cluster. `shards` starts with the metadata shard, whose content a recovery does not need."""

    shards: list[ShardSurvey]
    postgres_nodes: list[str]
    """The nodes that have a Postgres data directory."""
    lost_objects: list[LostObject] | None = None
    """The objects of surviving shards whose data is gone, or None if that was not checked."""

    @property
    def data_shards(self) -> list[ShardSurvey]:
        """All shards except the metadata shard."""
        return self.shards[1:]

    @property
    def needs_recovery(self) -> bool:
        """Whether any shard, including the metadata shard, has lost its majority."""
        return not all(shard.has_majority for shard in self.shards)

    def require_recoverable(self) -> None:
        """Raise ConditionFailed if a recovery is unnecessary or would yield nothing."""
        if not self.needs_recovery:
            raise TenfoldError(
                Code.CONDITION_FAILED,
                "no recovery is needed: every shard has a majority of intact replicas; start the nodes that are down "
                "with `tenfold up`. If a node can never start again, move its folder away and repeat this command",
            )
        if not any(shard.replicas for shard in self.data_shards):
            raise TenfoldError(
                Code.CONDITION_FAILED, "no node has any data left; use `tenfold restore` if you have a backup"
            )


async def survey_cluster(cluster: LocalCluster) -> Survey:
    """Find out what each node holds, without stopping any. Raises Unavailable if a running node does not respond."""
    layout = cluster.layout
    settings = layout.read_verified()
    replicas: list[SurvivingReplica] = []
    for status in await cluster.status():
        if status.reply is not None:
            replicas += replicas_of_running_node(status.reply)
        elif status.condition is Condition.DOWN:
            replicas += _replicas_in_folder(layout, bytes.fromhex(settings.cluster_id), status.node)
        else:
            raise TenfoldError(
                Code.UNAVAILABLE,
                f"{status.node} is {status.condition} and does not respond; resume it, "
                f"or end it with `tenfold kill {status.node}`",
            )
    postgres_nodes = [node for node in settings.names if postgres.has_data(layout.node_directory(node))]
    return Survey(survey_shards(settings.shards, replicas), postgres_nodes)


def _replicas_in_folder(layout: Layout, cluster_id: bytes, node: str) -> list[SurvivingReplica]:
    """Return the replicas of a stopped node. A node that has never run, or whose stored state is damaged, has none."""
    if not layout.has_served(node):
        return []
    try:
        with open_stopped_node(layout.node_directory(node), cluster_id, node) as stopped:
            return stopped.replicas()
    except StateDamaged:
        return []


async def recover_cluster(cluster: LocalCluster, report: ReportProgress) -> tuple[Survey, Path]:
    """Stop the nodes and replace the cluster with a new one that has the surviving data, without starting it.

    Returns what was found on the stopped nodes, and where their folders are now. The new nodes take over the old ones'
    ports. After an error in building the new cluster, the old one is unchanged, but stopped.
    """
    layout = cluster.layout
    async with directory_lock(layout.lock_path):
        topology = Topology.of(await cluster.shard_map())  # A running node knows the current zone of the leaders.
        await cluster.launcher.stop(cluster.nodes)
        survey = await survey_cluster(cluster)
        survey.require_recoverable()
        async with staging_area(layout) as staging:
            backup_path = staging.root / "survivors.backup"
            await back_up_survivors(layout, describe_cluster(layout), cluster.nodes, survey, backup_path, report)
            with read_backup(backup_path) as reader:
                successor = plan_cluster(replace(reader.manifest, topology=topology), NewSize())  # the same size
                for entry, predecessor in zip(successor.nodes, cluster.settings.nodes, strict=True):
                    entry.port = predecessor.port
                builder = ClusterBuilder(reader, successor, report)
                builder.verify()
                await builder.build(staging)
            previous_directory = replace_cluster(layout, staging)
    return survey, previous_directory


def replace_cluster(layout: Layout, staging: Layout) -> Path:
    """Move the old cluster aside and the new one into its place, and return where the old one is.

    The master keys and the CA stay. So do the folders of earlier recoveries, which may hold the only copy of data.
    Both clusters must be stopped. The folders are moved one at a time, so the replacement is not atomic.
    """
    previous = Layout(create_previous_directory(layout.root))
    master_keys = MasterKeys(layout.root / MASTER_KEYS)
    master_keys.adopt(master_keys.read_strays())  # Only the old nodes' links lead to them.
    move_cluster(layout, previous, with_keys=False)
    move_cluster(staging, layout, with_keys=False)
    return previous.root


def create_previous_directory(root: Path) -> Path:
    """Create the next numbered folder in `before-recovery`."""
    candidates = (root / BEFORE_RECOVERY / str(number) for number in itertools.count(1))
    directory = next(path for path in candidates if not path.exists())
    make_directory(directory, 0o700)
    return directory


async def back_up_survivors(
    layout: Layout, manifest: Manifest, nodes: Sequence[str], survey: Survey, path: Path, report: ReportProgress
) -> None:
    """Write a backup from the folders of stopped nodes.

    A shard of which nothing is left is empty in it. An object that lacks a readable chunk file fails when it is read.
    """
    cluster_id = bytes.fromhex(manifest.cluster_id)
    with write_backup(path, manifest) as writer:
        for position, node in enumerate(nodes):
            report(position, len(nodes), f"reading {node}")
            _copy_newest_shards(layout, cluster_id, node, survey, writer)
        lost_shards = [surveyed.shard for surveyed in survey.data_shards if surveyed.newest is None]
        for shard in lost_shards:
            with writer.section(ShardHeading(shard, applied_index=0, applied_term=0, time_ms=0)):
                pass  # A section without data restores an empty shard.
        await copy_chunk_files(await list_chunk_files(open_chunk_files(layout, nodes)), writer, on_copied=lambda: None)
        for node in survey.postgres_nodes:
            postgres.copy_from_folder(layout.node_directory(node), writer)


def _copy_newest_shards(layout: Layout, cluster_id: bytes, node: str, survey: Survey, writer: BackupWriter) -> None:
    """Copy the data shards whose newest surviving copy is on `node`. If it has none, its folder is not opened."""
    shards = [surveyed.shard for surveyed in survey.data_shards if surveyed.newest and surveyed.newest.node == node]
    if not shards:
        return
    with open_stopped_node(layout.node_directory(node), cluster_id, node) as stopped:
        for shard in shards:
            stopped.copy_shard(shard, writer)


def open_chunk_files(layout: Layout, nodes: Sequence[str]) -> list[ChunkService]:
    """Return the chunk files in each node's folder."""
    threads = Threads(1, "chunks")
    folders = [RealFolder(layout.node_directory(node) / CHUNKS_DIRECTORY) for node in nodes]
    return [ChunkService(ChunkFiles(folder), layout.root / MASTER_KEYS, threads.run) for folder in folders]
