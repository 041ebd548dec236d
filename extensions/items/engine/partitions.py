"""Reads and writes the partitions of Cassandra-style wide-column tables. `cells.py` defines their data model.

Each row is stored in the SQLite table `item`, under its table, its partition and its sort key (`sort`). A partition's
*header* is an extra row that holds its static columns and its range tombstones. To *purge* a row is to remove the cells
that have expired or that a tombstone shadows.

A range deletion writes a tombstone to the header and purges one batch of rows. The column `item.ends` says when a row
or header next has something to purge, so the background task that expires items does the rest.

Invariants: a range tombstone is kept until every row that it shadows has been purged. A tombstone that is discarded
before its retention ends leaves a summary, which refuses the writes that it might have shadowed.

`database.must_apply` is true for a write that a transaction has already prepared in a dry run, or that another shard
has committed. Such a write must not be rejected.
"""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.items.engine import cells
from tenfold.extensions.items.engine.cells import HEADER, Discarded, Entry, Mutation, Page, RangeTombstone, Row, Slice
from tenfold.node.engines.database.cluster_time import start_of_age_ms
from tenfold.node.engines.database.database import Database, Execute

ROW_BYTES_MAX = 1 << 20
PAGE_ROWS_MAX = 500
PAGE_BYTES = 256 << 10
"""A page or a batch of purged rows ends with the row that takes it past this size."""
MUTATION_BYTES_MAX = 4 << 20
"""How much stored data one mutation may work through. A row counts once for each statement that changes it."""
PURGED_RANGES_MAX = 500
"""A header keeps only this many range tombstones whose rows are purged, because every read checks them."""
TIMESTAMP_MAX = (1 << 63) - 1

SELECT_ROWS = "SELECT part, sort, version, document FROM item WHERE tbl=? AND "
UPSERT_ROW = (
    "INSERT INTO item VALUES(?,?,?,?,?,?) "
    "ON CONFLICT DO UPDATE SET version=excluded.version, document=excluded.document, ends=excluded.ends"
)

encode = msgspec.msgpack.Encoder().encode
decode_row = msgspec.msgpack.Decoder(Row).decode
decode_mutation = msgspec.msgpack.Decoder(Mutation).decode
decode_slice = msgspec.msgpack.Decoder(Slice).decode


class StoredRow(NamedTuple):
    """The columns of `SELECT_ROWS`. `document` is the encoded `Row`."""

    partition: bytes
    sort: bytes
    version: int
    document: bytes


def _select_row(sql: Execute, table: str, partition: bytes, sort: bytes) -> StoredRow | None:
    """Return one row or header as it is stored, or None if there is none."""
    columns = sql(SELECT_ROWS + "part=? AND sort=?", (table, partition, sort)).fetchone()
    return None if columns is None else StoredRow._make(columns)


class PartitionWriter:
    """The changes of one operation to one partition. Rows are changed in memory, and then stored together."""

    def __init__(self, database: Database, table: str, partition: bytes, now_s: int) -> None:
        self._database = database
        self._sql = database.sql
        self._table = table
        self._partition = partition
        self._now_s = now_s
        self._rows: dict[bytes, Row] = {}  # the working copies of the loaded rows, by sort key
        self._stored: dict[bytes, StoredRow] = {}  # those of the loaded rows that exist, as they were read
        self._bytes_handled = 0  # limited by `MUTATION_BYTES_MAX`, and by `PAGE_BYTES` in `_load_batch`
        self._header = self._load(HEADER)

    def mutate(self, mutation: Mutation) -> None:
        """Apply a mutation, and store the rows that it changes.

        A change without a timestamp gets one above those of all loaded cells. Raises CONDITION_FAILED if a row does not
        have its expected version, and InvalidArgument for a size limit, a list index that is out of bounds, or a write
        that a discarded tombstone might have shadowed.
        """
        # 1. Check that the rows which the client has read are unchanged.
        for sort, expected_version in mutation.expected_versions.items():
            stored = _select_row(self._sql, self._table, self._partition, sort)
            current_version = stored.version if stored else 0
            if current_version != expected_version and not self._database.must_apply:
                raise TenfoldError(Code.CONDITION_FAILED, "the row has changed since it was read")

        # 2. Load the rows that are written, and one batch of the rows in the deleted ranges.
        for write in mutation.writes:
            self._load(write.sort)
            self._count_work(write.sort)
        # For each range deletion, the sort key from which its rows are left to the background task, or None.
        purge_starts = [self._load_batch(delete.low, delete.high) for delete in mutation.deletes]
        self._purge_loaded_rows()

        # 3. Choose the timestamp for the changes that have none. It must win over stored cells from a faster clock.
        winning_timestamp = mutation.now_us
        if any(write.timestamp is None for write in mutation.writes) or mutation.deletes:
            newest = max(map(cells.newest_timestamp, self._rows.values()))
            winning_timestamp = min(max(winning_timestamp, newest + 1), TIMESTAMP_MAX)

        # 4. Apply the changes to the working copies, and store those.
        retention_s = mutation.tombstone_retention_s
        start_s = start_of_age_ms(self._sql, mutation.now_us // 1000) // 1000
        for delete, purge_from in zip(mutation.deletes, purge_starts, strict=True):
            timestamp = winning_timestamp if delete.timestamp is None else delete.timestamp
            added = RangeTombstone(delete.low, delete.high, timestamp, start_s, purge_from, retention_s)
            self._header.ranges = [
                *(earlier for earlier in self._header.ranges if not added.supersedes(earlier)),
                added,
            ]
        for write in mutation.writes:
            timestamp = winning_timestamp if write.timestamp is None else write.timestamp
            if write.changes and not self._database.must_apply:
                self._check_newer_than_discarded(write.sort, timestamp)
            try:
                cells.apply_write(self._rows[write.sort], write, timestamp, start_s, retention_s)
            except TenfoldError:  # A list index is out of bounds.
                # In a write that must be applied, the element has expired since the dry run, and the error is ignored.
                if not self._database.must_apply:
                    raise
        self._store()

    def compact(self, sort: bytes) -> None:
        """Purge the row at `sort`. For a header, also purge a batch of the rows that its range tombstones shadow.

        A range tombstone is removed once its rows are purged and its retention period has passed.
        """
        self._load(sort)
        if sort == HEADER:
            for tombstone in self._header.ranges:
                if tombstone.purge_from is not None:
                    tombstone.purge_from = self._load_batch(tombstone.purge_from, tombstone.high)
            self._purge_loaded_rows()
            self._header.ranges = [
                tombstone
                for tombstone in self._header.ranges
                if tombstone.purge_from is not None or tombstone.expires_s > self._now_s
            ]
        self._store()

    def _check_newer_than_discarded(self, sort: bytes, timestamp: int) -> None:
        """Raise InvalidArgument if a discarded tombstone might have shadowed a write to a loaded row."""
        for discarded in self._header.discarded, self._rows[sort].discarded:
            if discarded is not None and discarded.low <= sort < discarded.high and timestamp <= discarded.timestamp:
                raise TenfoldError(
                    Code.INVALID_ARGUMENT,
                    f"The timestamp {timestamp} must be above {discarded.timestamp}, that of a deletion whose "
                    f"tombstone was discarded: a partition keeps {PURGED_RANGES_MAX} range tombstones, and a row "
                    f"{ROW_BYTES_MAX} bytes",
                )

    def _load(self, sort: bytes) -> Row:
        """Return the working copy of a row, which is read on first use. A missing row is an empty one."""
        if sort not in self._rows:
            stored = _select_row(self._sql, self._table, self._partition, sort)
            self._rows[sort] = decode_row(stored.document) if stored else Row()
            if stored:
                self._stored[sort] = stored
        return self._rows[sort]

    def _count_work(self, sort: bytes) -> None:
        """Add a loaded row's size to `_bytes_handled`. Raises InvalidArgument beyond `MUTATION_BYTES_MAX`."""
        self._bytes_handled += len(self._stored[sort].document) if sort in self._stored else 0
        if self._bytes_handled > MUTATION_BYTES_MAX and not self._database.must_apply:
            message = f"The request changes more than {MUTATION_BYTES_MAX} bytes of rows in one partition; split it"
            raise TenfoldError(Code.INVALID_ARGUMENT, message)

    def _load_batch(self, low: bytes, high: bytes) -> bytes | None:
        """Load the rows with `low` <= sort key < `high`, until this writer holds a page's worth of rows or bytes.

        Return the sort key of the first row that was not loaded, or None if all were.
        """
        statement = SELECT_ROWS + "part=? AND sort>=? AND sort<? ORDER BY sort"
        for stored in map(StoredRow._make, self._sql(statement, (self._table, self._partition, low, high))):
            sort = stored.sort
            if sort in self._rows:
                continue
            if len(self._rows) > PAGE_ROWS_MAX or self._bytes_handled > PAGE_BYTES:
                return sort
            self._rows[sort] = decode_row(stored.document)
            self._stored[sort] = stored
            self._bytes_handled += len(stored.document)
        return None

    def _discard_oldest_ranges(self) -> None:
        """Of the range tombstones whose rows are all purged, keep only the newest `PURGED_RANGES_MAX`.

        The loaded rows must have been purged first.
        """
        purged = [tombstone for tombstone in self._header.ranges if tombstone.purge_from is None]
        for tombstone in purged[:-PURGED_RANGES_MAX]:
            self._header.ranges.remove(tombstone)
            summary = Discarded(tombstone.low, tombstone.high, tombstone.timestamp, tombstone.expires_s)
            self._header.note_discarded(summary)

    def _purge_loaded_rows(self) -> None:
        """Remove the expired and shadowed cells from the working copies, using the header's range tombstones."""
        for sort, row in self._rows.items():
            cells.purge(row, cells.range_deleted_at(self._header, sort), self._now_s)

    def _store(self) -> None:
        """Purge the loaded rows, write those that have changed, and delete those that are empty.

        The header also loses its oldest purged range tombstones beyond `PURGED_RANGES_MAX`.
        """
        self._purge_loaded_rows()
        self._discard_oldest_ranges()
        for sort, row in self._rows.items():
            key = (self._table, self._partition, sort)
            stored = self._stored.get(sort)
            if not row.columns and not row.ranges and row.discarded is None:
                if stored:
                    self._sql("DELETE FROM item WHERE tbl=? AND part=? AND sort=?", key)
                continue
            document = self._encode_within_limit(sort, row)
            if not stored or stored.document != document:
                self._database.written_bytes += len(document)
                self._sql(UPSERT_ROW, (*key, self._database.commit, document, cells.next_purge_s(row)))

    def _encode_within_limit(self, sort: bytes, row: Row) -> bytes:
        """Encode a row. If it exceeds `ROW_BYTES_MAX`, its cell tombstones are first discarded from `row`.

        Raises InvalidArgument if it is still too large, unless the write must be applied.
        """
        document = encode(row)
        if len(document) > ROW_BYTES_MAX:
            cells.discard_tombstones(row, sort, self._now_s)
            document = encode(row)
        if len(document) > ROW_BYTES_MAX and not self._database.must_apply:
            message = f"The row would take {len(document)} bytes, and the limit is {ROW_BYTES_MAX}"
            raise TenfoldError(Code.INVALID_ARGUMENT, message)
        return document


def read_page(sql: Execute, table: str, partition: bytes, request: Slice) -> Page:
    """Return the first page of the rows that `request` selects, with only their live cells.

    The rows of each partition follow its header, if it has one. A scan ignores `partition`, and starts at
    `request.scan_after`.
    """
    page = Page()
    current_partition = partition
    if request.scan_after is not None:
        current_partition, _ = request.scan_after
    header = Row()  # that of `current_partition`, or an empty row if it has none
    if stored_header := _select_row(sql, table, current_partition, HEADER):
        header = decode_row(stored_header.document)
        page.entries.append(_live_entry(stored_header, header, header, request.now_s))
    rows_left = max(1, min(request.limit, PAGE_ROWS_MAX))
    bytes_left = PAGE_BYTES
    for stored in _select_slice(sql, table, current_partition, request):
        if rows_left == 0 or bytes_left < 0:
            page.has_more = True
            break
        row = decode_row(stored.document)
        if stored.partition != current_partition:  # A scan has reached the next partition, whose header sorts first.
            current_partition = stored.partition
            header = row if stored.sort == HEADER else Row()
        page.entries.append(_live_entry(stored, row, header, request.now_s))
        rows_left -= 1
        bytes_left -= len(stored.partition) + len(stored.sort) + len(stored.document)
    return page


def _select_slice(sql: Execute, table: str, partition: bytes, request: Slice) -> Iterator[StoredRow]:
    """Yield the stored rows of a slice in the order of reading: those of its scan, or those of its ranges."""
    if request.scan_after is not None:
        statement = SELECT_ROWS + "(part, sort)>(?,?) AND part<? ORDER BY part, sort"
        yield from map(StoredRow._make, sql(statement, (table, *request.scan_after, request.scan_end)))
    statement = SELECT_ROWS + f"part=? AND sort>=? AND sort<? ORDER BY sort {'DESC' if request.reverse else 'ASC'}"
    for low, high in request.ranges:  # A scan has no ranges.
        yield from map(StoredRow._make, sql(statement, (table, partition, low, high)))


def _live_entry(stored: StoredRow, row: Row, header: Row, now_s: int) -> Entry:
    """Return the cells of `row` that a reader sees. The others are removed from `row`."""
    partition, sort, version, document = stored
    cells.purge(row, cells.range_deleted_at(header, sort), now_s, keep_tombstones=False)
    return Entry(partition, sort, version, row.clustering, row.columns, len(document))
