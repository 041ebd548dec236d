"""The Elasticsearch endpoints that read documents by id.

They ask the leader of the document's shard, and return the current version, whether or not it has been refreshed.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from tenfold.cluster.grouping import group_by_key
from tenfold.extensions.elasticsearch.protocols.elasticsearch.dispatch import Call, Route
from tenfold.extensions.elasticsearch.protocols.elasticsearch.errors import error_response, validation_error
from tenfold.extensions.elasticsearch.protocols.elasticsearch.filters import (
    SOURCE_PARAMETERS,
    SourceFilter,
    source_from_parameters,
)
from tenfold.extensions.elasticsearch.protocols.elasticsearch.indexes import Index, IndexCatalog
from tenfold.extensions.search.engine import defaults
from tenfold.extensions.search.engine.errors import ElasticsearchError, parsing_error, request_error
from tenfold.extensions.search.engine.messages import Json, JsonObject
from tenfold.extensions.search.engine.validation import check_keys, parse_choice, parse_text
from tenfold.proto.gen.search_pb2 import SearchQuery

DOCUMENTS_MAX = 10_000  # of one `_mget`


class StoredDocument(NamedTuple):
    """A document as its shard returns it. `seq` is the sequence number of its last change."""

    id: str
    seq: int
    version: int
    source: Json


class RequestedDocument(NamedTuple):
    """One entry of an `_mget`."""

    index_name: str
    id: str
    source_filter: SourceFilter


class ReadHandlers:
    """The handlers for get and multi-get."""

    def __init__(self, indexes: IndexCatalog) -> None:
        self._indexes = indexes
        parameters = f"realtime refresh preference {SOURCE_PARAMETERS}"  # the leader answers, whatever is preferred
        self.routes = [
            Route("GET HEAD", "/{index}/_doc/{id}", self._get, parameters=parameters),
            Route("GET HEAD", "/{index}/_source/{id}", self._get_source, parameters=parameters),
            Route("GET POST", "/_mget /{index}/_mget", self._mget, parameters=parameters, body_keys="docs ids"),
        ]

    async def _get_index(self, call: Call, name: str) -> Index:
        """Return an index, after refreshing it if the request asks for that."""
        index = await self._indexes.get(name)
        if call.params.get("refresh") == "true":
            await self._indexes.refresh([index])
        return index

    async def _get(self, call: Call) -> tuple[int, Json]:
        """Return the HTTP status, which is 404 if the document does not exist, and the document with its metadata."""
        source_filter = _source_filter(call)
        document_id = call.path["id"]
        index = await self._get_index(call, call.index_expression)
        stored = await read_documents(self._indexes, index, [document_id])
        document = _format_document(index, document_id, stored.get(document_id), source_filter)
        return (200 if document["found"] else 404), document

    async def _get_source(self, call: Call) -> Json:
        """Return only the source of one document."""
        if call.params.get("_source") == "false":
            raise validation_error("[_source] cannot be false here")
        _, document = await self._get(call)
        if not document["found"]:
            raise request_error(
                f"Document not found [{call.index_expression}]/[{call.path['id']}]", "resource_not_found_exception", 404
            )
        # Already encoded, so that endpoint.py does not take a field `took` of the document for that of a response.
        return msgspec.Raw(msgspec.json.encode(document["_source"]))

    async def _mget(self, call: Call) -> Json:
        """Return several documents. An index that is missing or ambiguous is an error of its documents only."""
        requested = _parse_mget(call)
        distinct_documents = dict.fromkeys((entry.index_name, entry.id) for entry in requested)
        indexes: dict[str, Index] = {}
        errors: dict[str, ElasticsearchError] = {}
        stored: dict[str, dict[str, StoredDocument]] = {}
        for index_name, ids in group_by_key(distinct_documents).items():
            try:
                indexes[index_name] = await self._get_index(call, index_name)
            except ElasticsearchError as failure:
                if failure.status not in (400, 404):  # any other error, such as a 403 or a 503, fails the request
                    raise
                errors[index_name] = failure
            else:
                stored[index_name] = await read_documents(self._indexes, indexes[index_name], ids)
        documents = []
        for index_name, document_id, source_filter in requested:
            if index_name in errors:
                error = error_response(errors[index_name])["error"]
                documents.append({"_index": index_name, "_id": document_id, "found": False, "error": error})
            else:
                document = stored[index_name].get(document_id)
                documents.append(_format_document(indexes[index_name], document_id, document, source_filter))
        return {"docs": documents}


async def read_documents(indexes: IndexCatalog, index: Index, ids: Sequence[str]) -> dict[str, StoredDocument]:
    """Return the documents that exist, by id."""
    read = partial(indexes.query_shard, kind=SearchQuery.GET, index=index.number)
    ids_by_shard = group_by_key((index.shard_for(document_id), document_id) for document_id in ids)
    rows_by_shard = await asyncio.gather(*(read(shard, ids=shard_ids) for shard, shard_ids in ids_by_shard.items()))
    documents = [StoredDocument(*row) for rows in rows_by_shard for row in rows if row]
    return {document.id: document for document in documents}


def _source_filter(call: Call) -> SourceFilter:
    """Validate the parameters of a read, and return its source filter."""
    parse_choice("refresh", call.params.get("refresh", "false"), "true false")
    return SourceFilter(source_from_parameters(call.params))


def _parse_mget(call: Call) -> list[RequestedDocument]:
    """Return the documents that the body of an `_mget` asks for, in its order."""
    entries: list[Json] = []
    for key, values in call.body.items():
        if not isinstance(values, list):
            raise parsing_error(f"[{key}] must be an array")
        if key == "docs":
            entries += values
        else:
            entries += [{"_id": document_id} for document_id in values]
    if not 0 < len(entries) <= DOCUMENTS_MAX:
        raise validation_error(f"mget takes 1 to {DOCUMENTS_MAX} documents in [docs] or [ids]")
    default_filter = _source_filter(call)
    requested = []
    for entry in entries:
        check_keys("docs", entry, "_index _id _source", required="_id", defaults=defaults.READ)
        index_name = parse_text("_index", entry.get("_index") or call.index_expression)
        if not index_name:
            raise validation_error("[_index] is missing for a document")
        source_filter = SourceFilter(entry["_source"]) if "_source" in entry else default_filter
        requested.append(RequestedDocument(index_name, parse_text("_id", entry["_id"]), source_filter))
    return requested


def _format_document(
    index: Index, document_id: str, document: StoredDocument | None, source_filter: SourceFilter
) -> JsonObject:
    """Return the response for one document. `document` is None if it does not exist."""
    response: JsonObject = {"_index": index.name, "_id": document_id, "found": document is not None}
    if document is None:
        return response
    response |= {"_version": document.version, "_seq_no": document.seq, "_primary_term": index.primary_term}
    return response | source_filter.source_member(document.source)
