"""Decide whether a producer that a partition does not know must start at sequence number 0.

A higher number has one of two causes:

- The batch has *overtaken* the first one, which was refused while both were in flight. Storing it would make the retry
  of the first look stale, and lose its records (KAFKA-15591).
- The producer *continues* after the partition has lost its state: by retention, a reset, a restore, or the deletion of
  the topic. Refusing it for good would stop the producer.

A producer continues if this node has stored a batch of it before. Otherwise its batch gets a retriable error. Clients
retry their oldest batch first, so one that keeps sending the same number has no older batch, and continues too.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass

from tenfold.cluster.formats.record_batches import read_header
from tenfold.proto.gen.stream_pb2 import StreamOp

REFUSALS_MIN = 3
REFUSED_MS_MIN = 3000
"""A batch is accepted once it has been refused that often and for this long, and no older one has come."""
ENTRIES_MAX = 50_000
"""Pairs of a producer and a partition. A forgotten producer that continues is only delayed."""


@dataclass
class _Refusals:
    """Those of the oldest batch that a producer has sent."""

    sequence: int
    first_ms: int
    count: int = 1


class FirstBatches:
    """Each `op` is an append. Times are shard times."""

    def __init__(self) -> None:
        self._entries: OrderedDict[tuple[str, int, int, int], _Refusals | None] = OrderedDict()
        """By topic, partition, producer and epoch, the least recently used first. None means a batch was stored."""

    def must_start_at_zero(self, op: StreamOp, now_ms: int) -> bool:
        header = read_header(op.data)
        key = (op.topic, op.partition, header.producer_id, header.producer_epoch)
        if key not in self._entries:
            return header.base_sequence > 0
        refusals = self._entries[key]
        if refusals is None:
            return False
        has_insisted = refusals.count >= REFUSALS_MIN and now_ms - refusals.first_ms >= REFUSED_MS_MIN
        return not (has_insisted and header.base_sequence == refusals.sequence)

    def note(self, op: StreamOp, now_ms: int, *, is_stored: bool) -> None:
        """Record that a batch was stored, or else that it was refused for not starting at 0."""
        header = read_header(op.data)
        if header.producer_id < 0:
            return
        key = (op.topic, op.partition, header.producer_id, header.producer_epoch)
        refusals = self._entries.pop(key, None)
        if is_stored:
            refusals = None
        elif refusals is None or header.base_sequence < refusals.sequence:
            refusals = _Refusals(header.base_sequence, now_ms)
        elif header.base_sequence == refusals.sequence:
            refusals.count += 1
        self._entries[key] = refusals
        if len(self._entries) > ENTRIES_MAX:
            self._entries.popitem(last=False)
