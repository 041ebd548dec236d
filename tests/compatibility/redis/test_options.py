"""Each option of a command that Tenfold lists works as in the Redis whose version it reports, or is refused by name.

The requests are generated from that server's `COMMAND DOCS`: a minimal one for each command, and one for each keyword.
"""

import os

import pytest
from redis.asyncio import Redis

from tenfold.client.cache import CACHE_DATABASE
from tenfold.node.protocols.redis.info import VERSION
from tests.node.protocols.redis.paired_servers import connected, redis_server
from tests.node.protocols.redis.redis_fuzz import comparable
from tests.node.protocols.redis.redis_world import DurableWorld

pytestmark = pytest.mark.compatibility

STREAM = ["XADD {k} 1-1 f v", "XADD {k} 2-1 f w", "XGROUP CREATE {k} g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS {k} >"]
DATA_BY_GROUP = {
    "string": ["SET {k} 1"],
    "bitmap": ["SET {k} 1"],
    "generic": ["RPUSH {k} 2 1"],
    "list": ["RPUSH {k} 1 2"],
    "hash": ["HSET {k} 1 1"],
    "set": ["SADD {k} 1"],
    "sorted-set": ["ZADD {k} 1 1"],
    "geo": ["GEOADD {k} 1 1 1"],
    "hyperloglog": ["PFADD {k} 1"],
    "stream": STREAM,
}
"""The content of the key `{k}` for the commands of each group."""
LEXICAL_RANGES = ("zlexcount", "zrangebylex", "zremrangebylex", "zrevrangebylex")
SAMPLES = {
    "key": "{k}",
    "unix-time": "4000000000000",
    "cursor": "0",
    "pattern": "*",
    "group": "g",
    "consumer": "c",
    "encoding": "u8",
    "script": "return 1",
    "seconds": "100",
    "milliseconds": "100000",
    "protover": "2",
    "type": "list",
    "xgroup|create group": "new",
    "xadd id": "3-1",
    "xsetid last-id": "3-1",
    "xsetid entries-added": "5",
    "copy destination": "{k}2",
    "hexpireat unix-time-seconds": "4000000000",
    "client|kill ip:port": "127.0.0.1:1",
    "client|kill username": "default",
    "client|kill maxage": "100000",
    **{f"{name} min": "-" for name in LEXICAL_RANGES},
    **{f"{name} max": "+" for name in LEXICAL_RANGES},
}
"""The value of an argument by command and name, by name, or by type. Any other is 1."""
WRITTEN = """
XREAD STREAMS {k} +; XREAD COUNT 5 STREAMS {k} {k}2 + +; XREAD BLOCK 1 STREAMS {k}2 +; XADD {k} 3-* f v;
XGROUP CREATECONSUMER {k} g d, XINFO CONSUMERS {k} g; XREADGROUP GROUP g d STREAMS {k} 0, XINFO STREAM {k} FULL;
XREADGROUP GROUP g d NOACK STREAMS {k} >, XINFO CONSUMERS {k} g; XAUTOCLAIM {k} g d 0 0, XINFO CONSUMERS {k} g
"""
"""Requests on the stream that the table cannot express. Those before a comma prepare the next."""
UNANSWERED = ("CLIENT REPLY OFF", "CLIENT REPLY SKIP")
VARYING = ("DUMP", "GEOPOS", "WITHCOORD", "TTL", "PTTL", "OBJECT", "RANDOMKEY", "SCAN", "KEYS", "WAIT", "~")
"""Of a request with one of these words, or outside `DATA_BY_GROUP`, only the success is compared."""


def spellings(command, argument):
    """Yield an argument's words with its required parts, and then once for each optional part or alternative."""
    prefix = [argument["token"]] if "token" in argument else []
    if argument["type"] == "pure-token":
        yield prefix
    elif argument["type"] == "oneof":
        yield from (prefix + words for choice in argument["arguments"] for words in spellings(command, choice))
    elif argument["type"] == "block":
        yield from (prefix + words for words in sequences(command, argument["arguments"]))
    else:
        name = argument.get("display_text", argument["name"])
        known = (SAMPLES[key] for key in (f"{command} {name}", name, argument["type"]) if key in SAMPLES)
        yield [*prefix, next(known, "1")]


def sequences(command, arguments):
    choices = [[[]] * ("optional" in item.get("flags", ())) + list(spellings(command, item)) for item in arguments]
    minimal = [options[0] for options in choices]
    yield [word for words in minimal for word in words]
    for position, options in enumerate(choices):
        for option in options[1:]:
            yield [word for words in (*minimal[:position], option, *minimal[position + 1 :]) for word in words]


def requests_of(name, docs):
    """Yield the group and the words of each request for a command or its subcommands."""
    for subcommand, details in docs.get("subcommands", {}).items():
        yield from requests_of(subcommand, details)
    if "subcommands" not in docs and not name.endswith("|help"):
        for words in sequences(name, docs.get("arguments", ())):
            yield docs["group"], [*name.upper().split("|"), *words]


def is_acceptable(request, group, support, ours, expected):
    if ours[0] != "-":
        has_generated_id = request[0] == "XADD" and "*" in request
        is_exact = group in DATA_BY_GROUP and set(VARYING).isdisjoint(request) and not has_generated_id
        return comparable(request, ours) == comparable(request, expected) if is_exact else expected[0] != "-"
    message = ours[1].decode().upper()
    names_option = any(word in message for word in request[1:] if word.replace("-", "").isalpha() and len(word) > 1)
    is_refusal = support == "partly" and names_option
    return is_refusal or (expected[0] == "-" and (b"syntax" in ours[1]) == (b"syntax" in expected[1]))


@pytest.mark.parametrize("db", [0, CACHE_DATABASE])
async def test_every_option_is_honoured_or_refused_by_name(tmp_path, db):
    with redis_server(tmp_path, os.environ["REPORTED_REDIS_SERVER"]) as port:
        async with Redis(port=port, protocol=3, decode_responses=True) as real:
            assert (await real.info())["redis_version"].split(".")[:2] == VERSION.split(".")[:2]
            table = await real.execute_command("COMMAND DOCS")
        async with DurableWorld(nodes=1) as world:
            async with connected(world, port, db, 2) as pair:
                ((_, rows),) = await pair.ours.send(["COMMAND", "SUPPORT"])
            support = {name[1].decode(): level[1].decode() for _, (name, level, _) in rows}
            cases = [(group, [words]) for name in sorted(table) for group, words in requests_of(name, table[name])]
            cases += [("stream", [*map(str.split, line.split(","))]) for line in WRITTEN.split(";")]
            differences = []
            succeeded = 0
            for group, (*preparation, request) in cases:
                if support.get(request[0], "no") == "no" or " ".join(request) in UNANSWERED:
                    continue
                data = map(str.split, DATA_BY_GROUP.get(group, ()))
                async with connected(world, port, db, 2) as pair:
                    await pair.check(["DEL", "{k}", "{k}2"], *data, *preparation)
                    (ours,), (expected,) = await pair.ours.send(request), await pair.reference.send(request)
                succeeded += ours[0] != "-"
                if not is_acceptable(request, group, support[request[0]], ours, expected):
                    differences.append(f"{' '.join(request)}: {ours} instead of {expected}")
    assert not differences, "\n".join(differences)
    assert succeeded > 500, succeeded
