"""Full-text search, available as `client.search`.

Requests use the Elasticsearch protocol and are retried if a node fails. Each write is conditional on the version that
it replaces, so a retry cannot apply it twice. A version conflict means that the write was already applied, or that a
concurrent write superseded it.

An *attached* index is kept in sync with its *source* (a table, a topic or a key prefix) by one of the nodes. The
*attachment* is the entry in the key-value store that holds the state of this syncing. An *external version* is a
document version that the writer chooses, as in Elasticsearch.

The module `shards` has the low-level methods, which the Elasticsearch endpoint uses.
"""

import builtins
import secrets
import time
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import quote

import msgspec

from tenfold.client.core.arguments import as_int, as_sequence, as_text
from tenfold.client.core.context import ClientContext
from tenfold.client.core.iteration import PagedIteration
from tenfold.client.core.sync_wrapper import SyncWrapper, blocking, blocking_iterator
from tenfold.client.kv import Kv
from tenfold.client.txn import Transactions
from tenfold.cluster.errors import (
    SHOWN_CHARS_MAX,
    SHOWN_NAME_CHARS_MAX,
    Code,
    TenfoldError,
    VersionMismatch,
    invalid,
    not_found,
)
from tenfold.extensions.search.client.shards import LEASE_S, Json, ShardMethods
from tenfold.extensions.search.json_http import JsonHttpClient, encode_document, encode_json

__all__ = [
    "ATTACHMENT_PREFIX",
    "LEASE_S",
    "AttachmentState",
    "Hit",
    "Index",
    "Postings",
    "Search",
    "SearchResult",
    "SyncSearch",
]

PAGE_DOCUMENTS = 500
"""The number of documents per bulk request, and per page of a scan."""
PAGE_BYTES = 8 * 1024 * 1024
"""The maximum size of the documents in one bulk request, well below the 100 MiB that the endpoint accepts.

A larger document is sent in a request of its own.
"""
GENERATED_ID_BYTES = 10
NO_VERSION = 0
"""The external version of a change that has none."""
NOT_COUNTED = -1
"""The total of a search whose request body turned off the counting of matches."""
CODE_BY_STATUS = {429: Code.OVERLOADED, 500: Code.UNAVAILABLE, 503: Code.NOT_LEADER}
"""The error code for an HTTP status. Any other error status means an invalid argument."""
# Types of Elasticsearch errors.
SUSPENDED_INDEX = "index_closed_exception", "cluster_block_exception"  # the index is closed or blocked
NO_INDEX = "index_not_found_exception"
ALREADY_EXISTS = "resource_already_exists_exception"
ATTACHMENT_PREFIX = "{search}/"
"""The prefix of the keys that store attachments. The name of the index follows it."""
SOURCE_KINDS = "items", "stream", "kv"
INDEX_DELETED = "the index was deleted; create it to have its source copied again, or detach it"
RECOPYING = "the index is incomplete while its source is copied again"

Query = str | Mapping[str, Json]
Documents = Mapping[str, Json] | Iterable[Json]
Changes = Sequence[tuple[str, Json, int]]
"""The ID, the document (None to delete it) and the external version of each change."""
Errors = Sequence[TenfoldError | None]
"""The error of each change, or None where it succeeded."""


class AttachmentState(msgspec.Struct, omit_defaults=True):
    """The stored state of an attached index.

    The index has everything that `source` contained at `seen_s`, in seconds since 1970. `place` is the checkpoint from
    which syncing continues. `refused` counts the documents that could not be indexed, `problem` is the latest error,
    and `ended` is set to detach the index.

    `source_id` distinguishes the source from earlier ones with the same name. `index_number` does the same for
    the index, and is 0 until syncing has begun. `generation` rises each time that the source is copied again, so that
    its documents get higher versions than the old ones. `is_recopying` is set until that copy has caught up.
    `batch_version` is the last version that was given to changes whose source has none that can be compared.
    """

    source: str = ""
    place: Json = None
    seen_s: float = 0.0
    refused: int = 0
    problem: str = ""
    ended: bool = False
    source_id: str = ""
    generation: int = 0
    index_number: int = 0
    is_recopying: bool = False
    batch_version: int = 0

    def describe_problem(self, index_number: int | None) -> str:
        """Return why the index with this number may differ from its source, or "". None stands for a missing index."""
        if index_number is None:
            return INDEX_DELETED
        if self.index_number not in (0, index_number):
            return RECOPYING
        return self.problem or (RECOPYING if self.is_recopying else "")


class Postings(NamedTuple):
    """An entry of the inverted index: the `term` that a `word` becomes, and the `total` documents that contain it.

    `ids` has the IDs of the first of them.
    """

    word: str
    term: str
    total: int
    ids: Sequence[str]


class Index(NamedTuple):
    """An index and its document count.

    For an attached index, `follows` is the source and `behind_s` is the lag in seconds, or None if the index has not
    caught up yet. `refused` counts source documents that could not be indexed, and `problem` describes the latest
    error, or says that the source is being copied again. For any other index, `follows` is empty and `behind_s` is
    None.
    """

    name: str
    documents: int
    follows: str
    behind_s: float | None
    refused: int
    problem: str


@dataclass(frozen=True, slots=True)
class Hit:
    """A matching document. `highlights` contains the matching fields, with the matched words in <em> tags."""

    index: str
    id: str
    score: float | None
    document: Json
    highlights: Mapping[str, Sequence[str]]

    @classmethod
    def from_response(cls, response: Json) -> Sequence[Hit]:
        """Return the hits in an Elasticsearch search response."""
        return [
            cls(hit["_index"], hit["_id"], hit["_score"], hit.get("_source"), hit.get("highlight", {}))
            for hit in response["hits"]["hits"]
        ]


class SearchResult(NamedTuple):
    """The result of a search: the number of matches (-1 if not counted), the best hits, and any aggregations."""

    total: int
    hits: Sequence[Hit]
    aggregations: Json


class Search(ShardMethods):
    """Index JSON documents and run full-text searches. Available as `client.search`.

        await client.search.put("notes", {"title": "Foxes", "text": "A quick fox jumps"})
        await client.search.refresh("notes")
        found = await client.search.search("quick AND fox", index="notes")

    Elasticsearch clients see the same indexes. This service needs the Elasticsearch endpoint: create the client with
    `from_directory`, or set ELASTICSEARCH_URL. `deadline_s` overrides the client's deadline, in seconds. After
    UnknownOutcome, a write may or may not have been applied.
    """

    def __init__(self, context: ClientContext, kv: Kv, transactions: Transactions) -> None:
        super().__init__(context, transactions)
        self._kv = kv
        # The arguments are the endpoint's name, its name in messages, and the environment variable with its URL.
        self.web = JsonHttpClient(context, "elastic", "elasticsearch", "ELASTICSEARCH_URL")
        """The connection to the Elasticsearch endpoint."""

    async def create(
        self,
        index: str,
        *,
        fields: builtins.list[str] | None = None,
        shards: int = 1,
        analyzer: str = "",
        deadline_s: float | None = None,
    ) -> None:
        """Create an index, or add fields to an existing one.

        This is optional, because the first write creates an index and its fields. Use `fields` to set field types as
        NAME:TYPE, for example level:keyword. `shards` applies only to a new index. `analyzer`, such as "english",
        splits the text fields among `fields` into terms.
        """
        mapping = _build_mapping(fields or (), as_text(analyzer, "analyzer"))
        body = {"mappings": mapping, "settings": {"number_of_shards": as_int(shards, "shards", 1)}}
        created = await self._request(
            "PUT", _api_path(index), body, ignored_error=ALREADY_EXISTS, deadline_s=deadline_s
        )
        if created is None:
            await self._request("PUT", _api_path(index, "_mapping"), mapping, deadline_s=deadline_s)

    async def list(self, *, deadline_s: float | None = None) -> Sequence[Index]:
        """List all indexes with their document counts and attached sources.

        An index that was deleted while it was attached is listed last, with no documents and a `problem`.
        """
        rows = await self._request("GET", "/_cat/indices?format=json", deadline_s=deadline_s)
        counts = {row["index"]: int(row["docs.count"]) for row in rows}
        attachments = {
            entry.key.decode().removeprefix(ATTACHMENT_PREFIX): msgspec.json.decode(entry.value, type=AttachmentState)
            async for entry in self._kv.scan(prefix=ATTACHMENT_PREFIX)
        }
        indexes = list[Index]()
        now = time.time()
        for name in dict.fromkeys([*counts, *attachments]):
            state = attachments.get(name, AttachmentState())
            problem = await self._find_problem(name, state, deadline_s) if name in attachments else ""
            if name in counts or problem == INDEX_DELETED:  # Otherwise the index is new, or hidden from this client.
                behind_s = round(max(0.0, now - state.seen_s), 1) if state.seen_s else None
                indexes.append(Index(name, counts.get(name, 0), state.source, behind_s, state.refused, problem))
        return indexes

    async def _find_problem(self, index: str, state: AttachmentState, deadline_s: float | None) -> str:
        """Return the problem of an attached index, even if the node that syncs it has not noticed a deletion yet."""
        try:
            return state.describe_problem(await self.index_number(index, deadline_s=deadline_s))
        except TenfoldError as error:
            if error.code is not Code.PERMISSION_DENIED:  # Only an administrator may read the number.
                raise
        return state.describe_problem(state.index_number)

    async def drop(self, index: str, *, deadline_s: float | None = None) -> bool:
        """Detach an index from its source, if any, and delete it with its documents. Return whether it existed."""
        await self.detach(index, deadline_s=deadline_s)
        response = await self._request("DELETE", _api_path(index), ignored_error=NO_INDEX, deadline_s=deadline_s)
        return response is not None

    async def refresh(self, index: str, *, deadline_s: float | None = None) -> None:
        """Make all earlier writes searchable now. Otherwise this takes up to one second."""
        await self._request("POST", _api_path(index, "_refresh"), deadline_s=deadline_s)

    async def attach(self, source: str, *, index: str = "", deadline_s: float | None = None) -> str:
        """Create an index that stays in sync with a table, a topic or a key prefix. Return its name.

        `source` is items/TABLE, stream/TOPIC or kv/PREFIX. Both existing data and later changes are indexed. The index
        is named after the source unless `index` is given, and must not exist yet.
        """
        kind, _, name = as_text(source, "source").partition("/")
        if kind not in SOURCE_KINDS or not name:
            raise invalid(
                "source", f"{source[:SHOWN_NAME_CHARS_MAX]!r}, must be items/TABLE, stream/TOPIC or kv/PREFIX"
            )
        index = index or name.strip("/").lower()
        if await self._request("GET", _api_path(index, "_mapping"), ignored_error=NO_INDEX, deadline_s=deadline_s):
            raise invalid("index", f"{index!r} already exists; choose another name")
        await self._request("PUT", _api_path(index), ignored_error=ALREADY_EXISTS, deadline_s=deadline_s)
        # With version 0, the write fails if the index already has an attachment.
        await self._kv.put(
            ATTACHMENT_PREFIX + index, encode_json(AttachmentState(source)), if_version=0, deadline_s=deadline_s
        )
        return index

    async def detach(self, index: str, *, deadline_s: float | None = None) -> bool:
        """Stop syncing an index with its source, and keep its documents.

        The call marks the attachment as ended, and then waits until the node that syncs the index has deleted it. It
        returns False if the index was not attached, or if an earlier call had already marked it. It fails with the code
        DEADLINE_EXCEEDED if the wait takes longer than `deadline_s` seconds, which also limits each request.
        """
        key = ATTACHMENT_PREFIX + as_text(index, "index")
        retries = self._context.retries(self._context.deadline(deadline_s))
        was_attached = False
        while (stored := await self._kv.get(key, deadline_s=deadline_s)) is not None:
            state = msgspec.json.decode(stored.value, type=AttachmentState)
            if not state.ended:
                state.ended = True
                was_attached = True
                with suppress(VersionMismatch):  # the sync task saved a checkpoint first; try again
                    await self._kv.put(key, encode_json(state), if_version=stored.version, deadline_s=deadline_s)
            if not await retries.pause():
                raise TenfoldError(
                    Code.DEADLINE_EXCEEDED, f"index {index!r} is still being detached; repeat the call to wait longer"
                )
        return was_attached

    # -- documents -----------------------------------------------------------------------------------------------------

    async def put(self, index: str, document: Json, *, id: str = "", deadline_s: float | None = None) -> str:
        """Store a document and return its ID.

        An ID is generated unless `id` is given. An existing document with the same ID is replaced.
        """
        if document is None:
            raise invalid("document", "must not be None; use `delete` to remove a document")
        documents: Documents = {id: document} if id else [document]
        (stored_id,) = await self.bulk(index, documents, deadline_s=deadline_s)
        return stored_id

    async def bulk(self, index: str, documents: Documents, *, deadline_s: float | None = None) -> Sequence[str]:
        """Store many documents and return their IDs.

        `documents` is either a mapping from ID to document, where None deletes the document, or an iterable of
        documents that get generated IDs. Every document is attempted, and then the first error is raised.
        """
        if isinstance(documents, Mapping):
            by_id = documents
        else:
            by_id = {secrets.token_hex(GENERATED_ID_BYTES): document for document in documents}
        for document in by_id.values():
            if isinstance(document, str | bytes | int | float | list):
                problem = "must be a mapping of fields, such as {'text': 'some words'}"
                raise invalid("document", f"{str(document)[:SHOWN_CHARS_MAX]!r}, {problem}")
        changes = [(id, document, NO_VERSION) for id, document in by_id.items()]
        errors = await self.write(index, changes, deadline_s=deadline_s)
        if first_error := next(filter(None, errors), None):
            raise first_error
        return [*by_id]

    async def get(self, index: str, id: str, *, deadline_s: float | None = None) -> Json:
        """Return the latest version of a document, or None if it does not exist. No refresh is needed."""
        existing = await self._get_existing(index, [id], deadline_s, with_source=True)
        return existing[id].get("_source") if id in existing else None

    async def delete(self, index: str, id: str, *, deadline_s: float | None = None) -> bool:
        """Delete a document and return whether it existed."""
        if not await self._get_existing(index, [id], deadline_s, with_source=False):
            return False
        await self.bulk(index, {id: None}, deadline_s=deadline_s)
        return True

    async def write(self, index: str, changes: Changes, *, deadline_s: float | None = None) -> Errors:
        """Apply a list of changes and return the error of each, or None where it succeeded.

        A change is a tuple of ID, document (None to delete) and external version (0 for none). A change with a lower
        version than the stored one is ignored. `deadline_s` applies to each batch of 500 changes or 8 MiB.
        """
        errors: list[TenfoldError | None] = []
        for page in _encode_pages(changes):
            errors += await self._write_page(index, page, deadline_s)
        return errors

    async def _write_page(self, index: str, changes: Changes, deadline_s: float | None) -> Errors:
        """Apply changes in one bulk request, and return the error of each, or None where it succeeded.

        Each change is conditional, so that a retry cannot apply it twice. The condition is its external version or, if
        it has none, the document's current sequence number, which an extra request reads first.
        """
        unversioned_ids = [id for id, _, version in changes if not version]  # NO_VERSION is 0
        existing = await self._get_existing(index, unversioned_ids, deadline_s, with_source=False)
        lines = []
        for id, document, version in changes:
            condition: dict[str, Json] = {}
            if version:
                condition = {"version": version, "version_type": "external"}
            elif id in existing:
                condition = {"if_seq_no": existing[id]["_seq_no"], "if_primary_term": existing[id]["_primary_term"]}
            action = {"_id": id} | condition
            if document is None:
                lines.append({"delete": action})
            elif condition:
                lines += [{"index": action}, document]
            else:  # "create" succeeds only if the document still does not exist
                lines += [{"create": action}, document]
        response = await self._request("POST", _api_path(index, "_bulk"), lines, deadline_s=deadline_s)
        return [_bulk_item_error(result) for item in response["items"] for result in item.values()]

    async def _get_existing(
        self, index: str, ids: Sequence[str], deadline_s: float | None, *, with_source: bool
    ) -> dict[str, Json]:
        """Return the `_mget` results of the documents that exist, by ID. A missing index has none.

        Each result has the document's sequence number, and with `with_source` also its content.
        """
        if not ids:
            return {}
        path = _api_path(index, "_mget?_source=true" if with_source else "_mget?_source=false")
        response = await self._request("POST", path, {"ids": ids}, ignored_error=NO_INDEX, deadline_s=deadline_s)
        documents = response["docs"] if response else []
        for document in documents:
            if "error" in document and document["error"]["type"] != NO_INDEX:
                raise _error(HTTPStatus.BAD_REQUEST, document["error"])
        return {document["_id"]: document for document in documents if document["found"]}

    async def search(
        self, query: Query, *, index: str = "", limit: int = 10, deadline_s: float | None = None
    ) -> SearchResult:
        """Return the best `limit` matches for a query.

        `query` is either a query string, such as `error AND "no route" level:warn*`, or an Elasticsearch request body.
        `index` names one index or several separated by commas. By default all indexes are searched. A `size` in the
        request body overrides `limit`. Fails with the code DEADLINE_EXCEEDED if the body's `timeout` expires.
        """
        body = {"size": as_int(limit, "limit", 0)} | _search_body(query)
        response = await self._request("POST", _api_path(index or "_all", "_search"), body, deadline_s=deadline_s)
        if response.get("timed_out"):  # `SearchResult` cannot say that it is incomplete
            raise TenfoldError(Code.DEADLINE_EXCEEDED, "the search exceeded the `timeout` in its request body")
        hits = response["hits"]
        total = hits["total"]["value"] if "total" in hits else NOT_COUNTED
        return SearchResult(total, Hit.from_response(response), response.get("aggregations"))

    async def terms(
        self, index: str, field: str, text: str, *, limit: int = 10, deadline_s: float | None = None
    ) -> Sequence[Postings]:
        """Split `text` into terms as `field` does when it is indexed, and look each up in the inverted index.

        Words that the analyzer drops, such as stop words, are left out. `limit` bounds the IDs of each term.
        """
        mapping_path = _api_path(index, f"_mapping/field/{quote(as_text(field, 'field'), safe='')}")
        mappings = await self._request("GET", mapping_path, deadline_s=deadline_s) if field else {}
        if not any(field in entry["mappings"] for entry in mappings.values()):
            raise invalid("field", f"the index has no field {field[:SHOWN_NAME_CHARS_MAX]!r}")
        request = {"field": field, "text": as_text(text, "text")}
        analyzed = await self._request("POST", _api_path(index, "_analyze"), request, deadline_s=deadline_s)
        entries = []
        for token in analyzed["tokens"]:
            query = {"query": {"term": {field: token["token"]}}, "track_total_hits": True}
            result = await self.search(query, index=index, limit=limit, deadline_s=deadline_s)
            word = text[token["start_offset"] : token["end_offset"]]
            entries.append(Postings(word, token["token"], result.total, sorted(hit.id for hit in result.hits)))
        return entries

    def scan(self, query: Query, *, index: str = "", deadline_s: float | None = None) -> AsyncIterator[Hit]:
        """Yield every match for a query once. The order is unspecified unless the request body has a sort."""

        async def read_hits() -> AsyncGenerator[Sequence[Hit]]:
            async for response in self._scroll(_search_body(query), index):
                yield Hit.from_response(response)

        return PagedIteration(self._context, read_hits(), deadline_s)

    async def read_versions(self, index: str) -> dict[str, int]:
        """Return the version of every searchable document, by ID."""
        pages = self._scroll({"query": {"match_all": {}}, "_source": False, "version": True}, index)
        return {hit["_id"]: hit["_version"] async for response in pages for hit in response["hits"]["hits"]}

    async def _scroll(self, body: Json, index: str) -> AsyncIterator[Json]:
        """Run the search `body` as a scroll, and yield the response for each page. An empty `index` selects all."""
        # With -1 the scroll never expires, and a request that is retried returns the same page.
        response = await self._request(
            "POST", _api_path(index or "_all", "_search?scroll=-1"), {"size": PAGE_DOCUMENTS} | body
        )
        while response["hits"]["hits"]:
            yield response
            response = await self._request(
                "POST", "/_search/scroll", {"scroll_id": response["_scroll_id"], "scroll": "-1"}
            )

    async def _request(
        self, method: str, path: str, body: Json = None, ignored_error: str = "", deadline_s: float | None = None
    ) -> Json:
        """Send an Elasticsearch request, with retries, and return the response.

        Return None for an Elasticsearch error of the type `ignored_error`, and raise TenfoldError for any other. A
        partial response, in which a shard has failed, counts as an error and is retried.
        """

        def parse_response(status: int, response: Json) -> Json:
            """Return the response, or None for `ignored_error`. Raise for any other error or a shard failure."""
            if status >= HTTPStatus.BAD_REQUEST:
                if response["error"]["type"] == ignored_error:
                    return None
                raise _error(status, response["error"])
            if "_shards" in response and (failures := response["_shards"].get("failures")):
                raise _error(HTTPStatus.SERVICE_UNAVAILABLE, failures[0]["reason"])
            return response

        return await self.web.request(method, path, body, parse_response, deadline_s)


def _api_path(index: str, api: str = "") -> str:
    """Return the URL path of an API, such as "_search", of an index. Raises InvalidArgument for an empty name."""
    if not as_text(index, "index"):
        raise invalid("index", "the name must not be empty")
    return f"/{quote(index, safe=',*')}/{api}"


def _encode_pages(changes: Changes) -> Iterator[Changes]:
    """Encode the documents, and yield the changes in pages that respect PAGE_DOCUMENTS and PAGE_BYTES."""
    page: list[tuple[str, Json, int]] = []
    page_bytes = 0
    for id, document, version in changes:
        encoded = encode_document(document)
        if page and (len(page) == PAGE_DOCUMENTS or page_bytes + len(encoded) > PAGE_BYTES):
            yield page
            page = []
            page_bytes = 0
        page.append((id, None if document is None else msgspec.Raw(encoded), version))
        page_bytes += len(encoded)
    if page:
        yield page


def _build_mapping(fields: Sequence[str], analyzer: str) -> Json:
    """Return the Elasticsearch mapping for fields that are written as NAME:TYPE."""
    properties = {}
    for field in as_sequence(fields, "fields"):
        name, _, field_type = as_text(field, "fields").rpartition(":")
        if not name:
            raise invalid("fields", "each must be NAME:TYPE, as in level:keyword")
        properties[name] = {"type": field_type}
    if analyzer:
        text_fields = [definition for definition in properties.values() if definition["type"] == "text"]
        if not text_fields:
            raise invalid("analyzer", "applies to text fields, so define one, as in title:text")
        for definition in text_fields:
            definition["analyzer"] = analyzer
    return {"properties": properties}


def _search_body(query: Query) -> Json:
    """Return the request body for a query. A query string is highlighted in all fields."""
    if isinstance(query, Mapping):
        return query
    query_string = {"query": as_text(query, "query")}
    highlight = {"fields": {"*": {"number_of_fragments": 0}}}  # 0 returns whole fields instead of excerpts
    return {"query": {"query_string": query_string}, "highlight": highlight}


def _error(status: int, error: Json) -> TenfoldError:
    """Convert the `error` object of an Elasticsearch response with the HTTP status `status` to a TenfoldError."""
    if error.get("type") in SUSPENDED_INDEX:  # the document is valid, so an attached index must not skip it
        return TenfoldError(Code.PERMISSION_DENIED, str(error["reason"]))
    if status == HTTPStatus.NOT_FOUND:
        return not_found(str(error["reason"]), Code.INVALID_ARGUMENT)
    return TenfoldError(CODE_BY_STATUS.get(status, Code.INVALID_ARGUMENT), str(error["reason"]))


def _bulk_item_error(result: Json) -> TenfoldError | None:
    """Return the error of a bulk item, or None. A conflict is no error: the write was applied or superseded."""
    if "result" in result or result["status"] == HTTPStatus.CONFLICT:
        return None
    return _error(result["status"], result["error"])


class SyncSearch(SyncWrapper[Search]):
    """The blocking version of `Search`, available as `SyncClient.search`."""

    create = blocking(Search.create)
    list = blocking(Search.list)
    drop = blocking(Search.drop)
    refresh = blocking(Search.refresh)
    put = blocking(Search.put)
    bulk = blocking(Search.bulk)
    get = blocking(Search.get)
    delete = blocking(Search.delete)
    search = blocking(Search.search)
    terms = blocking(Search.terms)
    scan = blocking(Search.scan, blocking_iterator)
    attach = blocking(Search.attach)
    detach = blocking(Search.detach)
