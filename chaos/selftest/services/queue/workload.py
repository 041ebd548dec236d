"""The `queue` workload: the delivery workload, run with Tenfold's queue client.

In the delivery workload, producers send numbered messages, called items, and consumers receive and acknowledge them.
The checker verifies that every accepted item arrives. There is one queue, called a lane, in each shard.

About half of the queues are FIFO queues. The others have a dead-letter queue.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from tenfold.chaos.selftest.checkers import delivery
from tenfold.chaos.selftest.checkers.delivery import DELIVERIES_MAX, check_delivery
from tenfold.chaos.selftest.workloads.generic.delivery import DeliveryWorkload, LaneGuarantees
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadSpec
from tenfold.client.client import Client
from tenfold.client.queue import build_queue_op
from tenfold.proto.gen.queue_pb2 import QueueMessage, QueueOp, QueueSettings
from tenfold.proto.gen.txn_pb2 import TxnOp

DEFAULT_VISIBILITY_MS = 30_000
"""The default visibility timeout of each queue. Every receive overrides it."""


class QueueChannel:
    """The delivery workload's `Channel` for native queues. A receipt is the operation that deletes a message.

    `deadline_s` is the longest time that a request may take. Every method may raise TenfoldError.
    """

    def __init__(self, client: Client) -> None:
        self._queue = client.queue._requests
        self._transactions = client.txn

    async def open(self, lane: str) -> LaneGuarantees:
        """Create the queue and return the guarantees to check for it."""
        fifo = _is_fifo(lane)
        settings = QueueSettings(fifo=fifo, visibility_ms=DEFAULT_VISIBILITY_MS)
        if not fifo:
            settings.receives_max = DELIVERIES_MAX
            settings.dead = _dead_letter_queue(lane)
        # In a SET, `about` holds the settings.
        await self._queue.run(build_queue_op(QueueOp.SET, lane, about=settings.SerializeToString()))
        return LaneGuarantees(ordered=fifo, has_dead_letters=not fifo)

    async def send(self, lane: str, items: Sequence[str], *, deadline_s: float) -> None:
        """Send all items in one transaction. In a FIFO queue, an item's group is the part before its last dot."""
        if _is_fifo(lane):
            ops = [
                build_queue_op(QueueOp.SEND, lane, body=item.encode(), group=item.rpartition(".")[0], dedup_id=item)
                for item in items
            ]
        else:
            ops = [build_queue_op(QueueOp.SEND_ALL, lane, bodies=[item.encode() for item in items])]
        await self._queue.run(*ops, deadline_s=deadline_s)

    async def receive(self, lane: str, count: int, hidden_ms: int, *, deadline_s: float) -> Mapping[str, TxnOp]:
        """Receive up to `count` items with a visibility timeout of `hidden_ms`, and return the receipt of each."""
        while True:
            (result,) = await self._queue.run(
                build_queue_op(QueueOp.RECEIVE, lane, count=count, delay_ms=hidden_ms), deadline_s=deadline_s
            )
            if not result.has_more:  # Otherwise the receive must be repeated.
                return {message.body.decode(): _build_ack(lane, message) for message in result.messages}

    async def receive_dead_letters(
        self, lane: str, count: int, hidden_ms: int, *, deadline_s: float
    ) -> Mapping[str, TxnOp]:
        """Receive from the dead-letter queue.

        Dead letters travel through the shard's outbox, which holds operations for other shards. A simulated node does
        not deliver its outbox, so this method does that first.
        """
        await self._transactions.deliver_outbox(self._transactions.shard_of(lane.encode()))
        return await self.receive(_dead_letter_queue(lane), count, hidden_ms, deadline_s=deadline_s)

    async def acknowledge(self, receipts_by_item: Mapping[str, TxnOp], *, deadline_s: float) -> Sequence[str]:
        """Delete the items' messages. Return the items whose receipts were outdated, so that nothing was deleted."""
        results = await self._queue.run(*receipts_by_item.values(), deadline_s=deadline_s)
        return [item for item, result in zip(receipts_by_item, results, strict=True) if not result.found]


def _is_fifo(lane: str) -> bool:
    """Return whether this is a FIFO queue, which it is if its name ends with an odd number."""
    return lane[-1] in "13579"


def _dead_letter_queue(lane: str) -> str:
    return f"{lane}/dead"


def _build_ack(lane: str, message: QueueMessage) -> TxnOp:
    """Return the operation that deletes a message, unless it has been received again since."""
    return build_queue_op(QueueOp.DELETE, lane, id=message.id, receives=message.receives)


GUARANTEES = (
    delivery.DURABLE,
    delivery.NOT_REPEATED._replace(bug="queues-keep-what-is-deleted"),
    delivery.EXCLUSIVE._replace(bug="queues-hide-nothing"),
    delivery.ORDERED._replace(bug="queues-lock-no-group"),
    delivery.DEAD_LETTERS,
)
WORKLOAD = WorkloadSpec(
    partial(DeliveryWorkload, create_channel=QueueChannel),
    check_delivery,
    guarantees=GUARANTEES,
    is_direct=lambda operation: operation.f != delivery.RECEIVE_DEAD_LETTERS,  # That queue may be in another shard.
    oracle="handing over",
)
