"""The streams' part in a snapshot of the cluster's data."""

from tenfold.node.engines.reset.hook import NotRestorable
from tenfold.node.engines.reset.survey import ShardSurvey
from tenfold.node.engines.stream import keys
from tenfold.node.engines.stream.machine import KEPT_BY_WIPE, StreamMachine
from tenfold.node.engines.stream.store import NATIVE_SESSION


def survey(shard: ShardSurvey) -> None:
    """Save topics, records and offsets, and refuse consumers and transactions that are still active.

    The producers' sequence numbers are left out. A producer that stays connected has moved on from them, and a
    partition accepts any number from a producer that it does not know.
    """
    view = shard.view("stream")
    machine = StreamMachine()
    machine.load(view)
    if machine.has_open_transactions(view):
        raise NotRestorable("a Kafka transaction is open")
    for key, _ in view.scan(*keys.prefix_range(keys.GROUP)):
        raise NotRestorable(f"the consumer group {keys.group_name_in(key)!r} has members")
    if shard.select(f"SELECT 1 FROM stream_member WHERE {NATIVE_SESSION} LIMIT 1"):
        raise NotRestorable("a consumer group of a stream has members")
    if (due_ms := machine.due_ms()) is not None:
        shard.lifetime.limit(due_ms - shard.time_ms, "the retention of a topic deletes records")
    shard.rows_by_machine["stream"] = (
        (key, row) for key, row in view.scan(b"", b"") if key not in KEPT_BY_WIPE and key[:1] != keys.PRODUCER_STATE
    )
