"""Validates the body of an Elasticsearch search, derives the request for the shards, and formats the response's hits.

The node that receives a search sends it to every *target*, which is one shard of one index. A target's *position* is
its number among the targets of that search. coordinator.py does the sending, and merges the targets' hits.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from time import time_ns
from typing import NamedTuple

from tenfold.extensions.elasticsearch.protocols.elasticsearch.collapse import Collapse, parse_collapse
from tenfold.extensions.elasticsearch.protocols.elasticsearch.filters import SourceFilter
from tenfold.extensions.elasticsearch.protocols.elasticsearch.hit_fields import FIELD_LISTS, HitFields, ignored_paths
from tenfold.extensions.elasticsearch.protocols.elasticsearch.indexes import Index
from tenfold.extensions.elasticsearch.protocols.elasticsearch.settings import WINDOW_SETTING
from tenfold.extensions.elasticsearch.protocols.elasticsearch.sorting import (
    BY_SCORE,
    SortKey,
    parse_sort,
    read_search_after,
)
from tenfold.extensions.search.engine.errors import request_error
from tenfold.extensions.search.engine.messages import Json, JsonObject, ShardHit, ShardRequest, ShardResult
from tenfold.extensions.search.engine.sorter import WINDOW, WINDOW_MAX
from tenfold.extensions.search.engine.suggester import parse_suggestions
from tenfold.extensions.search.engine.validation import (
    as_list,
    check_keys,
    parse_boolean,
    parse_float,
    parse_integer,
    parse_object,
)

BODY_KEYS = (
    "query post_filter size from sort aggs aggregations _source highlight search_after pit track_total_hits version "
    "seq_no_primary_term timeout suggest collapse min_score fields docvalue_fields stored_fields script_fields "
    "runtime_mappings track_scores"
)
DEFAULT_SIZE = 10
"""The number of hits in a page if a search has no `size`."""
CREATED_SEQ_BITS = 44
"""A hit's tie-breaker is one number. These low bits hold the sequence number at which the document was created (the
hit's `born`), and the bits above them the position of its shard among the searched ones."""


class TargetHit(NamedTuple):
    """A hit, with the position of its shard among the searched ones."""

    target_position: int
    hit: ShardHit


@dataclass(frozen=True, slots=True)
class SearchOptions:
    """The options of a search that are not part of its body."""

    preference: str = ""
    """Any value sends the search to the shards' leaders."""
    typed_keys: bool = False
    """Prefixes the name of each aggregation and suggestion in the response with its type, as in `sterms#tags`."""
    tie_breaker: bool = False
    """Adds a unique number to the sort values of each hit."""
    ids_only: bool = False
    """Leaves out the sources of the hits."""
    deadline: float | None = None
    """When to stop waiting for shards, on the event loop's clock. None means no limit."""


@dataclass(slots=True)
class SearchPlan:
    """A validated search. `request` goes to the shards. `keys` are the sort keys; none means the order by score."""

    body: Mapping[str, Json]
    options: SearchOptions
    keys: list[SortKey]
    request: ShardRequest
    skip: int  # the body's `from`: how many of the best hits are left out
    size: int
    indexes: dict[str, Index]  # by name
    fields: dict[str, HitFields]  # by the name of the index, if the search selects fields
    collapse: Collapse | None

    def format_total(self, total: int) -> JsonObject:
        """Return `{"total": ...}` for the response's `hits` as `track_total_hits` asks, or `{}` if that is off."""
        tracked = self.body.get("track_total_hits", True)
        if tracked is True or tracked in ("true", ""):
            return {"total": {"value": total, "relation": "eq"}}
        if tracked is False or tracked == "false":
            return {}
        limit = parse_integer("track_total_hits", tracked, -1)
        if limit < 0:  # -1 is another way to turn the total off
            return {}
        return {"total": {"value": min(total, limit), "relation": "gte" if total > limit else "eq"}}

    def format_hits(self, hits: list[TargetHit], indexes: Mapping[int, Index]) -> JsonObject:
        """Return `max_score` and `hits` of the response. `indexes` are by target position."""
        has_source = "_source" in as_list(self.body.get("stored_fields", "_source"))
        source_filter = SourceFilter(self.body.get("_source", has_source))
        with_version = _is_set(self.body, "version")
        with_seq_no = _is_set(self.body, "seq_no_primary_term")
        entries = []
        for position, hit in hits:
            entry: JsonObject = {"_index": indexes[position].name, "_id": hit["_id"], "_score": hit["_score"]}
            if with_version:
                entry["_version"] = hit["_version"]
            if with_seq_no:
                entry |= {"_seq_no": hit["_seq_no"], "_primary_term": indexes[position].primary_term}
            if "highlight" in hit:
                entry["highlight"] = hit["highlight"]
            if "inner_hits" in hit:
                entry["inner_hits"] = hit["inner_hits"]
                _add_index_name(hit["inner_hits"], entry["_index"])
            if self.keys:
                entry["sort"] = [key.format(value) for key, value in zip(self.keys, hit["sort"], strict=False)]
            if self.options.tie_breaker:
                tie_breaker = (position << CREATED_SEQ_BITS) | hit["born"]
                values = [] if self.keys[0].path == "_doc" else entry["sort"]  # for `_doc` it is the only sort value
                entry["sort"] = [*values, tie_breaker]
            self._add_fields(entry, hit)
            entries.append(entry | source_filter.source_member(hit["_source"]))
        max_score = None if self.keys else max((entry["_score"] for entry in entries), default=None)
        return {"max_score": max_score, "hits": entries}

    def _add_fields(self, entry: JsonObject, hit: ShardHit) -> None:
        """Add `fields` and `_ignored` to the response's entry for a hit, unless they are empty."""
        index = self.indexes[entry["_index"]]
        fields = self.fields[index.name].read(hit["_id"], hit["_source"]) if self.fields else {}
        if self.collapse and hit["group"] is not None:
            fields.setdefault(self.collapse.path, [hit["group"]])
        if fields:
            entry["fields"] = fields
        if index.lenient_fields and (ignored := ignored_paths(index, hit["_source"])):
            entry["_ignored"] = ignored

    def format_suggestions(self, results: Mapping[int, ShardResult], indexes: Mapping[int, Index]) -> JsonObject:
        """Return `suggest` of the response. `results` and `indexes` are by target position.

        This removes `_source` from the suggestions in `results`, so it can be called only once for them.
        """
        source_filter = SourceFilter(self.body.get("_source", True))
        members = {}
        for suggestion in parse_suggestions(self.request["suggest"]):
            options = []
            for position, result in results.items():
                for option in result.get("suggest", {}).get(suggestion.name, ()):
                    source = source_filter.source_member(option.pop("_source"))
                    options.append(option | {"_index": indexes[position].name} | source)
            prefix = "completion#" if self.options.typed_keys else ""
            members[prefix + suggestion.name] = suggestion.merge(options)
        return members


def plan_search(body: Mapping[str, Json], options: SearchOptions, indexes: Sequence[Index]) -> SearchPlan:
    """Validate the paging, sort and options of a search, and return its plan. The shards validate the query itself.

    Raises ElasticsearchError if the search is invalid, an index is closed, or the page ends beyond the smallest
    `max_result_window` of the indexes.
    """
    size = parse_integer("size", body.get("size", DEFAULT_SIZE))
    skip = parse_integer("from", body.get("from", 0))
    for index in indexes:
        index.require_open()
    # With `ids_only`, a scroll by score is listing all its hits. That is no page, so no setting applies.
    window = WINDOW if options.ids_only else _result_window(indexes)
    if size + skip > window:
        raise request_error(
            f"Result window is too large, from + size must be at most {window} but was {size + skip}: "
            f"use [search_after], or set [{WINDOW_SETTING}], up to {WINDOW_MAX}"
        )
    keys = parse_sort(body["sort"], indexes) if body.get("sort") else []
    if keys == [BY_SCORE] and not options.tie_breaker and "search_after" not in body:
        keys = []  # this is the default order, and the hits need no sort values
    request = _build_shard_request(body, options, keys, hit_count=size + skip)
    if "search_after" in body:
        if skip or any(key.path == "_doc" for key in keys):
            raise request_error("[search_after] cannot be used with [from] or with a sort by [_doc]")
        request["after"] = read_search_after(body["search_after"], keys), None  # None: there is no tie-breaker
    collapse = parse_collapse(body["collapse"], indexes, size) if "collapse" in body else None
    if collapse:
        request["collapse"] = collapse.path
        if "search_after" in body and [key.path for key in keys] != [collapse.path]:
            raise request_error("[collapse] can be used with [search_after] only if its field is the only [sort]")
    fields = {index.name: HitFields(body, index) for index in indexes} if body.keys() & FIELD_LISTS else {}
    return SearchPlan(
        body, options, keys, request, skip, size, {index.name: index for index in indexes}, fields, collapse
    )


def _result_window(indexes: Sequence[Index]) -> int:
    """Return the limit on `from` + `size`: the smallest `max_result_window` of the indexes, at most `WINDOW_MAX`."""
    windows: list[int] = [index.definition.get(WINDOW_SETTING) or WINDOW for index in indexes]
    return min(min(windows, default=WINDOW), WINDOW_MAX)


def _build_shard_request(
    body: Mapping[str, Json], options: SearchOptions, keys: Sequence[SortKey], hit_count: int
) -> ShardRequest:
    """Return the request for each shard's best `hit_count` hits, without `after`. Raises ElasticsearchError."""
    # Keep these members in this order: the pattern `INLINE_SEARCH` in shard_index.py recognizes cheap searches by it.
    request: ShardRequest = {
        "query": parse_object("query", body["query"]) if "query" in body else None,
        "size": hit_count,
    }
    if keys:
        request["sort"] = [(key.path, key.order) for key in keys]
    if _is_set(body, "track_scores") and keys:  # Without keys, hits have scores anyway.
        request["track_scores"] = True
    if "suggest" in body:
        request["suggest"] = parse_object("suggest", body["suggest"])
        if not body.keys() & {"query", "aggs", "aggregations"}:  # a search that only suggests has no hits
            request["query"] = {"match_none": {}}
    if "highlight" in body:
        request["highlight"] = parse_object("highlight", body["highlight"])
    if "aggs" in body and "aggregations" in body:
        raise request_error("a search takes either [aggs] or [aggregations]")
    if aggregations := body.get("aggs") or body.get("aggregations"):
        request["aggs"] = aggregations
        request["now_ms"] = time_ns() // 1_000_000
    if "min_score" in body:
        request["min_score"] = parse_float("min_score", body["min_score"])
    for key in body.keys() & {"script_fields", "runtime_mappings"}:  # Dashboards send them empty.
        check_keys(key, body[key], "")
    with_version = _is_set(body, "version")
    with_seq_no = _is_set(body, "seq_no_primary_term")
    if not (with_version or with_seq_no):
        request["plain"] = True  # the shards need not load versions
    if options.ids_only:
        request["ids_only"] = True
    return request


def _add_index_name(inner_hits: Mapping[str, Json], index_name: str) -> None:
    """Add `_index`, which a shard leaves out, to each of a hit's inner hits."""
    for inner in inner_hits.values():
        inner["hits"]["hits"] = [{"_index": index_name} | nested for nested in inner["hits"]["hits"]]


def _is_set(body: Mapping[str, Json], key: str) -> bool:
    """Return whether a boolean option is present and true."""
    return key in body and parse_boolean(key, body[key])
