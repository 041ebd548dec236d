"""Finds the next shard time at which the queues of a shard change by themselves."""

from collections.abc import Iterator

from tenfold.node.engines.queue.deduplication import DEDUPLICATION_WINDOW_MS
from tenfold.node.engines.queue.tables import Sql
from tenfold.node.engines.queue.timing import SCHEDULED_DUE, lowest_id_within, sent_at_ms
from tenfold.proto.gen.queue_pb2 import QueueSettings

EXAMINED_QUEUES_MAX = 500
"""If more queues of a shard have messages, a timer is assumed to be about to end."""


def timer_ends_ms(sql: Sql, after_ms: int) -> Iterator[int]:
    """Yield when the next message becomes visible or expires, and when the next deduplication id does.

    A message's age counts as a timer that ends when it has doubled. The shard thus commits its time ever more rarely,
    and a failover takes as little from an age as from a timer of that duration.
    """
    if (newest_id := sql("SELECT max(id) FROM message").get) is not None:
        yield after_ms + max(0, after_ms - sent_at_ms(sql, newest_id)) + 1
    rows = sql(
        """SELECT settings, (SELECT min(due) FROM message WHERE queue=name AND due>? AND due<?)
           FROM queue_length LEFT JOIN queue USING(name) WHERE length>0 LIMIT ?""",
        (after_ms, SCHEDULED_DUE, EXAMINED_QUEUES_MAX + 1),
    ).fetchall()
    if len(rows) > EXAMINED_QUEUES_MAX:
        yield after_ms + 1
        return
    yield from (due_ms for _, due_ms in rows if due_ms is not None)
    # Messages have no index by queue and age. The oldest of the whole shard gives a time that is never too late.
    for retention_ms in {QueueSettings.FromString(settings).kept_ms for settings, _ in rows if settings} - {0}:
        yield from next_expiry_ms(sql, "message", "id", retention_ms, after_ms)
    yield from next_expiry_ms(sql, "sent_once", "id", DEDUPLICATION_WINDOW_MS, after_ms)


def next_expiry_ms(sql: Sql, table: str, id_column: str, lifetime_ms: int, after_ms: int) -> Iterator[int]:
    """Yield when the oldest row that is still within `lifetime_ms` will be beyond it, if there is such a row."""
    lowest_id = lowest_id_within(sql, lifetime_ms, after_ms)
    oldest_id = sql(f"SELECT min({id_column}) FROM {table} WHERE {id_column}>=?", (lowest_id,)).get
    if oldest_id is not None:
        yield sent_at_ms(sql, oldest_id) + lifetime_ms + 2  # Both ends of an age are rounded in the row's favour.
