"""The RPC service `PostgresBackup`, through which `tenfold backup` copies the primary. See backup.py."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing

from tenfold.node.directories import current_node_directory
from tenfold.node.late_imports import load_module
from tenfold.proto.gen.cluster_pb2 import (
    BaseBackupPiece,
    BaseBackupRequest,
    ReadWalRequest,
    WalPosition,
    WalPositionRequest,
)


class BaseBackupService:
    """Loads the Postgres engine with its first request, so that a node starts without it.

    Every method fails with UNAVAILABLE unless this node's server runs as a primary.
    """

    async def read(self, request: BaseBackupRequest, context: object) -> AsyncIterator[BaseBackupPiece]:
        """Stream a base backup, and retain the WAL that it needs until the caller ends the stream."""
        path = await _load_engine()
        from tenfold.extensions.postgres.engine import backup_wal, base_backup

        async with backup_wal.retain_wal(path, request.slot):
            async with aclosing(base_backup.read_base_backup(current_node_directory())) as pieces:
                async for piece in pieces:
                    yield BaseBackupPiece(data=piece)
            yield BaseBackupPiece(last=True)
            await asyncio.get_running_loop().create_future()  # Only the end of the stream cancels this.

    async def read_position(self, request: WalPositionRequest, context: object) -> WalPosition:
        """Return where the WAL ends now."""
        path = await _load_engine()
        from tenfold.extensions.postgres.engine import backup_wal

        return WalPosition(lsn=await backup_wal.read_current_lsn(path))

    async def read_wal(self, request: ReadWalRequest, context: object) -> AsyncIterator[BaseBackupPiece]:
        """Stream the WAL that an open `read` retains, up to a position."""
        path = await _load_engine()
        from tenfold.extensions.postgres.engine import backup_wal

        async with aclosing(backup_wal.read_wal(path, request.slot, request.end_lsn)) as pieces:
            async for piece in pieces:
                yield BaseBackupPiece(data=piece)
        yield BaseBackupPiece(last=True)


async def _load_engine() -> str:
    """Load the modules that copy a server, and return the path of this node's server socket."""
    await load_module("tenfold.extensions.postgres.engine.backup_wal")
    await load_module("tenfold.extensions.postgres.engine.sockets")
    from tenfold.extensions.postgres.engine import programs, sockets

    return str(programs.FOLDER / sockets.SERVER_SOCKET)


HANDLERS = (("PostgresBackup", BaseBackupService()),)
