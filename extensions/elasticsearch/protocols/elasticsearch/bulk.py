"""Elasticsearch's `_bulk` endpoint, whose body alternates action lines and, except for deletes, documents.

A request runs in *groups* of consecutive writes. A group ends at `GROUP_WRITES_MAX` writes, or once it has reached
`GROUP_BYTES` of the body.

A malformed line rejects the whole request before anything is written. A request of several groups is therefore parsed
twice: once to validate it, and once to run it. So it needs memory only for its body, one group and compressed results.
"""

import asyncio
import re
import zlib
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field, replace
from time import perf_counter

import msgspec

from tenfold.extensions.elasticsearch.protocols.elasticsearch import faults
from tenfold.extensions.elasticsearch.protocols.elasticsearch.dispatch import Call, Route, StreamedJson
from tenfold.extensions.elasticsearch.protocols.elasticsearch.documents import (
    ACTION_KEYS,
    KINDS,
    LARGE_DOCUMENT_BYTES,
    WRITE_PARAMETERS,
    YIELD_EVERY,
    DocumentHandlers,
    Write,
    WriteOptions,
    generate_ids,
)
from tenfold.extensions.elasticsearch.protocols.elasticsearch.errors import validation_error
from tenfold.extensions.elasticsearch.protocols.elasticsearch.filters import filter_response
from tenfold.extensions.search.engine import defaults
from tenfold.extensions.search.engine.errors import request_error
from tenfold.extensions.search.engine.messages import Json, JsonObject
from tenfold.extensions.search.engine.store import SOURCE_BYTES_MAX
from tenfold.extensions.search.engine.validation import check_keys, parse_text
from tenfold.node.faults.effects import failed_positions

BODY_BYTES_MAX = 100 * 1024 * 1024
"""The default of Elasticsearch's `http.max_content_length`."""
ACTION_BYTES_MAX = 16 * 1024
DOCUMENT_LINE_BYTES_MAX = 4 * SOURCE_BYTES_MAX
"""A longer line is not decoded. An update may have both `doc` and `upsert`, with whitespace that is not stored."""
GROUP_WRITES_MAX = 10_000
GROUP_BYTES = 8 * 1024 * 1024
QUOTED_BYTES_MAX = 100
"""The most bytes of a malformed line that an error message repeats."""
WHITESPACE = re.compile(rb"\s*")


@dataclass(slots=True)
class Group:
    """Consecutive writes of a request that run together. `kinds` has the name of each one's action."""

    writes: list[Write] = field(default_factory=list)
    kinds: list[str] = field(default_factory=list)
    is_last: bool = False


class BulkHandler:
    """The handler of `_bulk`."""

    def __init__(self, documents: DocumentHandlers) -> None:
        self._documents = documents
        self._generated_ids = generate_ids()
        self.routes = [
            Route(
                "PUT POST",
                "/_bulk /{index}/_bulk",
                self._bulk,
                parameters=WRITE_PARAMETERS,
                body_keys=None,
                body_bytes_max=BODY_BYTES_MAX,
            )
        ]

    async def _bulk(self, call: Call) -> Json:
        """Validate the whole request, and then run it.

        A request of more than one group runs group by group, and its response is streamed.
        """
        started_at = perf_counter()
        call.check_ends_with_newline()
        first_group = await _Parser(call, self._generated_ids).next_group()
        if first_group.is_last:
            return await self._run_group(call, first_group)
        del first_group  # Free it, so that only one group is in memory at a time.
        await self._validate(call)
        parser = _Parser(call, self._generated_ids)
        response = _LargeResponse(call)
        while True:
            group = await parser.next_group()
            response.add(await self._run_group(call, group))
            if group.is_last:
                return response.finish(took_ms=int((perf_counter() - started_at) * 1000))

    async def _validate(self, call: Call) -> None:
        """Parse the whole body and discard the result. Raises an error for a malformed line."""
        parser = _Parser(call, self._generated_ids)
        is_last = False
        while not is_last:
            is_last = (await parser.next_group()).is_last

    async def _run_group(self, call: Call, group: Group) -> JsonObject:
        """Perform the writes, and return the response that they would get as a request of their own."""
        options = WriteOptions.of(call)
        if options.refresh == "wait_for" and not group.is_last:
            options = replace(options, refresh="true")  # instead of waiting for a scheduled refresh once per group
        for position in await failed_positions(len(group.writes)):
            group.writes[position].outcome = faults.rejected_execution()
        await self._documents.write(group.writes, options)
        responses = [write.response(call) for write in group.writes]
        items = [
            {kind: response | {"status": status}}
            for kind, (status, response) in zip(group.kinds, responses, strict=True)
        ]
        # endpoint.py replaces a `took` of 0 with the time that the request took.
        return {"took": 0, "errors": any("error" in response for _, response in responses), "items": items}


class _Parser:
    """Reads the writes of a body that ends with a newline. It measures each line before it copies or decodes it."""

    def __init__(self, call: Call, generated_ids: Iterator[str]) -> None:
        self._body = call.raw
        self._default_index = call.index_expression
        self._generated_ids = generated_ids
        self._position = 0
        self._skip_whitespace()

    async def next_group(self) -> Group:
        """Return the next writes. Raises ElasticsearchError or msgspec.DecodeError for a malformed line."""
        group = Group()
        end = min(self._position + GROUP_BYTES, len(self._body))
        while self._position < end and len(group.writes) < GROUP_WRITES_MAX:
            start = self._position
            kind, action = self._read_action()
            group.kinds.append(kind)
            group.writes.append(self._read_write(kind, action))
            self._skip_whitespace()
            if len(group.writes) % YIELD_EVERY == 0 or self._position - start > LARGE_DOCUMENT_BYTES:
                await asyncio.sleep(0)  # let other requests run
        group.is_last = self._position >= len(self._body)
        return group

    def _skip_whitespace(self) -> None:
        """Advance to the next action line, past any blank lines, or to the end of the body."""
        whitespace = WHITESPACE.match(self._body, self._position)
        assert whitespace is not None
        self._position = whitespace.end()

    def _read_line(self, bytes_max: int) -> bytes:
        """Consume a line and return it without its newline, or return b"" at the end of the body.

        A long line is cut off after `bytes_max` + 1 bytes. The extra byte lets the caller detect that it is too long.
        """
        start = self._position
        end = self._body.find(b"\n", start)
        if end < 0:
            return b""
        self._position = end + 1
        return self._body[start : min(end, start + bytes_max + 1)]

    def _read_action(self) -> tuple[str, JsonObject]:
        """Read an action line, and return the action's name and its options."""
        line = self._read_line(ACTION_BYTES_MAX)
        if len(line) > ACTION_BYTES_MAX:
            raise request_error(
                f"Malformed action/metadata line [{line[:QUOTED_BYTES_MAX]!r}]: it has over {ACTION_BYTES_MAX} bytes. "
                "The body must be newline-delimited JSON, with an action on the line before each document"
            )
        entry = msgspec.json.decode(line)
        if not isinstance(entry, dict) or len(entry) != 1 or next(iter(entry)) not in KINDS:
            raise request_error(f"Malformed action/metadata line [{line[:QUOTED_BYTES_MAX]!r}]")
        ((kind, action),) = entry.items()
        action_defaults = defaults.BULK_INDEX_ACTION if kind == "index" else defaults.BULK_ACTION
        return kind, check_keys(kind, action, ACTION_KEYS, defaults=action_defaults)

    def _read_write(self, kind: str, action: JsonObject) -> Write:
        """Read the action's document, if it takes one. A write that fails on its own gets its error as outcome.

        `kind` and `action` are the name and the options from the action line. A document that is too long and an
        empty id fail only this write. A missing index, id or document raises ElasticsearchError, which rejects the
        whole request.
        """
        name = parse_text("_index", action.get("_index") or self._default_index)
        if not name:
            raise validation_error(f"[{kind}] lacks an index")
        document = b"" if kind == "delete" else self._read_line(DOCUMENT_LINE_BYTES_MAX)
        if len(document) > DOCUMENT_LINE_BYTES_MAX:
            # The action is still validated, with a stand-in that suits every kind and is never written.
            write = Write.parse(name, kind, action, b'{"doc": {}}', self._generated_ids)
            reason = f"the document has over {DOCUMENT_LINE_BYTES_MAX} bytes, at most {SOURCE_BYTES_MAX}"
            write.outcome = request_error(reason, "content_too_long_exception", 413)
            return write
        write = Write.parse(name, kind, action, document, self._generated_ids)
        if not write.op.id:
            write.outcome = request_error("if [_id] is specified it must not be empty")
        return write


class _LargeResponse:
    """Joins the responses of several groups. Their items are kept compressed, since they can outgrow the request."""

    def __init__(self, call: Call) -> None:
        self._filter_path = call.params.get("filter_path")
        self._pretty = call.params.get("pretty", False)
        self._has_errors = False
        self._compressed_items: list[bytes] = []
        self._items_bytes = 0

    def add(self, response: JsonObject) -> None:
        """Append the items of a group's response."""
        self._has_errors |= response["errors"]
        if items := self._filtered(response).get("items"):
            separator = b"," if self._compressed_items else b""
            without_brackets = self._encode(items)[1:-1].rstrip()
            elements = separator + without_brackets
            self._items_bytes += len(elements)
            self._compressed_items.append(zlib.compress(elements, level=1))

    def finish(self, took_ms: int) -> StreamedJson:
        """Return the response for the whole request."""
        summary = self._filtered({"took": took_ms, "errors": self._has_errors})
        if self._compressed_items:
            # The items go between the brackets of this empty array, which is the only one.
            before, bracket, after = self._encode(summary | {"items": []}).partition(b"[")
            head, tail = before + bracket, after
        else:
            head, tail = self._encode(summary), b""
        return StreamedJson(self._pieces(head, tail), len(head) + self._items_bytes + len(tail))

    async def _pieces(self, head: bytes, tail: bytes) -> AsyncIterator[bytes]:
        """Yield the response's body: `head`, the decompressed items of each group, and `tail`."""
        yield head
        for compressed in self._compressed_items:
            yield zlib.decompress(compressed)
        yield tail

    def _filtered(self, response: JsonObject) -> JsonObject:
        """Apply the request's `filter_path`, if it has one."""
        return filter_response(response, self._filter_path) if self._filter_path else response

    def _encode(self, value: Json) -> bytes:
        """Return a value as JSON, indented if the request asks for `pretty`."""
        text = msgspec.json.encode(value)
        return msgspec.json.format(text, indent=2) if self._pretty else text
