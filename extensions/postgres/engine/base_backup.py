"""Reads a physical copy of a running Postgres server as a tar archive, for `tenfold backup`."""

import asyncio
import tempfile
from collections.abc import AsyncGenerator
from pathlib import Path

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.postgres.engine import programs
from tenfold.extensions.postgres.engine.settings import SUPERUSER

PIECE_BYTES = 1 << 20
"""The most bytes of the archive that are yielded at a time."""
OPTIONS = (
    "--host=/proc/self/cwd",  # The Postgres folder, whose real path may be too long for a socket address.
    "--port=1",  # Selects the server's own socket, `.s.PGSQL.1`.
    f"--username={SUPERUSER}",
    "--pgdata=-",  # Writes the archive to standard output.
    "--format=tar",
    "--wal-method=none",  # backup_wal.py reads it.
    "--checkpoint=fast",
    "--no-manifest",
)


async def read_base_backup(node_directory: Path) -> AsyncGenerator[bytes]:
    """Run pg_basebackup against the server of a node on this host, and yield the tar archive in pieces.

    Raises TenfoldError with UNAVAILABLE if no suitable Postgres is installed or the program fails, which can happen
    after some pieces. Closing the generator early kills the program.
    """
    try:
        installation = await asyncio.to_thread(programs.find, node_directory.parent)
    except LookupError as error:
        raise TenfoldError(Code.UNAVAILABLE, str(error)) from None
    with tempfile.TemporaryFile() as stderr_file:
        process = await asyncio.create_subprocess_exec(
            installation.folder / "pg_basebackup",
            *OPTIONS,
            cwd=node_directory / programs.FOLDER,
            env={},
            stdout=asyncio.subprocess.PIPE,
            stderr=stderr_file,
        )
        try:
            assert process.stdout is not None
            while piece := await process.stdout.read(PIECE_BYTES):
                yield piece
            await process.wait()
        finally:
            if process.returncode is None:  # The caller has stopped reading, so the program would block forever.
                process.kill()
                await process.communicate()  # Drains the pipe and reaps the process.
        if process.returncode != 0:
            stderr_file.seek(0)
            reason = " ".join(stderr_file.read().decode(errors="replace").split())
            raise TenfoldError(Code.UNAVAILABLE, reason)
