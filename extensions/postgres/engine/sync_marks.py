"""Records how much WAL a server is known to have synced, so that its node notices if some of that is lost.

Postgres takes the first invalid record for the end of its WAL, so damage looks like a shorter history. A *sync mark*
is a second record of that end: a small file with an LSN and a CRC-32.

Each commit is acknowledged by a standby's *status update*, which says how far the standby has flushed. The primary
sends only what it has flushed itself, so that position holds for both servers. It is written to a mark of each before
the update reaches the primary. A server has one mark for each standby's name, so that a file has a single writer.

A mark is not synced when it rises. It is therefore exact after a kill, and a lower bound after a power cut. A mark that
cannot be read proves nothing and is ignored.

A flushed position is the end of a record or of a page. At the end of a page it may lie within an *unfinished record*,
which no commit depends on, and which a later primary overwrites. Only in that case is a mark lowered.

The *term mark* has the same format, and holds a term whose record is in the WAL. A vote compares terms first, and the
server reads its term from a catalog, of which it would accept an older file.
"""

import contextlib
import os
import re
import struct
import sys
from collections.abc import Iterable
from pathlib import Path
from zlib import crc32

import structlog

from tenfold.cluster.shortages import ignoring_unreadable_files, list_files
from tenfold.extensions.postgres.engine import wire_messages as messages
from tenfold.extensions.postgres.engine.programs import DATA, FOLDER
from tenfold.extensions.postgres.engine.settings import SUPERUSER

MARKS = FOLDER / "synced"
"""The folder of this node's marks. It is outside the data directory, which is copied between nodes."""
TERM_MARK = MARKS / ".term"
"""No node has this name, so it is no sync mark."""
LSN_BYTES = 8
MARK_BYTES = LSN_BYTES + 4

# The layout of the WAL, from xlog_internal.h.
SEGMENT_BYTES = 4 << 20
PAGE_BYTES = 8192
PAGE_HEADER_BYTES = 24
SEGMENT_HEADER_BYTES = 40
REMAINING_LENGTH_OFFSET = 16
"""Where a page's header says how many bytes are left of the record that the page continues."""

COPY_DATA = b"d"
STATUS_UPDATE = struct.Struct(">cQQ")
"""The start of a status update: the letter `r`, the written position and the flushed one."""

log = structlog.get_logger("postgres")


class SyncMark:
    """An open mark. Once its server's data has been replaced, it writes to a deleted file. Raises OSError."""

    def __init__(self, path: Path) -> None:
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)

    def read(self) -> int:
        """Return the position, or 0 if the file is new or damaged."""
        content = os.pread(self._fd, MARK_BYTES, 0)
        lsn = int.from_bytes(content[:LSN_BYTES])
        return lsn if content == _encode(lsn) else 0

    def record(self, lsn: int) -> None:
        """Note that the WAL is synced up to `lsn`."""
        previous = self.read()
        if lsn > previous:
            os.pwrite(self._fd, _encode(lsn), 0)
        elif 0 < lsn < previous and previous % PAGE_BYTES == 0:
            os.pwrite(self._fd, _encode(lsn), 0)
            os.fdatasync(self._fd)  # A power cut must not bring back the position of an overwritten record.

    def close(self) -> None:
        os.close(self._fd)


def _encode(lsn: int) -> bytes:
    position = lsn.to_bytes(LSN_BYTES)
    return position + crc32(position).to_bytes(MARK_BYTES - LSN_BYTES)


def read_term_mark() -> int:
    """Return a term whose record this node's WAL has held, or 0 if there is no intact mark. Raises a shortage."""
    with ignoring_unreadable_files(), contextlib.closing(SyncMark(TERM_MARK)) as mark:
        return mark.read()
    return 0


def raise_term_mark(term: int) -> None:
    """Note that the WAL holds the record of `term`. On a full disk, the older mark is still true."""
    with contextlib.suppress(OSError), contextlib.closing(SyncMark(TERM_MARK)) as mark:
        mark.record(max(term, mark.read()))


class AcknowledgementRecorder:
    """Reads what one connection sends to a server. If it is a standby's, this keeps a mark in each of `folders`.

    A folder that does not exist is skipped. A mark that cannot be written, as on a full disk, remains a lower bound.
    After a shortage, the connection must end instead, or the mark would stay behind for as long as it lasts.
    """

    def __init__(self, folders: Iterable[Path]) -> None:
        self._folders = folders
        self._startup: bytes | None = b""  # None once the startup message is complete
        self._splitter = messages.Splitter({COPY_DATA})
        self._marks: list[SyncMark] = []
        self._flushed_lsn = 0

    def feed(self, data: bytes) -> bool:
        """Take the connection's next bytes, and return whether they may be forwarded. If not, abort the connection."""
        try:
            self._parse(data)
        except OSError as shortage:
            log.warning("cannot record a standby's acknowledgements, so it must connect again", error=str(shortage))
            return False
        return True

    def _parse(self, data: bytes) -> None:
        if self._startup is not None:
            data = self._take_startup_message(self._startup + data)
        if not self._marks:
            return
        for _, body in self._splitter.feed(data):
            if body.startswith(b"r"):
                _, _, flushed_lsn = STATUS_UPDATE.unpack_from(body)
                self._record(flushed_lsn)

    def close(self) -> None:
        while self._marks:
            self._marks.pop().close()

    def _record(self, flushed_lsn: int) -> None:
        if flushed_lsn == self._flushed_lsn:  # Most updates report only a write or a replay.
            return
        self._flushed_lsn = flushed_lsn
        for mark in self._marks:
            with ignoring_unreadable_files():
                mark.record(flushed_lsn)

    def _take_startup_message(self, data: bytes) -> bytes:
        """Open the marks once `data` has a standby's whole startup message, and return the bytes after it."""
        length = max(int.from_bytes(data[: messages.LENGTH_BYTES]), messages.LENGTH_BYTES)
        if len(data) < length:
            self._startup = data
            return b""
        self._startup = None
        if standby := _parse_standby_name(data[:length]):
            for folder in self._folders:
                with ignoring_unreadable_files():
                    self._marks.append(SyncMark(folder / standby))
        return data[length:]


def _parse_standby_name(startup_message: bytes) -> str:
    """Return the node whose standby has sent this message, or "" for any other session, such as a base backup."""
    try:
        parameters = messages.parse_startup_message(startup_message)
    except ValueError:
        return ""
    name = parameters.get(b"application_name", b"").decode(errors="replace")
    is_replication = b"replication" in parameters and parameters.get(b"user") == SUPERUSER.encode()
    return name if is_replication and name != "pg_basebackup" and re.fullmatch(r"\w[\w.-]*", name) else ""


def count_lost_bytes(replayed_lsn: int) -> int:
    """Return how much synced WAL this node's server lacks, whose last valid record ends at `replayed_lsn`.

    A mark within an unfinished record is lowered, because the server may now go on to overwrite that record. A shortage
    is raised as an OSError.
    """
    lost_bytes = 0
    for path in filter(Path.is_file, list_files(MARKS, "[!.]*")):
        with contextlib.closing(SyncMark(path)) as mark:
            synced_lsn = mark.read()
            if synced_lsn <= replayed_lsn:
                continue
            if _is_within_record(synced_lsn, record_lsn=replayed_lsn):
                mark.record(replayed_lsn)
            else:
                lost_bytes = max(lost_bytes, synced_lsn - replayed_lsn)
    return lost_bytes


def _is_within_record(lsn: int, record_lsn: int) -> bool:
    """Return whether `lsn` is the end of a page, beyond which the record that begins at `record_lsn` continues.

    An unfinished record has no checksum to test, so the header of each page on the way must confirm its length.
    """
    if lsn % PAGE_BYTES:
        return False
    start = record_lsn + _header_bytes_at(record_lsn)
    next_page = start - start % PAGE_BYTES + PAGE_BYTES
    remaining = {length - (next_page - start) for length in _read_lengths(start)}
    for page in range(next_page, lsn, PAGE_BYTES):
        confirmed = remaining & _read_lengths(page + REMAINING_LENGTH_OFFSET)
        if not confirmed:
            return False
        remaining = {length - (PAGE_BYTES - _header_bytes_at(page)) for length in confirmed}
    return any(length > 0 for length in remaining)


def _header_bytes_at(lsn: int) -> int:
    if lsn % SEGMENT_BYTES == 0:
        return SEGMENT_HEADER_BYTES
    return PAGE_HEADER_BYTES if lsn % PAGE_BYTES == 0 else 0


def _read_lengths(lsn: int) -> set[int]:
    """Return the 32-bit number at `lsn` in each timeline that has a file for that position."""
    high, low = divmod(lsn, 1 << 32)
    lengths = set()
    for segment in list_files(DATA / "pg_wal", f"*{high:08X}{low // SEGMENT_BYTES:08X}"):
        with ignoring_unreadable_files(), segment.open("rb") as file:
            lengths.add(int.from_bytes(os.pread(file.fileno(), 4, lsn % SEGMENT_BYTES), sys.byteorder))
    return lengths
