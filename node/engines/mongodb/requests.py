"""Dispatches the MongoDB requests that reach a shard, and returns a `MongoError` as part of the reply.

An *operation* may write, and a *query* only reads. In every function, `sql` runs a statement in the shard's SQLite
database. Each request starts with `begin_work`, which restarts the limit on its CPU time.
"""

from __future__ import annotations

from tenfold.node.engines.database.database import Execute
from tenfold.node.engines.mongodb import catalog, changes, scans, sessions, staging, writes
from tenfold.node.engines.mongodb.collection import Collection
from tenfold.node.engines.mongodb.failures import failure_of
from tenfold.node.engines.mongodb.language import values
from tenfold.node.engines.mongodb.language.errors import MongoError, unsupported
from tenfold.node.engines.mongodb.language.work_limit import begin_work
from tenfold.proto.gen.mongodb_pb2 import MongoAnswer, MongoOp, MongoQuery, MongoResult

LISTED_NAMES_MAX = 1000
"""The number of collection names in a full page of a listing."""


def run_op(sql: Execute, name: str, op: MongoOp, now_ms: int) -> bytes | MongoResult:
    """Run an operation on the collection `name`, which is empty for MAINTAIN. `now_ms` is the shard's time.

    A write returns its result already serialised, because a retry gets the stored bytes of the first attempt. A
    MongoError is returned as the result's `failure`.
    """
    begin_work()
    try:
        match op.kind:
            case MongoOp.WRITE if op.is_lost:
                return writes.run_and_roll_back(sql, name, op, now_ms)
            case MongoOp.WRITE:
                changes.trim(sql)
                return writes.run_write(sql, name, op, now_ms)
            case MongoOp.CREATE:
                if Collection.find(sql, name) is None:
                    Collection.create(sql, name)
                return MongoResult()
            case MongoOp.DROP:
                catalog.drop_collection(sql, name)
                return MongoResult()
            case MongoOp.CREATE_INDEXES:
                return catalog.create_indexes(
                    sql, name, values.decode(op.indexes)["indexes"], is_upgraded=op.is_upgraded
                )
            case MongoOp.DROP_INDEXES:
                return catalog.drop_indexes(sql, name, values.decode(op.indexes)["indexes"])
            case MongoOp.MAINTAIN:
                return MongoResult(unfinished=catalog.maintain(sql))
            case MongoOp.BARRIER:
                return MongoResult(position=changes.end_position(sql))
            case MongoOp.APPLY:
                staging.apply(sql, name, op.transaction.id)
                return MongoResult()
            case MongoOp.DISCARD:
                staging.discard(sql, name, op.transaction.id)
                return MongoResult()
            case MongoOp.BEGIN | MongoOp.CONTINUE | MongoOp.COMMIT | MongoOp.ABORT | MongoOp.ABORT_IF_IDLE:
                return MongoResult(transaction=sessions.run_op(sql, op, now_ms))
        raise unsupported(f"the operation {op.kind} on this node")
    except MongoError as error:
        return MongoResult(failure=failure_of(error))


def run_query(sql: Execute, name: str, query: MongoQuery) -> MongoAnswer:
    """Answer a query about the collection `name`. A MongoError is returned as the answer's `failure`.

    LIST_COLLECTIONS, POSITION and NEEDS_MAINTENANCE are about the whole shard, and ignore `name`.
    """
    begin_work()
    try:
        match query.kind:
            case MongoQuery.SCAN:
                return scans.read_page(staging.open_collection(sql, name, query.view), name, query)
            case MongoQuery.EXPLAIN:
                return MongoAnswer(documents=[values.encode(scans.explain(Collection.find(sql, name), query))])
            case MongoQuery.LIST_INDEXES:
                ready = [index for index in catalog.require_collection(sql, name).indexes if not index.is_building]
                return MongoAnswer(documents=[values.encode(index.specification) for index in ready])
            case MongoQuery.LIST_COLLECTIONS:
                return _list_collections(sql, query.prefix, query.after.key.decode())
            case MongoQuery.NEEDS_MAINTENANCE:
                abandoned = staging.older_than(sql, sessions.LIFETIME_S_MAX)
                return MongoAnswer(has_work=catalog.has_maintenance(sql), abandoned=abandoned)
            case MongoQuery.POSITION if query.HasField("time_ms"):
                return MongoAnswer(position=changes.position_before(sql, query.time_ms))
            case MongoQuery.POSITION:
                return MongoAnswer(position=changes.end_position(sql))
            case MongoQuery.CHANGE_LOG:
                return changes.read_page(sql, name, query.prefix, query.position)
        raise unsupported(f"the query {query.kind} on this node")
    except MongoError as error:
        return MongoAnswer(failure=failure_of(error))


def _list_collections(sql: Execute, prefix: str, after: str) -> MongoAnswer:
    """Return a page of the names that start with `prefix` and sort after `after`. A full page has `last` set."""
    # The lower bound lets SQLite skip the names before both the prefix and the previous page.
    select = "SELECT name FROM mongo_collection WHERE name>max(?1,?2) AND substr(name,1,length(?1))=?1 ORDER BY name"
    rows = sql(f"{select} LIMIT {LISTED_NAMES_MAX}", (prefix, after))
    answer = MongoAnswer(names=[name for (name,) in rows])
    if len(answer.names) == LISTED_NAMES_MAX:
        answer.last.key = answer.names[-1].encode()
    return answer
