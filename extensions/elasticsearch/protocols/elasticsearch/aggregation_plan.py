"""Checks the aggregations of a search against the mappings of all its indexes, and formats their merged results."""

from collections.abc import Iterable

from tenfold.extensions.elasticsearch.protocols.elasticsearch.search_plan import (
    SearchOptions,
    SearchPlan,
    TargetHit,
    plan_search,
)
from tenfold.extensions.search.engine.aggregation.merger import Merger
from tenfold.extensions.search.engine.aggregation.specs import Aggregation, parse_aggregations, walk_aggregations
from tenfold.extensions.search.engine.errors import request_error
from tenfold.extensions.search.engine.messages import Json, JsonObject, ShardResult


class AggregationPlan:
    """The aggregations of one search. The constructor completes the plan's request, or raises ElasticsearchError."""

    def __init__(self, plan: SearchPlan) -> None:
        self._indexes = [*plan.indexes.values()]
        self._typed_keys = plan.options.typed_keys
        self._aggregations = parse_aggregations(plan.request["aggs"], plan.request["now_ms"])
        self._hit_plans: dict[int, SearchPlan] = {}  # by the id of their `top_hits` aggregation
        for aggregation in walk_aggregations(self._aggregations):
            if aggregation.kind == "top_hits":
                body = aggregation.options | {"from": 0, "size": 0}  # `max_result_window` does not apply
                self._hit_plans[id(aggregation)] = plan_search(body, SearchOptions(), self._indexes)
            elif aggregation.kind == "composite":
                for source in aggregation.sources:
                    self._check_addresses(source.path)
            elif aggregation.kind in ("terms", "cardinality"):
                self._check_addresses(aggregation.path)
        if self._hit_plans:
            plan.request["top_hits_sorts"] = [hits.request.get("sort", []) for hits in self._hit_plans.values()]

    def merge(self, results: Iterable[ShardResult]) -> JsonObject:
        """Return the `aggregations` of the response. Call it in a thread, since there may be many buckets."""
        fields = {path: field for index in self._indexes for path, field in index.fields.items()}
        merger = Merger(fields, self._format_hits, typed_keys=self._typed_keys)
        try:
            return merger.run(self._aggregations, [result["aggs"] for result in results])
        except TypeError:
            raise request_error("an aggregated field has different types in different indexes") from None

    def _check_addresses(self, path: str) -> None:
        """Reject a field that is an `ip` in only some indexes, because its terms would pass for keywords."""
        types = {index.fields[path].type for index in self._indexes if path in index.fields}
        if "ip" in types and len(types) > 1:
            raise request_error(f"[{path}] has different types in different indexes")

    def _format_hits(self, top_hits: Aggregation, hits: list[Json]) -> list[JsonObject]:
        by_name = {index.name: index for index in self._indexes}
        indexes = {position: by_name[hit["_index"]] for position, hit in enumerate(hits)}
        numbered = [TargetHit(position, hit) for position, hit in enumerate(hits)]
        return list(self._hit_plans[id(top_hits)].format_hits(numbered, indexes)["hits"])
