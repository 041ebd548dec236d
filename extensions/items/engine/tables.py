"""A shard's settings for its tables (indexes, TTL attribute and stream), and the expiry of items.

An index is stored like a table, under the name "TABLE/INDEX". The setting `ends` names a table's TTL attribute, and the
column `item.ends` holds an item's expiry time. A *tombstone* is the row that a dropped table leaves behind.
A *wide-column table* holds Cassandra-style rows instead of documents. *Shard time* is the replicated clock that the
leader writes into log entries.

Invariant: a write to an index that is missing from the stored settings is ignored, so a late write cannot refill a
deleted index.
"""

from decimal import Decimal
from functools import lru_cache
from typing import NamedTuple

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.extensions.items.attribute_values import Document
from tenfold.node.engines.database.base import RowCache
from tenfold.node.engines.database.cluster_time import present_ms
from tenfold.node.engines.database.database import Database, Execute
from tenfold.proto.gen.items_pb2 import ItemAnswer, ItemOp, ItemTable

RETENTION_MS = 86_400_000
"""How long stream records and the names of dropped tables are kept: one day."""
EXPIRY_AGE_MAX_S = 5 * 365 * 86_400
"""As in DynamoDB, an item that expired longer ago is kept, because its attribute may not be a date at all."""
EXPIRY_TIME_LIMIT_S = 1 << 53
"""A larger expiry time is ignored. Smaller ones are exact as floating-point numbers, and fit in an SQLite integer."""
BATCH_ROWS_MAX = 250
"""The most rows that one maintenance operation handles, so that its commit fits in a log entry."""
WIDE_TABLE_PREFIX = "#cql."
"""Starts the name of every wide-column table. No table of documents can have such a name."""
DEFAULT_SETTINGS = ItemTable()
"""No index, stream or TTL attribute. The object is shared, so it must not be changed."""
NO_SUCH_INDEX = "The table does not have the specified index"
CACHED_SETTINGS_MAX = 1024


class TableRow(NamedTuple):
    """A row of `item_table`."""

    settings: bytes | None
    """A serialised ItemTable, or None if the table's settings never changed after its creation. Empty if dropped."""
    dropped_ms: int
    """The shard time at which the table was dropped, or 0."""


class TableSettings:
    """The SQL table `item_table`: one row for each table that was changed or recently dropped."""

    def __init__(self, sql: Execute) -> None:
        self._sql = sql
        self._cache = RowCache(self._read_row)

    def for_write(self, op: ItemOp, database: Database) -> ItemTable | None:
        """Return the settings that apply to a write, or None if it must be ignored because its target is gone.

        A write to a dropped table raises InvalidArgument, unless it can no longer be rejected (`database.must_apply`).
        Without stored settings, the indexes that the operation names apply.
        """
        table, _, index = op.table.partition("/")
        serialized, dropped_ms = self._cache.get(table, database.commit)
        if dropped_ms:
            if database.must_apply:
                return None
            raise invalid("table", "Requested resource not found")
        if serialized is None:
            return ItemTable(indexes=op.indexes) if op.indexes else DEFAULT_SETTINGS
        settings = _parse_settings(serialized)
        if index:  # An index has no indexes, stream or TTL of its own.
            return DEFAULT_SETTINGS if _has_index(settings, op.table) else None
        return settings

    def check_readable(self, name: str) -> None:
        """Raise InvalidArgument if `name` is a deleted index, which a client's cached description may still list."""
        table, _, index = name.partition("/")
        serialized = self._read_row(table).settings if index else None
        if serialized and not _has_index(_parse_settings(serialized), name):
            index_name, _, _ = index.partition("/")  # A suffix distinguishes indexes that have had the same name.
            raise invalid("index", f"{NO_SUCH_INDEX}: {index_name}")

    def check_revision(self, table: str, revision: int) -> None:
        """Raise VERSION_MISMATCH if a wide-column table has been dropped, or changed since `revision`.

        Raises InvalidArgument if `table` is not a wide-column table.
        """
        if not table.startswith(WIDE_TABLE_PREFIX):
            raise invalid("table", "not a wide-column table")
        serialized, dropped_ms = self._read_row(table)
        if dropped_ms or (serialized and _parse_settings(serialized).revision > revision):
            raise TenfoldError(Code.VERSION_MISMATCH, "the table's definition has changed")

    def set(self, table: str, settings: ItemTable, commit: int) -> None:
        """Store a table's settings, unless it was dropped or a later revision is stored.

        `commit` is the current commit's number. No row is cached for the rest of that commit.
        """
        stored, dropped_ms = self._read_row(table)
        if dropped_ms:
            return
        if stored is None or _parse_settings(stored).revision <= settings.revision:
            self._write_row(table, TableRow(settings.SerializeToString(), dropped_ms=0), commit)

    def mark_dropped(self, table: str, now_ms: int, commit: int) -> None:
        """Leave a tombstone, which rejects late writes to the table. `commit` is the current commit's number."""
        self._write_row(table, TableRow(b"", now_ms), commit)

    def has_tombstones_until(self, cutoff_ms: int) -> bool:
        """Return whether `delete_tombstones_until` would delete anything."""
        # The range starts at 1, because 0 marks a table that is not dropped.
        rows = self._sql("SELECT 1 FROM item_table WHERE dropped_ms BETWEEN 1 AND ?", (cutoff_ms,))
        return bool(rows.fetchall())

    def delete_tombstones_until(self, cutoff_ms: int) -> None:
        """Forget the tables that were dropped at or before `cutoff_ms`. A live table has a `dropped_ms` of 0."""
        self._sql("DELETE FROM item_table WHERE dropped_ms BETWEEN 1 AND ?", (cutoff_ms,))

    def _read_row(self, table: str) -> TableRow:
        """Return a table's row. A table without one has no settings and is not dropped."""
        row = self._sql("SELECT settings, dropped_ms FROM item_table WHERE tbl=?", (table,)).fetchone()
        return TableRow(*row) if row is not None else TableRow(None, 0)

    def _write_row(self, table: str, row: TableRow, commit: int) -> None:
        """Store a table's row, and empty the cache for the rest of `commit`, which may still be rolled back."""
        self._cache.invalidate(commit)
        self._sql("INSERT OR REPLACE INTO item_table VALUES(?,?,?)", (table, *row))


@lru_cache(CACHED_SETTINGS_MAX)
def _parse_settings(serialized: bytes) -> ItemTable:
    """Parse stored settings. The result is cached and shared, so it must not be changed."""
    return ItemTable.FromString(serialized)


def _has_index(settings: ItemTable, name: str) -> bool:
    """Return whether the settings list an index. `name` is its stored name, "TABLE/INDEX"."""
    return any(index.table == name for index in settings.indexes)


def is_simple(settings: ItemTable) -> bool:
    """Return whether the table has no index, stream or TTL, so that an item can be stored without being parsed."""
    return settings is DEFAULT_SETTINGS or not (settings.indexes or settings.stream or settings.ends)


def wall_clock_s(sql: Execute) -> float:
    """Return the node's wall-clock time in seconds since 1970.

    The dates in stream records use it instead of shard time, because users compare them with their own clocks.
    """
    seconds: float = sql("SELECT unixepoch('now', 'subsec')").fetchone()[0]
    return seconds


def expired_until_s(sql: Execute) -> int:
    """Return the latest expiry time that has passed on the clocks of most nodes, or 0 if no other node is heard."""
    return present_ms(sql) // 1000


def expiry_time_s(settings: ItemTable, item: Document) -> int | None:
    """Return when an item expires, in seconds since 1970, or None if it has no valid TTL attribute."""
    ttl_attribute = settings.ends
    number = item.get(ttl_attribute, {}).get("N") if ttl_attribute else None
    if number is None:
        return None
    seconds = Decimal(number)
    return int(seconds) if 0 <= seconds < EXPIRY_TIME_LIMIT_S else None


def list_expired_items(sql: Execute) -> ItemAnswer:
    """Return the keys of a batch of the items, from all tables, that expired less than `EXPIRY_AGE_MAX_S` ago."""
    answer = ItemAnswer()
    now_s = expired_until_s(sql)
    rows = sql(
        "SELECT tbl, part, sort FROM item WHERE ends<=? AND ends>? LIMIT ?",
        (now_s, max(0, now_s - EXPIRY_AGE_MAX_S), BATCH_ROWS_MAX),
    )
    for table, partition, sort in rows:
        answer.items.add(table=table, partition=partition, sort=sort)
    return answer
