"""Searches: asked of every shard of the indexes at once, and joined.

Laws: a shard that cannot answer is told in `_shards`, and if none can, the search fails. Nothing is kept of a scroll or a point in time but its id,
so it outlives any node; it meets each document that was there at its beginning once. Of what a query is to delete, to write again or to copy, what changed since
it was found is a conflict, never overwritten; what was done before a failure stays done.
"""

from __future__ import annotations

import asyncio
import base64
from functools import partial
from typing import Any

import msgspec

from tenfold.client.search import Search
from tenfold.cluster.errors import TenfoldError
from tenfold.node.doors.elastic.answers import (
    Asked,
    Filter,
    Route,
    error,
    given,
    malformed,
    number,
    refusal,
    shards,
    unavailable,
)
from tenfold.node.doors.elastic.documents import KINDS, Documents, Write
from tenfold.node.doors.elastic.indexes import Index, Indexes
from tenfold.node.search.hits import WINDOW, place
from tenfold.node.search.merge import joined
from tenfold.node.search.queries import Refused, listed, only, refused, unanswerable
from tenfold.proto.gen.search_pb2 import SearchOp, SearchQuery

BODY = "query size from sort aggs aggregations _source highlight search_after pit track_total_hits version seq_no_primary_term timeout"
ARGS = "q df default_operator size from sort _source _source_includes _source_excludes _source_exclude_vectors search_type track_total_hits preference request_cache ignore_unavailable ccs_minimize_roundtrips"
BY_QUERY = "q df default_operator ignore_unavailable refresh conflicts"
SHARDS_MAX = 256  # searched at once
SEARCHES_MAX = 100  # of one `_msearch`
BORN_BITS = 44
PAGE = 500  # documents that are rewritten at once
RESULTS = "created", "updated", "deleted", "noops", "version_conflicts", "batches", "total"
FREED = {"succeeded": True, "num_freed": 1}  # a scroll or a point in time, of which nothing is kept
_json = msgspec.json


class Searches:
    def __init__(self, search: Search, indexes: Indexes, documents: Documents) -> None:
        self._search, self._indexes, self._documents = search, indexes, documents
        self.routes = {
            "_search": Route(self._searched, "GET POST DELETE", f"{ARGS} scroll scroll_id keep_alive"),
            "_count": Route(self._counted, "GET POST", "q df default_operator ignore_unavailable preference"),
            "_msearch": Route(self._msearch, "GET POST", "search_type ccs_minimize_roundtrips"),
            "_delete_by_query": Route(partial(self._by_query, SearchOp.DELETE), "POST", BY_QUERY),
            "_update_by_query": Route(partial(self._by_query, SearchOp.INDEX), "POST", BY_QUERY),
            "_reindex": Route(self._reindex, "POST", "refresh"),
            "_pit": Route(self._moment, "POST DELETE", "keep_alive ignore_unavailable preference"),
        }

    async def _searched(self, asked: Asked) -> Any:
        if asked.method == "DELETE":
            return FREED
        if asked.rest[:1] == ["scroll"]:
            mark = _read(asked.json("scroll", "scroll_id scroll").get("scroll_id") or asked.args.get("scroll_id"))
            return await self._page(await self._indexes.many(mark["names"]), mark)
        if asked.rest:
            if asked.rest[0] != "point_in_time":
                raise refused(f"no handler for [_search/{asked.rest[0]}]")
            return await self._moment(asked)
        body = _with_arguments(asked, asked.json("search", BODY))
        if "pit" in body:
            return await self._since(asked, body)
        by_fields = body.keys() & {"sort", "aggs", "aggregations"}  # which may be new
        indexes = (not by_fields and self._indexes.believed(asked.names)) or await self._indexes.asked(asked)
        if "scroll" not in asked.args:
            return (await self.find(indexes, body))[0]
        if "search_after" in body or body.get("from"):
            raise malformed("a scroll begins at the first hit")
        return await self._page(indexes, {"names": asked.names, "body": body})

    async def _page(self, indexes: list[Index], mark: Any) -> Any:
        body = mark.get("body", {})
        found, mark = await self.find(indexes, {"sort": ["_doc"]} | body, mark)
        kept = {name: each for name, each in body.items() if name not in ("aggs", "aggregations")}
        return {"_scroll_id": _written(mark | {"body": kept})} | found

    async def _moment(self, asked: Asked) -> Any:
        if asked.method == "DELETE":
            return FREED
        found, mark = await self.find(await self._indexes.asked(asked), {"size": 0}, {"names": asked.names})
        if found["_shards"]["failed"]:
            raise unavailable("a shard did not answer")
        return {"id": _written(mark), "pit_id": _written(mark)}  # as OpenSearch calls it

    async def _since(self, asked: Asked, body: Any) -> Any:
        """Hits of a point in time end their `sort` with a number that no other has, so `search_after` misses none."""
        if asked.names:
            raise malformed("a search with [pit] names no index")
        told = only("pit", body["pit"], "id keep_alive").get("id")
        mark, order = _read(told), listed(body.get("sort") or "_score")
        if order[-1] in ("_shard_doc", {"_shard_doc": "asc"}, {"_shard_doc": {"order": "asc"}}):
            order = order[:-1] or ["_doc"]
        if after := body.get("search_after"):
            if not isinstance(after, list) or not isinstance(after[-1], int):
                raise refused("search_after is to be the [sort] of a hit")
            tie = after[-1] % (1 << BORN_BITS)
            mark["after"] = [[tie] if order == ["_doc"] else after[:-1], tie, after[-1] >> BORN_BITS]
        rest = {name: each for name, each in body.items() if name not in ("pit", "search_after")}
        found, _ = await self.find(await self._indexes.many(mark["names"]), rest | {"sort": order}, mark, tied=True)
        return found | {"pit_id": told}

    async def _counted(self, asked: Asked) -> Any:
        body = _with_arguments(asked, asked.json("count", "query"))
        found, _ = await self.find(await self._indexes.asked(asked), body | {"size": 0})
        return {"count": found["hits"]["total"]["value"], "_shards": found["_shards"]}

    async def _msearch(self, asked: Asked) -> Any:
        lines = [_json.decode(each) for each in asked.body.split(b"\n") if each.strip()]
        if not lines or len(lines) % 2 or len(lines) > 2 * SEARCHES_MAX:
            raise refused(f"1 to {SEARCHES_MAX} pairs of lines were expected", "parse_exception")
        told = []
        for about, body in zip(lines[::2], lines[1::2], strict=True):
            names = only("msearch", about, "index search_type ignore_unavailable preference").pop("index", asked.names)
            args = asked.args | {name: str(each).lower() for name, each in about.items()}
            one = Asked("POST", ",".join(listed(names)), [], args, _json.encode(body))
            try:
                told.append(await self._searched(one) | {"status": 200})
            except (Refused, TenfoldError) as failure:
                told.append(error(*(refusal(failure) or failure).args))
        return {"took": 0, "responses": told}

    async def find(self, indexes: list[Index], body: Any, mark: Any = None, *, tied: bool = False) -> tuple[Any, Any]:
        """The answer, and where to go on. `mark`: a moment, with what was seen since; without `until` it begins."""
        size, skip = number(body, "size", 10), number(body, "from", 0)
        if size + skip > WINDOW:
            raise refused(f"Result window is too large, from + size must be at most {WINDOW} but was {size + skip}")
        there = {f"{index.number}.{shard}": (index, shard) for index in indexes for shard in index.shards}
        # In the order of its beginning; what was dropped since has nothing.
        names = [name for name in (mark or {}).get("until", there) if name in there]
        places = [there[name] for name in names]
        if len(places) > SHARDS_MAX:
            raise refused(f"{len(places)} shards are asked, at most {SHARDS_MAX}")
        order = _sorting(body.get("sort") or [], indexes, tied)
        asked = {"query": body.get("query"), "size": size + skip, "sort": order, "highlight": body.get("highlight")}
        asked["aggs"] = body.get("aggs") or body.get("aggregations")
        asked["plain"] = not (body.get("version") or body.get("seq_no_primary_term"))
        if after := body.get("search_after"):
            if not isinstance(after, list) or not order or len(after) != len(order) or order[0][0] == "_doc" or skip:
                raise refused("search_after has a value for each field that sorts, and no from")
            asked["after"] = [after, None]
        asked = {name: each for name, each in asked.items() if each or name in ("query", "size")}
        if mark is None and not after and not body.get("preference"):
            answers = await self._anywhere(places, _json.encode(asked))
        else:  # replicas differ a little in their scores, and pages are to fit
            ask = partial(self._search.ask, kind=SearchQuery.SEARCH)
            bodies = [_json.encode(asked | _behind(mark or {}, at, name)) for at, name in enumerate(names)]
            work = (ask(shard, index=index.number, body=bodies[at]) for at, (index, shard) in enumerate(places))
            answers = await asyncio.gather(*work, return_exceptions=True)
        told = shards(answers)
        good = [(at, each) for at, each in enumerate(answers) if isinstance(each, dict)]
        hits = [(at, hit) for at, each in good for hit in each["hits"]]
        ways = [way for _, way in order]
        hits.sort(key=lambda each: (place(each[1]["sort"], ways), each[1]["born"], each[0]) if order else -(each[1]["_score"] or 0))  # fmt: skip
        hits = hits[skip : skip + size]
        if mark is not None:
            mark = {"until": {names[at]: answer["at"] for at, answer in good}} | mark
            if hits:
                at, last = hits[-1]
                mark["after"] = [last["sort"], last["born"], list(mark["until"]).index(names[at])]
        found = {"took": 0, "timed_out": False, "_shards": told}
        found["hits"] = _hits(places, hits, body, order, sum(each["total"] for _, each in good), tied)
        if "aggs" in asked:
            fields = {name: each for index in indexes for name, each in index.fields.items()}
            try:
                found["aggregations"] = await asyncio.to_thread(joined, asked["aggs"], [each["aggs"] for _, each in good], fields)  # fmt: skip
            except TypeError:
                raise refused("a field that is aggregated is of another type in each index") from None
        return found, mark

    async def _anywhere(self, places: list[tuple[Index, int]], body: bytes) -> list[Any]:
        """What any replica of each shard answers, or the failure."""
        asked = [(shard, index.number, body) for index, shard in places]
        known = [self._search.at_once(*each) for each in asked]
        work = (self._search.find(*each) for each, told in zip(asked, known, strict=True) if not told)
        late = iter(await asyncio.gather(*work, return_exceptions=True))
        return [told or next(late) for told in known]

    async def _by_query(self, kind: SearchOp.Kind.ValueType, asked: Asked) -> Any:
        body = _with_arguments(asked, asked.json("by query", "query conflicts"))
        if "query" not in body and kind == SearchOp.DELETE:
            raise malformed("query is missing")
        body = {"conflicts": asked.args.get("conflicts")} | body
        return await self._each(asked, await self._indexes.asked(asked), body, kind)

    async def _reindex(self, asked: Asked) -> Any:
        body = asked.json("reindex", "source dest conflicts")
        source = only("source", body.get("source"), "index query _source")
        dest = only("dest", body.get("dest"), "index op_type")
        names, to, kind = source.get("index") or "", str(dest.get("index") or ""), KINDS.get(dest.get("op_type", "index"))  # fmt: skip
        indexes = await self._indexes.many(",".join(listed(names)))
        if not names or not to or kind not in (SearchOp.INDEX, SearchOp.CREATE) or to in [each.name for each in indexes]:  # fmt: skip
            raise malformed("reindex takes an index as source, another as dest, and index or create as op_type")
        return await self._each(asked, indexes, source | {"conflicts": body.get("conflicts")}, kind, to)

    async def _each(self, asked: Asked, indexes: list[Index], body: Any, kind: Any, to: str = "") -> Any:
        """What is found is written `to` another index, or in its own place if it has not changed."""

        def write(hit: Any) -> Write:
            source, seq = _json.encode(hit["_source"]) if kind != SearchOp.DELETE else b"", 0 if to else hit["_seq_no"]
            return Write(to or hit["_index"], SearchOp(kind=kind, id=hit["_id"], if_seq=seq, source=source))

        totals, refresh = dict.fromkeys(RESULTS, 0), str(asked.flag("refresh")).lower()
        page = {"query": body.get("query"), "_source": body.get("_source", True), "size": PAGE, "sort": ["_doc"], "seq_no_primary_term": True}  # fmt: skip
        mark: Any = {"names": ""}
        refreshed = await self._indexes.refresh(indexes)
        while True:
            found, mark = await self.find(indexes, page, mark)
            if found["_shards"]["failed"] or refreshed["failed"]:
                raise unavailable("a shard did not answer; some may be done")
            if not (writes := [write(hit) for hit in found["hits"]["hits"]]):
                return {"took": 0, "timed_out": False, "failures": []} | totals
            await self._documents.write(writes, refresh)
            totals["batches"] += 1
            totals["total"] += len(writes)
            for each in writes:
                status, told = each.told()
                if status < 300:
                    totals["noops" if told["result"] == "noop" else told["result"]] += 1
                elif status not in (404, 409) or body["conflicts"] != "proceed":
                    raise refused(f"{told['error']['reason']}; {totals} so far", told["error"]["type"], status)
                else:
                    totals["version_conflicts"] += 1


def _behind(mark: Any, at: int, name: str) -> Any:
    """Where a shard goes on."""
    found = {"until": mark["until"][name]} if "until" in mark else {}
    if "after" in mark:
        values, born, of = mark["after"]
        found["after"] = [values, born if at <= of else born - 1]
    return found


def _written(mark: Any) -> str:
    return base64.urlsafe_b64encode(_json.encode(mark)).decode()


def _read(text: Any) -> Any:
    try:
        mark = _json.decode(base64.urlsafe_b64decode(text))
        return {"names": mark["names"], "until": mark["until"]} | mark
    except (LookupError, ValueError, TypeError):
        raise refused("Cannot parse scroll id, or that of a point in time") from None


def _with_arguments(asked: Asked, body: Any) -> Any:
    """The parameters of a search, as parts of its body."""
    args = asked.args
    body = body | {name: number(args, name, 0) for name in ("size", "from") if name in args}
    body["preference"] = args.get("preference")
    if "q" in args:
        more = {"default_field": args.get("df"), "default_operator": args.get("default_operator")}
        body["query"] = {"query_string": {"query": args["q"]} | {name: each for name, each in more.items() if each}}
    elif "df" in args or "default_operator" in args:
        raise refused("df and default_operator are for q")
    if "sort" in args:
        ways = (each.partition(":") for each in args["sort"].split(","))
        body["sort"] = [{path: way} if way else path for path, _, way in ways]
    if args.keys() & {"_source", "_source_includes", "_source_excludes"}:
        body["_source"] = given(args)
    if args.get("search_type", "query_then_fetch") != "query_then_fetch":
        raise refused(f"No search type for [{args['search_type']}]")
    return body


def _sorting(sort: Any, indexes: list[Index], tied: bool) -> list[tuple[str, str]]:
    """[(field, asc or desc)]; none for the usual order, whose hits have no values, but `tied` ones do."""
    found = []
    for each in listed(sort):
        path, way = next(iter(each.items()), ("", "")) if isinstance(each, dict) and len(each) == 1 else (each, {})
        options = only(f"sort by {path}", way, "order missing unmapped_type") if isinstance(way, dict) else {"order": way}  # fmt: skip
        way = options.get("order", "desc" if path == "_score" else "asc")
        if options.get("missing", "_last") != "_last":
            raise refused(f"[missing] of [{path}] is to be [_last]")
        if way not in ("asc", "desc") or not isinstance(path, str) or (path == "_doc" and way == "desc"):
            raise refused(f"sort by [{each}] is not supported")
        kinds = {index.fields[path]["slot"][0] for index in indexes if path in index.fields}
        if not kinds and path not in ("_score", "_doc") and indexes and "unmapped_type" not in options:
            raise unanswerable(f"No mapping found for [{path}] in order to sort on")
        if len(kinds) > 1:
            raise refused(f"[{path}] is of another type in each index: it cannot sort")
        found.append((path, way))
    return found if tied or found != [("_score", "desc")] else []


def _hits(places: list[Any], hits: list[tuple[int, Any]], body: Any, order: Any, total: int, tied: bool) -> Any:
    shown, told = Filter(body.get("_source", True)), []
    for at, hit in hits:
        one = {"_index": places[at][0].name, "_id": hit["_id"], "_score": hit["_score"]}
        if body.get("version"):
            one["_version"] = hit["_version"]
        if body.get("seq_no_primary_term"):
            one |= {"_seq_no": hit["_seq_no"], "_primary_term": 1}
        if tied:
            hit["sort"] = [*(hit["sort"] if order[0][0] != "_doc" else ()), at << BORN_BITS | hit["born"]]
        one |= {name: hit[name] for name in ("highlight", "sort") if name in hit}
        told.append(one | shown.told(hit["_source"]))
    best = max((hit["_score"] for _, hit in hits), default=None) if not order else None
    counted = {"total": {"value": total, "relation": "eq"}} if body.get("track_total_hits", True) is not False else {}
    return counted | {"max_score": best, "hits": told}
