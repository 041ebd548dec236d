"""Reads the write-ahead log (WAL) that brings a base backup forward to the instant at which the shards were frozen.

This is Postgres's point-in-time recovery. The WAL in the backup ends at that instant, so a restored server needs no
recovery target: it replays all that it has, as after a crash.

A temporary replication slot keeps the WAL from before the base backup until it has been read. The slot ends with its
server, so it also proves that the base backup, the instant and the WAL are from one run of that server.

`path` is the server's socket, and an LSN is a byte offset in the WAL. Every function raises Unavailable if it fails.
"""

import tarfile
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

import psycopg
from psycopg.rows import TupleRow

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.postgres.engine.base_backup import PIECE_BYTES
from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.superuser import MAINTENANCE_DATABASE, connect

Session = psycopg.AsyncConnection[TupleRow]

FLUSH = "select pg_logical_emit_message(true, 'tenfold', '')"
"""Commits an empty record, which writes all earlier WAL to its files, including that of asynchronous commits."""
SELECT_START = """
    select restart_lsn - '0/0', pg_size_bytes(current_setting('wal_segment_size'))
    from pg_replication_slots where slot_name = %s"""
SELECT_HISTORIES = "select name, pg_read_binary_file('pg_wal/' || name) from pg_ls_waldir() where name like '%.history'"
SELECT_SEGMENT_NAME = "select pg_walfile_name('0/1'::pg_lsn + %s::numeric)"
"""Asks for the segment's second byte, because Postgres before 17 counts the first one to the previous segment."""


@asynccontextmanager
async def retain_wal(path: str, slot: str) -> AsyncIterator[None]:
    """Keep the primary's WAL from now until the block ends, in a slot with this name."""
    async with _open_session(path) as session:
        await session.execute("select pg_create_physical_replication_slot(%s, true, true)", [slot])
        # A new slot starts at the last checkpoint. The base backup begins with one of its own.
        await session.execute("select pg_replication_slot_advance(%s, pg_current_wal_flush_lsn())", [slot])
        yield


async def read_current_lsn(path: str) -> int:
    """Return an LSN after every commit that a session has seen so far, and before every commit that starts later."""
    async with _open_session(path) as session:
        [(lsn,)] = await (await session.execute("select pg_current_wal_insert_lsn() - '0/0'")).fetchall()
    return int(lsn)


async def read_wal(path: str, slot: str, end_lsn: int) -> AsyncGenerator[bytes]:
    """Yield a tar archive of `pg_wal` in pieces. It has the WAL that `slot` retains, with zeros from `end_lsn` on."""
    async with _open_session(path) as session:
        row = await (await session.execute(SELECT_START, [slot])).fetchone()
        if row is None:
            raise TenfoldError(Code.UNAVAILABLE, "its server has restarted during the backup")
        start_lsn, segment_bytes = map(int, row)
        await session.execute(FLUSH)
        for name, history in await (await session.execute(SELECT_HISTORIES)).fetchall():
            yield _tar_header(name, len(history)) + history + bytes(-len(history) % tarfile.BLOCKSIZE)
        for segment_lsn in range(start_lsn - start_lsn % segment_bytes, end_lsn, segment_bytes):
            [(name,)] = await (await session.execute(SELECT_SEGMENT_NAME, [segment_lsn])).fetchall()
            yield _tar_header(name, segment_bytes)
            for offset in range(0, segment_bytes, PIECE_BYTES):
                length = min(max(end_lsn - segment_lsn - offset, 0), PIECE_BYTES)
                yield (await _read_file(session, name, offset, length)).ljust(PIECE_BYTES, b"\0")
        yield bytes(2 * tarfile.BLOCKSIZE)  # The end of an archive.


async def _read_file(session: Session, name: str, offset: int, length: int) -> bytes:
    statement = "select pg_read_binary_file(%s, %s, %s)"
    [(data,)] = await (await session.execute(statement, [f"pg_wal/{name}", offset, length], binary=True)).fetchall()
    if len(data) != length:
        raise TenfoldError(Code.UNAVAILABLE, f"its WAL file {name} is truncated")
    return bytes(data)


def _tar_header(name: str, size_bytes: int) -> bytes:
    member = tarfile.TarInfo(f"pg_wal/{name}")
    member.size = size_bytes
    return member.tobuf()


@asynccontextmanager
async def _open_session(path: str) -> AsyncIterator[Session]:
    """Open a session whose commits do not wait for standbys, so that a backup also succeeds without them."""
    try:
        session = await connect(path, MAINTENANCE_DATABASE, {"synchronous_commit": "local"})
        try:
            yield session
        finally:
            await session.close()
    except (ServerError, psycopg.Error) as error:
        raise TenfoldError(Code.UNAVAILABLE, " ".join(str(error).split())) from None
