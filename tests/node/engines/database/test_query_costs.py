"""Compares the steps of each statement of queues and blobs on skewed data, at one and at ten times the size."""

import ast
from functools import partial
from pathlib import Path

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.node.engines import blob, queue
from tenfold.node.engines.blob.background import _needs_pruning
from tenfold.node.engines.blob.referenced import reference_pages, version_pages
from tenfold.node.engines.blob.references import UPLOAD_GRACE_MS
from tenfold.node.engines.queue.retention import find_queues_to_expire
from tenfold.node.engines.queue.timers import next_expiry_ms
from tenfold.proto.gen.queue_pb2 import QueueQuery, QueueSettings
from tenfold.proto.gen.txn_pb2 import TxnOp
from tests.node.engines.database.skewed_shard import CLIENT_MS, HOUR_MS, SkewedShard

pytestmark = pytest.mark.long

FIFO = QueueSettings(fifo=True).SerializeToString()
SIZE = 220
GROWTH_MAX = 1.5
"""This allows for a binary search."""
LOWERED_LIMITS = {
    "queue.counts.COUNTED_MESSAGES_MAX": 100,
    "queue.store.DELETE_BATCH_MAX": 100,
    "queue.timers.EXAMINED_QUEUES_MAX": 100,
    "queue.messages.READ_BATCH_BYTES": 400_000,
    "queue.conversion.SCANNED_MESSAGES_MAX": 100,
    "blob.multipart.PARTS_PER_STEP": 100,
    "blob.multipart.PRUNED_UPLOADS_MAX": 100,
    "blob.references.PRUNED_ROWS_MAX": 100,
}
"""Batches must be smaller than SIZE, or they would grow with it."""
KNOWN_TO_GROW = {"move: groups in flight", "move: delayed groups", "refuse to delete a bucket with markers"}
"""A redrive in the order of ids passes each hidden message. It does so once, and not with each batch.
Cloud Storage may delete a bucket that has only markers, and reads them all to find that out."""
UNMEASURED = {
    "_search_generation": "reads all versions of a key if they are from a release without generations",
    "_all_groups": "runs only until the migration of `group_head` is complete",
    "_pages_while_leading": "only passes on the statements of the audit, which are measured",
    "execute": "is a part of `_pages_while_leading`",
}


def acknowledge(shard, name):
    for message in shard.receive(name, clock_ms=CLIENT_MS):
        receipt = {"id": message.id, "receives": message.receives}
        assert shard.queue(
            "CHANGE", name, **receipt, delay_ms=9, longer=True, untried=True, hidden_ms_max=HOUR_MS
        ).found
        assert shard.queue("DELETE", name, **receipt).found
        shard.queue("DELETE_ALL", name, ids=[message.id], receives=message.receives)


def count_available(shard, name):
    query = TxnOp(body=QueueQuery(queue=name).SerializeToString())
    shard.database.store("queue").count_available(query, shard.now_ms, 10)


def send_to_full_queue(shard):
    with pytest.raises(TenfoldError, match="try again"):
        shard.queue("SEND", "full")


def receive_after_old_leader(shard):
    message_id = shard.queue("SEND", "new", priority=1, delay_ms=HOUR_MS).id
    shard.sql("UPDATE urgent SET due=0 WHERE id=?", (message_id,))
    assert not shard.receive("new")


def put_while_suspended(shard):
    shard.blob("SET", "versions", fields=["versioning"], settings={"versioning": "Suspended"})
    assert shard.put("versions", "key").version == "null"


def delete_bucket_with_markers(shard):
    with pytest.raises(TenfoldError, match="BucketNotEmpty"):
        shard.blob("EMPTY", "markers", drop_markers=True)


def collect_parts(shard):
    bodies = [shard.body(), shard.body()]
    shard.blob("PUT", "keys", key="joined", bodies=bodies)
    shard.delete("keys", "joined")
    assert shard.ask_blob("GARBAGE", "", bodies=[bodies[1]["name"]]).first_bodies == [bodies[0]["name"]]


def expire_whole_bucket(shard):
    step = shard.blob("EXPIRE", "keys", ms=2 * CLIENT_MS)
    while step.has_more:
        step = shard.blob("EXPIRE", "keys", ms=2 * CLIENT_MS, key=step.after)


QUEUES = (
    *("backlog", "in flight", "priorities", "exhausted", "dead letters", "expired", "all expired"),
    *("blocked group", "groups in flight", "retried groups", "released heads", "delayed groups", "expired groups"),
)
FOR_EACH_QUEUE = {
    "send": lambda shard, name: shard.queue("SEND", name, group="busy", dedup_id="new", other="source", history={}),
    "send several": lambda shard, name: shard.queue("SEND_ALL", name, bodies=[b"a", b"b"]),
    "receive": lambda shard, name: shard.receive(name, count=1000),
    "receive as SQS": lambda shard, name: shard.receive(name, count=10, several_groups=True, clock_ms=CLIENT_MS),
    "receive the newest": lambda shard, name: shard.receive(name, newest_first=True),
    "acknowledge": acknowledge,
    "wake long polls": count_available,
    "poll": lambda shard, name: shard.ask_queue(name, soon=True),
    "count": lambda shard, name: shard.ask_queue(name),
    "peek": lambda shard, name: shard.ask_queue(name, peek={"count": 10}),
    "purge": lambda shard, name: shard.queue("PURGE", name),
    "expire": lambda shard, name: shard.queue("EXPIRE", name),
    "redrive": lambda shard, name: shard.queue("REDRIVE", name),
    "move": lambda shard, name: shard.queue("REDRIVE", name, other="destination"),
}
BUCKETS = ("versions", "markers", "keys", "uploads")
FOR_EACH_BUCKET = {
    "put": lambda shard, name: shard.put(name, "key"),
    "delete": lambda shard, name: shard.delete(name, "key"),
    "delete the null version": lambda shard, name: shard.delete(name, "key", "null"),
    "delete an unknown version": lambda shard, name: shard.delete(name, "key", "unknown"),
    "copy": lambda shard, name: shard.blob("COPY", name, key="key", source={"bucket": "keys", "key": "last"}),
    "list": lambda shard, name: shard.ask_blob("LIST", name, described=True),
    "list folders": lambda shard, name: shard.ask_blob("LIST", name, delimiter="/"),
    "list a later page": lambda shard, name: shard.ask_blob("LIST", name, after="key"),
    "list versions": lambda shard, name: shard.ask_blob("LIST", name, versions=True),
    "list old versions": lambda shard, name: shard.ask_blob("LIST", name, versions=True, after="key", after_age=-5),
    "list uploads": lambda shard, name: shard.ask_blob("UPLOADS", name),
    "complete": lambda shard, name: shard.upload(name, "key", "COMPLETE"),
    "abort": lambda shard, name: shard.upload(name, "key", "ABORT"),
    "apply lifecycle rules": lambda shard, name: shard.blob("EXPIRE", name, ms=2 * CLIENT_MS),
}
REQUESTS = {
    **{f"{verb}: {name}": partial(run, name=name) for verb, run in FOR_EACH_QUEUE.items() for name in QUEUES},
    **{f"{verb}: {name}": partial(run, name=name) for verb, run in FOR_EACH_BUCKET.items() for name in BUCKETS},
    "open the stores": lambda shard: type(shard.database)(shard.connection),
    "send to a full queue": send_to_full_queue,
    "purge a queue that only a send has created": lambda shard: shard.queue("PURGE", "in flight", known=True),
    "check a bucket's policy": lambda shard: shard.ask_blob("LIST", "keys", caller="user"),
    "receive after an old leader": receive_after_old_leader,
    "create and drop a queue": lambda shard: (shard.create_queue("new", fifo=True), shard.queue("DROP", "new")),
    "move a later batch": lambda shard: shard.queue("REDRIVE", "groups in flight", other="q", after_id=shard.last_id),
    "make a queue FIFO": lambda shard: shard.queue("SET", "in flight", about=FIFO, in_steps=True),
    "make a queue FIFO, later step": lambda shard: shard.queue(
        "SET", "in flight", about=FIFO, in_steps=True, after_id=shard.last_id - 1000
    ),
    "redrive with limited rights": lambda shard: shard.queue("REDRIVE", "dead letters", writable_prefixes=["source"]),
    "list a page of queues": lambda shard: shard.ask_queue("", prefix="other", paged=True),
    "list the last queues": lambda shard: shard.ask_queue("", prefix="other", after="other z", paged=True),
    "list queues": lambda shard: shard.ask_queue("", prefix="reply"),
    "peek at the end": lambda shard: shard.ask_queue(
        "backlog", peek={"count": 1, "after_due": 2 * HOUR_MS, "after_id": shard.last_id}
    ),
    "look for expired messages": lambda shard: find_queues_to_expire(shard.sql, "", shard.now_ms),
    "look for rows to prune": lambda shard: _needs_pruning(shard.sql, CLIENT_MS + 2 * UPLOAD_GRACE_MS),
    "get the oldest version": lambda shard: shard.ask_blob("GET", "versions", key="key", version=shard.oldest.version),
    "get the oldest generation": lambda shard: shard.ask_blob(
        "GET", "versions", key="key", generation=shard.oldest.generation
    ),
    "tag the oldest version": lambda shard: shard.blob("DESCRIBE", "versions", key="key", version=shard.oldest.version),
    "delete the oldest version": lambda shard: shard.delete("versions", "key", shard.oldest.version),
    "put while versioning is suspended": put_while_suspended,
    "put with a notification": lambda shard: shard.put("empty", "key"),
    "expire one prefix": expire_whole_bucket,
    "expire the last uploads": lambda shard: shard.blob("EXPIRE", "uploads", upload=f"{shard.late_upload}/open"),
    "list the last uploads": lambda shard: shard.ask_blob("UPLOADS", "uploads", after="open", upload=shard.late_upload),
    "list parts": lambda shard: shard.ask_blob("PARTS", "keys", key="parts", upload=shard.long_upload, detailed=True),
    "create a bucket": lambda shard: shard.blob("MAKE", "new", if_absent=True),
    "delete a bucket": lambda shard: shard.blob("EMPTY", "empty"),
    "delete a bucket with uploads": lambda shard: shard.blob("EMPTY", "only uploads"),
    "delete a bucket with parts": lambda shard: shard.blob("EMPTY", "only parts"),
    "refuse to delete a bucket with markers": delete_bucket_with_markers,
    "clean a deleted bucket": lambda shard: shard.blob("CLEAN", "deleted"),
    "finish cleaning": lambda shard: shard.blob("CLEAN", "almost clean"),
    "find the next timer": lambda shard: shard.database.next_timer_ms(shard.now_ms),
    "find the next expiry": lambda shard: list(next_expiry_ms(shard.sql, "message", "id", 1000, shard.now_ms)),
    "release overdue messages": lambda shard: shard.receive("overdue"),
    "count overdue messages": lambda shard: shard.ask_queue("overdue"),
    "list buckets": lambda shard: shard.ask_blob("BUCKETS", ""),
    "prune nothing": lambda shard: shard.blob("FLOOR", "", ms=CLIENT_MS),
    "prune": lambda shard: shard.blob("FLOOR", "", ms=2 * CLIENT_MS),
    "find garbage": lambda shard: shard.ask_blob("GARBAGE", "", bodies=[shard.body()["name"]]),
    "delete and collect an object with parts": collect_parts,
    "find dropped bodies": lambda shard: shard.ask_blob("DROPPED", ""),
    "find renamed bodies": lambda shard: shard.ask_blob("RENAMED", ""),
    "audit": lambda shard: next(version_pages(shard.sql, ("versions", b"key", -5)), None),
    "audit of uploads": lambda shard: next(reference_pages(shard.sql), None),
    "find keys to rotate": lambda shard: shard.ask_blob("SEALED", "", master="newest"),
    "rotate a key": lambda shard: shard.blob("SEAL", "", fields=["old"], bodies=[shard.body()]),
    "reset": lambda shard: shard.database.store("blob").wipe_kept_tables(10, shard.now_ms),
}


def find_statements():
    """Yield the file, the line and the function of each call that runs SQL."""
    for path in (path for engine in (queue, blob) for path in Path(engine.__file__).parent.glob("*.py")):
        for function in ast.walk(ast.parse(path.read_text())):
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                for call in ast.walk(function):
                    if isinstance(call, ast.Call) and ast.unparse(call.func).split(".")[-1] in ("sql", "_sql"):
                        yield path, call.lineno, function.name


def test_no_statement_costs_more_at_ten_times_the_size(monkeypatch):
    for name, limit in LOWERED_LIMITS.items():
        monkeypatch.setattr(f"tenfold.node.engines.{name}", limit)
    small, large = SkewedShard(SIZE), SkewedShard(10 * SIZE)
    steps = {name: (small.count_steps(request), large.count_steps(request)) for name, request in REQUESTS.items()}
    growing = {name: (before, after) for name, (before, after) in steps.items() if after > GROWTH_MAX * before}

    measured = {(Path(file).resolve(), line) for file, line in large.callers}
    unmeasured = {function for path, line, function in find_statements() if (path.resolve(), line) not in measured}
    assert growing.keys() == KNOWN_TO_GROW, growing
    assert unmeasured == UNMEASURED.keys(), "each statement needs an entry in REQUESTS"
