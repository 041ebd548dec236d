"""What a write does to its record: whether it replaces a value, adds to one, or deletes it, and under which condition.

The rules need this to tell harmful from harmless. `SET total 30` twice leaves 30, but `INCRBY total 30` twice leaves
60. Likewise only the first can overwrite another client's change. The answers come from the operation and from the
syntax of its statement. For a script or an HTTP call they are unknown, and every function here returns False.
"""

from __future__ import annotations

import re

from tenfold.chaos.programs.explore import vocabulary
from tenfold.chaos.programs.gating.trace import Request


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


# The names are those of all protocols together: Redis, Memcached, SQL, DynamoDB, MongoDB, S3, ZooKeeper and the rest.
REPLACEMENTS = _names("""
    SET SETEX PSETEX MSET HSET HMSET SADD ZADD set replace cas put setData PutItem PutObject CopyObject
""")
UPDATES = _names("UPDATE UpdateItem update findAndModify")
"""These replace values or add to them, depending on their expression."""
ADDITIONS = _names("""
    INCR INCRBY INCRBYFLOAT DECR DECRBY HINCRBY HINCRBYFLOAT ZINCRBY APPEND LPUSH RPUSH XADD incr decr append
    prepend SendMessage SendMessageBatch Publish PublishBatch Produce PutRecord PutRecords
""")
DELETIONS = _names("""
    DEL UNLINK GETDEL HDEL SREM ZREM LREM LTRIM XDEL XTRIM ZREMRANGEBYSCORE ZREMRANGEBYRANK DELETE TRUNCATE
    delete DeleteItem DeleteObject DeleteObjects
""")
TRIMS = _names("LTRIM ZREMRANGEBYRANK")
"""These delete by position, so a second one deletes further entries."""
EXPIRIES = _names("EXPIRE PEXPIRE EXPIREAT PEXPIREAT touch")
CLAIMS = _names("SETNX MSETNX HSETNX add")

ADDING_EXPRESSION = re.compile(
    r"""(\w+)"?\ ?=\ ?\(?(?:"?\w+"?\.)?"?\1"?\ ?[-+|*]  # SQL and DynamoDB: n = n + 1
    | \bADD\ | list_append\( | if_not_exists\([^)]*\)\ ?[-+]  # DynamoDB
    | \$(?:inc|mul|push|pop)\b  # MongoDB
    """,
    re.VERBOSE,
)
UPSERT = re.compile(r"(?i)\bON CONFLICT\b.*\bDO UPDATE\b")
CONDITION = re.compile(
    r"""\bON\ CONFLICT\b | \bWHERE\b.*\bAND\b  # SQL: more than the row's key
    | (?:^|\ )if[\ -]  # DynamoDB, Cassandra and S3
    | \b[NX]X\b  # Redis
    | \b(?:q|query)\{[^}]*\ [^}]*\}  # MongoDB: a filter with several fields
    """,
    re.VERBOSE | re.IGNORECASE,
)
ROW_LOCK = re.compile(r"(?i)\bFOR (?:NO KEY )?UPDATE\b")


def _commands_of(request: Request) -> set[str]:
    """Return the operation of a request, or the operations in a transaction of Redis."""
    message = request.message
    if message.operation != "EXEC":
        return {message.operation}
    return {command.strip().partition(" ")[0] for command in message.shape.removeprefix("EXEC").split(";")}


def is_deletion(request: Request) -> bool:
    return _commands_of(request) <= DELETIONS


def sets_expiry(request: Request) -> bool:
    return _commands_of(request) <= EXPIRIES


def is_claim(request: Request) -> bool:
    """Return whether a write stores a key only if it is absent, as the taking of a lock does."""
    return request.message.operation in CLAIMS or "NX" in request.message.shape.split()


def accumulates(request: Request) -> bool:
    """Return whether each repeat of a write changes the data further, as for an increment or a new row."""
    if ADDING_EXPRESSION.search(request.message.shape) or _commands_of(request) & (ADDITIONS | TRIMS):
        return True
    return vocabulary.is_insertion(request) and not UPSERT.search(request.message.shape)


def replaces_value(request: Request) -> bool:
    """Return whether a write stores a value without regard to the one that is there."""
    if accumulates(request) or sets_expiry(request):
        return False
    if request.message.operation == "index":  # Without an id, Elasticsearch adds a document.
        return bool(request.message.keys)
    return vocabulary.is_insertion(request) or _commands_of(request) <= REPLACEMENTS | UPDATES | EXPIRIES


def has_condition(request: Request) -> bool:
    """Return whether a write asks the store to check something first."""
    return is_claim(request) or request.message.operation == "cas" or bool(CONDITION.search(request.message.shape))


def locks_rows(request: Request) -> bool:
    return ROW_LOCK.search(request.message.shape) is not None
