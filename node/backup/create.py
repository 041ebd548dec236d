"""Copies a running cluster into a backup file: the shards, the chunk files, the master keys and Postgres.

The shards are *frozen*, which captures the state of all of them at one instant (see freeze.py). Postgres is
copied as of the same instant. *Chunk files* hold the data of large objects, outside the shards. *Master keys* encrypt
the data keys of encrypted objects. The *manifest* is the part of the backup that records the cluster's settings.

A `LocalCluster` runs on this host, so its directory can be read directly. Any other cluster is reached only by RPC.
"""

import time
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

from tenfold.cluster.blobs.redundancy import ObjectName, name_objects
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.formats.key_ring import Ring
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.client_tls import ClientTls
from tenfold.cluster.local.layout import MASTER_KEYS, Layout
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.master_keys import MasterKeys, format_ring
from tenfold.cluster.ports import Channel
from tenfold.cluster.protocols import PROTOCOLS
from tenfold.cluster.remote.master_keys import exchange_with_majority
from tenfold.cluster.topology import Topology
from tenfold.node.backup import own_files
from tenfold.node.backup.file_format import (
    BackupWriter,
    Manifest,
    MasterKeysHeading,
    ReportProgress,
    write_backup,
)
from tenfold.node.backup.freeze import freeze
from tenfold.node.backup.frozen_copy import BackupProgress, FrozenCopy
from tenfold.proto.gen.meta_pb2 import ShardMap


class BackupSummary(NamedTuple):
    """What a backup contains. `shards` and `chunk_files` are counts. It lacks the data of `lost_objects`."""

    size_bytes: int
    shards: int
    chunk_files: int
    has_postgres: bool
    lost_objects: list[ObjectName]


def describe_cluster(layout: Layout, shard_map: ShardMap) -> Manifest:
    """Return the manifest for a backup, taken now, of the local cluster whose directory `layout` describes.

    The settings that can change come from `shard_map`, because a command over the network leaves cluster.json as it is.
    """
    cluster = layout.read_verified()
    members = sorted(shard_map.members, key=lambda member: (len(member.node), member.node))  # n9, n10
    tls_files = ClientTls(layout.root)
    return Manifest(
        created_ms=time.time_ns() // 1_000_000,
        cluster_id=cluster.cluster_id,
        shards=cluster.shards,
        replication_factor=shard_map.replication_factor,
        zones=[member.zone for member in members],
        repair_after_s=cluster.repair_after_s,
        defaults=cluster.defaults if isinstance(cluster.defaults, int) else 0,  # Unset in older clusters.
        protocols=cluster.protocols,
        used_protocols=[name for name in PROTOCOLS if layout.has_used_protocol(name)],
        tls=bool(tls_files.ca_file),
        authority=tls_files.read_authority() if tls_files.ca_file else None,
        transport=cluster.transport,
        topology=Topology.of(shard_map),
    )


async def _describe_running_cluster(cluster: ClusterHandle) -> Manifest:
    """Return the manifest of a running cluster, whether local or remote. Raises Unavailable if no node runs."""
    if isinstance(cluster, LocalCluster):
        if not cluster.launcher.processes(cluster.nodes):
            raise TenfoldError(Code.UNAVAILABLE, "no node is running; start the cluster with `tenfold up`")
        return describe_cluster(cluster.layout, await cluster.fetch_shard_map())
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


async def create_backup(
    cluster: ClusterHandle, path: Path, report: ReportProgress, *, allow_loss: bool = False
) -> BackupSummary:
    """Back up a running cluster. Raises TenfoldError, and leaves `path` as it was, if any part cannot be read.

    With `allow_loss`, objects that cannot be read are no error, unless the backup would then replace a file.
    """
    manifest = await _describe_running_cluster(cluster)
    lost_objects: list[ObjectName] = []
    try:
        with write_backup(path, manifest) as writer:
            progress = BackupProgress(writer, report)
            copy = FrozenCopy(writer, progress, scratch=path.parent)
            master_keys, lost_objects, has_postgres = await _freeze_and_copy(
                cluster, writer, copy, progress, allow_loss=allow_loss
            )
            writer.may_replace = not lost_objects
            if master_keys:
                with writer.section(MasterKeysHeading()):
                    writer.write("".join(f"{line}\n" for line in format_ring(master_keys)).encode())
            progress.advance()
    except FileExistsError:
        raise TenfoldError(
            Code.ALREADY_EXISTS,
            f"no backup was written, because it would lack {format_count(len(lost_objects), 'object')}: "
            f"{name_objects(lost_objects)}; an incomplete backup never replaces a file, and {path} may have the only "
            "copy of that data, so choose another name",
        ) from None
    return BackupSummary(writer.size_bytes, manifest.shards, len(copy.chunk_files), has_postgres, lost_objects)


async def _freeze_and_copy(
    cluster: ClusterHandle, writer: BackupWriter, copy: FrozenCopy, progress: BackupProgress, *, allow_loss: bool
) -> tuple[Ring, list[ObjectName], bool]:
    """Copy Postgres, and run `copy` on the frozen cluster.

    Return the master keys, the objects that cannot be restored, and whether the cluster has Postgres data.
    """
    settings = cluster.settings
    async with AsyncExitStack() as stack:

        def connect() -> Mapping[str, Channel]:
            channels = {node: cluster.dial(address) for node, address in cluster.node_addresses.items()}
            for channel in channels.values():
                stack.push_async_callback(channel.close)
            return channels

        async def connect_members() -> Mapping[str, Channel]:
            await cluster.shard_map()  # A remote handle thereby learns of new members.
            return connect()

        def report_retry(problem: str) -> None:
            progress.update(f"trying again, because {problem}")

        async with own_files.copy_from_cluster(cluster, writer, progress.update) as note_instant:
            # A concurrent rotation may add or remove a key, so the keys are read both before and during the freeze.
            keys_before = await _read_master_keys(cluster)
            frozen = await stack.enter_async_context(
                freeze(bytes.fromhex(settings.cluster_id), settings.shards, connect(), report_retry, note_instant)
            )
            master_keys = keys_before | await _read_master_keys(cluster)
        lost_objects = await copy.run(frozen, connect_members, master_keys, allow_loss=allow_loss)
        return master_keys, lost_objects, note_instant is not None


async def _read_master_keys(cluster: ClusterHandle) -> Ring:
    """Return the master keys. A cluster that never encrypted has none."""
    if isinstance(cluster, LocalCluster):
        return MasterKeys(cluster.directory / MASTER_KEYS).read_with_strays()
    # Offering no keys makes the exchange a read. It returns the merged keys of a majority of the nodes.
    return await exchange_with_majority(cluster.dial, cluster.node_addresses.values(), {})
