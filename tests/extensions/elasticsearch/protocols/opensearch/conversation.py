"""Replays a recorded conversation with OpenSearch 2.19.1, and reduces answers to what two servers must agree on.

Each line of conversation.jsonl is [method, path, body, OpenSearch's answer], and the lines are sent in order. A body
that is a list is sent as lines, and a string as it is. `$scroll`, `$first_scroll` and `$pit` stand for ids in earlier
answers. To add a case, add a line with any answer, start an empty OpenSearch, and record the answers again:

    python -m tests.extensions.elasticsearch.protocols.opensearch.conversation http://127.0.0.1:9200
"""

import asyncio
import json
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import yarl

FILE = Path(__file__).with_suffix(".jsonl")
RECORDED = [json.loads(line) for line in FILE.read_text(encoding="utf-8").splitlines()]
REQUESTS = [row[:3] for row in RECORDED]
SERVER_SPECIFIC = {
    "took",
    "_shards",
    "_seq_no",
    "_primary_term",
    "_scroll_id",
    "pit_id",
    "max_score",
    "_score",
    "forced_refresh",
    "id",
    "uuid",
    "creation_time",
    "creation_date",
    "replication",
    "version",
    "print_format",
    "doc_count_error_upper_bound",
}


def encode(body):
    if body is None or isinstance(body, str):
        return body or ""
    return "".join(json.dumps(line) + "\n" for line in body) if isinstance(body, list) else json.dumps(body)


def label(method, path, body):
    return f"{method} {path} {encode(body)[:600]}"


async def converse(send):
    """Yield (label, status, answer) for every request. `send` takes a method, a path and a text."""
    ids = {}
    for method, path, body in REQUESTS:
        target = path
        text = encode(body)
        for placeholder, value in ids.items():
            target = target.replace(placeholder, value)
            text = text.replace(placeholder, value)
        status, raw = await send(method, target, text)
        answer = json.loads(raw) if raw[:1] in (b"{", b"[") else raw.decode()
        if isinstance(answer, dict) and "_scroll_id" in answer:
            ids["$scroll"] = answer["_scroll_id"]
            if not path.startswith("/_search/scroll"):
                ids["$first_scroll"] = answer["_scroll_id"]
        if isinstance(answer, dict) and "pit_id" in answer:
            ids["$pit"] = answer["pit_id"]
        yield label(method, path, body), status, answer


def essence(request, status, answer):
    """An error is reduced to its status. OpenSearch answers a few mistakes of the client with 500."""
    if isinstance(answer, dict) and "error" in answer:
        return 400 if status in (405, 500) else status
    if "_analyze" in request and ("/analyzed/" in request or '"tokenizer"' in request or '"filter"' in request):
        # Custom analyzers are compared without the types of tokens, and without the order within a position.
        return sorted("{position}:{token}:{start_offset}-{end_offset}".format(**token) for token in answer["tokens"])
    if "_analyze" in request:
        return " ".join("{token}:{position}:{type}".format(**token) for token in answer["tokens"])
    is_computed = "/places/" in request or "function_score" in request  # scores have 32 bits
    reduced = _reduce(answer, "scroll" in request or "sort" in request, digits=5 if is_computed else 13)
    return reduced if status == 200 else [status, reduced]


def _reduce(value, ordered, digits):
    if isinstance(value, float):
        return float(f"{value:.{digits}g}")
    if isinstance(value, list):
        return [_reduce(element, ordered, digits) for element in value]
    if not isinstance(value, dict):
        return value
    members = {key: _reduce(member, ordered, digits) for key, member in value.items() if key not in SERVER_SPECIFIC}
    if "batches" in members:  # OpenSearch leaves out the counters that the operation cannot change
        return {key: member for key, member in members.items() if member != 0}
    if "error" in members:
        return {key: members[key] for key in ("_id", "status") if key in members} | {"error": True}
    if isinstance(value.get("hits"), list):
        hits = [{key: member for key, member in hit.items() if key != "_index"} for hit in members["hits"]]
        hits = hits if ordered else sorted(hits, key=lambda hit: hit["_id"])
        members["hits"] = [hit["_id"] if hit.keys() == {"_id"} else hit for hit in hits]
        if members.get("total") == {"value": len(hits), "relation": "eq"}:
            return members["hits"]
    return members["hits"] if members.keys() == {"timed_out", "hits"} and not members["timed_out"] else members


@asynccontextmanager
async def connect(url):
    """Yield a function that sends a request to a real server."""
    async with aiohttp.ClientSession(headers={"Content-Type": "application/json"}) as session:

        async def send(method, path, text):
            async with session.request(method, yarl.URL(url + path, encoded=True), data=text.encode() or None) as reply:
                return reply.status, await reply.read()

        yield send


async def record(url):
    async with connect(url) as send:
        return [essence(request, status, answer) async for request, status, answer in converse(send)]


if __name__ == "__main__":
    rows = ([*request, answer] for request, answer in zip(REQUESTS, asyncio.run(record(sys.argv[1])), strict=True))
    FILE.write_text("".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows), encoding="utf-8")
