"""The backup file, which is written and read as a stream.

    file    = MAGIC, format (4 bytes), manifest frame, sections, end frame
    section = heading frame, data frames
    frame   = kind (1 byte), payload length (4 bytes), checksum (8 bytes), payload

The manifest records the cluster's settings. Each section holds one thing, which its heading names: a shard, a chunk
file (part of the data of a large object), the master keys (which encrypt the keys of objects), or Postgres data.

The manifest and the headings are JSON, and data is compressed with zstd. A checksum is the xxh3_64 of the payload,
seeded with the frame's kind and offset, so a frame is valid only in its own place. A file without the end frame is
truncated.
"""

import errno
import fcntl
import glob
import os
import struct
import tempfile
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import contextmanager, suppress
from enum import IntEnum
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec
from xxhash import xxh3_64_intdigest

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.ports import StorageFailed
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.security.certificates import KeyPair
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology
from tenfold.cluster.types import Transport
from tenfold.node.storage.disk import fsync_directory

MAGIC = b"TENFOLD BACKUP\n\0"
FORMAT = 1
PAYLOAD_BYTES_MAX = 128 * 1024 * 1024
"""Larger than any value in a shard. It limits the memory that a damaged length can claim."""
COMPRESSION_LEVEL = 1
PARTIAL_SUFFIX = ".partial"

_PREAMBLE = struct.Struct(f">{len(MAGIC)}sI")  # MAGIC, format
_FRAME_HEADER = struct.Struct(">BIQ")  # kind, payload length, checksum

ReportProgress = Callable[[int, int, str], None]
"""Receives the work completed, the total work, and the current step in words."""


class FrameKind(IntEnum):
    MANIFEST = 1
    HEADING = 2
    DATA = 3
    END = 4


class Manifest(msgspec.Struct):
    """The settings of the cluster that was backed up."""

    created_ms: int
    cluster_id: str
    shards: int
    """The number of data shards."""
    replication_factor: int
    zones: list[str]
    """One entry per node: its zone, or "" if it has none."""
    repair_after_s: float | None
    """How long a node may be down before its replicas are rebuilt elsewhere. None means the default."""
    defaults: int
    """The version of the default settings; see cluster/types.py."""
    protocols: ProtocolSettings | None
    """The settings of the third-party protocols, such as S3. None if the cluster predates them."""
    used_protocols: list[str] = []
    """The protocols that have had clients, and therefore start together with the nodes."""
    tls: bool = False
    """Whether the protocols offer TLS."""
    authority: KeyPair | None = None
    """The CA that the clients of a local cluster trust. A remote cluster's CA admits nodes too, so it is left out."""
    transport: Transport | msgspec.UnsetType = msgspec.UNSET
    topology: Topology = DEFAULT_TOPOLOGY


class ShardHeading(msgspec.Struct, tag="shard"):
    """The state of a data shard follows, encoded like the chunks of a Raft snapshot."""

    shard: int
    applied_index: int
    applied_term: int
    time_ms: int
    """The shard's own clock, by which its keys and leases expire."""


class ChunkHeading(msgspec.Struct, tag="chunk"):
    """The blocks of a chunk file follow, one per frame."""

    name: str


class MasterKeysHeading(msgspec.Struct, tag="master-keys"):
    """The content of the master key file follows."""


class PostgresHeading(msgspec.Struct, tag="postgres"):
    """A Postgres data directory follows, as one or more concatenated tar archives."""


Heading = ShardHeading | ChunkHeading | MasterKeysHeading | PostgresHeading


class Section(NamedTuple):
    """A section that is being read. Its `data` is valid until the next section is requested."""

    heading: Heading
    data: Iterator[bytes]


class BackupWriter:
    """Appends sections to a backup file. Get one from `write_backup`."""

    def __init__(self, file: BinaryIO, manifest: Manifest) -> None:
        self._file = file
        self.size_bytes = file.write(_PREAMBLE.pack(MAGIC, FORMAT))
        self._write_frame(FrameKind.MANIFEST, msgspec.json.encode(manifest))
        file.flush()  # After a kill, `_remove_abandoned_files` recognises the file by its first bytes.
        self.may_replace = True
        """Whether the finished file may take the place of an existing one. An incomplete backup must not."""

    @contextmanager
    def section(self, heading: Heading) -> Iterator[None]:
        """Start a section, to which `write` adds data. If the block raises, the section is removed again."""
        start = self.size_bytes
        self._write_frame(FrameKind.HEADING, msgspec.json.encode(heading))
        try:
            yield
        except Exception:
            self.size_bytes = self._file.seek(start)
            self._file.truncate()
            raise

    def write(self, data: bytes) -> None:
        """Add data to the current section. A reader receives it as one piece."""
        self._write_frame(FrameKind.DATA, zstd.compress(data, COMPRESSION_LEVEL))

    def finish(self) -> None:
        """Mark the file as complete and make it durable."""
        self._write_frame(FrameKind.END, b"")
        self._file.flush()
        os.fsync(self._file.fileno())

    def _write_frame(self, kind: FrameKind, payload: bytes) -> None:
        checksum = _checksum(kind, self.size_bytes, payload)
        self.size_bytes += self._file.write(_FRAME_HEADER.pack(kind, len(payload), checksum))
        self.size_bytes += self._file.write(payload)


@contextmanager
def write_backup(path: Path, manifest: Manifest) -> Iterator[BackupWriter]:
    """Write a backup that only its owner can read. It appears at `path` when the block ends without an error.

    An earlier backup or an empty file at `path` is replaced. Raises InvalidArgument if anything else is there, and
    StorageFailed if the disk is full. The unfinished files of killed backups to `path` are deleted first.

    If the block clears the writer's `may_replace`, any file at `path` stays, and FileExistsError is raised.
    """
    if path == Path("-"):
        raise invalid("file", "a backup cannot be written to stdout; give the name of a file")
    path = path.resolve()
    if path.exists() and not _is_replaceable(path):
        raise invalid("file", f"{path} exists and is not a backup; choose another name")
    _remove_abandoned_files(path)
    try:
        descriptor, temporary = tempfile.mkstemp(prefix=f"{path.name}.", suffix=PARTIAL_SUFFIX, dir=path.parent)
    except OSError as error:
        raise invalid("file", f"cannot create a file in {path.parent}: {error.strerror}") from None
    try:
        with os.fdopen(descriptor, "wb") as file:
            fcntl.flock(file, fcntl.LOCK_EX)  # Tells `_remove_abandoned_files` that this backup is running.
            writer = BackupWriter(file, manifest)
            yield writer
            writer.finish()
            if writer.may_replace:
                os.replace(temporary, path)
            else:
                _publish_as_new(temporary, path)
        fsync_directory(path.parent)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise StorageFailed(f"cannot write {path}: {error.strerror}") from None
        raise
    finally:
        Path(temporary).unlink(missing_ok=True)


def _publish_as_new(temporary: str, path: Path) -> None:
    """Give a file the name `path`, or raise FileExistsError, even if another backup has only just taken that name."""
    try:
        os.link(temporary, path)
    except OSError:  # The name is taken, or the file system has no hard links.
        if os.path.lexists(path):
            raise FileExistsError(path) from None
        os.rename(temporary, path)


def _remove_abandoned_files(path: Path) -> None:
    """Delete the unfinished files that killed backups to `path` have left. A running backup keeps its file locked."""
    for partial in path.parent.glob(f"{glob.escape(path.name)}.*{PARTIAL_SUFFIX}"):
        if not partial.is_file():
            continue
        with suppress(OSError), partial.open("rb") as file:
            if file.read(len(MAGIC)) == MAGIC:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)  # Raises OSError if it is locked.
                partial.unlink()


def _is_replaceable(path: Path) -> bool:
    """Return whether `path` is an empty file or a backup."""
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(MAGIC)) in (b"", MAGIC)


class _FrameHeader(NamedTuple):
    offset: int
    kind: int
    length: int
    checksum: int


class BackupReader:
    """Reads a backup file. Get one from `read_backup`. Methods raise ConditionFailed if the file is damaged."""

    def __init__(self, file: BinaryIO, path: Path) -> None:
        self._file = file
        self._path = path
        self.size_bytes = os.fstat(file.fileno()).st_size
        self._check_preamble()
        header = self._read_header()
        if header.kind != FrameKind.MANIFEST:
            raise self._damaged(header.offset)
        self.manifest = msgspec.json.decode(self._read_payload(header), type=Manifest)
        self._first_section_offset = file.tell()

    @property
    def offset(self) -> int:
        """How far the file has been read, in bytes."""
        return self._file.tell()

    def sections(self, on_progress: Callable[[], None] = lambda: None) -> Iterator[Section]:
        """Yield the sections from the start of the file. Data that the caller does not read is skipped unchecked.

        `on_progress` is called for each piece of data that is read.
        """
        self._file.seek(self._first_section_offset)
        while (header := self._read_header()).kind != FrameKind.END:
            # A data frame cannot come first. There it is decoded as a heading instead, which fails.
            is_unread_data = header.kind == FrameKind.DATA and header.offset > self._first_section_offset
            if is_unread_data:
                self._file.seek(header.length, os.SEEK_CUR)
            else:
                heading = msgspec.json.decode(self._read_payload(header), type=Heading)
                yield Section(heading, self._read_data(on_progress))
        self._read_payload(header)  # Verifies the checksum of the end frame.
        if self.offset != self.size_bytes:
            raise self._error(f"has unexpected data after its end at byte {self.offset}")

    def _read_data(self, on_progress: Callable[[], None]) -> Iterator[bytes]:
        """Yield the data of the current section, and stop before the frame that follows it."""
        while (header := self._read_header()).kind == FrameKind.DATA:
            on_progress()
            yield zstd.decompress(self._read_payload(header))
        self._file.seek(header.offset)

    def _check_preamble(self) -> None:
        """Read the magic bytes and the format number. Raises ConditionFailed unless this release can read the file."""
        preamble = self._file.read(_PREAMBLE.size)
        if not preamble:
            raise self._error("is empty")
        if not MAGIC.startswith(preamble[: len(MAGIC)]):
            raise self._error("was not written by `tenfold backup`, or has been compressed or converted since")
        if len(preamble) < _PREAMBLE.size:
            raise self._truncated()
        _, file_format = _PREAMBLE.unpack(preamble)
        if file_format != FORMAT:
            raise self._error(f"has format {file_format}, but this release reads format {FORMAT}")

    def _read_header(self) -> _FrameHeader:
        """Read the frame header at the current offset. Only its length is validated here."""
        offset = self.offset
        encoded = self._file.read(_FRAME_HEADER.size)
        if len(encoded) < _FRAME_HEADER.size:
            raise self._truncated()
        header = _FrameHeader(offset, *_FRAME_HEADER.unpack(encoded))
        if header.length > PAYLOAD_BYTES_MAX:
            raise self._damaged(offset)
        return header

    def _read_payload(self, header: _FrameHeader) -> bytes:
        """Read the payload of the header that was just read, and verify the frame's checksum."""
        payload = self._file.read(header.length)
        if len(payload) < header.length:
            raise self._truncated()
        if _checksum(header.kind, header.offset, payload) != header.checksum:
            raise self._damaged(header.offset)
        return payload

    def _truncated(self) -> TenfoldError:
        return self._error(f"is truncated: it ends unexpectedly after {self.size_bytes} bytes")

    def _damaged(self, offset: int) -> TenfoldError:
        return self._error(f"is damaged: the checksum at byte {offset} does not match")

    def _error(self, problem: str) -> TenfoldError:
        return TenfoldError(Code.CONDITION_FAILED, f"the file {self._path} {problem}; nothing was restored")


@contextmanager
def read_backup(path: Path) -> Iterator[BackupReader]:
    """Open a backup. Raises InvalidArgument if it is not a readable file, and ConditionFailed if it is no backup."""
    if not path.is_file():
        raise invalid("file", f"{path} is not a regular file" if path.exists() else f"{path} does not exist")
    try:
        file = path.open("rb")
    except OSError as error:
        raise invalid("file", f"cannot read {path}: {error.strerror}") from None
    with file:
        yield BackupReader(file, path)


def _checksum(kind: int, offset: int, payload: bytes) -> int:
    """Return a frame's checksum. The seed has the kind in its lowest byte, and the frame's offset above that."""
    return int(xxh3_64_intdigest(payload, seed=(offset << 8) | kind))
