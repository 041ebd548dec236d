"""Documents: written alone or in bulk, and read by their ids, which needs no refresh.

Laws: an operation is told as done once a majority has it; one that may have been done is told as unknown. Of two writes of a document in one
bulk the later one counts. A document that is refused costs no other its place.
"""

from __future__ import annotations

import asyncio
import os
import time
from base64 import urlsafe_b64encode
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from tenfold.client.search import Search
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.groups import grouped
from tenfold.node.doors.elastic.answers import (
    Asked,
    Filter,
    Route,
    error,
    given,
    malformed,
    missing,
    number,
    refusal,
    undone,
)
from tenfold.node.doors.elastic.indexes import Index, Indexes
from tenfold.node.layers.search import SOURCE_BYTES_MAX, grown
from tenfold.node.search.queries import Refused, only, refused
from tenfold.node.search.values import DATE, fitting, leaves, typed
from tenfold.proto.gen.search_pb2 import SearchOp, SearchOutcome, SearchQuery

GROUP_BYTES, GROUP_OPS = 256 * 1024, 500
ID_BYTES_MAX = 512
KINDS = {"index": SearchOp.INDEX, "create": SearchOp.CREATE, "update": SearchOp.UPDATE, "delete": SearchOp.DELETE}
TOLD = {SearchOutcome.CREATED: ("created", 201), SearchOutcome.UPDATED: ("updated", 200), SearchOutcome.DELETED: ("deleted", 200), SearchOutcome.NOOP: ("noop", 200), SearchOutcome.MISSING: ("not_found", 404)}  # fmt: skip
ABOUT = "_index _id if_seq_no if_primary_term version version_type retry_on_conflict"
WRITTEN = "refresh if_seq_no if_primary_term version version_type wait_for_active_shards"
READ = "realtime refresh preference _source _source_includes _source_excludes _source_exclude_vectors"
TURN = 20  # so many documents are looked at before others have their turn
_json, _unfit = msgspec.json, partial(refused, kind="document_parsing_exception")


@dataclass(slots=True)
class Write:
    """`outcome`: of the layer, or what it failed with."""

    name: str
    op: SearchOp
    outcome: Any = None

    def told(self) -> tuple[int, Any]:
        """Status and answer."""
        op, outcome = self.op, self.outcome
        about: dict[str, Any] = {"_index": self.name, "_id": op.id}
        if isinstance(outcome, BaseException):
            if (failure := refusal(outcome)) is None:
                raise outcome
        elif outcome.kind == SearchOutcome.CONFLICT:
            reason = f"[{op.id}]: version conflict, current version [{outcome.version}], seqNo [{outcome.seq}]"
            failure = refused(reason, "version_conflict_engine_exception", 409)
        elif outcome.kind == SearchOutcome.REFUSED:
            failure = _unfit(outcome.source.decode())
        elif outcome.kind in (SearchOutcome.GONE, SearchOutcome.BEHIND):
            failure = missing(self.name)
        elif outcome.kind == SearchOutcome.MISSING and op.kind == SearchOp.UPDATE:
            failure = refused(f"[{op.id}]: document missing", "document_missing_exception", 404)
        else:
            result, status = TOLD[outcome.kind]
            about |= {"_version": outcome.version, "result": result, "_seq_no": outcome.seq, "_primary_term": 1}
            return status, about | {"_shards": {"total": 1, "successful": 1, "failed": 0}}
        return failure.args[2], about | error(*failure.args)


class Documents:
    def __init__(self, search: Search, indexes: Indexes) -> None:
        self._search, self._indexes, self._names = search, indexes, _names()
        self.routes = {
            "_doc": Route(self._document, "GET HEAD PUT POST DELETE", f"{WRITTEN} op_type {READ}"),
            "_create": Route(partial(self._write, "create"), "PUT POST", WRITTEN),
            "_update": Route(partial(self._write, "update"), "POST", f"{WRITTEN} retry_on_conflict"),
            "_mget": Route(self._mget, "GET POST", READ),
            "_bulk": Route(self._bulk, "PUT POST", "refresh wait_for_active_shards"),
        }

    async def write(self, writes: Sequence[Write], refresh: str) -> None:
        """Each gets its outcome."""
        if refresh not in ("true", "false", "wait_for", ""):
            raise refused(f"refresh is [{refresh}], must be true, false or wait_for")
        by_name = grouped((each.name, each) for each in writes)
        await asyncio.gather(*(self._write_index(name, some, refresh) for name, some in by_name.items()))

    async def _write_index(self, name: str, writes: list[Write], refresh: str) -> None:
        try:
            index = await self._fitting(name, writes)
        except (Refused, TenfoldError) as failure:
            for each in writes:
                each.outcome = each.outcome or (failure if isinstance(failure, Refused) else undone(failure))
            return
        fit = [each for each in writes if each.outcome is None]
        for each in fit:
            each.name, each.op.index, each.op.mapping = index.name, index.number, index.version
        shards = grouped((index.shard(each.op.id), each) for each in fit)
        await asyncio.gather(*(self._write_shard(index, shard, some, refresh) for shard, some in shards.items()))

    async def _fitting(self, name: str, writes: list[Write]) -> Index:
        """The index with all fields of the documents. What does not fit is refused in its outcome."""
        index = await self._indexes.get(name, make=any(each.op.kind != SearchOp.DELETE for each in writes))
        while True:
            new, body = dict[str, Any](), index.body
            for turn, write in enumerate(writes, 1):
                if turn % TURN == 0:
                    await asyncio.sleep(0)
                if write.op.kind != SearchOp.DELETE and write.outcome is None:
                    try:
                        for source in filter(None, (write.op.source, write.op.upsert)):
                            if found := _fit(body, source):
                                body, new = grown(body, found), new | found
                    except TenfoldError as clash:
                        write.outcome = _unfit(clash.message)
                    except ValueError as failure:
                        write.outcome = failure if isinstance(failure, Refused) else _unfit(str(failure))
            if not new:
                return index
            try:
                return await self._indexes.grow(index, _nested(new))
            except Refused:  # where somebody else was quicker, once more by what holds now
                before, index = index, await self._indexes.get(name)
                if index.version == before.version:
                    raise

    async def _write_shard(self, index: Index, shard: int, writes: list[Write], refresh: str) -> None:
        newest = 0
        for group in _groups(writes):
            asked, done = [each.op for each in group], list[Any]()
            try:
                done += await self._search.run(shard, asked)
                if done[0].kind == SearchOutcome.BEHIND:
                    body = _json.encode(index.body)
                    learn = SearchOp(kind=SearchOp.LEARN, index=index.number, mapping=index.version, source=body)
                    await self._search.run(shard, [learn])
                    done = [*await self._search.run(shard, asked)]
                newest = max(newest, *(each.seq for each in done))
            except TenfoldError as failure:
                done = [failure] * len(group)
            for each, outcome in zip(group, done, strict=True):
                each.outcome = outcome
        if refresh != "false" and newest:
            kind = SearchQuery.SEEN if refresh == "wait_for" else SearchQuery.REFRESH
            try:
                await self._search.ask(shard, kind=kind, index=index.number, seq=newest)
            except TenfoldError as failure:  # written, but not found yet, which was asked for
                for each in writes:
                    each.outcome = failure

    async def _document(self, asked: Asked) -> Any:
        if asked.method in ("GET", "HEAD"):
            asked.takes(READ)
            index = await self._indexes.get(asked.names)
            (found,) = (await self._fetch(index, _id(asked), Filter(given(asked.args)))).values()
            return (200 if found["found"] else 404), found
        asked.takes(f"{WRITTEN} op_type")
        kind = asked.args.get("op_type", "index")
        if kind not in ("index", "create"):
            raise refused(f"op_type is [{kind}], must be index or create")
        return await self._write("delete" if asked.method == "DELETE" else kind, asked)

    async def _write(self, kind: str, asked: Asked) -> Any:
        about = {name: value for name, value in asked.args.items() if name in ABOUT.split()}
        if asked.rest or kind in ("update", "delete"):
            about["_id"] = _id(asked)[0]
        write = Write(asked.names, operation(kind, about, asked.body, self._names))
        await self.write([write], asked.args.get("refresh", "false"))
        return write.told()

    async def _fetch(self, index: Index, names: Sequence[str], only: Filter) -> dict[str, Any]:
        ask = partial(self._indexes.ask, kind=SearchQuery.GET, index=index.number)
        shards = grouped((index.shard(each), each) for each in names)
        answers = await asyncio.gather(*(ask(shard, ids=some) for shard, some in shards.items()))
        found = {name: {"_index": index.name, "_id": name, "found": False} for name in names}
        for name, seq, version, source in (row for rows in answers for row in rows if row):
            found[name] |= {"found": True, "_version": version, "_seq_no": seq, "_primary_term": 1} | only.told(source)
        return found

    async def _mget(self, asked: Asked) -> Any:
        body, shown = asked.json("mget", "docs ids"), Filter(given(asked.args))
        docs = body.get("docs") or [{"_id": each} for each in body.get("ids") or []]
        if not 0 < len(docs) <= 10_000 or not all("_id" in only("docs", each, "_index _id") for each in docs):
            raise malformed("mget takes 1 to 10000 documents by their ids")
        wanted, found = [(each.get("_index", asked.names), str(each["_id"])) for each in docs], {}
        for name, ids in grouped(dict.fromkeys(wanted)).items():
            found[name] = await self._fetch(await self._indexes.get(name), ids, shown)
        return {"docs": [found[name][id] for name, id in wanted]}

    async def _bulk(self, asked: Asked) -> Any:
        lines, writes, kinds = iter(asked.body.split(b"\n")), list[Write](), list[str]()
        for line in filter(bytes.strip, lines):
            action = _json.decode(line)
            if not isinstance(action, dict) or len(action) != 1 or next(iter(action)) not in KINDS:
                raise refused(f"Malformed action/metadata line [{line[:100]!r}]")
            ((kind, about),) = action.items()
            name = only(kind, about, ABOUT).get("_index", asked.names)
            if not name or (kind in ("update", "delete") and not _named(about)):
                raise malformed(f"[{kind}] lacks an index or an id")
            source = b"" if kind == "delete" else next(lines, b"")
            writes.append(Write(name, operation(kind, about, source, self._names)))
            kinds.append(kind)
            if len(writes) % TURN == 0:
                await asyncio.sleep(0)
        if not writes:
            raise refused("request body is required", "parse_exception")
        await self.write(writes, asked.args.get("refresh", "false"))
        told = [each.told() for each in writes]
        items = [{kind: one | {"status": status}} for kind, (status, one) in zip(kinds, told, strict=True)]
        return {"took": 0, "errors": any("error" in one for _, one in told), "items": items}


def _id(asked: Asked) -> list[str]:
    if len(asked.rest) != 1:
        raise malformed("an id is missing, or more than one was given")
    return asked.rest


def _groups(writes: list[Write]) -> Iterable[list[Write]]:
    """So many that go into one entry of the log."""
    group, size = list[Write](), 0
    for each in writes:
        if size > GROUP_BYTES or len(group) >= GROUP_OPS:
            yield group
            group, size = [], 0
        group.append(each)
        size += len(each.op.source) + len(each.op.upsert)
    yield group


def operation(kind: str, about: Any, body: bytes, names: Iterator[str]) -> SearchOp:
    """`about`: the parameters, or the line of a bulk before the document."""
    named = _named(about)
    op = SearchOp(kind=KINDS[kind] if named else SearchOp.CREATE, id=named or next(names), source=body.strip())
    if len(op.id.encode()) > ID_BYTES_MAX:
        raise refused(f"the id has over {ID_BYTES_MAX} bytes")
    if ("if_seq_no" in about) != ("if_primary_term" in about):
        raise malformed("if_seq_no and if_primary_term go together")
    if "if_seq_no" in about:  # the first is 1, and the only term
        op.if_seq = (number(about, "if_seq_no", 0) if number(about, "if_primary_term", 0) == 1 else 0) or 1 << 62
    if "version" in about or "version_type" in about:
        op.external = number(about, "version", 0)
        if about.get("version_type") != "external" or not op.external:
            raise malformed("a version is to be above 0 and of version_type [external]; else use if_seq_no")
    if kind == "update":
        asked = only("update", _json.decode(body), "doc upsert doc_as_upsert detect_noop")
        if asked.get("detect_noop", True) is not True:
            raise refused("[detect_noop] is to be true: what changes nothing is not written")
        op.source = _json.encode(asked.get("doc", {}))
        upsert = asked.get("doc") if asked.get("doc_as_upsert") else asked.get("upsert")
        op.upsert = b"" if upsert is None else _json.encode(upsert)
    elif kind != "delete" and not op.source:
        raise refused("a document is missing", "parse_exception")
    return op


def _named(about: Any) -> str:
    """Its id, which may be a number, also 0."""
    return "" if about.get("_id") is None else str(about["_id"])


def _names() -> Iterator[str]:
    """They rise with time, so that new documents are neighbours in the table of names, and differ at their ends, which an index merges cheaply."""
    while True:
        start = time.time_ns().to_bytes(8, "big") + os.urandom(6)
        yield from (urlsafe_b64encode(start + bytes([each])).decode() for each in range(256))


def _fit(body: Any, source: bytes) -> dict[str, Any]:
    """The fields that are new with this document. ValueError: it does not fit."""
    if len(source) > SOURCE_BYTES_MAX:
        reason = f"the document has {len(source)} bytes, at most {SOURCE_BYTES_MAX}"
        raise refused(reason, "content_too_long_exception", 413)
    document, new = _json.decode(source), dict[str, Any]()
    if not isinstance(document, dict):
        raise _unfit("a document is to be an object")
    for path, value in leaves(document):
        field = body["fields"].get(path) or new.get(path)
        if field is None:
            if not all(path.split(".")):
                raise _unfit(f"field name [{path}] has an empty part")
            if body["dynamic"] == "strict":
                reason = f"mapping set to strict, dynamic introduction of [{path}] is not allowed"
                raise refused(reason, "strict_dynamic_mapping_exception")
            if body["dynamic"] == "true":
                new[path] = _guess(value)
            continue
        if field.get("of", path) != path:
            raise _unfit(f"[{path}] is a field of [{field['of']}] and takes no value")
        try:
            typed(field, value)
        except ValueError as error:
            raise _unfit(f"failed to parse field [{path}] of type [{field['type']}]: {error}") from None
    return new


def _guess(value: Any) -> Any:
    if isinstance(value, str):
        if len(value) >= 10 and DATE.fullmatch(value) and fitting({"type": "date"}, value) is not None:
            return {"type": "date"}
        return {"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
    return {"type": "boolean" if isinstance(value, bool) else "long" if isinstance(value, int) else "float"}


def _nested(fields: dict[str, Any]) -> Any:
    found: dict[str, Any] = {}
    for path, field in fields.items():
        at, (*above, name) = found, path.split(".")
        for each in above:
            at = at.setdefault(each, {"properties": {}})["properties"]
        at[name] = field
    return found
