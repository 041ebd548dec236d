"""Checks that a backup has the master key of every encrypted object in it.

An object's data key is stored in the shard's SQLite database, *sealed* (encrypted) with a master key. While a shard is
copied, the pages of its database also go to a temporary file, which is then queried. The check therefore sees exactly
what the backup holds, whatever is written or rotated meanwhile, and whichever release the nodes run.
"""

from __future__ import annotations

from contextlib import closing
from typing import IO, cast

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.key_ring import Ring
from tenfold.cluster.local.layout import MASTER_KEYS
from tenfold.cluster.local.master_keys import DataKeyCipher
from tenfold.cluster.ports import ReadView
from tenfold.node.engines.database.migrations import list_tables
from tenfold.node.engines.database.pages import AppliedPages, PageStore
from tenfold.node.engines.database.vfs import connect
from tenfold.node.storage.snapshot import read_pairs

DATABASE_PREFIX = b"txn/"
"""Begins the keys of a shard's state that hold its database."""


class DatabaseCopy:
    """The database of one shard, in the empty temporary file `file`."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._extents: dict[bytes, tuple[int, int]] = {}  # the offset and the size of each value

    def add(self, pairs: bytes) -> None:
        """Store the database's part of a chunk of the shard's keys and values."""
        if DATABASE_PREFIX not in pairs:  # This spares parsing the chunks of other services.
            return
        for key, value in read_pairs(pairs):
            if key.startswith(DATABASE_PREFIX):
                self._extents[key.removeprefix(DATABASE_PREFIX)] = self._file.tell(), self._file.write(value)

    def get(self, key: bytes) -> bytes | None:
        """Return a stored value. This is the only method of `ReadView` that reading a database needs."""
        if key not in self._extents:
            return None
        offset, size = self._extents[key]
        self._file.seek(offset)
        return self._file.read(size)

    def require_master_keys(self, ring: Ring) -> None:
        """Raise CONDITION_FAILED, naming the key, unless `ring` opens a data key of each master key that is in use."""
        with closing(connect(PageStore(AppliedPages(cast(ReadView, self))))) as connection:
            if "secret" not in list_tables(connection):
                return
            samples = connection.execute("SELECT master, key FROM secret GROUP BY master").fetchall()
        for name, sealed in cast(list[tuple[str, bytes]], samples):
            try:
                DataKeyCipher(ring).open(sealed, name)
            except TenfoldError:
                raise TenfoldError(
                    Code.CONDITION_FAILED,
                    f"encrypted objects need the master key {name}, which is missing or damaged in the cluster's file "
                    f"{MASTER_KEYS}; restore that file, or delete those objects",
                ) from None
