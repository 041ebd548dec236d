"""The file that says up to which position of the change log a search index is complete.

The documents alone do not show that if the last changes were deletions. A position that is too high would hide changes
for good, so the file has a checksum and names its tantivy commit. It also counts that commit's documents, because
tantivy's `meta.json` has no checksum. The file is not synced: without it, some changes are merely applied again.
"""

from __future__ import annotations

from pathlib import Path
from zlib import crc32

from tenfold.node.engines.search.checksums import read_meta

POSITION_FILE = "at"


def write_position(directory: Path, seq: int) -> None:
    """Record that the latest commit of the index in `directory` has all changes up to `seq`."""
    meta = read_meta(directory)
    fields = b"%d %d %d" % (seq, meta.opstamp, meta.document_count)
    (directory / POSITION_FILE).write_bytes(b"%b %08x" % (fields, crc32(fields)))


def read_position(directory: Path) -> int:
    """Return the position of the latest commit, or 0 if it is unknown. Raises ValueError if `meta.json` is damaged."""
    path = directory / POSITION_FILE
    fields, _, checksum = (path.read_bytes() if path.exists() else b"").rpartition(b" ")
    if not fields or checksum != b"%08x" % crc32(fields):
        return 0
    seq, opstamp, document_count = map(int, fields.split())
    meta = read_meta(directory)
    if opstamp < meta.opstamp:  # The node stopped between a commit and this file.
        return 0
    if (opstamp, document_count) != (meta.opstamp, meta.document_count):
        raise ValueError("meta.json does not describe the last commit")
    return seq
