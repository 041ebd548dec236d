"""The part of a backup that is not in the shards, because its service replicates its own files.

The file format has one kind of section for such data, `PostgresHeading`. The module `backup.py` of the engine with that
section's tag as its name writes and reads it. That engine is an extension. If it is not installed, every command
refuses a cluster or a file that has its data, because the result would lack that data.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from types import ModuleType

from tenfold.client.clusters import create_client
from tenfold.cluster import extensions
from tenfold.cluster.errors import missing_extension
from tenfold.cluster.extensions import Part
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.backup.file_format import BackupWriter
from tenfold.node.backup.freeze import DuringPause
from tenfold.node.engines.reset.orphans import OWN_FILES_ENGINE, has_own_files
from tenfold.node.replication.state_machine.interface import Stamp
from tenfold.node.storage.view import ShardState

STATE_KEY = f"{{{OWN_FILES_ENGINE}}}/state"
"""This key exists once the service has been used."""


def _find_engine() -> ModuleType | None:
    return extensions.load(Part.ENGINE, OWN_FILES_ENGINE, "backup")


def require_engine(holder: str = "the backup") -> ModuleType:
    """Return the engine's module. Raises ConditionFailed, which says that `holder` has its data, if there is none."""
    if (engine := _find_engine()) is None:
        raise missing_extension(holder, OWN_FILES_ENGINE)
    return engine


@asynccontextmanager
async def copy_from_cluster(
    cluster: ClusterHandle, writer: BackupWriter, on_progress: Callable[[str], None]
) -> AsyncIterator[DuringPause | None]:
    """Add the section of a running cluster, as of the freeze that the block takes with the yielded function.

    The block must not write to the backup. This yields None, and adds nothing, if the service has never been used.
    """
    if engine := _find_engine():
        async with engine.copy_from_primary(cluster, writer, on_progress) as note_instant:
            yield note_instant
        return
    yield None
    async with create_client(cluster) as client:
        if await client.kv.get_many([STATE_KEY]) != [None]:
            raise missing_extension("the cluster", OWN_FILES_ENGINE)


def has_data(node_directory: Path) -> bool:
    """Return whether a node's folder holds such files. Raises ConditionFailed if they cannot be recovered."""
    return has_own_files(node_directory) and require_engine(str(node_directory)) is not None


def copy_from_folder(node_directory: Path, writer: BackupWriter) -> None:
    """Add a section with the files of a stopped node."""
    require_engine(str(node_directory)).copy_from_folder(node_directory, writer)


def unpack(pieces: Iterator[bytes], node_directory: Path) -> None:
    """Create a node's files from the data of a section."""
    require_engine().unpack(pieces, node_directory)


def choose_voters(nodes: Sequence[str], section_count: int) -> list[str]:
    """Return the voters of the service's first election in a restored cluster."""
    return require_engine().choose_voters(nodes, section_count) if section_count else []


def restart_election(state: ShardState, shard: int, shards: int, stamp: Stamp, voters: Sequence[str]) -> None:
    """Adapt the service's keys to the restored cluster, if `shard` is the one of the `shards` that has them."""
    if shard == shard_of(STATE_KEY.encode(), shards) and (engine := _find_engine()):
        engine.restart_election(state, stamp, voters)
