"""Follows postgres.log, to learn of damage that any process of the server has found in its files.

An entry has a line with the SQLSTATE and the message, and a later one with its *location* in the source of Postgres:

    2026-01-01 12:00:00.000 UTC [71] ERROR:  XX001: invalid page in block 3 of relation base/16385/16386
    2026-01-01 12:00:00.000 UTC [71] LOCATION:  ReadBuffer_common, bufmgr.c:1044

A client can raise any SQLSTATE with any message, but cannot choose the location. Nor can it forge a line, because
Postgres writes a tab after each line break in a text. So only entries from the code that reads files count.

Warnings do not count. Postgres only warns of a page that it can rebuild, such as one of a free space map, which a power
cut may tear.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from types import MappingProxyType
from typing import NamedTuple

from tenfold.node.engines.postgres.errors import (
    DATA_CORRUPTED,
    INDEX_CORRUPTED,
    INTERNAL_ERROR,
    IO_ERROR,
    UNDEFINED_FILE,
    ServerError,
)
from tenfold.node.engines.postgres.processes import LOG_FILE
from tenfold.node.engines.postgres.superuser import query

READ_BYTES_MAX = 8 << 20
"""The most that one call reads. A server that logs faster than that delays only the detection."""
FIRST_LINE = re.compile(r"([0-9A-Z]{5}): (.*?)(?: at character \d+)?")
LOCATION = re.compile(r"(\w+), (\w+\.c):\d+")
RELATION_FILE = re.compile(r'"base/(\d+)/(\d+)[^"]*"')

UNREADABLE = (DATA_CORRUPTED, UNDEFINED_FILE, IO_ERROR)
DAMAGE_CODES = MappingProxyType(
    {
        "bufpage.c": (DATA_CORRUPTED,),  # a page's layout
        "bufmgr.c": (DATA_CORRUPTED,),  # a page's checksum
        "md.c": UNREADABLE,  # the file of a table or index
        "heaptoast.c": (DATA_CORRUPTED,),  # the pieces of a long value
        "nbtpage.c": (INDEX_CORRUPTED,),
        "hashutil.c": (INDEX_CORRUPTED,),
        "gistutil.c": (INDEX_CORRUPTED,),
        "RelationBuildTupleDesc": (INTERNAL_ERROR,),  # missing rows of pg_attribute
        "GetMultiXactIdMembers": (DATA_CORRUPTED,),
        "read_seq_tuple": (INTERNAL_ERROR,),
        "SlruReportIOError": (*UNREADABLE, INTERNAL_ERROR),  # the status of transactions
        "load_relmap_file": (*UNREADABLE, INTERNAL_ERROR),  # pg_filenode.map, in Postgres 14
        "read_relmap_file": (*UNREADABLE, INTERNAL_ERROR),
        "ValidatePgVersion": ("22023",),
        "perform_base_backup": (DATA_CORRUPTED,),  # A base backup verifies every checksum.
    }
)
"""The SQLSTATEs that mean damage, by the source file or function of Postgres that reports them."""

IS_PERMANENT = "select from pg_class where oid = pg_filenode_relation(0, %s::oid) and relpersistence = 'p'"


class Entry(NamedTuple):
    """An error of the server. `is_fatal` says that it ended a process."""

    code: str
    message: str
    is_fatal: bool
    function: str = ""
    file: str = ""

    @property
    def suggests_damage(self) -> bool:
        return self.code in DAMAGE_CODES.get(self.function, DAMAGE_CODES.get(self.file, ()))


class LogReader:
    """Reads the entries that are logged after its creation."""

    def __init__(self) -> None:
        self._offset = LOG_FILE.stat().st_size if LOG_FILE.exists() else 0
        self._partial_line = b""
        self._entry: Entry | None = None  # until its location has been read

    @property
    def has_news(self) -> bool:
        return LOG_FILE.exists() and LOG_FILE.stat().st_size != self._offset

    def read(self) -> list[Entry]:
        """Return the entries since the last call."""
        try:
            with LOG_FILE.open("rb") as file:
                if os.fstat(file.fileno()).st_size < self._offset:  # The user has emptied it.
                    self._offset = 0
                data = os.pread(file.fileno(), READ_BYTES_MAX, self._offset)
        except OSError:
            return []
        self._offset += len(data)
        lines, _, self._partial_line = (self._partial_line + data).rpartition(b"\n")
        return list(self._parse(lines.decode(errors="replace")))

    def _parse(self, lines: str) -> Iterator[Entry]:
        for line in lines.split("\n"):
            if line.startswith("\t"):
                continue
            label, _, text = line.partition(":  ")
            if label.endswith(("ERROR", "FATAL", "PANIC")):
                first = FIRST_LINE.fullmatch(text)
                self._entry = Entry(first[1], first[2], label.endswith(("FATAL", "PANIC"))) if first else None
            elif label.endswith("LOCATION") and self._entry and (location := LOCATION.fullmatch(text)):
                yield self._entry._replace(function=location[1], file=location[2])
                self._entry = None


async def confirm_damage(entry: Entry, socket_path: str) -> bool:
    """Return whether an entry that suggests damage is about data that the server at `socket_path` must have.

    SQL can make an intact server miss a file or a block: that of an unlogged table on a standby, or of an index whose
    expression reads its own table while it is built. Such a file belongs to no committed, permanent relation.
    """
    if entry.file != "md.c" or '"global/' in entry.message:
        return True
    relation = RELATION_FILE.search(entry.message)
    if relation is None:  # a temporary table
        return False
    database_oid, file_number = relation.groups()
    try:
        for (name,) in await query(socket_path, "select datname from pg_database where oid = %s::oid", [database_oid]):
            return bool(await query(socket_path, IS_PERMANENT, [file_number], database=name))
    except ServerError as error:
        return error.code in UNREADABLE  # The catalogs themselves are damaged.
    return False
