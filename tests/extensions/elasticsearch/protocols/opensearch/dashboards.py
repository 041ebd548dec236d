"""The requests of dashboards and facets, whose whole responses are compared with those of OpenSearch 3.5.0.

dashboards.jsonl has OpenSearch's answer to each of `requests`, in order. To record them again, install OpenSearch with
`micromamba create -p DIR -c conda-forge opensearch=3.5.0`, create the folder DIR/libexec/opensearch/plugins, and run:

    OPENSEARCH_JAVA_HOME=DIR/lib/jvm DIR/libexec/opensearch/bin/opensearch -Ediscovery.type=single-node &
    python -m tests.extensions.elasticsearch.protocols.opensearch.dashboards http://127.0.0.1:9200

This deletes the server's indexes `compared-*`. OpenSearch gets one shard, so that its counts are exact.
"""

import asyncio
import json
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.extensions.elasticsearch.protocols.opensearch.conversation import connect, encode

FILE = Path(__file__).with_suffix(".jsonl")
SERVER_SPECIFIC = {"took", "_shards", "_seq_no", "forced_refresh", "terminated_early"}
TYPES = {
    "n": "integer",
    "at": "date",
    "spring": "date",
    "autumn": "date",
    "nanos": "date_nanos",
    "host": "keyword",
    "tags": "keyword",
    "user": "keyword",
    "bytes": "long",
    "codes": "integer",
    "load": "double",
    "ok": "boolean",
    "peer": "ip",
    "url": "wildcard",
    "message": "match_only_text",
    "labels": "flat_object",
    "blob": "binary",
    "place": "geo_point",
}
PROPERTIES = {name: {"type": kind} for name, kind in TYPES.items()} | {
    "title": {"type": "text", "store": True, "fields": {"raw": {"type": "keyword", "ignore_above": 9}}},
    "share": {"type": "scaled_float", "scaling_factor": 100},
    "stream": {"type": "constant_keyword", "value": "web"},
    "port": {"type": "integer", "ignore_malformed": True},
    "level": {"type": "keyword", "null_value": "unset"},
    "spans": {"type": "nested", "properties": {"name": {"type": "keyword"}, "ms": {"type": "long"}}},
}
SUM = {"sum": {"field": "bytes"}}
HOSTS = {"terms": {"field": "host"}}
MONTHLY = {"field": "at", "calendar_interval": "month"}
BY_N = {"function_score": {"field_value_factor": {"field": "n"}}}
"""Gives every document its own score, which does not depend on the statistics of its shard."""


def log_line(n):
    def time(month, day, step_minutes):
        return (datetime(2024, month, day, tzinfo=UTC) + timedelta(minutes=n * step_minutes)).isoformat()

    optional = {
        "at": time(1, 28, 4391),
        "host": "aabacbdaeb"[n % 10] + "-host",
        "tags": [["red"], ["red", "blue"], ["green", "blue", "blue"], [""]][n % 4],
        "bytes": n * 37 % 101 - 10,
        "codes": [n % 3, n % 5, 7],
        "load": n * 13 % 17 / 4,
        "ok": n % 3 == 0,
        "peer": f"2001:db8::{n:x}" if n % 5 == 0 else f"10.{n % 2}.0.{n * 7 % 60}",
        "url": f"/api/v{n % 3}/Items",
        "labels": {"app": f"app{n % 3}", "pod": {"zone": f"z{n % 2}"}},
        "share": n * 0.0137,
        "port": "none" if n % 9 == 2 else str(80 + n % 2),
        "level": [None, "info", "warn"][n % 3],
        "spans": [{"name": "db", "ms": n}, {"name": f"call{n % 2}"}],
    }
    return {name: value for place, (name, value) in enumerate(optional.items()) if (n + place) % 7} | {
        "n": n,
        "user": f"u{n:02}",
        "spring": time(3, 30, 97),
        "autumn": time(10, 26, 53),
        "nanos": f"2024-01-01T00:00:0{n % 3}.123{n * 7919:06}Z",
        "title": ["disk full", "disk is slow"][n % 2],
        "message": ["No route to host", "host is up"][n % 2],
        "blob": "AAEC",
        "place": "48.5,16.25",
    }


def date_histograms():
    for zone in "Europe/Vienna", "America/Havana", "-03:30", "Asia/Kathmandu":
        for unit in "week", "month", "quarter", "year":
            yield {"field": "at", "calendar_interval": unit, "time_zone": zone}
        yield {"field": "at", "fixed_interval": "30d", "time_zone": zone}
    for field in "spring", "autumn":
        local = {"field": field, "time_zone": "Europe/Vienna"}
        yield from (local | {"calendar_interval": unit} for unit in ("1h", "1d"))
        yield from (local | {"fixed_interval": width} for width in ("90m", "2h", "3h", "12h", "1d"))
        yield from (local | {"calendar_interval": "day", "offset": offset} for offset in ("+6h", "-90m"))
    bounds = {"min": "2023-11-15", "max": "2024-07-01"}
    for options in (
        {"extended_bounds": bounds},
        {"extended_bounds": bounds, "time_zone": "America/New_York"},
        {"extended_bounds": bounds, "offset": "2d"},
        {"extended_bounds": bounds, "min_doc_count": 1},
        {"extended_bounds": bounds, "field": "absent"},
        {"extended_bounds": {"min": "2024-01-01||-1M/M"}},
        {"extended_bounds": {"min": 1700000000000, "max": "1720000000000"}, "format": "epoch_millis"},
        {"extended_bounds": {"min": "2025", "max": "2024"}},
        {"hard_bounds": {"min": "2024-02-10", "max": "2024-04-10"}},
        {"hard_bounds": {"min": "2024-02-10"}, "extended_bounds": bounds},
        {"hard_bounds": {"max": "2024-04-01"}, "extended_bounds": {"max": "2024-04-01"}},
        {"format": "yyy-'Q'Q", "time_zone": "UTC+1"},
        {"format": "iso8601", "time_zone": "GMT+08:00"},
        {"format": "epoch_second", "extended_bounds": {"min": 1700000000000}, "missing": 1720000000},
        {"missing": "2023-12-24"},
        {"keyed": True, "format": "yyyy-MM"},
        {"format": "EEE d MMM yy HH:mm Z", "time_zone": "+05:30"},
        {"format": "date_hour_minute", "offset": 0},
        {"order": {"_key": "desc"}},
        {"order": {"_count": "asc"}},
        {"time_zone": "Mars/Olympus"},
    ):
        yield MONTHLY | options
    yield {"field": "nanos", "fixed_interval": "1s"}
    yield {"field": "spring", "interval": "1d"}


def bucket_aggregations():
    for options in (
        {"missing": "none"},
        {"missing": "b-host", "size": 2},
        {"min_doc_count": 0},
        {"min_doc_count": 0, "missing": "none"},
        {"include": "[a-c].*", "exclude": "b.*"},
        {"include": ["a-host", "e-host", "z"], "size": 1},
        {"exclude": ["a-host"], "missing": "none"},
        {"include": "a.*", "missing": "none"},
        {"order": [{"_count": "desc"}, {"_key": "desc"}]},
        {
            "shard_size": 100,
            "show_term_doc_count_error": True,
            "execution_hint": "map",
            "collect_mode": "breadth_first",
        },
        {"field": "tags", "exclude": ""},
        {"field": "tags", "missing": "none"},
        {"field": "codes", "include": [0, 7]},
        {"field": "codes", "missing": -1, "min_doc_count": 0},
        {"field": "ok", "missing": False},
        {"field": "load", "missing": 0, "size": 3, "format": "0.00"},
        {"field": "absent", "missing": "none"},
        {"field": "peer", "order": {"_key": "asc"}, "size": 4, "missing": "0.0.0.0"},
        {"field": "at", "format": "yyyy-MM-dd", "size": 2, "order": {"_key": "desc"}},
        {"field": "level"},
        {"field": "nanos"},
        {"field": "bytes", "include": "1.*"},
        {"field": "bytes", "missing": "none"},
        {"field": "blob"},
    ):
        yield {"terms": {"field": "host"} | options}
    for options in (
        {"extended_bounds": {"min": -60, "max": 130}},
        {"extended_bounds": {"min": -60, "max": 130}, "offset": 5},
        {"hard_bounds": {"min": 10, "max": 50}},
        {"missing": 140},
        {"keyed": True},
        {"order": {"_count": "desc"}},
        {"format": "000.0"},
        {"field": "codes", "interval": 2, "missing": 1},
    ):
        yield {"histogram": {"field": "bytes", "interval": 25} | options}
    yield {
        "range": {
            "field": "bytes",
            "ranges": [{"to": 20}, {"from": 0, "to": 50}, {"from": 50}],
            "missing": 5,
            "format": "0.00",
        }
    }
    ranges = [
        {"to": "2024-03-01"},
        {"from": "2024-03-01", "to": "2024-03-15||+1M/M"},
        {"from": "2024-02-10", "key": "late"},
    ]
    for options in (
        {},
        {"keyed": True, "format": "yyyy-MM-dd"},
        {"time_zone": "Asia/Tokyo"},
        {"missing": "2024-03-02"},
        {"field": "nanos"},
        {"ranges": [{"from": 1710000000000}]},
        {"ranges": [{"from": "soon"}]},
    ):
        yield {"date_range": {"field": "at", "ranges": ranges} | options}
    yield {"range": {"field": "at", "ranges": ranges}}
    yield from ({"missing": {"field": field}} for field in ("host", "codes", "absent"))
    yield {"filters": {"filters": {"good": {"term": {"ok": True}}}, "other_bucket_key": "rest"}}
    yield {"filters": {"filters": [{"term": {"ok": True}}, {"term": {"tags": "red"}}], "other_bucket": True}}
    yield {"date_histogram": MONTHLY | {"time_zone": "Europe/Vienna"}}


def composites():
    for kind, options, after in (
        ("terms", {"field": "host"}, "b-host"),
        ("terms", {"field": "host", "order": "desc", "missing_bucket": True}, "a-host"),
        ("terms", {"field": "host", "missing_bucket": True}, None),
        ("terms", {"field": "tags", "missing_bucket": True, "missing_order": "last"}, "red"),
        ("terms", {"field": "bytes", "order": "desc"}, 40),
        ("terms", {"field": "codes", "order": "desc"}, 4),
        ("terms", {"field": "load"}, 1.5),
        ("terms", {"field": "ok"}, False),
        ("terms", {"field": "peer"}, "10.1.0.9"),
        ("terms", {"field": "at"}, 1710000000000),
        ("terms", {"field": "absent", "missing_bucket": True}, None),
        ("histogram", {"field": "bytes", "interval": 20, "order": "desc"}, 40),
        ("date_histogram", MONTHLY, 1709251200000),
        ("date_histogram", MONTHLY | {"format": "yyyy-MM-dd", "time_zone": "Europe/Vienna"}, "2024-03-01"),
    ):
        sources = [{"a": {kind: options}}, {"b": {"terms": {"field": "level"}}}]
        yield {"composite": {"sources": sources[:1], "size": 3}}
        yield {"composite": {"sources": sources, "size": 4, "after": {"a": after, "b": "info"}}, "aggs": {"sum": SUM}}
    yield {"composite": {"sources": [{"a": HOSTS}], "after": {"a": "z"}}}
    yield {"composite": {"sources": [{"a": HOSTS}], "after": {"b": "z"}}}
    yield HOSTS | {"aggs": {"inner": {"composite": {"sources": [{"a": HOSTS}]}}}}


def aggregations():
    yield from ({"date_histogram": options} for options in date_histograms())
    yield from composites()
    for kind in "min", "max", "avg", "sum", "stats", "extended_stats", "value_count", "cardinality":
        yield from ({kind: {"field": field, "missing": 200}} for field in ("bytes", "codes", "absent"))
    yield {"avg": {"field": "bytes", "missing": 0.5}}
    yield {"cardinality": {"field": "peer"}}
    yield {"cardinality": {"field": "host", "missing": "none"}}
    yield {"extended_stats": {"field": "absent"}}
    yield {
        "terms": {"field": "user", "size": 1, "order": {"_key": "desc"}},
        "aggs": {"one": {"extended_stats": {"field": "n", "sigma": 3}}},
    }
    yield {"max": {"field": "at", "format": "yyyy/MM/dd"}}
    yield {"sum": {"field": "absent", "format": "0.0"}}
    yield {"date_range": {"field": "at", "format": "epoch_second", "ranges": [{"from": 1710000000}]}}
    yield {"min": {"field": "nanos"}}
    yield from (
        {"stats": {"field": field, "format": pattern}}
        for field, pattern in (("bytes", "$#,##0.0#"), ("share", "0%"), ("share", "#.00"))
    )
    yield {"percentiles": {"field": "bytes", "percents": [0, 100], "keyed": False, "missing": 500}}
    children = {
        "p": {"percentiles": {"field": "bytes", "percents": [100]}},
        "good": {"filter": {"term": {"ok": True}}, "aggs": {"sum": SUM}},
    }
    for path in "p.100", "p[100.0]", "good", "good>sum", "nothing":
        yield {"terms": {"field": "host", "order": {path: "desc"}}, "aggs": children}
    yield {"date_histogram": MONTHLY | {"order": {"sum": "desc"}}, "aggs": {"sum": SUM}}
    yield {
        "nested": {"path": "spans"},
        "aggs": {
            "mean": {"avg": {"field": "spans.ms", "missing": 0}},
            "none": {"missing": {"field": "spans.ms"}},
            "names": {"composite": {"sources": [{"name": {"terms": {"field": "spans.name"}}}]}},
        },
    }
    top = {"size": 1, "_source": False, "fields": ["at"], "docvalue_fields": ["tags"], "version": True}
    yield HOSTS | {
        "aggs": {"top": {"top_hits": top | {"sort": [{"peer": "desc"}, {"absent": {"unmapped_type": "long"}}, "n"]}}}
    }
    for key in {"bytes": {"missing": "_first"}}, {"codes": {"mode": "avg", "order": "desc"}}:
        yield HOSTS | {"aggs": {"top": {"top_hits": {"size": 2, "_source": False, "sort": [key, "n"]}}}}
    for pipeline in (
        {"cumulative_sum": {"buckets_path": "sum", "format": "0"}},
        {"cumulative_sum": {"buckets_path": "_count"}},
        {"derivative": {"buckets_path": "sum", "unit": "day"}},
        {"derivative": {"buckets_path": "sum", "gap_policy": "insert_zeros"}},
        {"serial_diff": {"buckets_path": "sum", "lag": 2}},
        {"bucket_sort": {"sort": [{"sum": "desc"}], "from": 1, "size": 2}},
        {"bucket_sort": {"size": 2}},
        {"derivative": {"buckets_path": "nothing"}},
    ):
        yield {"date_histogram": MONTHLY | {"missing": "2023-11-01"}, "aggs": {"sum": SUM, "result": pipeline}}
    summaries = {
        kind: {f"{kind}_bucket": {"buckets_path": "hosts>sum"}} for kind in ("min", "max", "avg", "sum", "stats")
    }
    for query in "match_all", "match_none":
        yield {"filter": {query: {}}, "aggs": summaries | {"hosts": HOSTS | {"aggs": {"sum": SUM}}}}
    yield HOSTS | {"aggs": {"total": {"cumulative_sum": {"buckets_path": "_count"}}}}


def queries():
    for field, value in (
        ("peer", "10.1.0.7"),
        ("peer", "10.0.0.0/27"),
        ("peer", "2001:db8::/123"),
        ("peer", "0.0.0.0/0"),
        ("peer", "nowhere"),
        ("nanos", "2024-01-01T00:00:01.123007919Z"),
        ("nanos", "2024-01-01T00:00:01"),
        ("share", 0.03),
        ("share", 0.0274),
        ("stream", "web"),
        ("stream", "db"),
        ("level", "unset"),
        ("labels", "z1"),
        ("labels.app", "app1"),
        ("labels.pod.zone", "app1"),
        ("_ignored", "port"),
        ("blob", "AAEC"),
        ("url", "/api/v1/Items"),
    ):
        yield {"term": {field: value}}
    yield from (
        {"exists": {"field": field}}
        for field in ("peer", "port", "_ignored", "labels", "labels.app", "level", "stream")
    )
    yield {"terms": {"peer": ["10.1.0.7", "10.0.0.0/28", "2001:DB8:0::5"]}}
    yield {"terms": {"labels.app": ["app0", "z1"]}}
    yield {"range": {"peer": {"gt": "10.0.0.14", "lte": "10.1.0.21"}}}
    yield {"range": {"peer": {"gte": "10.1.0.21"}}}
    yield {"range": {"nanos": {"gt": "2024-01-01T00:00:01.123007919Z", "lte": 1704067202123}}}
    yield {"range": {"share": {"gte": 0.1, "lt": 0.3}}}
    yield {"range": {"labels.app": {"gte": "app1", "lte": "app9"}}}
    yield {"prefix": {"labels.pod.zone": "z"}}
    yield {"wildcard": {"url": {"value": "*v1/item?", "case_insensitive": True}}}
    yield {"match_phrase": {"message": "route to"}}
    yield {"query_string": {"query": 'peer:"10.1.0.0/16" AND labels.app:app1'}}


def pages():
    for field in "host", "load", "level", "tags", "title", "absent":
        yield {"collapse": {"field": field}, "size": 6}
    collapse = {"field": "host"}
    inner = {"name": "last", "size": 2, "sort": {"n": "desc"}, "_source": ["n"]}
    yield {"collapse": collapse, "from": 2, "aggs": {"hosts": HOSTS}, "post_filter": {"term": {"ok": False}}}
    yield {"collapse": collapse | {"inner_hits": inner}, "size": 6}
    yield {"collapse": collapse | {"inner_hits": [inner | {"collapse": {"field": "ok"}}]}}
    yield {"collapse": collapse | {"inner_hits": [inner | {"collapse": {"field": "level"}}]}}
    yield {
        "collapse": collapse | {"inner_hits": {"name": "best", "_source": False}},
        "query": BY_N,
        "sort": [],
        "min_score": 30,
    }
    yield {"collapse": collapse, "search_after": [3]}
    yield {"query": BY_N, "min_score": 30, "aggs": {"hosts": HOSTS}, "post_filter": {"term": {"ok": False}}}
    yield {"query": BY_N, "min_score": 33.5, "sort": [], "from": 1}
    yield {"query": {"match_all": {"boost": 0.7}}, "min_score": 0.7}
    yield {"min_score": 2}
    for fields in (
        ["t*", "host", "absent"],
        ["codes", "load", "ok", "peer", "port", "level", "share"],
        ["at", "nanos", "place", "blob", "url", "message"],
    ):
        yield {"fields": fields}
    for key in "fields", "docvalue_fields":
        for pattern in "epoch_millis", "yyyy-MM-dd", "strict_date_optional_time_nanos":
            yield {key: [{"field": field, "format": pattern} for field in ("at", "nanos")]}
        yield {key: [{"field": "host", "format": "yyyy"}]}
    yield {"docvalue_fields": ["tags", "codes", "peer", "ok", "at", "title.raw"], "script_fields": {}}
    yield {"docvalue_fields": ["title"]}
    marked = {"top_hits": {"size": 1, "sort": "n", "_source": False, "highlight": {"fields": {"title": {}}}}}
    yield {"query": {"match": {"title": "slow"}}, "aggs": {"top": marked}}
    yield {"collapse": collapse, "sort": ["host"], "search_after": ["c-host"], "query": {"range": {"n": {"lt": 10}}}}
    yield {"collapse": collapse | {"inner_hits": {"name": "one", "_source": False}}, "query": {"term": {"n": 3}}}
    yield {"collapse": {"field": "user", "inner_hits": {"name": "one", "_source": False}}}
    yield {"stored_fields": ["*"]}
    yield {"sort": [{"peer": "desc"}, "n"], "search_after": ["2001:db8::a", 0]}
    yield {"sort": ["host", "peer", "n"]}
    yield {"sort": [{"nanos": "desc"}], "search_after": [1704067201123079190]}


def requests(shards):
    """Yield the method, the path and the body of each request."""
    settings = {"number_of_shards": shards}
    logs, summaries = "/compared-logs", "/compared-summaries"
    for index in logs, summaries:
        yield (
            "PUT",
            index,
            {
                "settings": settings,
                "mappings": {"dynamic": "strict", "date_detection": False, "properties": PROPERTIES},
            },
        )
        for numbers in range(1, 20), range(20, 37):  # in several segments
            lines = [log_line(n) | ({"_doc_count": n} if index == summaries and n % 4 == 0 else {}) for n in numbers]
            yield (
                "POST",
                f"{index}/_bulk?refresh=true&filter_path=errors",
                [part for line in lines for part in ({"index": {"_id": line["n"]}}, line)],
            )
        yield "DELETE", f"{index}/_doc/21?refresh=true", None
    yield "GET", f"{summaries}/_mapping?filter_path=-**.url", None  # OpenSearch adds a default to `url`
    for aggregation in aggregations():
        yield "POST", f"{logs}/_search?typed_keys=true", {"size": 0, "aggs": {"it": aggregation}}
    children = {"mean": {"avg": {"field": "load", "missing": 1}}, "ok": {"terms": {"field": "ok"}}}
    for aggregation in bucket_aggregations():
        yield "POST", f"{logs}/_search?typed_keys=true", {"size": 0, "aggs": {"it": aggregation}}
        in_terms = {"terms": {"field": "level", "size": 1}, "aggs": {"inner": aggregation | {"aggs": {"sum": SUM}}}}
        yield "POST", f"{logs}/_search?q=n:<12", {"size": 0, "aggs": {"it": in_terms}}
        yield "POST", f"{summaries}/_search?q=n:>5", {"size": 0, "aggs": {"it": aggregation | {"aggs": children}}}
    yield (
        "POST",
        "/compared-*/_search",
        {
            "size": 0,
            "aggs": {"it": {"composite": {"sources": [{"index": {"terms": {"field": "_index"}}}, {"host": HOSTS}]}}},
        },
    )
    page = {"size": 3, "sort": ["n"], "_source": False}
    yield from (("POST", f"{logs}/_search", page | {"query": query}) for query in queries())
    yield from (("POST", f"{logs}/_search", page | body) for body in pages())
    yield "POST", f"{logs}/_search?docvalue_fields=host,n&stored_fields=title", page
    yield "POST", f"{logs}/_count?min_score=30", {"query": BY_N}
    yield "POST", f"{logs}/_search?scroll=1m", {"collapse": {"field": "host"}}
    for document in (
        {"peer": "1.2.3"},
        {"stream": "db"},
        {"nanos": "1960-01-01"},
        {"labels": "text"},
        {"_doc_count": 0},
        {"_doc_count": [1, 2]},
    ):
        yield "PUT", f"{logs}/_doc/invalid", document
    yield "PUT", "/compared-new", {"settings": settings}
    yield "GET", "/compared-new/_mapping", None
    yield "POST", "/compared-new/_update/1?_source=true", {"doc": {"a": 1}, "doc_as_upsert": True}
    yield "POST", "/compared-new/_update/1?_source_excludes=c", {"doc": {"b": 2, "c": 3}}
    yield "POST", "/compared-new/_update/1", {"doc": {"b": 2}, "_source": ["a"]}
    yield "POST", "/compared-new/_update/1?_source_includes=b", {"doc": {"b": 4}}
    yield "POST", "/compared-new/_update/2?_source=true", {"doc": {}}
    yield "PUT", "/compared-new/_mapping", {"date_detection": False}
    yield "PUT", "/compared-new/_doc/2", {"day": "2024-01-01"}
    yield "GET", "/compared-new/_mapping", None
    yield "POST", "/compared-new/_refresh", None
    for aggregation in (  # over an index that lacks the field
        {"date_range": {"field": "at", "ranges": [{"to": "2024-03-01"}]}},
        {"terms": {"field": "host", "missing": "none"}},
        {"avg": {"field": "bytes", "missing": 1000}},
        {"composite": {"sources": [{"a": {"terms": {"field": "host", "missing_bucket": True}}}]}},
    ):
        yield "POST", f"{logs},compared-new/_search", {"size": 0, "aggs": {"it": aggregation}}
    yield "POST", "/compared-new/_close?filter_path=acknowledged", None
    yield "GET", "/compared-ne*/_search?allow_no_indices=false", None


async def answers(send, shards):
    """Return what two servers must agree on. Of an error that is the status, which OpenSearch may give as 500."""
    results = []
    for method, path, body in requests(shards):
        status, raw = await send(method, path, encode(body))
        answer = json.loads(
            raw,
            parse_float=lambda text: float(f"{float(text):.13g}"),
            object_pairs_hook=lambda pairs: {key: value for key, value in pairs if key not in SERVER_SPECIFIC},
        )
        results.append((400 if status == 500 else status) if "error" in answer else answer)
    return results


async def record(url):
    async with connect(url) as send:
        await send("DELETE", "/compared-*?expand_wildcards=all", "")
        return await answers(send, shards=1)


if __name__ == "__main__":
    FILE.write_text(
        "".join(json.dumps(answer, separators=(",", ":")) + "\n" for answer in asyncio.run(record(sys.argv[1])))
    )
