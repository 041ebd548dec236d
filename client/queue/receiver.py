"""Receives messages from the partitions of a queue, with long polling.

A long poll is a query that waits on the shard's leader until a message is ready. It takes no message, so it is safe to
abandon. The receive follows as a separate operation.

A partition is addressed by its *routing key*, called `key` here, which hashes to the partition's shard. A message is
*ready* if it can be received now, and *hidden* while it is delayed or held by a consumer.
"""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from tenfold.client.core.tasks import first_result
from tenfold.client.queue.operations import Message, build_queue_op, unpack_messages
from tenfold.client.queue.partitions import PartitionRouter
from tenfold.client.queue.requests import QueueRequests
from tenfold.client.txn import Transactions
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueOpResult, QueueStates
from tenfold.proto.gen.txn_pb2 import TxnOp

POLL_PAUSE_S = 0.2
"""The pause after a long poll without a result."""


class ReceiveRequest(NamedTuple):
    """The validated arguments of `Queue.receive`."""

    queue: str
    limit: int
    visibility_ms: int
    """How long the received messages stay hidden. USE_QUEUE_SETTING (-1) selects the queue's visibility timeout."""
    deadline_s: float | None


class Receiver:
    """Receives messages for `Queue.receive`, and waits for messages to become ready."""

    def __init__(self, transactions: Transactions, requests: QueueRequests, router: PartitionRouter) -> None:
        self._transactions = transactions
        self._requests = requests
        self._router = router

    async def receive(self, request: ReceiveRequest, wait_s: float) -> Sequence[Message]:
        """Return messages from one partition, or an empty list if none becomes ready within `wait_s` seconds.

        The next partition in round-robin order is tried first, and then the others. If all are empty, a long poll waits
        for a message, and the partition that reports one is tried first in the next round.
        """
        queue = request.queue
        key = self._router.next_key(queue, "receive")
        if messages := await self._receive_from(key, request):
            return messages
        now = asyncio.get_running_loop().time
        wait_until = now() + wait_s
        while True:
            if messages := await self._receive_from_others(key, request, is_last_attempt=now() >= wait_until):
                return messages
            remaining_s = wait_until - now()
            if remaining_s <= 0:
                return []
            key = await self.wait_for_message(queue, remaining_s) or self._router.next_key(queue, "receive")
            if messages := await self._receive_from(key, request):
                return messages

    async def _receive_from_others(
        self, empty_key: bytes, request: ReceiveRequest, *, is_last_attempt: bool
    ) -> Sequence[Message]:
        """Receive from a partition other than `empty_key` that has a ready message. Return an empty list if none has.

        `is_last_attempt` means that the caller's wait is over and it will not try again. Partitions with hidden
        messages are then tried too. Those messages may have become ready, which a shard does not report until its next
        log entry advances its time.
        """
        keys = [key for key in self._router.rotated_keys(request.queue) if key != empty_key]
        states = await asyncio.gather(*(self._requests.ask(self._readiness_query(request.queue, key)) for key in keys))
        state_by_key = dict(zip(keys, states, strict=True))
        candidates = [key for key, state in state_by_key.items() if state.ready]
        if is_last_attempt:
            candidates += [key for key, state in state_by_key.items() if state.wait_ms and not state.ready]
        for key in candidates:
            if messages := await self._receive_from(key, request):
                return messages
        return []

    def _readiness_query(self, queue: str, key: bytes, several_groups: bool = False) -> TxnOp:
        """Build a query that reports only whether a message is `ready`, and the `wait_ms` until a hidden one is due."""
        return self._requests.query(key, queue=queue, soon=True, several_groups=several_groups)

    async def _receive_from(self, key: bytes, request: ReceiveRequest) -> Sequence[Message]:
        """Receive from one partition without waiting. If the call is cancelled, its messages are released."""
        queue = request.queue

        async def release_abandoned(encoded_result: bytes) -> None:
            """Return the messages of a cancelled receive to the queue at once, without counting the delivery."""
            messages = unpack_messages(queue, key, QueueOpResult.FromString(encoded_result))
            releases = [
                self._requests.change_visibility(message, delay_ms=0, deadline_s=None, is_attempt=False)
                for message in messages
            ]
            await asyncio.gather(*releases)

        receive = build_queue_op(QueueOp.RECEIVE, queue, key=key, count=request.limit, delay_ms=request.visibility_ms)
        while True:
            result = await self._requests.run_one(receive, request.deadline_s, release_abandoned)
            should_repeat = result.has_more  # The step has only moved dead letters, or put messages in order.
            if result.intents:
                deadline = self._transactions.deadline(request.deadline_s)
                shard = self._transactions.shard_of(key)
                should_repeat |= await self._transactions.apply_committed(shard, result.intents, deadline)
            if not should_repeat:
                break
        self._router.observe(queue, result.partitions)
        return unpack_messages(queue, key, result)

    async def wait_for_message(self, queue: str, wait_s: float, *, several_groups: bool = False) -> bytes:
        """Long-poll all partitions. Return the routing key of one that has a ready message, or empty bytes.

        The wait lasts up to `wait_s` seconds. It ends as soon as any poll ends, even one that has found nothing.
        `several_groups` is that option of the receive that follows, which decides when a FIFO group is ready.
        """
        keys = self._router.rotated_keys(queue)
        if len(keys) == 1:
            return await self._poll_partition(queue, keys[0], wait_s, several_groups)
        return await first_result(self._poll_partition(queue, key, wait_s, several_groups) for key in keys)

    async def _poll_partition(self, queue: str, key: bytes, wait_s: float, several_groups: bool) -> bytes:
        """Long-poll one partition. Return `key` if it has a ready message, and otherwise empty bytes."""
        now = asyncio.get_running_loop().time
        wait_until = now() + wait_s
        reply = await self._transactions.long_poll(self._readiness_query(queue, key, several_groups), wait_s)
        if reply is not None and QueueStates.FromString(reply).ready:
            return key
        await asyncio.sleep(max(0.0, min(wait_until - now(), POLL_PAUSE_S)))
        return b""
