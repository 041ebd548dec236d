"""The items store: JSON documents under a partition key and a sort key, with conditions, updates and indexes.

Each public method handles the `ItemOp` or `ItemQuery` kind of the same name; see proto/items.proto. The operation's key
is the encoded partition key. An item's version is the number of the commit that last wrote it.

In a request, `old` and `new` ask for the item before and after the write, `measured` asks for capacity units, and
`ended` deletes only an expired item.
In SQL, `part` is the partition key and `ends` is the expiry time.

An index is stored like a table, under the name "TABLE/INDEX". A "wide-column table" holds Cassandra-style rows of cells
instead of documents; see partitions.py. A "simple" table has no index, stream or TTL attribute.

`database.must_apply` is true for a write whose transaction is already prepared here or committed in another shard. Such
a write skips the checks that could reject it. A "dry run" is a trial of a write that is rolled back.
"""

import json
from collections.abc import Iterable, Sequence
from types import MappingProxyType

import apsw
import msgspec

from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.extensions.items.attribute_values import Document, check_item_size, expression_error, item_size
from tenfold.extensions.items.engine import dropped_tables
from tenfold.extensions.items.engine.drop import delete_batch
from tenfold.extensions.items.engine.expressions import apply_update, evaluate_condition
from tenfold.extensions.items.engine.grammar import parse_condition, parse_update
from tenfold.extensions.items.engine.indexes import index_write_units, update_index, write_units
from tenfold.extensions.items.engine.operation_names import TABLE_DESCRIPTIONS
from tenfold.extensions.items.engine.streams import ChangeLog
from tenfold.extensions.items.engine.syntax import Placeholders, UpdateAction, resolve_name
from tenfold.extensions.items.engine.tables import (
    BATCH_ROWS_MAX,
    RETENTION_MS,
    WIDE_TABLE_PREFIX,
    TableSettings,
    expired_until_s,
    expiry_time_s,
    is_simple,
    list_expired_items,
)
from tenfold.node.engines.database.base import BaseStore, CallContext
from tenfold.node.engines.database.database import Database
from tenfold.proto.gen.items_pb2 import Item, ItemAnswer, ItemIndex, ItemOp, ItemQuery, ItemResult, ItemTable
from tenfold.proto.gen.txn_pb2 import TxnOp

parse_json = msgspec.json.Decoder().decode
validate_json = msgspec.json.Decoder(msgspec.Raw).decode
"""Checks the syntax without building objects, which is much faster for a document with many values."""

# Protobuf enum lookups are slow, and every write needs these.
PUT = ItemOp.PUT
UPDATE = ItemOp.UPDATE
DELETE = ItemOp.DELETE
CHECK = ItemOp.CHECK
DROP = ItemOp.DROP
PUT_ALL = ItemOp.PUT_ALL
MUTATE = ItemOp.MUTATE

PAGE_BYTES_MAX = 1 << 20
"""The default size of a query's page, and the written bytes after which a backfill ends its batch."""
COUNTED_ITEMS_MAX = 10_000
UPSERT_ITEM = (
    "INSERT INTO item VALUES(?,?,?,?,?,?) "
    "ON CONFLICT DO UPDATE SET version=excluded.version, document=excluded.document, ends=excluded.ends"
)
"""Unlike INSERT OR REPLACE, this leaves an existing row where it is, so that no other page changes."""
DELETE_ITEM = "DELETE FROM item WHERE tbl=? AND part=? AND sort=?"
SELECT_USERS_ITEMS = f"""
    SELECT 1 FROM item WHERE CASE tbl WHEN '{WIDE_TABLE_PREFIX.rstrip(".")}'
        THEN CAST(document AS TEXT) ->> '$.Schema.S' ->> '$.keyspaces' IS NOT '{{}}' ELSE 1 END"""
"""Includes the descriptions of tables. Cassandra's schema is one item, which outlasts its last keyspace."""

ADD_EXPIRY_SETTINGS_AND_STREAMS = """
    ALTER TABLE item ADD COLUMN ends INTEGER;
    CREATE INDEX item_ends ON item(ends) WHERE ends IS NOT NULL;
    CREATE TABLE item_table(tbl TEXT PRIMARY KEY, settings BLOB, dropped_ms INTEGER) WITHOUT ROWID;
    CREATE TABLE item_change(number INTEGER PRIMARY KEY AUTOINCREMENT, stream TEXT, time_ms INTEGER, body BLOB);
    CREATE INDEX item_change_stream ON item_change(stream, number)"""

RowKey = tuple[str, bytes, bytes]
"""The table, partition key and sort key, as SQL parameters."""


class Store(BaseStore[ItemOp, ItemQuery]):
    """The items of all tables and indexes in one shard."""

    service_name = "items"
    timer_queries = (
        f"""SELECT end_ms FROM (SELECT time_ms+{RETENTION_MS}+1 AS end_ms FROM item_change ORDER BY number LIMIT 1)
            WHERE end_ms>?1""",
    )
    # `item` keeps its rows in insertion order, with a separate index on the keys. In key order (WITHOUT ROWID), every
    # third insert would move its neighbours and rewrite four pages. `gone` has each table's last deleting commit.
    schema = """
        CREATE TABLE item(tbl TEXT, part BLOB, sort BLOB, version INTEGER, document TEXT, PRIMARY KEY(tbl, part, sort));
        CREATE TABLE gone(tbl TEXT PRIMARY KEY, version INTEGER) WITHOUT ROWID"""
    changes = (ADD_EXPIRY_SETTINGS_AND_STREAMS,)
    data_queries = MappingProxyType({"item tables or Cassandra keyspaces": SELECT_USERS_ITEMS})

    def __init__(self, connection: apsw.Connection) -> None:
        super().__init__(connection)
        self._execute_many = connection.executemany
        self._settings = TableSettings(self._sql)
        self._change_log = ChangeLog(self._sql)

    # -- locks ---------------------------------------------------------------------------------------------------------

    def locks(self, op: TxnOp) -> Iterable[tuple[bytes, bool]]:
        """Return an operation's locks as pairs of name and `is_shared`.

        A transaction across shards holds them while it is prepared. An operation locks each of its items, or the
        partition of a wide-column table. Only CHECK takes a shared lock.
        """
        request = ItemOp.FromString(op.body)
        if request.kind == PUT_ALL:
            keys = zip(op.keys, request.sorts, strict=False)
            return [(_partition_lock(request.table, partition) + b"\0" + sort, False) for partition, sort in keys]
        if request.kind == MUTATE:  # The lock with the empty sort key stands for the whole partition.
            return ((_partition_lock(request.table, op.key) + b"\0", False),)
        # The other kinds from DROP on are DROP, SET, FILL and TRIM. They are maintenance, which locks no items.
        if request.kind >= DROP:
            return ()
        item_lock = _partition_lock(request.table, op.key) + b"\0" + request.sort
        return ((item_lock, request.kind == CHECK),)

    def span(self, query: TxnOp) -> tuple[bytes, bytes]:
        """Return the bounds of a range of lock names that covers every item that a query reads."""
        request = ItemQuery.FromString(query.body)
        if request.kind not in (ItemQuery.ITEMS, ItemQuery.SLICE):
            return b"", b""  # An empty range. Callers repeat the other queries, so a later one sees the write.
        table, _, index = request.table.partition("/")  # An index changes with the items of its table.
        # A name that ends in "\1" sorts after all the names that continue with "\0" in that place.
        if request.all:  # the whole table
            return b"items\0%s\0" % table.encode(), b"items\0%s\1" % table.encode()
        partition = _partition_lock(table, query.key)
        if index or not request.HasField("high"):  # the whole partition
            return partition, partition + b"\1"
        return partition + b"\0" + request.low, partition + b"\0" + request.high

    def destination(self, op: TxnOp) -> tuple[str, str]:
        """Return no name, because an entry has only the internal ID of its index."""
        return "a global index", ""

    # -- operations on items -------------------------------------------------------------------------------------------

    def put(self, op: ItemOp, call: CallContext) -> ItemResult | bytes:
        """Put, update, delete or check one item. A write to a deleted index is ignored.

        The deletion of an expired row of a wide-column table purges only what has expired in it. A result of `b""` is
        an empty ItemResult that is already serialised. Raises VERSION_MISMATCH or CONDITION_FAILED if a precondition
        does not hold.
        """
        database = call.database
        settings = self._settings.for_write(op, database)
        if settings is None:
            return ItemResult()
        if op.ended and op.table.startswith(WIDE_TABLE_PREFIX):
            return self._compact(op, call)
        key = (op.table, call.key, op.sort)
        if (
            op.kind == PUT
            and is_simple(settings)
            and not (op.condition or op.old or op.new or op.measured or op.HasField("version"))
        ):
            # Hot path: nothing depends on the old item or on the content of the new one.
            self._upsert(key, _accept_unparsed(op.document, database), None, database)
            return b""
        return self._read_and_write(op, key, settings, call)

    update = delete = check = put  # One method handles all four kinds, and tells them apart by `op.kind`.

    def put_all(self, op: ItemOp, call: CallContext) -> bytes:
        """Put many items of one table. `call.keys`, `op.sorts` and `op.documents` have one element for each item.

        The result is an empty ItemResult that is already serialised.
        """
        database = call.database
        table = op.table
        # Slicing turns protobuf's containers into lists, which are faster to iterate.
        partitions = call.keys[:]
        sorts = op.sorts[:]
        documents = op.documents[:]
        if not (len(partitions) == len(sorts) == len(documents) and all(partitions)):
            raise invalid("documents", f"{len(documents)}, and each must have a partition and a sort key")
        items = zip(partitions, sorts, documents, strict=True)
        settings = self._settings.for_write(op, database)
        if settings is not None and is_simple(settings):
            rows = [
                (table, partition, sort, database.commit, _accept_unparsed(document, database), None)
                for partition, sort, document in items
            ]
            self._execute_many(UPSERT_ITEM, rows)
        else:
            for partition, sort, document in items:
                put = ItemOp(table=table, sort=sort, document=document, indexes=op.indexes)
                self.put(put, call._replace(key=partition))
        return b""

    def _read_and_write(self, op: ItemOp, key: RowKey, settings: ItemTable, call: CallContext) -> ItemResult:
        """Read the item, check the preconditions, write the item, and update its indexes and stream."""
        row = self._sql("SELECT document, version FROM item WHERE tbl=? AND part=? AND sort=?", key).fetchone()
        old_json, version = row if row is not None else ("", 0)
        if op.HasField("version") and op.version != version:
            raise TenfoldError(Code.VERSION_MISMATCH, "the item has changed since it was read")
        placeholders = json.loads(op.placeholders) if op.placeholders else {}
        needs_old_item = settings.indexes or settings.stream or op.condition or op.ended or op.kind == UPDATE
        before = parse_json(old_json) if old_json and needs_old_item else {}
        self._check_preconditions(op, settings, before, old_json, placeholders)

        if op.kind == CHECK:  # It writes nothing.
            if op.old and old_json:  # The field `last` carries the item's version to the client.
                return ItemResult(old=old_json.encode(), last=Item(partition=call.key, version=version))
            return _build_result(op, (), old_json, "")
        new_item = _new_item(op, settings, before, old_json, placeholders, call.database)
        if new_item is None:
            return ItemResult()
        after, new_json = new_item
        if op.kind != DELETE:
            check_item_size(new_json)
            call.database.written_bytes += len(new_json)
            self._upsert(key, new_json, expiry_time_s(settings, after), call.database)
        elif old_json:
            self._sql(DELETE_ITEM, key)
            self._sql("INSERT OR REPLACE INTO gone VALUES(?,?)", (op.table, call.database.commit))
            if op.table == TABLE_DESCRIPTIONS:
                dropped_tables.keep_if_streamed(self._sql, old_json, call.now_ms)

        for index in settings.indexes:
            update_index(index, before, after, call, lenient=call.database.must_apply)
        self._change_log.record(settings, before, after, call, expired=op.ended)
        return _build_result(op, settings.indexes, old_json, new_json)

    def _check_preconditions(
        self, op: ItemOp, settings: ItemTable, item: Document, item_json: str, placeholders: Placeholders
    ) -> None:
        """Raise CONDITION_FAILED if the condition is false, or if the item must have expired and has not.

        `item` and `item_json` are the stored item, parsed and as text. Both are empty if it does not exist.
        """
        if op.condition:
            condition = parse_condition(op.condition).validate(placeholders)
            if not evaluate_condition(condition, item, placeholders):
                details = {"results": [item_json.encode()]} if op.return_old_on_failure and item_json else {}
                raise TenfoldError(Code.CONDITION_FAILED, "The conditional request failed", **details)
        only_if_expired = op.ended
        if only_if_expired:
            expires_at_s = expiry_time_s(settings, item)
            if not expires_at_s or expires_at_s > expired_until_s(self._sql):
                raise TenfoldError(Code.CONDITION_FAILED, "the item has not expired")

    def _upsert(self, key: RowKey, item_json: str, expires_at_s: int | None, database: Database) -> None:
        """Insert or replace an item. A dry run skips this, because it cannot fail and would be rolled back."""
        if not database.is_dry_run:
            self._sql(UPSERT_ITEM, (*key, database.commit, item_json, expires_at_s))

    # -- wide-column tables, whose modules are imported on first use ---------------------------------------------------

    def mutate(self, op: ItemOp, call: CallContext) -> bytes:
        """Write to one partition of a wide-column table. Raises VERSION_MISMATCH if its definition has changed."""
        from tenfold.extensions.items.engine import partitions

        mutation = partitions.decode_mutation(op.document)
        if not call.database.must_apply:
            self._settings.check_revision(op.table, mutation.revision)
        if self._settings.for_write(op, call.database) is not None:
            now_s = min(mutation.now_us // 1_000_000, expired_until_s(self._sql))
            partitions.PartitionWriter(call.database, op.table, call.key, now_s).mutate(mutation)
        return b""

    def slice(self, query: ItemQuery, call: CallContext) -> bytes:
        """Return a page of a wide-column table's rows. Raises VERSION_MISMATCH if its definition has changed."""
        from tenfold.extensions.items.engine import partitions

        request = partitions.decode_slice(query.placeholders)
        self._settings.check_revision(query.table, request.revision)
        return partitions.encode(partitions.read_page(self._sql, query.table, call.key, request))

    def _compact(self, op: ItemOp, call: CallContext) -> bytes:
        """Purge the expired cells and tombstones of a row."""
        from tenfold.extensions.items.engine import partitions

        partitions.PartitionWriter(call.database, op.table, call.key, expired_until_s(self._sql)).compact(op.sort)
        return b""

    # -- operations on tables ------------------------------------------------------------------------------------------

    def set(self, op: ItemOp, call: CallContext) -> ItemResult:
        """Store the settings of a table, unless it was dropped or a later revision is stored."""
        self._settings.set(op.table, op.settings, call.database.commit)
        return ItemResult()

    def fill(self, op: ItemOp, call: CallContext) -> ItemResult:
        """Backfill a batch of items: add them to the new indexes `op.indexes` and recompute their expiry times.

        The batch starts after the item at `call.key` and `op.sort`. The result's `last` is the last item handled.
        """
        settings = self._settings.for_write(op, call.database)
        if settings is None:
            return ItemResult()
        new_index_names = {index.table for index in op.indexes}
        new_indexes = [index for index in settings.indexes if index.table in new_index_names]
        rows = self._sql(
            "SELECT part, sort, document, ends FROM item "
            "WHERE tbl=? AND (part, sort)>(?,?) ORDER BY part, sort LIMIT ?",
            (op.table, call.key, op.sort, BATCH_ROWS_MAX),
        ).fetchall()
        result = ItemResult(has_more=len(rows) == BATCH_ROWS_MAX)
        written_bytes_max = call.database.written_bytes + PAGE_BYTES_MAX
        for partition, sort, item_json, stored_expiry_s in rows:
            item = parse_json(item_json)
            for index in new_indexes:
                update_index(index, {}, item, call._replace(key=partition), lenient=True)
            expiry_s = expiry_time_s(settings, item)
            if expiry_s != stored_expiry_s:
                key = (op.table, partition, sort)
                self._sql("UPDATE item SET ends=? WHERE tbl=? AND part=? AND sort=?", (expiry_s, *key))
            result.last.partition = partition
            result.last.sort = sort
            if call.database.written_bytes > written_bytes_max:
                result.has_more = True
                break
        return result

    def trim(self, op: ItemOp, call: CallContext) -> ItemResult:
        """Delete the tombstones of dropped tables, and a batch of stream records, that are past `RETENTION_MS`."""
        cutoff_ms = call.now_ms - RETENTION_MS
        self._settings.delete_tombstones_until(cutoff_ms)
        return ItemResult(has_more=self._change_log.trim_before(cutoff_ms))

    def drop(self, op: ItemOp, call: CallContext) -> ItemResult:
        """Delete a batch of the items of one index, or of a table and all its indexes.

        A dropped table also gets a tombstone, which rejects late writes to it.
        """
        if "/" in op.table:
            end_name = op.table + "\0"  # The range includes only this index.
        else:
            end_name = op.table + "0"  # "0" follows "/", so the range includes every "TABLE/INDEX".
            self._settings.mark_dropped(op.table, call.now_ms, call.database.commit)
        return ItemResult(has_more=delete_batch(self._sql, op.table, end_name))

    # -- queries -------------------------------------------------------------------------------------------------------

    def ended(self, query: ItemQuery, call: CallContext) -> ItemAnswer:
        """Return the keys of a batch of expired items, and in the field `old` whether TRIM has anything to delete."""
        answer = list_expired_items(self._sql)
        cutoff_ms = call.now_ms - RETENTION_MS
        answer.old = self._change_log.has_records_before(cutoff_ms) or self._settings.has_tombstones_until(cutoff_ms)
        return answer

    def changed(self, query: ItemQuery, call: CallContext) -> ItemAnswer:
        """Return a page of the change records after the number `query.after`. `query.table` names the stream."""
        return self._change_log.read(query.table, query.after, query.limit, query.bytes or PAGE_BYTES_MAX)

    def counted(self, query: ItemQuery, call: CallContext) -> ItemAnswer:
        """Return the number and the size of a table's items, counting no more than `COUNTED_ITEMS_MAX`."""
        count, total_bytes = self._sql(
            "SELECT count(*), sum(bytes) FROM (SELECT octet_length(document) AS bytes FROM item WHERE tbl=? LIMIT ?)",
            (query.table, COUNTED_ITEMS_MAX),
        ).fetchone()
        return ItemAnswer(scanned=count, bytes=total_bytes or 0)

    def items(self, query: ItemQuery, call: CallContext) -> ItemAnswer:
        """Return a page of the items in a key range that match the filter."""
        if query.dropped and query.table == TABLE_DESCRIPTIONS:
            return dropped_tables.read_page(self._sql, call.key, query, call.now_ms)
        self._settings.check_readable(query.table)
        answer = self._read_page(query, call.key)
        # `gone` is the last commit that deleted an item of the table. A deleted item has no version, so a snapshot
        # read needs this to notice an insert that was followed by a delete.
        row = self._sql("SELECT version FROM gone WHERE tbl=?", (query.table,)).fetchone()
        answer.gone = row[0] if row is not None else 0
        return answer

    def _read_page(self, query: ItemQuery, first_partition: bytes) -> ItemAnswer:
        """Scan and filter items until the query's limit on items or on bytes is reached.

        Items that do not match count towards both limits. The answer's `last` is the last item scanned, after which
        the next page starts. It stays unset if the range ends first.
        """
        placeholders = json.loads(query.placeholders) if query.placeholders else {}
        condition = parse_condition(query.filter).validate(placeholders) if query.filter else None
        bytes_max = query.bytes or PAGE_BYTES_MAX
        answer = ItemAnswer()
        last_scanned: Item | None = None
        for partition, sort, version, item_json in self._select_range(query, first_partition):
            document = item_json.encode()
            if answer.scanned and answer.bytes + len(document) > bytes_max:
                break
            answer.scanned += 1
            answer.bytes += len(document)
            if query.measured:
                answer.item_bytes += item_size(parse_json(item_json))
            last_scanned = Item(partition=partition, sort=sort, version=version, document=document)
            if condition is None or evaluate_condition(condition, parse_json(item_json), placeholders):
                answer.items.append(last_scanned)
            if answer.scanned == query.limit:
                break
        else:  # The range has ended before any limit, so there is no next page.
            return answer
        if last_scanned is not None:
            answer.last.CopyFrom(last_scanned)
        return answer

    def _select_range(self, query: ItemQuery, partition: bytes) -> Iterable[tuple[bytes, bytes, int, str]]:
        """Return a cursor over the partition key, sort key, version and JSON of the items in the query's range.

        With `query.all`, the range is everything after `partition` and `query.low`, always in ascending order.
        """
        order = "DESC" if query.reverse else "ASC"
        parameters = [query.table, partition, query.low]
        if query.all:
            key_range = "(part, sort)>(?,?) ORDER BY part, sort"
        elif query.HasField("high"):
            key_range = f"part=? AND sort>=? AND sort<? ORDER BY sort {order}"
            parameters.append(query.high)
        else:
            key_range = f"part=? AND sort>=? ORDER BY sort {order}"
        statement = f"SELECT part, sort, version, document FROM item WHERE tbl=? AND {key_range}"
        rows: Iterable[tuple[bytes, bytes, int, str]] = self._sql(statement, parameters)
        return rows


def _accept_unparsed(document: bytes, database: Database) -> str:
    """Check a document's syntax and size, add its size to `database.written_bytes`, and return it as text."""
    if document:
        validate_json(document)
    database.written_bytes += len(document)
    item_json = document.decode()
    check_item_size(item_json)
    return item_json


def _new_item(
    op: ItemOp, settings: ItemTable, before: Document, old_json: str, placeholders: Placeholders, database: Database
) -> tuple[Document, str] | None:
    """Return the item after a PUT, UPDATE or DELETE, parsed and as JSON. Return None if there is nothing to write.

    `before` and `old_json` are the stored item, parsed and as JSON. The parsed result is empty if the item is deleted,
    or if nothing depends on its content.
    """
    if op.kind == DELETE:
        return {}, ""
    document_json = op.document.decode()
    replaces_item = op.kind != UPDATE
    if replaces_item and is_simple(settings):
        if document_json:
            validate_json(document_json)
        return {}, document_json
    document = parse_json(document_json) if document_json else {}
    if replaces_item:
        return document, document_json

    # The document of an UPDATE holds only the key attributes.
    actions = parse_update(op.update).validate(placeholders) if op.update else ()
    if not database.must_apply:
        _check_key_unchanged(actions, document, placeholders)
    if not old_json and actions and all(action.clause in ("REMOVE", "DELETE") for action in actions):
        return None  # An update that only removes does not create a missing item.
    after = parse_json(old_json) if old_json else document  # Parsing again makes a deep copy of `before`.
    apply_update(actions, before, after, placeholders)
    return after, msgspec.json.encode(after).decode()


def _check_key_unchanged(actions: Sequence[UpdateAction], key: Document, placeholders: Placeholders) -> None:
    """Raise InvalidArgument if an action of an update changes a key attribute."""
    for action in actions:
        name = resolve_name(action.path[0], placeholders)
        if name in key:
            raise expression_error(
                "One or more parameter values were invalid: "
                f"Cannot update attribute {name}. This attribute is part of the key"
            )


def _build_result(op: ItemOp, indexes: Iterable[ItemIndex], old_json: str, new_json: str) -> ItemResult:
    """Return a result with the old item, the new item and the write capacity units, each only if `op` asks for it.

    `old_json` or `new_json` is "" if the item does not exist before or after the operation.
    """
    result = ItemResult(old=old_json.encode() if op.old else b"", new=new_json.encode() if op.new else b"")
    if op.measured:
        before = parse_json(old_json or "{}")
        after = parse_json(new_json or "{}")
        result.write_units = write_units(before, after)
        for index in indexes:
            result.index_write_units[index.table] = index_write_units(index, before, after)
    return result


def _partition_lock(table: str, partition: bytes) -> bytes:
    """Return the prefix of the lock names of all items in a partition.

    An item's lock name consists of "items", the table, the length of the partition key, the partition key and the sort
    key, separated by NUL bytes. The length keeps partitions apart even if their keys contain NUL.
    """
    return b"items\0%s\0%d\0%s" % (table.encode(), len(partition), partition)
