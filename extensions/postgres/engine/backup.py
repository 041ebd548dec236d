"""Copies the cluster's Postgres data into a backup, and restores it from one.

The nodes run Postgres servers and elect one as the primary. That election is separate from Raft: it has its own terms
and voters, and stores its state and the primary's lease as two keys in a key-value shard. A restore replaces these keys
so that the new nodes elect a primary.

A *section* is one part of a backup file. A Postgres section holds a tar archive of a data directory. `tenfold backup`
writes one, from the primary, in which a second archive with the WAL follows (backup_wal.py). `tenfold recover` writes
one for each surviving node that has Postgres data.

The copy is physical, so it has all databases, roles and settings, and needs the same major version of Postgres.
"""

import asyncio
import io
import os
import pwd
import secrets
import shutil
import tarfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, contextmanager
from pathlib import Path, PurePosixPath

import msgspec

from tenfold.client.clusters import create_client
from tenfold.client.kv import Kv
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ports import Channel, ChannelBroken
from tenfold.extensions.postgres.engine.base_backup import PIECE_BYTES
from tenfold.extensions.postgres.engine.election import State
from tenfold.extensions.postgres.engine.lease import LEASE_KEY, STATE_KEY
from tenfold.extensions.postgres.engine.programs import DATA, FOLDER
from tenfold.node.backup.file_format import BackupWriter, PostgresHeading
from tenfold.node.backup.freeze import CALL_ERRORS, CALL_TIMEOUT_S, DuringPause
from tenfold.node.backup.stalls import until_stalled
from tenfold.node.engines.kv.machine import KvMachine
from tenfold.node.replication.state_machine.interface import Stamp
from tenfold.node.storage.view import ShardState
from tenfold.proto.gen.cluster_pb2 import BaseBackupPiece, BaseBackupRequest, ReadWalRequest, WalPositionRequest
from tenfold.proto.gen.kv_pb2 import KvCommand, KvGet, KvOp, KvQuery

PRIMARY_TIMEOUT_S = 60.0
PRIMARY_POLL_S = 0.2
STALL_S = 120.0
"""How long a copy may send nothing. It starts with a checkpoint, which takes a while on a busy server."""
TERM_JUMP = 1000
"""How far the Postgres election term is raised in a restored cluster.

The data may be from a later term than the stored election state, as in a recovery, where each has its own source.
"""
PROCESS_FILES = frozenset({"postmaster.pid", "postmaster.opts"})
"""Files that describe a running server and must not be copied."""


# -- into a backup -----------------------------------------------------------------------------------------------------


@asynccontextmanager
async def copy_from_primary(
    cluster: ClusterHandle, writer: BackupWriter, on_progress: Callable[[str], None]
) -> AsyncIterator[DuringPause | None]:
    """Add a copy of the running primary, as of the instant at which the block last calls the yielded function.

    The base backup is written before the block, and the WAL after it, so the block must not write. This yields None if
    Postgres has never been used. `on_progress` receives the current step in words. Raises Unavailable if there is no
    primary, if it changes, or if the copy fails.
    """
    async with create_client(cluster) as client:
        primary = await _wait_for_primary(client.kv, on_progress)
        if primary is None:
            yield None
            await _require_primary(client.kv, None)
            return
        channel = cluster.dial(cluster.node_addresses[primary])
        copy = _PrimaryCopy(primary, channel, writer, on_progress)
        try:
            with writer.section(PostgresHeading()):
                async with copy.base_backup():
                    yield copy.note_instant
                    await _require_primary(client.kv, primary)
                    await copy.add_wal()
        finally:
            await channel.close()


async def _wait_for_primary(kv: Kv, on_progress: Callable[[str], None]) -> str | None:
    """Return the node whose Postgres server accepts clients, or None if no server ever has.

    Raises Unavailable if no primary accepts clients and holds the lease within PRIMARY_TIMEOUT_S.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + PRIMARY_TIMEOUT_S
    while now() < deadline:
        state, lease_value = await _read_election(kv)
        if state is None:
            return None
        if state.open and lease_value == state.lease_value:
            return state.primary
        on_progress("waiting for Postgres to have a primary")
        await asyncio.sleep(PRIMARY_POLL_S)
    raise TenfoldError(
        Code.UNAVAILABLE,
        f"the cluster has SQL databases, but Postgres has had no primary for {PRIMARY_TIMEOUT_S:g} s; "
        "see `tenfold sql status`",
    )


async def _require_primary(kv: Kv, primary: str | None) -> None:
    """Raise Unavailable if a node other than `primary` has been elected, whose commits the backup would lack.

    A server restarts before it takes over from another, so the loss of its slot reveals a change back to `primary`.
    """
    state, _ = await _read_election(kv)
    if state is not None and state.primary != primary:
        raise TenfoldError(
            Code.UNAVAILABLE, f"{state.primary} became the Postgres primary during the backup; repeat the backup"
        )


async def _read_election(kv: Kv) -> tuple[State | None, bytes | None]:
    """Return the election's state, which is None until a primary has accepted clients, and the value of the lease."""
    stored_state, lease = await kv.get_many([STATE_KEY, LEASE_KEY])
    state = msgspec.json.decode(stored_state.value, type=State) if stored_state is not None else None
    return state if state is not None and state.bootstrapped else None, lease.value if lease is not None else None


class _PrimaryCopy:
    """Copies the server of the node `primary` into the current section. The methods raise Unavailable."""

    def __init__(
        self, primary: str, channel: Channel, writer: BackupWriter, on_progress: Callable[[str], None]
    ) -> None:
        self._primary = primary
        self._channel = channel
        self._writer = writer
        self._on_progress = on_progress
        self._slot = f"tenfold_backup_{secrets.token_hex(8)}"
        self._end_lsn: int | None = None

    @asynccontextmanager
    async def base_backup(self) -> AsyncIterator[None]:
        """Write the base backup. The server retains its WAL until the block ends."""
        request = BaseBackupRequest(slot=self._slot)
        async with aclosing(self._channel.replies("PostgresBackup", "Read", request)) as pieces:
            await self._write(pieces)
            yield

    async def note_instant(self) -> None:
        """Make the copy end with what has been committed so far."""
        request = WalPositionRequest()
        with self._explaining_errors():
            position = await self._channel.call("PostgresBackup", "ReadPosition", request, timeout_s=CALL_TIMEOUT_S)
        self._end_lsn = position.lsn

    async def add_wal(self) -> None:
        """Write the WAL from the start of the base backup to the noted instant."""
        assert self._end_lsn is not None, "the instant was noted"
        request = ReadWalRequest(slot=self._slot, end_lsn=self._end_lsn)
        async with aclosing(self._channel.replies("PostgresBackup", "ReadWal", request)) as pieces:
            await self._write(pieces)

    async def _write(self, pieces: AsyncIterator[BaseBackupPiece]) -> None:
        """Write an archive, and leave its stream open."""
        step = f"copying Postgres from {self._primary}"
        self._on_progress(step)
        with self._explaining_errors():
            async for piece in until_stalled(pieces, STALL_S):
                if piece.last:
                    return
                self._writer.write(piece.data)
                self._on_progress(step)
            raise ChannelBroken("the copy ended early")

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except CALL_ERRORS as error:
            problem = str(error) or "it did not respond in time"
            raise TenfoldError(Code.UNAVAILABLE, f"cannot back up Postgres from {self._primary}: {problem}") from None


class _SectionOutput(io.RawIOBase):
    """A file whose content goes to the current section of a backup."""

    def __init__(self, writer: BackupWriter) -> None:
        self._writer = writer

    def write(self, data: bytes) -> int:  # type: ignore[override]  # tarfile writes only bytes.
        self._writer.write(data)
        return len(data)


def copy_from_folder(node_directory: Path, writer: BackupWriter) -> None:
    """Add a section with the Postgres data directory of a node whose server is not running."""

    def keep_if_data(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        """Return a regular file or a folder, and None, which omits it, for anything else and for PROCESS_FILES."""
        is_data = (member.isfile() or member.isdir()) and PurePosixPath(member.name).name not in PROCESS_FILES
        return member if is_data else None

    output = _SectionOutput(writer)
    with writer.section(PostgresHeading()), tarfile.open(mode="w|", fileobj=output, bufsize=PIECE_BYTES) as archive:
        archive.add(node_directory / DATA, arcname=".", filter=keep_if_data)


# -- out of a backup ---------------------------------------------------------------------------------------------------


class _SectionInput(io.RawIOBase):
    """A file that reads the data of a section."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._piece = io.BytesIO()

    def read(self, size: int = -1) -> bytes:
        """Return up to `size` bytes, all from one piece of the section, or b"" at the section's end."""
        while not (data := self._piece.read(size)):
            piece = next(self._pieces, None)
            if piece is None:
                return b""
            self._piece = io.BytesIO(piece)
        return data


def unpack(pieces: Iterator[bytes], node_directory: Path) -> None:
    """Create a node's Postgres data directory from `pieces`, the data of a Postgres section.

    Raises ConditionFailed if the archive has anything but regular files and folders below that directory.
    """
    (node_directory / FOLDER).mkdir(0o700)
    data_directory = node_directory / DATA
    data_directory.mkdir(0o700)
    # `ignore_zeros` continues after the end of the first archive.
    with tarfile.open(mode="r|", fileobj=_SectionInput(pieces), ignore_zeros=True) as archive:
        for member in archive:
            name = PurePosixPath(member.name)
            if name.is_absolute() or ".." in name.parts or not (member.isfile() or member.isdir()):
                raise TenfoldError(Code.CONDITION_FAILED, f"the backup has an unsafe Postgres file: {member.name!r}")
            path = data_directory / name
            content = archive.extractfile(member)
            if content is None:  # The member is a directory.
                path.mkdir(0o700, parents=True, exist_ok=True)
                continue
            path.touch(0o600)
            with path.open("wb") as file:
                shutil.copyfileobj(content, file)
    if os.geteuid() == 0:  # A node that runs as root starts Postgres as the user `nobody`.
        _change_owner(data_directory, "nobody")


def _change_owner(directory: Path, user: str) -> None:
    """Make `user` the owner of a directory and of everything in it."""
    owner = pwd.getpwnam(user).pw_uid
    for path in [directory, *directory.rglob("*")]:
        os.chown(path, owner, gid=-1)  # -1 keeps the group.


def choose_voters(nodes: Sequence[str], copy_count: int) -> list[str]:
    """Return the voters of a restored cluster's first election, for a backup with `copy_count` data directories.

    A single copy goes to all `nodes`, so any of them may win. Several copies go to the first `copy_count` nodes, one
    each. They differ, and only the newest may win, so every one of these nodes must vote. Adding `copy_count - 1`
    voters that do not exist makes a majority need all the real ones. The new primary then removes the added voters.
    """
    if copy_count == 1:
        return list(nodes)
    return [*nodes[:copy_count], *(f"lost{number}" for number in range(1, copy_count))]


def restart_election(shard: ShardState, stamp: Stamp, voters: Sequence[str]) -> None:
    """Replace the election state in the restored shard that has STATE_KEY. Without `voters`, Postgres starts empty.

    `voters` are the nodes that vote for the first primary. The old primary's lease is deleted, and the term is raised
    by TERM_JUMP. The change is applied as if in a log entry with the index and time of `stamp`.
    """
    machine = KvMachine(DEFAULT)
    view = shard.view("kv")
    machine.load(view)
    (stored,) = machine.query(KvQuery(get=KvGet(keys=[STATE_KEY.encode()])), view, stamp.time_ms).items
    ops = [KvOp(kind=KvOp.DELETE, key=LEASE_KEY.encode())]
    if voters:
        is_old_state_stored = stored.version != 0  # A key that does not exist has the version 0.
        if is_old_state_stored:
            old_state = msgspec.json.decode(stored.value, type=State)
            last_term = old_state.term
        else:
            # The Unix time serves as a term that is certainly higher than any in the data.
            last_term = int(time.time())
        state = State(last_term + TERM_JUMP, primary=voters[0], voters=list(voters), term_starts=[], bootstrapped=True)
        ops.append(KvOp(kind=KvOp.PUT, key=STATE_KEY.encode(), value=msgspec.json.encode(state)))
    else:
        ops.append(KvOp(kind=KvOp.DELETE, key=STATE_KEY.encode()))
    machine.apply(machine.parse(KvCommand(ops=ops).SerializeToString()), stamp, view)
