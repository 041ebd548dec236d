"""The requests about whole queues that take several steps, for the queue client and the SQS endpoint."""

from collections.abc import AsyncGenerator
from typing import Any

from tenfold.client.queue.operations import build_queue_op
from tenfold.client.txn.service import StoreClient
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueOpResult, QueueQuery, QueueSettings, QueueState, QueueStates
from tenfold.proto.gen.txn_pb2 import TxnOp

QueueStore = StoreClient[QueueOp, QueueOpResult, QueueQuery, QueueStates]


async def store_settings(store: QueueStore, queue: str, settings: QueueSettings, **fields: Any) -> None:
    """Run a SET with the further `fields`. It takes several steps if it converts or deletes many messages."""
    about = settings.SerializeToString()
    result = QueueOpResult(has_more=True)
    while result.has_more:
        step = build_queue_op(QueueOp.SET, queue, about=about, in_steps=True, after_id=result.after_id, **fields)
        (result,) = await store.run(step)


async def read_states(
    store: QueueStore, query: TxnOp, shard: int, *, stale: bool = False
) -> AsyncGenerator[QueueState]:
    """Yield the states that a query selects in one shard, in the order of their names, reading a page at a time."""
    request = QueueQuery.FromString(query.body)
    request.paged = True
    while True:
        page_query = TxnOp(layer=query.layer, key=query.key, body=request.SerializeToString())
        page = await store.ask(page_query, shard=shard, stale=stale)
        for state in page.queues:
            yield state
        if not page.more:
            return
        request.after = page.queues[-1].queue
