"""The Elasticsearch endpoints that write one document, and the execution of writes that `_bulk` shares with them.

The writes of a request are grouped by index and checked against its mapping. They are then sent in batches to the
index's shards, each of which is a Raft group. A shard has its own copy of the index's *definition* (its settings and
mapping), and answers BEHIND if that copy is outdated.

An operation is reported as successful once a majority of replicas has it, and as unknown if it may have been applied.
Of two writes of a document in one bulk request the later one wins. A rejected document affects no other.
"""

import asyncio
import os
import time
from base64 import urlsafe_b64encode
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import msgspec

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.grouping import group_by_key
from tenfold.extensions.elasticsearch.protocols.elasticsearch.dispatch import Call, Route, timeout_of
from tenfold.extensions.elasticsearch.protocols.elasticsearch.document_checker import DocumentChecker, document_error
from tenfold.extensions.elasticsearch.protocols.elasticsearch.errors import (
    error_response,
    not_found_error,
    retryable_error,
    translate_cluster_error,
    unavailable_error,
    validation_error,
)
from tenfold.extensions.elasticsearch.protocols.elasticsearch.filters import (
    SOURCE_PARAMETERS,
    SourceFilter,
    source_from_parameters,
)
from tenfold.extensions.elasticsearch.protocols.elasticsearch.indexes import Index, IndexCatalog
from tenfold.extensions.elasticsearch.protocols.elasticsearch.mappings import nest_properties
from tenfold.extensions.search.client import Search
from tenfold.extensions.search.engine import defaults
from tenfold.extensions.search.engine.errors import ElasticsearchError, request_error
from tenfold.extensions.search.engine.messages import Json, JsonObject
from tenfold.extensions.search.engine.validation import (
    check_keys,
    parse_boolean,
    parse_integer,
    parse_object,
    parse_text,
)
from tenfold.proto.gen.search_pb2 import SearchOp, SearchOutcome, SearchQuery

BATCH_BYTES = 256 * 1024
"""A batch, which becomes one Raft log entry, ends once it has this many bytes or `BATCH_OPS` operations."""
BATCH_OPS = 500
ID_BYTES_MAX = 512
KINDS = {"index": SearchOp.INDEX, "create": SearchOp.CREATE, "update": SearchOp.UPDATE, "delete": SearchOp.DELETE}
RESULTS = {
    SearchOutcome.CREATED: ("created", 201),
    SearchOutcome.UPDATED: ("updated", 200),
    SearchOutcome.DELETED: ("deleted", 200),
    SearchOutcome.NOOP: ("noop", 200),
    SearchOutcome.MISSING: ("not_found", 404),
}
"""Elasticsearch's `result` and the HTTP status for each outcome that is not reported as an error."""
CONDITIONS = "if_seq_no if_primary_term version version_type"
ACTION_KEYS = f"_index _id retry_on_conflict {CONDITIONS}"
WRITE_PARAMETERS = "refresh timeout wait_for_active_shards"
UPDATE_KEYS = "doc upsert doc_as_upsert detect_noop"
NO_SUCH_SEQ = 1 << 62
"""A sequence number that no document has, for a condition that must fail."""
EXTERNAL_VERSION_MAX = (1 << 63) - 1
YIELD_EVERY = 20
"""How many documents are parsed or checked before other requests get a turn."""
LARGE_DOCUMENT_BYTES = 32 * 1024
"""Other requests get a turn after a larger document is parsed, and it is checked in a thread."""


@dataclass(slots=True)
class Write:
    """One operation on a document. `outcome` is the shard's outcome or an error, and None while it is pending."""

    index_name: str
    op: SearchOp
    outcome: SearchOutcome | ElasticsearchError | TenfoldError | None = None
    primary_term: int = 0
    """The term that the request requires, or 0. Once the index is known, it is that index's term."""

    @classmethod
    def parse(
        cls, index_name: str, kind: str, action: Mapping[str, Json], body: bytes, generated_ids: Iterator[str]
    ) -> Write:
        """Build a write. The other arguments and the errors are those of `parse_operation`."""
        write = cls(index_name, parse_operation(kind, action, body, generated_ids))
        if "if_primary_term" in action:
            write.primary_term = parse_integer("if_primary_term", action["if_primary_term"], 1)
        return write

    def response(self, call: Call | None = None) -> tuple[int, JsonObject]:
        """Return the HTTP status and the body that report the outcome. `call` is the request that gets them."""
        outcome = self.outcome
        assert outcome is not None
        body: JsonObject = {"_index": self.index_name, "_id": self.op.id}
        if isinstance(outcome, ElasticsearchError):
            error = outcome
        elif isinstance(outcome, TenfoldError):
            error = translate_cluster_error(outcome)
        elif outcome.kind == SearchOutcome.CONFLICT:
            reason = f"[{self.op.id}]: version conflict, {_describe_conflict(self.op, outcome)}"
            error = request_error(reason, "version_conflict_engine_exception", 409)
        elif outcome.kind == SearchOutcome.REFUSED:
            error = document_error(outcome.source.decode())
        elif outcome.kind in (SearchOutcome.GONE, SearchOutcome.BEHIND):
            error = not_found_error(self.index_name)
        elif outcome.kind == SearchOutcome.MISSING and self.op.kind == SearchOp.UPDATE:
            error = request_error(f"[{self.op.id}]: document missing", "document_missing_exception", 404)
        else:
            result, status = RESULTS[outcome.kind]
            body |= {
                "_version": outcome.version,
                "result": result,
                "_seq_no": outcome.seq,
                "_primary_term": self.primary_term,
            }
            if call is not None and call.params.get("refresh") == "true" and outcome.kind != SearchOutcome.NOOP:
                body["forced_refresh"] = True
            return status, body | {"_shards": {"total": 1, "successful": 1, "failed": 0}}
        return error.status, body | error_response(error)

    def sole_response(self, call: Call) -> tuple[int, JsonObject]:
        """Return the response to a request with only this write.

        Unlike an item of `_bulk`, an error does not name its document. The Java client could not decode that.
        """
        status, body = self.response(call)
        return status, {"error": body["error"], "status": status} if "error" in body else body


def _describe_conflict(op: SearchOp, outcome: SearchOutcome) -> str:
    """Begin with Elasticsearch's words, by which Spring Data chooses its exception."""
    if op.if_seq:
        required = "that no document has" if op.if_seq == NO_SUCH_SEQ else f"[{op.if_seq}]"
        return f"required seqNo {required}. The last change of the document has seqNo [{outcome.seq}]"
    if op.external:
        return f"current version [{outcome.version}] is higher or equal to the one provided [{op.external}]"
    return f"document already exists (current version [{outcome.version}])"


@dataclass(frozen=True, slots=True)
class WriteOptions:
    """The options that apply to all writes of a request."""

    refresh: str
    """`true`, `false` or `wait_for`."""
    allow_reserved_names: bool
    """Whether documents may have fields such as `_id`."""
    timeout_s: float | None
    """How long each step may wait for a shard."""

    @classmethod
    def of(cls, call: Call) -> WriteOptions:
        """Return the options that a request's parameters set. Only Tenfold's own client may use reserved names."""
        return cls(call.params.get("refresh", "false"), call.is_tenfold_client, timeout_of(call))


class DocumentHandlers:
    """The handlers that write documents."""

    def __init__(self, search: Search, indexes: IndexCatalog) -> None:
        self._search = search
        self._indexes = indexes
        self._generated_ids = generate_ids()
        update_parameters = f"{WRITE_PARAMETERS} {SOURCE_PARAMETERS} if_seq_no if_primary_term retry_on_conflict"
        self.routes = [
            Route(
                "PUT POST",
                "/{index}/_doc/{id}",
                partial(self._write_one, "index"),
                parameters=f"{WRITE_PARAMETERS} {CONDITIONS} op_type",
                body_keys=None,
            ),
            Route(
                "POST",
                "/{index}/_doc",
                partial(self._write_one, "create"),
                parameters=f"{WRITE_PARAMETERS} op_type",
                body_keys=None,
            ),
            Route(
                "PUT POST",
                "/{index}/_create/{id}",
                partial(self._write_one, "create"),
                parameters=WRITE_PARAMETERS,
                body_keys=None,
            ),
            Route(
                "POST",
                "/{index}/_update/{id}",
                self._update,
                parameters=update_parameters,
                body_keys=f"{UPDATE_KEYS} _source",
            ),
            Route(
                "DELETE",
                "/{index}/_doc/{id}",
                partial(self._write_one, "delete"),
                parameters=f"{WRITE_PARAMETERS} {CONDITIONS}",
            ),
        ]

    async def write(self, writes: Sequence[Write], options: WriteOptions) -> None:
        """Perform the pending writes and set the outcome of each."""
        by_name = group_by_key((write.index_name, write) for write in writes if write.outcome is None)
        await asyncio.gather(
            *(self._write_index(name, index_writes, options) for name, index_writes in by_name.items())
        )

    async def _write_index(self, name: str, writes: list[Write], options: WriteOptions) -> None:
        """Validate the writes to the index or alias `name`, send them to its shards, and set the outcome of each."""
        try:
            index = await self._prepare_index(name, writes, options)
        except (ElasticsearchError, TenfoldError) as failure:
            error = failure if isinstance(failure, ElasticsearchError) else retryable_error(failure)
            for write in writes:
                write.outcome = write.outcome or error  # an invalid document keeps its own error
            return
        valid = [write for write in writes if write.outcome is None]
        for write in valid:
            write.index_name = index.name  # the request may have named an alias
            if write.primary_term not in (0, index.primary_term):
                write.op.if_seq = NO_SUCH_SEQ
            write.primary_term = index.primary_term
            write.op.index = index.number
            write.op.mapping = index.version  # a shard with an older definition returns BEHIND
        by_shard = group_by_key((index.shard_for(write.op.id), write) for write in valid)
        await asyncio.gather(*(self._write_shard(index, shard, by_shard[shard], options) for shard in by_shard))

    async def _prepare_index(self, name: str, writes: list[Write], options: WriteOptions) -> Index:
        """Return the index that gets the writes, after creating it or extending its mapping as the documents require.

        A write with an invalid document gets the error as its outcome. A missing index is not created if all writes
        are deletes. An error that concerns the whole index is raised.
        """
        may_create = any(write.op.kind != SearchOp.DELETE for write in writes)
        index = await self._get_index(name, options.timeout_s, create=may_create)
        while True:
            checker = DocumentChecker(index.definition, allow_reserved_names=options.allow_reserved_names)
            await _check_documents(checker, writes)
            if not checker.new_fields:
                return index
            try:
                return await self._indexes.extend_mapping(index, nest_properties(checker.new_fields))
            except ElasticsearchError:
                # If another request has changed the mapping meanwhile, check against the new one.
                checked_version = index.version
                index = await self._indexes.get(name, for_write=True)
                if index.version == checked_version:
                    raise

    async def _get_index(self, name: str, timeout_s: float | None, *, create: bool) -> Index:
        """Look up the index for a write, and with `create` make a missing one. Raises a 503 after `timeout_s`."""
        lookup = self._indexes.get(name, for_write=True, create=create)
        if timeout_s:
            # The shield lets a creation that has begun finish, so that the index gets the aliases of its template.
            lookup = asyncio.wait_for(asyncio.shield(lookup), timeout_s)
        try:
            return await lookup
        except TimeoutError:
            raise unavailable_error(f"the index [{name}] was not available within the [timeout]") from None

    async def _write_shard(self, index: Index, shard: int, writes: list[Write], options: WriteOptions) -> None:
        """Apply the writes to one shard in order, and wait until they are searchable if `refresh` asks for that.

        This sets the outcome of each write. If the wait fails, all of those outcomes are reported as unknown.

        A batch that fails does not stop the later ones.
        """
        newest_seq = 0
        for batch in _split_into_batches(writes):
            try:
                outcomes = await self._run_batch(index, shard, [write.op for write in batch], options.timeout_s)
            except TenfoldError as failure:
                for write in batch:
                    write.outcome = failure
                continue
            for write, outcome in zip(batch, outcomes, strict=True):
                write.outcome = outcome
                newest_seq = max(newest_seq, outcome.seq)
        if options.refresh != "false" and newest_seq:
            # SEEN waits for the next scheduled refresh, and REFRESH forces one.
            kind = SearchQuery.SEEN if options.refresh == "wait_for" else SearchQuery.REFRESH
            try:
                await self._search.ask(shard, kind=kind, index=index.number, seq=newest_seq)
            except TenfoldError as failure:
                # A definite error would make clients repeat the writes, which duplicates those with generated ids.
                message = f"the write may be stored, but the refresh failed: {failure}"
                for write in writes:
                    write.outcome = TenfoldError(Code.UNKNOWN_OUTCOME, message)

    async def _run_batch(
        self, index: Index, shard: int, ops: list[SearchOp], timeout_s: float | None
    ) -> Sequence[SearchOutcome]:
        """Run operations on a shard. If its copy of the index definition is outdated, update it and run them again.

        `timeout_s` limits each of the two attempts. None means that the request has no `timeout`.
        """
        outcomes = await self._search.run(shard, ops, deadline_s=timeout_s)
        if outcomes[0].kind == SearchOutcome.BEHIND:  # all operations name the same definition, so all are behind
            await self._indexes.send_definition(index, shard)
            outcomes = await self._search.run(shard, ops, deadline_s=timeout_s)
        return outcomes

    async def _write_one(self, kind: str, call: Call) -> Json:
        """Handle a request that writes one document. `kind` is the name of the equivalent bulk action."""
        write = self._parse_write(kind, call, call.raw)
        await self.write([write], WriteOptions.of(call))
        return write.sole_response(call)

    async def _update(self, call: Call) -> Json:
        """Update one document. With `_source`, the response has the result in `get`."""
        update = dict(call.body)
        has_parameter = call.params.keys() & {"_source", "_source_includes", "_source_excludes"}
        selection = update.pop("_source", source_from_parameters(call.params) if has_parameter else False)
        source_filter = SourceFilter(selection)
        write = self._parse_write("update", call, msgspec.json.encode(update))
        if selection is not False:
            write.op.returns_source = True
        await self.write([write], WriteOptions.of(call))
        status, response = write.sole_response(call)
        if write.op.returns_source and isinstance(write.outcome, SearchOutcome) and "error" not in response:
            source = source_filter.source_member(msgspec.json.decode(write.outcome.source))
            response["get"] = {
                "_seq_no": write.outcome.seq,
                "_primary_term": write.primary_term,
                "found": True,
            } | source
        return status, response

    def _parse_write(self, kind: str, call: Call, body: bytes) -> Write:
        """Return the write that a request for one document asks for."""
        params = call.params
        action = {name: params[name] for name in ACTION_KEYS.split() if name in params}
        if "id" in call.path:
            action["_id"] = call.path["id"]
        return Write.parse(call.index_expression, params.get("op_type", kind), action, body, self._generated_ids)


async def _check_documents(checker: DocumentChecker, writes: list[Write]) -> None:
    """Check the documents of the pending writes, and give each invalid one its error as outcome."""
    for count, write in enumerate(writes, 1):
        if count % YIELD_EVERY == 0:
            await asyncio.sleep(0)  # let other requests run
        if write.op.kind == SearchOp.DELETE or write.outcome is not None:
            continue
        try:
            for source in filter(None, (write.op.source, write.op.upsert)):
                if len(source) > LARGE_DOCUMENT_BYTES:
                    await asyncio.to_thread(checker.check, source)
                else:
                    checker.check(source)
        except ElasticsearchError as failure:
            write.outcome = failure


def _split_into_batches(writes: list[Write]) -> Iterator[list[Write]]:
    """Split the writes, in order, into batches that each become one Raft log entry."""
    batch: list[Write] = []
    batch_bytes = 0
    for write in writes:
        if batch_bytes > BATCH_BYTES or len(batch) >= BATCH_OPS:
            yield batch
            batch = []
            batch_bytes = 0
        batch.append(write)
        batch_bytes += len(write.op.source) + len(write.op.upsert)
    yield batch


def parse_operation(kind: str, action: Mapping[str, Json], body: bytes, generated_ids: Iterator[str]) -> SearchOp:
    """Build the operation for one write.

    `action` is the URL parameters of a single write, or the line of a bulk request before the document.

    `kind` is "index", "create", "update" or "delete". `body` is the document, or for an update its JSON with `doc`.
    Without an `_id`, "index" and "create" create a document under the next of `generated_ids`. Raises
    ElasticsearchError if the write is invalid.
    """
    if action.get("_id") is not None:
        op = SearchOp(kind=KINDS[kind], id=parse_text("_id", action["_id"]))
    elif kind in ("index", "create"):
        op = SearchOp(kind=SearchOp.CREATE, id=next(generated_ids))
    else:
        raise validation_error(f"[{kind}] lacks an id")
    if len(op.id.encode()) > ID_BYTES_MAX:
        raise validation_error(f"the id has over {ID_BYTES_MAX} bytes")
    has_options = action.keys() - {"_id", "_index"}
    if has_options:
        _add_conditions(op, action)
    if kind == "update":
        update = msgspec.json.decode(body) if body.strip() else {}
        _add_update(op, check_keys("update", update, UPDATE_KEYS, defaults=defaults.BULK_UPDATE))
    elif kind != "delete":
        op.source = body.strip()
        if not op.source:
            raise request_error("a document is missing", "parse_exception")
    return op


def _add_conditions(op: SearchOp, action: Mapping[str, Json]) -> None:
    """Validate the options for optimistic concurrency control, and set them in the operation."""
    by_seq_no = "if_seq_no" in action
    by_version = "version" in action or action.get("version_type", "internal") != "internal"
    if by_seq_no != ("if_primary_term" in action):
        raise validation_error("[if_seq_no] and [if_primary_term] go together")
    # An update is applied atomically by its shard, so it has no conflict to retry.
    if parse_integer("retry_on_conflict", action.get("retry_on_conflict", 0)) and by_seq_no:
        raise validation_error("[retry_on_conflict] cannot be used with [if_seq_no]")
    if (by_seq_no or by_version) and op.kind == SearchOp.CREATE:
        raise validation_error("[if_seq_no] and [version] cannot be used to create a document, or without an id")
    if by_version and (by_seq_no or op.kind == SearchOp.UPDATE):
        raise validation_error("[version] and [version_type] cannot be used with [if_seq_no] or in an update")
    if by_seq_no:  # sequence numbers begin at 1
        seq = parse_integer("if_seq_no", action["if_seq_no"])
        op.if_seq = seq if 0 < seq < NO_SUCH_SEQ else NO_SUCH_SEQ
    if by_version:
        version = parse_integer("version", action.get("version", 0))
        if action.get("version_type") != "external" or not 1 <= version <= EXTERNAL_VERSION_MAX:
            raise validation_error("a [version] must be from 1 to 2^63 - 1 with [version_type] external")
        op.external = version


def _add_update(op: SearchOp, update: Mapping[str, Json]) -> None:
    """Validate the body of an update, and set its partial document and its upsert in the operation."""
    if not parse_boolean("detect_noop", update.get("detect_noop", True)):
        raise request_error("[detect_noop] must be true: an update that changes nothing is not written")
    as_upsert = parse_boolean("doc_as_upsert", update.get("doc_as_upsert", False))
    upsert = parse_object("upsert", update["upsert"]) if "upsert" in update else None
    if "doc" not in update:
        raise validation_error("[doc] is missing")
    op.source = msgspec.json.encode(parse_object("doc", update["doc"]))
    if as_upsert:
        op.upsert = op.source
    elif upsert is not None:
        op.upsert = msgspec.json.encode(upsert)
    if op.upsert and op.if_seq:
        raise validation_error("an [upsert] cannot be used with [if_seq_no]")


def generate_ids() -> Iterator[str]:
    """Yield unique document IDs.

    They rise with time, so that new documents are neighbours in SQLite's index of IDs. Consecutive ones differ only at
    the end, which makes them cheap for the search library, Tantivy, to merge.
    """
    while True:
        prefix = time.time_ns().to_bytes(8, "big") + os.urandom(6)
        yield from (urlsafe_b64encode(prefix + bytes([counter])).decode() for counter in range(256))
