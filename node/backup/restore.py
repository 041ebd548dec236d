"""Builds a new cluster from a backup file. The cluster has a new id, so no node of the original can join it.

The whole file is verified first. The new cluster is then built in a staging folder, one node after the other, and moved
into place when it is complete (see installation.py).

A `Layout` gives the paths within a cluster's directory, and the backup's *manifest* has the original's settings. Apart
from the shards and Postgres, a backup has *chunk files*, which hold the data of large objects, and *master keys*, which
encrypt the objects' keys. A `NodeSeeder` writes the shards into one node's log and state.
"""

import asyncio
import os
import shutil
import time
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path
from shlex import quote
from typing import NamedTuple

from msgspec.structs import replace

from tenfold.cluster.blobs.redundancy import (
    ObjectName,
    Reference,
    best_redundancy,
    explain_too_few_nodes,
    needed_chunks,
)
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.formats.chunks import CHUNKS_DIRECTORY, fragment_count, parse_fragment_name, place_fragments
from tenfold.cluster.local.client_tls import TLS_DIRECTORY, ClientTls
from tenfold.cluster.local.cluster_file import ClusterFile, check_settings, new_cluster
from tenfold.cluster.local.durable_files import make_directory, replace_file
from tenfold.cluster.local.free_ports import free_ports
from tenfold.cluster.local.layout import MASTER_KEY_FILES, MASTER_KEYS, Layout
from tenfold.cluster.local.local_cluster import REPLICAS
from tenfold.cluster.local.lock import directory_lock
from tenfold.cluster.protocols import PROTOCOLS
from tenfold.cluster.ring.ring import shard_of
from tenfold.cluster.ring.shard_map import data_shards
from tenfold.cluster.ring.zones import failure_domain, zones_of
from tenfold.node.backup import own_files
from tenfold.node.backup.contents import Contents, verify_contents
from tenfold.node.backup.file_format import (
    BackupReader,
    ChunkHeading,
    Manifest,
    MasterKeysHeading,
    PostgresHeading,
    ReportProgress,
    ShardHeading,
    read_backup,
)
from tenfold.node.backup.installation import install_restored, staging_area, undo_restore
from tenfold.node.backup.seed import NodeSeeder, ShardSeeds
from tenfold.node.storage.chunks import ChunkFiles
from tenfold.node.storage.disk import sync_file_system
from tenfold.node.storage.folder import RealFolder
from tenfold.proto.gen import meta_pb2


class NewSize(NamedTuple):
    """The size of a restored cluster. None keeps the original's setting, as far as the nodes allow."""

    nodes: int | None = None
    replicas: int | None = None
    zones: Sequence[str] | None = None


class WeakCoding(NamedTuple):
    """Objects that survive fewer lost nodes than their erasure code promises, because fragments share a node."""

    reason: str
    survived_losses: int
    objects: list[ObjectName]


class RestoreSummary(NamedTuple):
    """A backup's manifest, and what the cluster that is restored from it lacks."""

    manifest: Manifest
    lost_objects: list[ObjectName]
    weak_codings: list[WeakCoding]


async def check_backup(path: Path, layout: Layout, size: NewSize, report: ReportProgress) -> RestoreSummary:
    """Return what `restore_backup` would, without creating anything. `layout` may contain a cluster."""
    with read_backup(path) as reader:
        return await _verify(reader, ClusterBuilder(reader, plan_cluster(reader.manifest, size), report), layout)


async def restore_backup(path: Path, layout: Layout, size: NewSize, report: ReportProgress) -> RestoreSummary:
    """Create a cluster in `layout` from the backup at `path`, which may be incomplete, without starting it.

    After an error, the partly built cluster is deleted. After a kill, the next call deletes it.
    """
    _require_no_cluster(layout)
    with read_backup(path) as reader:
        cluster = plan_cluster(reader.manifest, size)
        if not layout.pending_restore.exists():
            _require_vacant(layout, cluster)
        builder = ClusterBuilder(reader, cluster, report)
        summary = await _verify(reader, builder, layout)
        async with _create_and_lock_directory(layout):
            _require_no_cluster(layout)  # Again, now that the lock keeps other commands out.
            undo_restore(layout)
            _require_vacant(layout, cluster)
            with staging_area(layout) as staging:
                await builder.build(staging)
                install_restored(layout, staging)
        return summary


async def _verify(reader: BackupReader, builder: NodeBuilder, layout: Layout) -> RestoreSummary:
    contents = await builder.verify(_scratch_directory(layout))
    lost = set(contents.lost_objects())
    readable = (reference for reference in contents.inventory.references() if reference.name not in lost)
    return RestoreSummary(reader.manifest, sorted(lost), find_weak_codings(readable, builder.shard_map))


def _scratch_directory(layout: Layout) -> Path | None:
    """Return a writable directory on the new cluster's disk, which has room for a shard. /tmp may be in memory."""
    nearest = next(path for path in [layout.root, *layout.root.parents] if os.path.isdir(path))
    return nearest if os.access(nearest, os.W_OK) else None


def find_weak_codings(references: Iterable[Reference], shard_map: meta_pb2.ShardMap) -> list[WeakCoding]:
    """Return the coded objects that stay degraded in a new cluster, even when it has repaired all of their files."""
    weak: dict[tuple[str, int], set[ObjectName]] = {}
    nodes, zones = [member.node for member in shard_map.members], zones_of(shard_map)
    for name, files in needed_chunks(references):
        if reason := explain_too_few_nodes(files, len(nodes)):
            survived = best_redundancy(files, nodes, zones, shard_map.replication_factor).nodes
            weak.setdefault((reason, survived), set()).add(name)
    return [WeakCoding(reason, survived, sorted(objects)) for (reason, survived), objects in sorted(weak.items())]


def _require_no_cluster(layout: Layout) -> None:
    if layout.exists():
        raise TenfoldError(
            Code.ALREADY_EXISTS,
            f"{layout.root} already contains a cluster, which `tenfold up --dir {quote(str(layout.root))}` starts; "
            "restore into another directory with --dir",
        )


def _require_vacant(layout: Layout, cluster: ClusterFile) -> None:
    """Raise InvalidArgument if anything in the directory is in the way of the new cluster's files."""
    layout.check_vacant()
    occupied = [name for name in (*MASTER_KEY_FILES, TLS_DIRECTORY) if os.path.lexists(layout.root / name)]
    occupied += [node for node in cluster.names if layout.node_directory(node).is_symlink() or layout.has_content(node)]
    if occupied:
        raise invalid("dir", f"{layout.root} contains a file {occupied[0]}; move it away, or choose another directory")


@asynccontextmanager
async def _create_and_lock_directory(layout: Layout) -> AsyncIterator[None]:
    """Create the cluster's directory if it is missing, and lock it for the duration of the block.

    If the block fails, the directory is removed, unless it existed before or now contains a cluster, or part of one.
    """
    existed = layout.root.exists()
    try:
        make_directory(layout.root, 0o700)
    except OSError as error:
        raise invalid("dir", f"cannot create {layout.root}: {error.strerror}") from None
    try:
        async with directory_lock(layout.lock_path):
            yield
    except BaseException:
        if not existed and not layout.exists() and not layout.pending_restore.exists():
            shutil.rmtree(layout.root, ignore_errors=True)
        raise


def plan_cluster(manifest: Manifest, size: NewSize) -> ClusterFile:
    """Return the settings of the new cluster, with free ports. Raises InvalidArgument for an invalid `size`.

    The round trips and the leaders' zone are kept as far as the new cluster has their zones.
    """
    node_count = len(manifest.zones) if size.nodes is None else size.nodes  # `zones` has an entry per node.
    replicas = _default_replicas(manifest, node_count) if size.replicas is None else size.replicas
    zones = [zone for zone in manifest.zones if zone] if size.zones is None else size.zones
    check_settings(node_count, replicas, manifest.shards, zones)
    protocol_ports = list(manifest.protocols.ports.values()) if manifest.protocols else []
    ports = free_ports(node_count, avoid=protocol_ports)
    topology = manifest.topology
    if size.zones is not None:
        topology = replace(
            topology, round_trips=tuple(trip for trip in topology.round_trips if {trip.zone, trip.other} <= set(zones))
        )
    if topology.leaders not in zones[:node_count]:
        topology = replace(topology, leaders="")
    cluster = new_cluster(node_count, replicas, manifest.shards, zones, ports, manifest.repair_after_s, topology)
    cluster.defaults = manifest.defaults
    cluster.protocols = manifest.protocols
    cluster.transport = manifest.transport
    return cluster


def _default_replicas(manifest: Manifest, node_count: int) -> int:
    """Return the original's replication factor, raised to REPLICAS if nodes are added, but at most `node_count`."""
    replication_factor = manifest.replication_factor
    adds_nodes = node_count > len(manifest.zones)
    if adds_nodes:  # Someone who adds nodes expects failover, as from `tenfold up`.
        replication_factor = max(replication_factor, REPLICAS)
    return min(replication_factor, node_count)


class NodeBuilder:
    """Writes the data of the members of a first shard map. It reads a backup once to verify it, and once per node."""

    def __init__(self, reader: BackupReader, shard_map: meta_pb2.ShardMap, report: ReportProgress) -> None:
        self._reader = reader
        self.shard_map = shard_map
        self._nodes = [member.node for member in shard_map.members]
        self._report = report
        self._postgres_copies = 0

    async def verify(self, scratch: Path | None) -> Contents:
        """Check the file and return its contents, as `verify_contents` does."""
        contents = await verify_contents(self._reader, scratch, self._progress_of_pass(0, "verifying the file"))
        self._postgres_copies = contents.postgres_copies
        return contents

    async def build(self, layout: Layout) -> None:
        """Write the nodes' data into the directory of `layout`. Call `verify` first."""
        nodes = self._nodes
        voters = own_files.choose_voters(nodes, self._postgres_copies)
        seeds = ShardSeeds(self.shard_map, voters, time.time())
        for position, node in enumerate(nodes):
            with closing(NodeSeeder(layout.node_directory(node), node, seeds)) as seeder:
                await self._fill_node(layout, position, seeder)
                await seeder.finish()
            # A protocol starts with the node only if it is marked as used, and otherwise on its first client. The TCP
            # ports of the edge (the HTTP gateway) would then stay closed until an HTTP request arrives.
            for protocol in PROTOCOLS.keys() & self._reader.manifest.used_protocols:
                layout.mark_protocol_used(node, protocol)
        self._report(1, 1, f"{len(nodes)} of {len(nodes)} nodes written")  # 1 of 1 shows the work as complete.

    async def _fill_node(self, layout: Layout, position: int, seeder: NodeSeeder) -> None:
        """Read the backup once, and store the parts that belong on the node at `position`.

        `position` is the node's index in the cluster's list of nodes, from 0. The master keys, which all nodes share,
        are written to the cluster's directory.
        """
        nodes = self._nodes
        node = nodes[position]
        directory = layout.node_directory(node)
        chunk_files = ChunkFiles(RealFolder(directory / CHUNKS_DIRECTORY))
        pass_number = position + 1
        on_progress = self._progress_of_pass(pass_number, f"writing node {pass_number} of {len(nodes)}")
        postgres_position = 0  # The index of the next Postgres section.
        for heading, data in self._reader.sections(on_progress):
            match heading:
                case ShardHeading():
                    await seeder.add_shard(heading, data)
                case ChunkHeading(name) if node in chunk_holders(name, self.shard_map):
                    chunk_writer = chunk_files.create(name)
                    chunk_writer.write(data)
                    chunk_writer.finish()
                case MasterKeysHeading():
                    replace_file(layout.root / MASTER_KEYS, b"".join(data))
                case PostgresHeading():
                    # A single copy goes to every node. Of several copies, each node gets the one at its position.
                    if self._postgres_copies == 1 or postgres_position == position:
                        own_files.unpack(data, directory)
                    postgres_position += 1
            await asyncio.sleep(0)  # Let an interrupt take effect.

    def _progress_of_pass(self, number: int, step: str) -> Callable[[], None]:
        """Return a function that reports the progress of one pass over the file, with `step` as its description.

        The pass `number` 0 verifies the file, and pass N writes the Nth node.
        """
        size = self._reader.size_bytes
        total = size * (1 + len(self._nodes))
        return lambda: self._report(number * size + self._reader.offset, total, step)


class ClusterBuilder(NodeBuilder):
    """Writes a whole local cluster: the nodes' data, and the settings of `cluster`."""

    def __init__(self, reader: BackupReader, cluster: ClusterFile, report: ReportProgress) -> None:
        super().__init__(reader, cluster.first_map(), report)
        self._cluster = cluster

    async def build(self, layout: Layout) -> None:
        await super().build(layout)
        if self._reader.manifest.tls:
            ClientTls(layout.root).enable(self._cluster.cluster_id, self._reader.manifest.authority)
        layout.write(self._cluster)
        sync_file_system(layout.root)


def chunk_holders(name: str, shard_map: meta_pb2.ShardMap) -> list[str]:
    """Return the nodes of a new cluster on which clients look for a chunk file.

    A whole chunk belongs on the replicas of the shard that its name hashes to. An erasure-coded fragment belongs on a
    single node.
    """
    fragment = parse_fragment_name(name)
    if fragment is None:
        shard = shard_map.shards[shard_of(name.encode(), data_shards(shard_map))]
        return [replica.node for replica in shard.replicas]
    nodes = tuple(member.node for member in shard_map.members)
    zones = zones_of(shard_map)
    domains = tuple(failure_domain(node, zones) for node in nodes)
    return [place_fragments(fragment.chunk, fragment_count(fragment.coding), nodes, domains)[fragment.number]]
