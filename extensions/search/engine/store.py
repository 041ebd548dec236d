"""The replicated state of search: documents and index definitions, in the shard's SQLite database.

* The table `doc` has the latest version of each document. In `seq` order it is the change log that indexers read.
* The table `home` has the definitions of the indexes and aliases whose names hash to this shard, their home shard.
* The table `known` has a copy of the definition of each index that has documents in this shard.

In all three, the column `idx` is the number of an index. A row's `seq` is the sequence number of its last change. Its
`created_seq`, in the column `born`, is the sequence number at which the document was created.

A *definition* is the JSON with an index's number, version, settings and mapping. A document's *source* is its JSON. An
*indexer* (see indexer.py) builds one replica's full-text indexes from these tables. The field `source` of an operation
or an outcome also carries definitions and error messages, as each method says.

Invariants:

* `seq` only grows, even when rows are purged, and every change of a document takes a new one. A reader that has read up
  to a `seq` can continue from there.
* A deleted document leaves a tombstone: a row without a source.
* `created_seq` is kept through updates, so a scan in its order meets each document once. It equals the row's `seq` only
  if the ID had no row before.
* The number of an index is never reused.
"""

from collections.abc import Iterable
from types import MappingProxyType
from typing import NamedTuple

import apsw
import msgspec

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.search.engine.definitions import add_fields, deep_merge, empty_mapping
from tenfold.extensions.search.engine.messages import JsonObject
from tenfold.node.engines.database.base import BaseStore, CallContext
from tenfold.proto.gen.search_pb2 import SearchOp, SearchOps, SearchOutcome, SearchOutcomes, SearchQuery

INDEXES_MAX = 100
"""No index is created in a home shard that has this many indexes and aliases."""
PURGE_BATCH = 500
"""Documents that one operation purges. It keeps log entries small and lets other operations run in between."""
SOURCE_BYTES_MAX = 1024 * 1024
ANSWER_BYTES_MAX = 8 * 1024 * 1024
DROPPED_VERSION = 1 << 32
"""The version that marks a dropped index in `known`. It is higher than any real one."""
SEQ_BITS = 40
"""The low bits of an index's number, which hold a sequence number. The higher bits hold its home shard."""
PRIMARY_TERM_COUNTER = "primary term of search"
"""The row of `sqlite_sequence` with the `primary_term` of new indexes. Only a restored shard has it."""


class DocumentRow(NamedTuple):
    """A row of the table `doc`. `source` is None for a tombstone."""

    seq: int
    index_number: int
    id: str
    created_seq: int
    version: int
    source: bytes | None


class Store(BaseStore[SearchOps, SearchQuery]):
    """Applies the operations of proto/search.proto, and answers the queries that need no full-text index."""

    service_name = "search"
    schema = (
        "\n        CREATE TABLE doc(seq INTEGER PRIMARY KEY AUTOINCREMENT, idx INTEGER, id TEXT, born INTEGER,"
        " version INTEGER, source BLOB);"
        "\n        CREATE UNIQUE INDEX doc_id ON doc(idx, id);"
        "\n        CREATE TABLE known(idx INTEGER PRIMARY KEY, version INTEGER, body BLOB);"
        "\n        CREATE TABLE home(name TEXT PRIMARY KEY, idx INTEGER, body BLOB)"
    )

    kept_tables = ("known",)  # a reset, which deletes all data, calls `wipe_kept_tables` instead of emptying these
    restored_tables = ("known",)
    data_queries = MappingProxyType({"search indexes": "SELECT 1 FROM home"})

    def __init__(self, database: apsw.Connection) -> None:
        super().__init__(database)
        self._last_seq = self.last_seq()

    def do(self, batch: SearchOps, call: CallContext) -> SearchOutcomes:
        """Apply a batch of operations in order, and return the outcome of each."""
        outcomes = []
        for op in batch.ops:
            if op.kind >= SearchOp.MAKE:  # the kinds before it write documents
                outcomes.append(self._change_index(op))
            else:
                outcomes.append(self._write_document(op))
        return SearchOutcomes(ops=outcomes)

    def wipe_kept_tables(self, rows_max: int, now_ms: int) -> int:
        """Mark every index as dropped, so that a late write cannot bring its definition back.

        This is part of a reset. Returns the number of rows changed, which `rows_max` does not limit.
        """
        self._sql("UPDATE known SET version=?1, body=NULL WHERE version<?1", (DROPPED_VERSION,))
        return self._changed_rows()

    def _change_index(self, op: SearchOp) -> SearchOutcome:
        """Apply an operation on an index or an alias."""
        handlers = {
            SearchOp.MAKE: self._create_index,
            SearchOp.MAP: self._extend_mapping,
            SearchOp.CONFIGURE: self._configure_index,
            SearchOp.DROP: self._drop_index,
            SearchOp.ALIAS: self._update_alias,
            SearchOp.LEARN: self._copy_definition,
            SearchOp.FORGET: self._purge_documents,
        }
        return handlers[op.kind](op)

    # Documents

    def _write_document(self, op: SearchOp) -> SearchOutcome:
        """Index, create, update or delete a document if the operation's conditions hold.

        The outcome of a write is CREATED, UPDATED or DELETED. Otherwise it is:

        * BEHIND if this shard lacks the version `op.mapping` of the definition, and GONE if the index was dropped.
        * CONFLICT if `op.if_seq` or `op.external` does not allow the write, or a document to create exists.
        * NOOP if an update changes nothing, and REFUSED if the document would be too large.
        * MISSING if there is no document to delete, or none to update and no `op.upsert`. A deletion with an external
          version still writes a tombstone.
        """
        # This runs for every document, so its four steps are inline. First, check the index.
        index_version = self._sql("SELECT version FROM known WHERE idx=?", (op.index,)).get
        if index_version is None or index_version < op.mapping:  # the caller used a newer definition
            return SearchOutcome(kind=SearchOutcome.BEHIND)
        if index_version == DROPPED_VERSION:
            return SearchOutcome(kind=SearchOutcome.GONE)

        # Check the conditions against the current row. Without a row, all three numbers are 0.
        row = self._sql("SELECT seq, born, version, source FROM doc WHERE idx=? AND id=?", (op.index, op.id)).fetchone()
        seq, created_seq, version, old_source = row or (0, 0, 0, None)
        exists = old_source is not None
        if op.kind == SearchOp.UPDATE and not exists and not op.upsert:
            return SearchOutcome(kind=SearchOutcome.MISSING)
        # Both conditions are 0 if the operation does not have them.
        seq_differs = op.if_seq and (op.if_seq != seq or not exists)
        is_outdated = op.external and version >= op.external  # `external` is a version that the caller manages
        if seq_differs or is_outdated or (op.kind == SearchOp.CREATE and exists):
            return SearchOutcome(kind=SearchOutcome.CONFLICT, seq=seq, version=version)

        # Compute the new source, which is None for a tombstone.
        source: bytes | None = op.source
        if op.kind == SearchOp.UPDATE and old_source:
            document = msgspec.json.decode(old_source)
            source = msgspec.json.encode(deep_merge(document, msgspec.json.decode(op.source)))
            if source == msgspec.json.encode(document):  # the stored bytes may differ in white space
                returned = source if op.returns_source else b""
                return SearchOutcome(kind=SearchOutcome.NOOP, seq=seq, version=version, source=returned)
        elif op.kind == SearchOp.UPDATE:
            source = op.upsert
        elif op.kind == SearchOp.DELETE:
            # With an external version, a tombstone is written anyway so that a lower version is rejected later.
            if not exists and not op.external:
                return SearchOutcome(kind=SearchOutcome.MISSING, seq=seq, version=version + 1)
            source = None
        if source is not None and len(source) > SOURCE_BYTES_MAX:
            reason = f"the document has {len(source)} bytes, at most {SOURCE_BYTES_MAX}"
            return SearchOutcome(kind=SearchOutcome.REFUSED, source=reason.encode())

        # Write the row. A document that replaces a tombstone counts as newly created.
        outcome = self._put(op, source, seq, created_seq if exists else 0, version)
        if source is None and not exists:  # a deletion with an external version has only left a tombstone
            outcome.kind = SearchOutcome.MISSING
        if op.returns_source and source:
            outcome.source = source
        return outcome

    def _put(
        self, op: SearchOp, source: bytes | None, old_seq: int, created_seq: int, old_version: int
    ) -> SearchOutcome:
        """Replace the document's row by one at the end of the change log.

        `old_seq` is 0 if there is no row, and `created_seq` is 0 if there is no row or only a tombstone.

        A `source` of None writes a tombstone. The new version is `op.external` if that is set, and otherwise follows
        `old_version`.
        """
        kind = SearchOutcome.UPDATED if created_seq else SearchOutcome.CREATED
        if source is None:
            kind = SearchOutcome.DELETED
        if old_seq:
            self._sql("DELETE FROM doc WHERE seq=?", (old_seq,))
            if not created_seq:
                # An indexer may have missed the tombstone. A `created_seq` below `seq` makes it delete the old version.
                self._last_seq += 1
                created_seq = self._last_seq
        self._last_seq += 1
        seq = self._last_seq
        version = op.external or old_version + 1
        self._sql("INSERT INTO doc VALUES(?,?,?,?,?,?)", (seq, op.index, op.id, created_seq or seq, version, source))
        return SearchOutcome(kind=kind, seq=seq, version=version)

    # Operations on the home shard of an index or an alias

    def _read_definition(self, name: str) -> bytes | None:
        """Return the encoded definition of an index or an alias, or None if there is none."""
        encoded: bytes | None = self._sql("SELECT body FROM home WHERE name=?", (name,)).get
        return encoded

    def _save_next_version(self, name: str, definition: JsonObject, changes: JsonObject) -> SearchOutcome:
        """Store a definition with `changes` applied and its version raised, and return it in the outcome."""
        encoded = msgspec.json.encode(definition | changes | {"version": definition["version"] + 1})
        self._sql("UPDATE home SET body=? WHERE name=?", (encoded, name))
        return SearchOutcome(kind=SearchOutcome.UPDATED, source=encoded)

    def _create_index(self, op: SearchOp) -> SearchOutcome:
        """Create an index from the settings and `properties` in `op.source`. `op.index` is this shard's number.

        The outcome has the new definition, or is CONFLICT with the existing one if the name is taken. Raises
        TenfoldError if the shard has reached `INDEXES_MAX`.
        """
        if existing := self._read_definition(op.name):
            return SearchOutcome(kind=SearchOutcome.CONFLICT, source=existing)
        if self._sql("SELECT count(*) FROM home").get >= INDEXES_MAX:
            reason = f"the shard for this index name has reached its limit of {INDEXES_MAX} indexes"
            raise TenfoldError(Code.INVALID_ARGUMENT, reason)
        # Inserting and deleting a row advances SQLite's AUTOINCREMENT counter, so the number is never used again.
        self._last_seq += 1
        self._sql("INSERT INTO doc VALUES(?,0,'',0,0,NULL)", (self._last_seq,))
        self._sql("DELETE FROM doc WHERE seq=?", (self._last_seq,))
        number = (op.index << SEQ_BITS) | self._last_seq
        requested = msgspec.json.decode(op.source)
        # The requested fields are added to an empty mapping, in the same way as fields that are mapped later.
        without_fields = requested | {"number": number, "version": 1} | empty_mapping()
        if term := self._sql("SELECT seq FROM sqlite_sequence WHERE name=?", (PRIMARY_TERM_COUNTER,)).get:
            without_fields["primary_term"] = term
        encoded = msgspec.json.encode(add_fields(without_fields, requested["properties"]))
        self._sql("INSERT INTO home VALUES(?,?,?)", (op.name, number, encoded))
        return SearchOutcome(source=encoded)

    def _extend_mapping(self, op: SearchOp) -> SearchOutcome:
        """Add the fields in `op.source` to an index, or none of them if there is a conflict.

        The outcome is UPDATED with the new definition, CONFLICT with the reason, or GONE if there is no such index.
        """
        stored = self._read_definition(op.name)
        if not stored:
            return SearchOutcome(kind=SearchOutcome.GONE)
        try:
            definition = add_fields(msgspec.json.decode(stored), msgspec.json.decode(op.source))
        except TenfoldError as conflict:
            return SearchOutcome(kind=SearchOutcome.CONFLICT, source=conflict.message.encode())
        return self._save_next_version(op.name, definition, {})

    def _configure_index(self, op: SearchOp) -> SearchOutcome:
        """Replace the members of the definition that `op.source` has, such as `refresh_s` and `dynamic`.

        The outcome is UPDATED with the new definition, or GONE unless the index `op.name` has the number `op.index`.
        """
        stored = self._sql("SELECT body FROM home WHERE name=? AND idx=?", (op.name, op.index)).get
        if not stored:
            return SearchOutcome(kind=SearchOutcome.GONE)
        return self._save_next_version(op.name, msgspec.json.decode(stored), msgspec.json.decode(op.source))

    def _drop_index(self, op: SearchOp) -> SearchOutcome:
        """Delete the definition of an index, or return GONE if there is none. Its documents are purged separately."""
        deleted = self._sql("DELETE FROM home WHERE name=? AND idx=? RETURNING 1", (op.name, op.index)).fetchall()
        return SearchOutcome(kind=SearchOutcome.DELETED if deleted else SearchOutcome.GONE)

    def _update_alias(self, op: SearchOp) -> SearchOutcome:
        """Add the indexes in `op.source` to an alias, and remove those that map to null.

        The alias is created if it is new, and deleted when it has no index left. The outcome is CONFLICT if an index
        has its name.
        """
        stored = self._read_definition(op.name)
        members = msgspec.json.decode(stored).get("alias") if stored else {}
        if members is None:  # an index has this name
            return SearchOutcome(kind=SearchOutcome.CONFLICT)
        members |= msgspec.json.decode(op.source)
        members = {name: options for name, options in members.items() if options is not None}
        self._sql("DELETE FROM home WHERE name=?", (op.name,))
        if members:
            self._sql("INSERT INTO home VALUES(?,0,?)", (op.name, msgspec.json.encode({"alias": members})))
        return SearchOutcome(kind=SearchOutcome.UPDATED)

    # Operations on each shard that has documents of an index

    def _copy_definition(self, op: SearchOp) -> SearchOutcome:
        """Store this shard's copy of an index definition, unless it has a newer one.

        `op.source` is the definition, and `op.mapping` its version.
        """
        self._sql(
            "INSERT INTO known VALUES(?1,?2,?3) ON CONFLICT DO UPDATE SET version=?2, body=?3 WHERE ?2 > version",
            (op.index, op.mapping, op.source),
        )
        return SearchOutcome()

    def _purge_documents(self, op: SearchOp) -> SearchOutcome:
        """Reject further writes to a dropped index and delete a batch of its rows.

        The outcome is UPDATED if more rows may remain, and otherwise DELETED.
        """
        self._sql("INSERT OR REPLACE INTO known VALUES(?,?,NULL)", (op.index, DROPPED_VERSION))
        deleted = self._sql(
            "DELETE FROM doc WHERE seq IN (SELECT seq FROM doc WHERE idx=? LIMIT ?) RETURNING 1",
            (op.index, PURGE_BATCH),
        ).fetchall()
        return SearchOutcome(kind=SearchOutcome.UPDATED if len(deleted) == PURGE_BATCH else SearchOutcome.DELETED)

    # Queries. BaseStore calls the method that is named after the query's kind.

    def indexes(self, query: SearchQuery, call: CallContext) -> bytes:
        """Return [name, definition] of the named index or alias, or of all whose home is this shard, as JSON."""
        rows: Iterable[tuple[str, bytes | None]]
        if query.name:
            rows = [(query.name, self._read_definition(query.name))]
        else:
            rows = self._sql("SELECT name, body FROM home")
        return msgspec.json.encode([(name, msgspec.Raw(definition)) for name, definition in rows if definition])

    def search(self, query: SearchQuery, call: CallContext) -> bytes:
        """Reject a query that needs a full-text index. It gets here only on a node that runs no indexers."""
        raise TenfoldError(Code.UNKNOWN_CAPABILITY, "the leader of this shard has no search index")

    # The other kinds of SearchQuery that need an index
    refresh = search
    seen = search
    reached = search

    def get(self, query: SearchQuery, call: CallContext) -> bytes:
        """Return [id, seq, version, source] or null for each requested document, as JSON.

        Raises TenfoldError if the sources exceed `ANSWER_BYTES_MAX`.
        """
        sql = "SELECT id, seq, version, source FROM doc WHERE idx=? AND id=? AND source IS NOT NULL"
        rows = [self._sql(sql, (query.index, document_id)).fetchone() for document_id in query.ids]
        if sum(len(source) for *_, source in filter(None, rows)) > ANSWER_BYTES_MAX:
            reason = f"the documents exceed {ANSWER_BYTES_MAX} bytes: request fewer at once"
            raise TenfoldError(Code.INVALID_ARGUMENT, reason)
        documents: list[tuple[str, int, int, msgspec.Raw] | None] = []
        for row in rows:
            if row is None:
                documents.append(None)
            else:
                document_id, seq, version, source = row
                documents.append((document_id, seq, version, msgspec.Raw(source)))  # the source is already JSON
        return msgspec.json.encode(documents)

    # Local reads by the indexer

    def rows_after(self, seq: int, max_rows: int, max_bytes: int) -> list[DocumentRow]:
        """Return the changes after `seq` in order, stopping once either limit is reached."""
        rows = []
        total_bytes = 0
        cursor = self._sql("SELECT seq, idx, id, born, version, source FROM doc WHERE seq>? ORDER BY seq", (seq,))
        for row in map(DocumentRow._make, cursor):
            rows.append(row)
            total_bytes += len(row.source or b"")
            if len(rows) >= max_rows or total_bytes >= max_bytes:
                break
        return rows

    def last_seq(self) -> int:
        """Return the sequence number of the newest change, even if its row has been purged."""
        return int(self._sql("SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name='doc'").get)

    def first_seq(self, index_number: int) -> int:
        """Return the sequence number of an index's first row, or the next one to be used if it has no rows."""
        return self._sql("SELECT min(seq) FROM doc WHERE idx=?", (index_number,)).get or self.last_seq() + 1

    def index_versions(self) -> dict[int, int]:
        """Return the definition version of each index that has documents here, by index number."""
        return dict(self._sql("SELECT idx, version FROM known WHERE version<?", (DROPPED_VERSION,)))

    def index_definitions(self) -> dict[int, JsonObject]:
        """Return the definition of each index that has documents here, by index number."""
        rows = self._sql("SELECT idx, body FROM known WHERE version<?", (DROPPED_VERSION,))
        return {number: msgspec.json.decode(definition) for number, definition in rows}
