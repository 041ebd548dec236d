"""Copies a running cluster into a backup file: the shards, the chunk files, the master keys and Postgres.

The shards are first *frozen*, which captures the state of all of them at one instant (see freeze.py). *Chunk files*
hold the data of large objects, outside the shards. *Master keys* encrypt the data keys of encrypted objects. The
*manifest* is the part of the backup that records the cluster's settings.

A `LocalCluster` runs on this host, so its directory can be read directly. Any other cluster is reached only by RPC.
"""

from __future__ import annotations

import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

import msgspec

from tenfold.client.blob.chunk_stores import RemoteChunkStore
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.key_ring import Ring
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.client_tls import ClientTls
from tenfold.cluster.local.layout import MASTER_KEYS, Layout
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.master_keys import MasterKeys, format_ring
from tenfold.cluster.protocols import PROTOCOLS
from tenfold.cluster.remote.master_keys import exchange_with_majority
from tenfold.cluster.topology import Topology
from tenfold.node.backup import postgres
from tenfold.node.backup.chunk_files import copy_chunk_files, find_incomplete_chunks, list_chunk_files
from tenfold.node.backup.file_format import (
    BackupWriter,
    Manifest,
    MasterKeysHeading,
    ReportProgress,
    ShardHeading,
    write_backup,
)
from tenfold.node.backup.freeze import CALL_ERRORS, FrozenCluster, freeze
from tenfold.node.backup.needed_keys import DatabaseCopy


class BackupSummary(NamedTuple):
    """What a backup contains. `shards` and `chunk_files` are counts."""

    size_bytes: int
    shards: int
    chunk_files: int
    has_postgres: bool


class _BackupProgress:
    """Reports progress in steps: one for each shard, one for each chunk file, and one for Postgres."""

    def __init__(self, total: int, writer: BackupWriter, report: ReportProgress) -> None:
        self._total = total
        self._completed = 0
        self._writer = writer
        self._report = report

    def update(self) -> None:
        """Report the bytes written so far, without completing a step."""
        self._report(self._completed, self._total, f"{self._writer.size_bytes / 2**20:.1f} MiB written")

    def advance(self) -> None:
        """Complete one step and report it."""
        self._completed += 1
        self.update()


def describe_cluster(layout: Layout) -> Manifest:
    """Return the manifest for a backup, taken now, of the local cluster whose directory `layout` describes."""
    cluster = layout.read_verified()
    tls_files = ClientTls(layout.root)
    return Manifest(
        created_ms=time.time_ns() // 1_000_000,
        cluster_id=cluster.cluster_id,
        shards=cluster.shards,
        replication_factor=cluster.replication_factor,
        zones=[entry.zone for entry in cluster.nodes],
        repair_after_s=cluster.repair_after_s,
        defaults=cluster.defaults if isinstance(cluster.defaults, int) else 0,  # Unset in older clusters.
        protocols=cluster.protocols,
        used_protocols=[name for name in PROTOCOLS if layout.has_used_protocol(name)],
        tls=bool(tls_files.ca_file),
        authority=tls_files.read_authority() if tls_files.ca_file else None,
        transport=cluster.transport,
        topology=cluster.founding_topology,
    )


async def _describe_running_cluster(cluster: ClusterHandle) -> Manifest:
    """Return the manifest of a running cluster, whether local or remote. Raises Unavailable if no node runs.

    A local cluster is described by its directory. For a remote one, the members, their zones and the version of the
    defaults come from the shard map instead.
    """
    if isinstance(cluster, LocalCluster):
        if not cluster.launcher.processes(cluster.nodes):
            raise TenfoldError(Code.UNAVAILABLE, "no node is running; start the cluster with `tenfold up`")
        topology = Topology.of(await cluster.shard_map())  # Only the map has the current zone of the leaders.
        return msgspec.structs.replace(describe_cluster(cluster.layout), topology=topology)
    await cluster.status()  # Later calls then skip the nodes that do not respond.
    shard_map = await cluster.fetch_shard_map()  # The newest map that the running nodes report.
    settings = cluster.settings
    return Manifest(
        created_ms=time.time_ns() // 1_000_000,
        cluster_id=settings.cluster_id,
        shards=settings.shards,
        replication_factor=min(settings.replication_factor, len(shard_map.members)),
        zones=[member.zone for member in shard_map.members],
        repair_after_s=settings.repair_after_s,
        defaults=shard_map.defaults,
        protocols=settings.protocols,
        used_protocols=[name for name in PROTOCOLS if await cluster.has_used_protocol(name)],
        tls="TENFOLD_CA_FILE" in cluster.env(),
        topology=Topology.of(shard_map),
    )


async def create_backup(cluster: ClusterHandle, path: Path, report: ReportProgress) -> BackupSummary:
    """Back up a running cluster. Raises Unavailable, and leaves `path` as it was, if any part cannot be read."""
    settings = cluster.settings
    manifest = await _describe_running_cluster(cluster)
    async with AsyncExitStack() as stack:
        writer = stack.enter_context(write_backup(path, manifest))
        channels = {node: cluster.dial(address) for node, address in cluster.node_addresses.items()}
        for channel in channels.values():
            stack.push_async_callback(channel.close)
        # A concurrent rotation may add or remove a key, so the keys are read both before and during the freeze.
        keys_before = await _read_master_keys(cluster)
        async with freeze(bytes.fromhex(settings.cluster_id), settings.shards, channels) as frozen:
            master_keys = keys_before | await _read_master_keys(cluster)
            try:
                progress, chunk_file_count = await _copy_frozen_data(
                    frozen, len(channels), master_keys, path.parent, writer, report
                )
            except CALL_ERRORS as error:
                raise TenfoldError(Code.UNAVAILABLE, f"the backup failed: {error}") from None
        if master_keys:
            with writer.section(MasterKeysHeading()):
                writer.write("".join(f"{line}\n" for line in format_ring(master_keys)).encode())
        has_postgres = await postgres.copy_from_primary(cluster, writer, progress.update)
        progress.advance()
    return BackupSummary(writer.size_bytes, settings.shards, chunk_file_count, has_postgres)


async def _copy_frozen_data(
    frozen: FrozenCluster,
    node_count: int,
    master_keys: Ring,
    scratch: Path,
    writer: BackupWriter,
    report: ReportProgress,
) -> tuple[_BackupProgress, int]:
    """Copy the shards and the chunk files. Return the progress so far and the number of chunk files.

    `node_count` is the number of nodes in the cluster, including those that did not take part in the freeze. Raises
    Unavailable if a chunk of an object cannot be restored from the files that were readable, and CONDITION_FAILED if
    an object needs a key that is not among `master_keys`. `scratch` is the directory for temporary files.
    """
    holders = await list_chunk_files([RemoteChunkStore(channel) for channel in frozen.channels.values()])
    postgres_steps = 1
    progress = _BackupProgress(len(frozen.shards) + len(holders) + postgres_steps, writer, report)
    for shard, frozen_shard in frozen.shards.items():
        leader = frozen_shard.replica
        heading = ShardHeading(shard, leader.applied_index, leader.applied_term, leader.time_ms)
        with writer.section(heading), tempfile.TemporaryFile(dir=scratch) as file:
            database = DatabaseCopy(file)
            async for pairs in frozen.read_shard(shard):
                writer.write(pairs)
                database.add(pairs)
                progress.update()
            database.require_master_keys(master_keys)
        progress.advance()
    unreadable = await copy_chunk_files(holders, writer, progress.advance)
    incomplete = find_incomplete_chunks(holders, unreadable, all_nodes_listed=len(frozen.channels) == node_count)
    if incomplete:
        raise TenfoldError(
            Code.UNAVAILABLE,
            f"{len(incomplete)} chunks of objects cannot be read, among them {incomplete[0]}; "
            "start the nodes that are down and try again",
        )
    return progress, len(holders) - len(unreadable)


async def _read_master_keys(cluster: ClusterHandle) -> Ring:
    """Return the master keys. A cluster that never encrypted has none."""
    if isinstance(cluster, LocalCluster):
        return MasterKeys(cluster.directory / MASTER_KEYS).read_with_strays()
    # Offering no keys makes the exchange a read. It returns the merged keys of a majority of the nodes.
    return await exchange_with_majority(cluster.dial, cluster.node_addresses.values(), {})
