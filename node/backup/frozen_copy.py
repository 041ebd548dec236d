"""Copies the shards of a frozen cluster, and the chunk files that they reference, into a backup.

Chunk files never change, and an object is committed only after its files are stored. All files that the frozen shards
reference therefore exist when the copy starts, but they may move to other nodes while it runs. The copy takes *rounds*.
The first reads every file that the frozen nodes list. As long as objects lack files, further rounds ask all current
members for just those, until that yields nothing any more.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from tenfold.client.blob.chunk_stores import RemoteChunkStore
from tenfold.cluster.blobs.redundancy import ObjectName, name_objects
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.formats.key_ring import Ring
from tenfold.cluster.local.layout import MASTER_KEYS
from tenfold.cluster.ports import Channel
from tenfold.node.backup.chunk_files import ChunkReader
from tenfold.node.backup.file_format import BackupWriter, ReportProgress, ShardHeading
from tenfold.node.backup.freeze import FrozenCluster
from tenfold.node.backup.inventory import Inventory
from tenfold.node.backup.stalls import STALL_S

FIRST_ROUND_STALL_S = 5.0
"""The first round soon turns from a stalled node to the others. Later rounds wait STALL_S, in case it is only slow."""
FRUITLESS_ROUNDS_MAX = 2
"""One round can miss a file, which moves from a node that is listed late to one that was listed early."""
ROUND_DELAY_S = 1.0
ALLOW_LOSS_ADVICE = "--allow-loss writes everything else to a new file"

ConnectMembers = Callable[[], Awaitable[Mapping[str, Channel]]]
"""Returns a channel to each current member of the cluster, by its name."""


class BackupProgress:
    """Reports progress in steps: one for each shard, one for each chunk file, and one for the rest."""

    def __init__(self, writer: BackupWriter, report: ReportProgress) -> None:
        self.total = 1
        self._completed = 0
        self._writer = writer
        self._report = report

    def update(self, activity: str = "") -> None:
        """Report the bytes written so far and what happens now, without completing a step."""
        written = f"{self._writer.size_bytes / 2**20:.1f} MiB written"
        self._report(self._completed, self.total, f"{written}; {activity}" if activity else written)

    def advance(self) -> None:
        """Complete one step and report it."""
        self._completed += 1
        self.update()


class FrozenCopy:
    """One copy into `writer`. `scratch` is the directory for temporary files."""

    def __init__(self, writer: BackupWriter, progress: BackupProgress, scratch: Path) -> None:
        self.chunk_files: set[str] = set()
        """The files that are in the backup."""
        self._writer = writer
        self._progress = progress
        self._scratch = scratch
        self._inventory = Inventory()
        self._silent_nodes: set[str] = set()  # in the latest round

    async def run(
        self, frozen: FrozenCluster, connect_members: ConnectMembers, master_keys: Ring, *, allow_loss: bool = False
    ) -> list[ObjectName]:
        """Copy everything, and return the objects that cannot be restored from the copy and `master_keys`.

        Without `allow_loss` there are none: a missing key raises ConditionFailed, and missing files raise Unavailable.
        A shard that cannot be read always raises Unavailable.
        """
        reader = await self._list_files(frozen.channels, FIRST_ROUND_STALL_S)
        self._progress.total += len(frozen.shards) + len(reader.holders)
        await self._copy_shards(frozen)
        lacking_keys = self._inventory.lacking_keys(master_keys)
        if lacking_keys and not allow_loss:
            raise _missing_key_error(*lacking_keys.popitem())
        await self._copy_files(reader, list(reader.holders))
        lacking_files = await self._search_missing_files(connect_members)
        if lacking_files and not allow_loss:
            raise _missing_files_error(lacking_files, self._silent_nodes)
        return sorted(set(lacking_files).union(*lacking_keys.values()))

    async def _copy_shards(self, frozen: FrozenCluster) -> None:
        for shard, (node, leader) in frozen.shards.items():
            activity = f"reading shard {shard} from {node}"
            heading = ShardHeading(shard, leader.applied_index, leader.applied_term, leader.time_ms)
            with self._writer.section(heading), self._inventory.adding_shard(self._scratch) as database:
                async for pairs in frozen.read_shard(shard):
                    self._writer.write(pairs)
                    database.add(pairs)
                    self._progress.update(activity)
            self._progress.advance()

    async def _list_files(self, channels: Mapping[str, Channel], stall_s: float) -> ChunkReader:
        """Start a round."""
        self._silent_nodes = set()
        stores = {node: RemoteChunkStore(channel) for node, channel in channels.items()}
        reader = ChunkReader(stores, stall_s, self._note_silence)
        await reader.list_files()
        return reader

    def _note_silence(self, node: str) -> None:
        self._silent_nodes.add(node)
        self._progress.update(f"{node} does not deliver its files, trying the other nodes")

    async def _copy_files(self, reader: ChunkReader, names: list[str]) -> None:
        for name in names:
            if await reader.copy(name, self._writer):
                self.chunk_files.add(name)
            self._progress.advance()

    async def _search_missing_files(self, connect_members: ConnectMembers) -> list[ObjectName]:
        """Run the further rounds, if any are needed, and return the objects that still lack files."""
        fruitless_rounds = 0
        while (objects := self._inventory.lacking_files(self.chunk_files)) and fruitless_rounds < FRUITLESS_ROUNDS_MAX:
            self._progress.update(f"asking all nodes for the files of {format_count(len(objects), 'object')}")
            if fruitless_rounds:
                await asyncio.sleep(ROUND_DELAY_S)
            reader = await self._list_files(await connect_members(), STALL_S)
            names = sorted(self._inventory.files_of(objects).intersection(reader.holders) - self.chunk_files)
            self._progress.total += len(names)
            await self._copy_files(reader, names)
            fruitless_rounds = fruitless_rounds + 1 if self.chunk_files.isdisjoint(names) else 0
        return objects


def _missing_key_error(master: str, objects: list[ObjectName]) -> TenfoldError:
    return TenfoldError(
        Code.CONDITION_FAILED,
        f"no backup was written, because encrypted objects need the master key {master}, which is missing or damaged "
        f"in the cluster's file {MASTER_KEYS}: {name_objects(objects)}; restore that file; {ALLOW_LOSS_ADVICE}",
    )


def _missing_files_error(objects: list[ObjectName], silent_nodes: set[str]) -> TenfoldError:
    if silent_nodes:
        cause = f"the files may be on nodes that do not respond, so bring back {', '.join(sorted(silent_nodes))}"
    else:
        cause = "every node has answered, but none can read the files, so keep your earlier backups"
    return TenfoldError(
        Code.UNAVAILABLE,
        f"no backup was written, because {format_count(len(objects), 'object')} cannot be read: "
        f"{name_objects(objects)}; {cause}; {ALLOW_LOSS_ADVICE}",
    )
