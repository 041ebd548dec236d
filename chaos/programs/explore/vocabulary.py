"""The roles of the services' operations that a trace does not state. They never come from a program's own names."""

from __future__ import annotations

import re
from collections.abc import Callable
from types import MappingProxyType

from tenfold.chaos.programs.gating.trace import Request
from tenfold.client.cache.settings import CACHE_DATABASE
from tenfold.client.dump import Record
from tenfold.cluster.faults.targets import PROTOCOL_NAMES

COMMITS = ("COMMIT", "commitTransaction", "EndTxn")
ACKNOWLEDGEMENTS = ("DeleteMessage", "DeleteMessageBatch", "OffsetCommit", "XACK")
FETCHES = ("Fetch", "GetRecords", "ReceiveMessage", "XREAD", "XREADGROUP")
"""These deliver messages that stay until they are acknowledged, or for ever."""
POPS = re.compile(r"B?(?:[LR]POP|LMPOP|LMOVE|RPOPLPUSH|ZPOPMIN|ZPOPMAX|ZMPOP)|SPOP")
INCREMENTS = ("INCR", "INCRBY", "HINCRBY")
INSERTIONS = ("INSERT", "insert")
OFFSET_CLAUSE = re.compile(r"(?i)\b(?:OFFSET|SKIP) [?$]")
OFFSET_FIELD = re.compile(r"^\{(?:.* )?(?:skip|from)[ }]")
"""In the shape of a request that is a document, as for MongoDB and Elasticsearch."""
RANGES_BY_POSITION = ("LRANGE", "ZRANGE", "ZREVRANGE")
OBJECT_STORES = ("s3", "gcs")
LOGS = ("kafka",)
"""The services whose records are messages, and which do not duplicate any by themselves."""
MESSAGE_SERVICES = (*LOGS, "sqs", "sns", "kinesis", "queue")
VOLATILE_SERVICES = ("lock", "memcached", "s3", "zookeeper")
"""What expires there is a cache entry, a claim or an unfinished upload. Other services also give lasting data a TTL."""
PROTOCOL_OF_SERVICE = MappingProxyType({"neo4j": "graph", "kv": "native", "lock": "native", "queue": "native"})


def is_commit(request: Request) -> bool:
    return request.message.operation in COMMITS


def is_pop(request: Request) -> bool:
    """Return whether a request removes the work that it returns."""
    return POPS.fullmatch(request.message.operation) is not None


def is_acknowledgement(request: Request) -> bool:
    return request.message.operation in ACKNOWLEDGEMENTS


def is_receipt(request: Request) -> bool:
    """Return whether a request gets work from a queue or a log."""
    return request.is_delivery or request.message.operation in FETCHES or is_pop(request)


def is_insertion(request: Request) -> bool:
    return request.message.operation in INSERTIONS


def pages_by_offset(request: Request) -> bool:
    message = request.message
    has_offset = OFFSET_CLAUSE.search(message.shape) or OFFSET_FIELD.search(message.shape)
    return not message.is_write and (message.operation in RANGES_BY_POSITION or bool(has_offset))


def is_dependency(name: str) -> bool:
    """Return whether the protocol of a request is one of the program's own services, behind a proxy."""
    return name not in PROTOCOL_NAMES


def is_volatile(record: Record) -> bool:
    """Return whether the place of an expiring record is one in which no program can keep data."""
    return record.service in VOLATILE_SERVICES or (record.service, record.resource) == ("redis", f"db{CACHE_DATABASE}")


def touches(request: Request, record: Record, mask: Callable[[str], str] = str) -> bool:
    """Return whether a request may concern a record, after `mask` has changed the names of both.

    It may if it names no resource.
    """
    message = request.message
    if message.protocol != PROTOCOL_OF_SERVICE.get(record.service, record.service):
        return False
    names = {record.key, record.resource, re.split(r"[./ ]", record.resource)[-1], record.resource.partition(" ")[2]}
    return not message.resources or not set(map(mask, names)).isdisjoint(map(mask, message.resources))
