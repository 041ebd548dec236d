"""Sends one Elasticsearch search to every shard of its indexes and merges their results (scatter-gather).

A *target* is one shard of one index.

A shard that cannot answer is reported in `_shards`. If none can, the search fails. A shard that has not answered by the
search's deadline is left out, and the response has `timed_out` set.

A scan is a search that is read page by page: a scroll, a point in time, or an operation by query. Each page continues
after the last hit of the one before (keyset pagination). Hits that tie on all sort keys are ordered by their `born`,
the sequence number at which the document was created on its shard, and then by the position of that shard.
"""

import asyncio
import re
from collections.abc import Awaitable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple, TypedDict

import msgspec

from tenfold.cluster.grouping import group_by_key
from tenfold.extensions.elasticsearch.protocols.elasticsearch import faults
from tenfold.extensions.elasticsearch.protocols.elasticsearch.aggregation_plan import AggregationPlan
from tenfold.extensions.elasticsearch.protocols.elasticsearch.errors import lost_cursor_error, summarize_shards
from tenfold.extensions.elasticsearch.protocols.elasticsearch.indexes import Index, IndexCatalog
from tenfold.extensions.elasticsearch.protocols.elasticsearch.search_plan import (
    SearchOptions,
    SearchPlan,
    TargetHit,
    plan_search,
)
from tenfold.extensions.search.client import Search
from tenfold.extensions.search.engine.definitions import empty_mapping
from tenfold.extensions.search.engine.errors import request_error
from tenfold.extensions.search.engine.messages import Json, JsonObject, ShardResult
from tenfold.extensions.search.engine.shard_index import search_empty
from tenfold.extensions.search.engine.sorter import sort_key
from tenfold.extensions.search.engine.validation import parse_object
from tenfold.proto.gen.search_pb2 import SearchQuery

SHARDS_MAX = 256
"""The most shards that one search may cover."""
DELETED_INDEX = "its index has been deleted"
INDEX_FIELD = re.compile(rb"(?:\\[nrt]|[^\w.])_index\b")
"""Finds `_index` in an encoded search. Only such a search needs the index's name and aliases, as do `top_hits` and
`wrapper`, which hides its query.

It must not be the end of a longer name. In a query string, it may follow whitespace that JSON has escaped.
"""


class ScanState(TypedDict, total=False):
    """Where a scan continues. It is encoded in cursor IDs, which outlive an upgrade, so its keys cannot be renamed."""

    until: dict[str, int]
    """The last sequence number of each target, by `Target.key`, when the scan began. The first page sets it."""
    view_sizes: dict[str, int]
    """Only if the scan reads unchanging views: the documents in that of each target. The first page fills it."""
    after: tuple[list[Json], int, int]
    """The last hit so far: its sort values, its `born`, and the position of its target in `until`."""

    # Only cursors.py uses the following members. The coordinator passes them on unchanged.
    names: str
    """The names of the indexes, separated by commas."""
    cluster: str
    """The id of the cluster that issued the cursor. Releases up to 0.11.0 did not record it."""
    key: str
    """The cursor's key in the key-value store. A cursor that never expires has none."""
    body: JsonObject
    """The search of a scroll."""
    ranked: int
    """For a scroll with a ranking, the offset of the next page in its stored ranking."""
    max_score: float | None
    """For a scroll with a ranking, the highest score of all its hits. Releases up to 0.11.0 did not record it."""
    first: ScanState
    """Only in the first ID of a scroll: the scroll's position when that ID was issued."""


class Page(NamedTuple):
    """The response to a search, and the state in which the next page begins. A single search has an empty state."""

    response: JsonObject
    next_state: ScanState


class EncodedSearch(NamedTuple):
    """A ShardRequest as JSON, with the shard and the index that it is for."""

    shard: int
    index_number: int
    body: bytes


class TimedOut:
    """The outcome of a shard that has not answered by the deadline. As in Elasticsearch, it is not a failure."""


ShardOutcome = ShardResult | BaseException | TimedOut | None
"""None is the answer of a shard that has no documents of the index."""


@dataclass(slots=True)
class Target:
    """One shard of one index. `key` identifies it in a ScanState, and `position` orders it among the targets."""

    key: str
    position: int
    index: Index
    shard: int


class Coordinator:
    """Runs searches on behalf of the node that received them."""

    def __init__(self, search: Search, indexes: IndexCatalog) -> None:
        self._search = search
        self._indexes = indexes

    async def search(self, indexes: list[Index], body: Mapping[str, Json], options: SearchOptions) -> JsonObject:
        """Return the response to a search. Raises ElasticsearchError if it is invalid or no shard answers."""
        page = await self._search_page(indexes, body, options, None)
        return page.response

    async def scan(
        self, indexes: list[Index], body: Mapping[str, Json], options: SearchOptions, state: ScanState
    ) -> Page:
        """Return the next page of a scan. A state without `until` begins a scan. Raises as `search` does."""
        return await self._search_page(indexes, body, options, state)

    async def _search_page(
        self, indexes: list[Index], body: Mapping[str, Json], options: SearchOptions, state: ScanState | None
    ) -> Page:
        """Validate a search, query the shards and merge their results. `state` is None for a single search."""
        if "post_filter" in body:
            return await self._search_post_filtered(indexes, body, options, state)
        plan = plan_search(body, options, indexes)
        aggregations = AggregationPlan(plan) if "aggs" in plan.request else None
        if plan.collapse and state and "after" in state:
            raise request_error("[collapse] cannot be used with a [search_after] that has the tie-breaker of a [pit]")
        targets = _select_targets(indexes, state)
        outcomes = await self._query_shards(targets, plan, state)
        if state is None:
            await faults.fail_one_shard(outcomes)
        elif "until" in state and None in outcomes:  # These shards had the index when the scan began.
            raise lost_cursor_error(DELETED_INDEX)
        timed_out = any(isinstance(outcome, TimedOut) for outcome in outcomes)
        # endpoint.py replaces a `took` of 0 with the time that the request took.
        response: JsonObject = {"took": 0, "timed_out": timed_out, "_shards": summarize_shards(outcomes)}
        results = {
            target.position: outcome
            for target, outcome in zip(targets, outcomes, strict=True)
            if isinstance(outcome, dict)
        }
        if not results:  # no shard has documents or has answered in time, so none has validated the search
            await _validate_without_shards(plan, indexes)
        hits = _merge_hits(results, plan)
        next_state: ScanState = {}
        if state is not None:
            last_hit = hits[-1] if hits and plan.keys else None
            next_state = _state_after_page(state, targets, results, last_hit)
        total = plan.format_total(sum(result["total"] for result in results.values()))
        by_position = {target.position: target.index for target in targets}
        if plan.fields:  # Reading every field of many hits takes a while.
            response["hits"] = total | await asyncio.to_thread(plan.format_hits, hits, by_position)
        else:
            response["hits"] = total | plan.format_hits(hits, by_position)
        if "track_scores" in plan.request:
            scores = (result["max_score"] for result in results.values() if "max_score" in result)
            response["hits"]["max_score"] = max(scores, default=None)
        elif plan.skip and plan.size and not plan.keys:  # the best hit is on an earlier page
            scores = (hit["_score"] or 0.0 for result in results.values() for hit in result["hits"])
            response["hits"]["max_score"] = max(scores, default=None)
        if plan.collapse:
            await self._expand_groups(plan, hits, response, None if state is None else _from_the_start(next_state))
        if "suggest" in plan.request:
            response["suggest"] = plan.format_suggestions(results, by_position)
        if aggregations and indexes:
            response["aggregations"] = await asyncio.to_thread(aggregations.merge, results.values())
        return Page(response, next_state)

    async def _expand_groups(
        self, plan: SearchPlan, hits: list[TargetHit], response: JsonObject, state: ScanState | None
    ) -> None:
        """Add the `inner_hits` of `collapse` to the response's hits. As in Elasticsearch, `min_score` spares them."""
        assert plan.collapse is not None
        indexes = [*plan.indexes.values()]
        options = replace(plan.options, tie_breaker=False)
        for name, search in plan.collapse.inner_searches.items():
            plan_search(search, options, indexes)  # validates it even without hits
            for (_, hit), entry in zip(hits, response["hits"]["hits"], strict=True):
                query = restrict_query(
                    plan.body.get("query", {"bool": {"filter": {"match_all": {}}}}),
                    plan.collapse.group_query(hit["group"]),
                )
                inner, _ = await self._search_page(indexes, search | {"query": query}, options, state)
                entry.setdefault("inner_hits", {})[name] = {"hits": inner["hits"]}
                _report_failures(response, inner)

    async def _search_post_filtered(
        self, indexes: list[Index], body: Mapping[str, Json], options: SearchOptions, state: ScanState | None
    ) -> Page:
        """Search twice: with the `post_filter` for the hits, and without it for the aggregations."""
        filtered = {key: value for key, value in body.items() if key not in ("post_filter", "aggs", "aggregations")}
        condition = parse_object("post_filter", body["post_filter"])
        filtered["query"] = restrict_query(body.get("query", {"match_all": {}}), condition)
        response, next_state = await self._search_page(indexes, filtered, options, state)
        if body.keys() & {"aggs", "aggregations"}:
            unfiltered = {key: body[key] for key in ("query", "min_score", "aggs", "aggregations") if key in body}
            same_documents = None if state is None else _from_the_start(next_state)
            aggregated, _ = await self._search_page(indexes, unfiltered | {"size": 0}, options, same_documents)
            _report_failures(response, aggregated)
            if "aggregations" in aggregated:
                response["aggregations"] = aggregated["aggregations"]
        return Page(response, next_state)

    async def _query_shards(
        self, targets: list[Target], plan: SearchPlan, state: ScanState | None
    ) -> list[ShardOutcome]:
        """Search all targets concurrently, and return their outcomes in the same order.

        A scan, a search with `search_after` and one with a `preference` go to the shards' leaders. Any other search
        may be answered by any replica.
        """
        searches = await self._encode_searches(targets, plan, state)
        if state is not None or "after" in plan.request or plan.options.preference:
            # Replicas differ a little in their scores, so pages that must fit together all come from the leader.
            return await _gather_outcomes([self._search_leader(search) for search in searches], plan.options.deadline)
        # A replica on this node may be able to answer without waiting. The other shards are searched concurrently.
        inline_results = [self._search.try_search_inline(*search) for search in searches]
        pending = [
            self._search.search_any_replica(*search)
            for search, result in zip(searches, inline_results, strict=True)
            if not result
        ]
        awaited_outcomes = iter(await _gather_outcomes(pending, plan.options.deadline))
        # Each shard without an inline result takes the next awaited outcome, which keeps the order of the targets.
        return [result or next(awaited_outcomes) for result in inline_results]

    def _search_leader(self, search: EncodedSearch) -> Awaitable[ShardOutcome]:
        """Search the shard's leader."""
        return self._search.ask(search.shard, kind=SearchQuery.SEARCH, index=search.index_number, body=search.body)

    async def _encode_searches(
        self, targets: list[Target], plan: SearchPlan, state: ScanState | None
    ) -> list[EncodedSearch]:
        """Return the request for each target. It is encoded only once if all targets get the same."""
        shared_body = msgspec.json.encode(plan.request)
        may_use_index_field = b"_index" in shared_body and INDEX_FIELD.search(shared_body) is not None
        needs_names = may_use_index_field or b'"top_hits"' in shared_body or b'"wrapper"' in shared_body
        aliases = await self._indexes.aliases_by_index() if needs_names else {}
        searches = []
        for target in targets:
            extra_members = {} if state is None else _continuation(state, target)
            if needs_names:
                extra_members["names"] = [target.index.name, *aliases.get(target.index.name, ())]
            body = msgspec.json.encode({**plan.request, **extra_members}) if extra_members else shared_body
            searches.append(EncodedSearch(target.shard, target.index.number, body))
        return searches


def _report_failures(response: JsonObject, part: JsonObject) -> None:
    """Show in a response that a further search, which supplies a part of it, has timed out or lacks a shard."""
    response["timed_out"] |= part["timed_out"]
    if part["_shards"]["failed"]:
        response["_shards"] = part["_shards"]


def restrict_query(query: Json, condition: Json) -> JsonObject:
    """Return a query for the matches of `query` that also match `condition`.

    The double negation keeps the condition out of scores and highlights.
    """
    return {"bool": {"must": [query], "must_not": {"bool": {"must_not": [condition]}}}}


def _select_targets(indexes: list[Index], state: ScanState | None) -> list[Target]:
    """Return all shards of the indexes, or for a scan in progress, those that it began with."""
    shards = {f"{index.number}.{shard}": (index, shard) for index in indexes for shard in index.shards}
    keys = state["until"].keys() if state is not None and "until" in state else shards.keys()
    if not keys <= shards.keys():  # An index that is created again has another number.
        raise lost_cursor_error(DELETED_INDEX)
    targets = [Target(key, position, *shards[key]) for position, key in enumerate(keys)]
    if len(targets) > SHARDS_MAX:
        raise request_error(f"{len(targets)} shards are searched, at most {SHARDS_MAX}")
    return targets


async def _gather_outcomes(searches: Sequence[Awaitable[ShardOutcome]], deadline: float | None) -> list[ShardOutcome]:
    """Run the shards' searches concurrently, and return the result or the exception of each.

    A search that has not ended by `deadline`, a time of the event loop, is TimedOut. None means no deadline.
    """
    if deadline is not None:
        searches = [_wait_until(search, deadline) for search in searches]
    return list(await asyncio.gather(*searches, return_exceptions=True))


async def _wait_until(search: Awaitable[ShardOutcome], deadline: float) -> ShardOutcome:
    """Wait for a shard's search until the deadline.

    Returns TimedOut if the deadline passes first. The search is not cancelled then. The search library, Tantivy, cannot
    be interrupted, so the search must keep counting against the shard's limit on concurrent searches.
    """
    try:
        async with asyncio.timeout_at(deadline) as scope:
            return await asyncio.shield(search)
    except TimeoutError:
        if not scope.expired():
            raise
        return TimedOut()


async def _validate_without_shards(plan: SearchPlan, indexes: list[Index]) -> None:
    """Search an empty copy of the first index, which raises the error that a shard would for an invalid search."""
    definition = indexes[0].definition if indexes else empty_mapping()
    # `names` is what the field `_index` matches. Any name will do, because there are no documents.
    await asyncio.to_thread(search_empty, definition, {**plan.request, "names": [""]})


def _from_the_start(state: ScanState) -> ScanState:
    """Return the state in which another search reads the same documents as a scan."""
    start = state.copy()
    start.pop("after", None)
    return start


def _continuation(state: ScanState, target: Target) -> JsonObject:
    """Return the members of a ShardRequest that say where one target continues a scan."""
    members: JsonObject = {}
    if "until" in state:
        members["until"] = state["until"][target.key]
        if "view_sizes" in state:
            members["view_size"] = state["view_sizes"][target.key]
    elif "view_sizes" in state:
        members["opens_view"] = True
    if "after" in state:
        sort_values, created_seq, last_position = state["after"]
        if target.position > last_position:
            created_seq -= 1  # on a later target, a hit with the same sort values and `born` is still to come
        members["after"] = [sort_values, created_seq]
    return members


def _state_after_page(
    state: ScanState, targets: list[Target], results: dict[int, ShardResult], last_hit: TargetHit | None
) -> ScanState:
    """Return the state of a scan after a page. `results` are by the position of their target.

    The first page limits the scan to the targets that returned a result, each up to the sequence number in its `at`.
    `last_hit` is None if the page is empty or unsorted, and the scan then keeps its position.
    """
    key_by_position = {target.position: target.key for target in targets}
    next_state = state.copy()
    if "until" not in state:
        next_state["until"] = {key_by_position[position]: result["at"] for position, result in results.items()}
        if "view_sizes" in state:
            next_state["view_sizes"] = {
                key_by_position[position]: result["view_size"] for position, result in results.items()
            }
    if last_hit is not None:
        # `until` leaves out the targets without a result, so positions in it can differ from those on the first page.
        position_in_until = list(next_state["until"]).index(key_by_position[last_hit.target_position])
        next_state["after"] = last_hit.hit["sort"], last_hit.hit["born"], position_in_until
    return next_state


def _merge_hits(results: dict[int, ShardResult], plan: SearchPlan) -> list[TargetHit]:
    """Order the hits of all targets, and return the requested page. `results` are by the position of their target.

    Without sort keys the order is by descending score. With them, ties are broken by `born`, the sequence number at
    which a document was created, and then by the target's position.
    """
    hits = [TargetHit(position, hit) for position, result in results.items() for hit in result["hits"]]
    if plan.keys:
        orders = [key.order for key in plan.keys]
        hits.sort(key=lambda entry: (sort_key(entry.hit["sort"], orders), entry.hit["born"], entry.target_position))
    else:
        hits.sort(key=lambda entry: entry.hit["_score"] or 0, reverse=True)
    if plan.collapse:
        hits = [first for first, *_ in group_by_key((entry.hit["group"], entry) for entry in hits).values()]
    return hits[plan.skip : plan.skip + plan.size]
