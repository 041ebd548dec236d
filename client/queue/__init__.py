"""Message queues, available as `client.queue`. See docs/internals/shard-database.md.

- `operations`, `state`, `arguments`: the public data types and the validation of arguments.
- `partitions`: routing to the partitions of a queue.
- `requests`, `batching`: single operations, and batches of sends and acks.
- `sender`, `receiver`: `Queue.send`, and `Queue.receive` with long polling.
- `consumer`, `worker_pool`, `in_flight`: `Queue.consume`.
- `peek`, `settings`: `Queue.peek`, and `Queue.create` with `Queue.change`.

A message that moves to another shard, such as a dead letter, is first written to its own shard's *outbox* and is
delivered from there.

A *receipt* identifies one delivery of a message. A *routing key* is a key that hashes to the shard of one partition.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import overload

from tenfold.client.core.arguments import as_bytes, as_int, as_sequence, as_text, to_milliseconds
from tenfold.client.core.fencing import Fenced, parse_fences
from tenfold.client.core.pickling import BoundToProcess
from tenfold.client.core.sync_consumer import BlockingConsumer
from tenfold.client.core.sync_wrapper import SyncWrapper, blocking
from tenfold.client.queue.arguments import (
    DEFAULT_VISIBILITY_S,
    PRIORITY_MAX,
    message_body,
    optional_ms,
    queue_name,
    resolve_date_ms,
)
from tenfold.client.queue.batching import plan_ack_rounds
from tenfold.client.queue.consumer import Consumer
from tenfold.client.queue.in_flight import InFlightMessages
from tenfold.client.queue.operations import (
    Message,
    ack_op,
    build_queue_op,
    check_received,
    delete_key_op,
    send_op,
    write_key_op,
)
from tenfold.client.queue.partitions import PartitionRouter
from tenfold.client.queue.peek import PEEK_COUNT_MAX, PeekedMessage, PeekedPage, peek_page
from tenfold.client.queue.receiver import Receiver, ReceiveRequest
from tenfold.client.queue.requests import QueueRequests
from tenfold.client.queue.sender import OutgoingMessage, Sender
from tenfold.client.queue.settings import SettingsWriter
from tenfold.client.queue.state import State, add_partition_state
from tenfold.client.queue.worker_pool import Handler
from tenfold.client.txn import Transactions
from tenfold.client.txn.requests import SHARD_OF_KEY
from tenfold.client.txn.service import StoreClient
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.formats.message_attributes import AttributeValue, encode_attributes
from tenfold.cluster.limits import MESSAGE_BYTES_MAX
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueOpResult, QueueQuery, QueueSettings, QueueState, QueueStates
from tenfold.proto.gen.txn_pb2 import TxnOp

__all__ = [
    "SHARD_OF_KEY",
    "Message",
    "PeekedMessage",
    "PeekedPage",
    "Queue",
    "QueueOpResult",
    "QueueQuery",
    "QueueSettings",
    "QueueState",
    "QueueStates",
    "State",
    "StoreClient",
    "SyncQueue",
    "ack_op",
    "build_queue_op",
    "delete_key_op",
    "invalid",
    "send_op",
    "write_key_op",
]


WAIT_MS_MAX = 600_000 - 1000
"""The longest long poll. It leaves one second of the ten minutes that a request may take."""
RECEIVE_COUNT_MAX = 1000
"""The most messages that one call may receive."""


class Queue(BoundToProcess):
    """Send and receive messages with at-least-once delivery. Available as `client.queue`.

        await client.queue.send("jobs", "resize 17")
        if message := await client.queue.receive("jobs", wait=5):
            await client.queue.ack(message)

    A queue is created on first use; call `create` for other settings. A received message is hidden from other consumers
    for the visibility timeout, and is delivered again unless it is acknowledged in that time.

    Times are in seconds. `deadline_s` overrides the client's deadline for one call. After UnknownOutcome, an operation
    may or may not have been applied.
    """

    def __init__(self, transactions: Transactions) -> None:
        self._transactions = transactions
        self._context = transactions.context
        self._router = PartitionRouter(transactions)
        self._requests = QueueRequests(transactions, self._router)
        self._settings = SettingsWriter(self._requests, self._router, lambda: transactions.shards)
        self._sender = Sender(transactions, self._requests, self._router)
        self._receiver = Receiver(transactions, self._requests, self._router)
        self._holders: set[InFlightMessages] = set()  # one for each running consumer

    # -- queues --------------------------------------------------------------------------------------------------------

    async def create(
        self,
        name: str,
        *,
        fifo: bool | None = None,
        visibility: float | None = None,
        delay: float | None = None,
        retention: float | None = None,
        max_receives: int | None = None,
        dead_letters: str | None = None,
        backoff: float | None = None,
        backoff_max: float | None = None,
        max_length: int | None = None,
        partitions: int | None = None,
        exist_ok: bool = True,
        deadline_s: float | None = None,
    ) -> None:
        """Create a queue. An existing one is never changed; use `change` for that.

        Fails with the code ALREADY_EXISTS if the queue exists and a setting that you pass differs, or `exist_ok` is
        false. A queue that only a send has created takes the settings. It cannot become FIFO while it has messages with
        a priority, or any messages if you pass `partitions`.

        Times are in seconds. With `fifo`, the messages of a group are delivered in order. A new message becomes
        available after `delay` and is deleted after `retention`. Sending fails once the queue holds `max_length`
        messages. By default, there is no delay and no limit.

        A received message is hidden for `visibility` (30 by default). If it is not acknowledged, it is delivered again
        after `backoff` (none by default), which doubles with each attempt up to `backoff_max` (3600 by default). After
        `max_receives` deliveries it moves to the dead-letter queue `dead_letters`.

        `partitions` spreads the queue over several shards for more throughput, and divides `max_length` among them.
        Ordering and deduplication then apply only within a group, and priorities only within a partition. SQS clients
        cannot use a partitioned queue.
        """
        arguments = {
            "fifo": fifo,
            "visibility": visibility,
            "delay": delay,
            "retention": retention,
            "max_receives": max_receives,
            "dead_letters": dead_letters,
            "backoff": backoff,
            "backoff_max": backoff_max,
            "max_length": max_length,
            "partitions": partitions,
        }
        with self._context.within(deadline_s):
            await self._settings.create(queue_name(name), arguments, exist_ok=exist_ok is not False)

    async def change(
        self,
        name: str,
        *,
        visibility: float | None = None,
        delay: float | None = None,
        retention: float | None = None,
        max_receives: int | None = None,
        dead_letters: str | None = None,
        backoff: float | None = None,
        backoff_max: float | None = None,
        max_length: int | None = None,
        partitions: int | None = None,
        deadline_s: float | None = None,
    ) -> None:
        """Change the settings that you pass, and keep the others. `create` describes them.

        The value 0 turns off `retention`, `backoff` or `max_length`, and `max_receives=0` removes the dead-letter
        queue. `partitions` can only grow, and not in a FIFO queue. Raises NotFound if the queue does not exist.
        """
        arguments = {
            "visibility": visibility,
            "delay": delay,
            "retention": retention,
            "max_receives": max_receives,
            "dead_letters": dead_letters,
            "backoff": backoff,
            "backoff_max": backoff_max,
            "max_length": max_length,
            "partitions": partitions,
        }
        with self._context.within(deadline_s):
            await self._settings.change(queue_name(name), arguments)

    async def list(self, prefix: str = "", *, deadline_s: float | None = None) -> Sequence[State]:
        """Return the state of the queues that start with `prefix`, sorted by name.

        A queue that was never explicitly created is listed only while it contains messages.
        """
        with self._context.within(deadline_s):
            query = self._requests.query("", prefix=prefix)
            shards = range(1, self._transactions.shards + 1)
            totals: dict[str, State] = {}
            for partitions in await asyncio.gather(
                *(self._requests.read_current_states(query, shard) for shard in shards)
            ):
                for partition in partitions:
                    totals[partition.queue] = add_partition_state(partition, totals.get(partition.queue))
            return sorted(totals.values(), key=lambda state: state.name)

    async def state(self, name: str, *, deadline_s: float | None = None) -> State:
        """Return a queue's settings and message counts.

        At most 10,000 hidden messages are counted as such; any more are counted as ready.
        """
        with self._context.within(deadline_s):
            await self._requests.refresh_partitions(queue_name(name))
            total: State | None = None
            for key in self._router.rotated_keys(name):
                (partition,) = await self._requests.read_current_states(self._requests.query(key, queue=name))
                total = add_partition_state(partition, total)
            assert total is not None  # Every queue has at least one partition.
            return total

    async def peek(
        self, queue: str, *, count: int = 10, cursor: str | None = None, deadline_s: float | None = None
    ) -> PeekedPage:
        """Return up to `count` messages (at most 100) without receiving them, including hidden ones.

        No receive count and no visibility timeout changes. Messages come in the order in which they become ready, one
        partition after the other. Pass the `cursor` of a page to get the next one.
        """
        with self._context.within(deadline_s):
            count = as_int(count, "count", 1, PEEK_COUNT_MAX)
            return await peek_page(self._requests, self._router, queue_name(queue), count, cursor)

    async def purge(self, queue: str, *, deadline_s: float | None = None) -> None:
        """Delete all messages in a queue. Messages sent during the purge are kept.

        Raises NotFound if the queue does not exist.
        """
        with self._context.within(deadline_s):
            await self._requests.run_to_completion(QueueOp.PURGE, queue_name(queue))

    async def drop(self, queue: str, *, deadline_s: float | None = None) -> None:
        """Delete a queue and all its messages.

        Raises NotFound if the queue does not exist.
        """
        with self._context.within(deadline_s):
            await self._requests.run_to_completion(QueueOp.DROP, queue_name(queue))

    async def redrive(self, queue: str, *, to: str = "", deadline_s: float | None = None) -> int:
        """Move dead letters back to their source queues and return how many were moved.

        With `to`, all messages in `queue` move to that queue instead. They are delivered before messages sent
        afterwards. Messages that are in flight or delayed stay.
        """
        with self._context.within(deadline_s):
            moves = await self._requests.run_to_completion(
                QueueOp.REDRIVE, queue_name(queue), must_exist=False, destination=to
            )
            with suppress(TenfoldError):  # If this fails, the leaders deliver their outboxes later.
                await self._requests.deliver_moved(queue, moves)
            return sum(move.count for move in moves)

    # -- messages ------------------------------------------------------------------------------------------------------

    async def send(
        self,
        queue: str,
        body: str | bytes,
        *,
        priority: int = 0,
        at: datetime | float | None = None,
        delay: float | None = None,
        group: str = "",
        dedup_id: str = "",
        attributes: Mapping[str, AttributeValue] | None = None,
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> int:
        """Send a message and return its ID.

        `priority` ranges from 0 to 9, and higher priorities are delivered first. The message becomes available at `at`
        (a datetime or Unix time) or after `delay` seconds. Pass at most one of them; by default the queue's delay
        applies. A date also passes while the cluster is stopped, and a delay does not. A wait beyond the queue's
        retention raises InvalidArgument. In a FIFO queue, messages with the same `group` are delivered in order.

        A message that repeats a `dedup_id` within five minutes is discarded, and the ID of the first is returned. This
        makes it safe to send again after UnknownOutcome.

        `attributes` are up to ten named values of text, bytes or numbers, which SQS clients see as message attributes.
        With `if_fence`, a held lock or a pair of lock name and token, the call raises StaleToken if the token is
        outdated, by the same rule as for keys.

        Raises QueueFull if the queue is at its maximum length. Its `retry_after` estimates how many seconds to wait.
        """
        if type(body) is not bytes or len(body) > MESSAGE_BYTES_MAX:
            body = message_body(body, "body")
        has_options = priority or at is not None or delay is not None or group != "" or dedup_id != ""
        if not has_options and attributes is None and if_fence is None:
            return await self._sender.send_batched(queue_name(queue), body, deadline_s)
        message = OutgoingMessage(
            queue=queue_name(queue),
            body=body,
            priority=as_int(priority or 0, "priority", 0, PRIORITY_MAX),
            delay_ms=optional_ms(delay, "delay"),
            at_ms=resolve_date_ms(at, delay),
            group=as_text(group, "group"),
            dedup_id="" if dedup_id is None else as_text(dedup_id, "dedup_id"),
            metadata=encode_attributes(attributes),
            fences=parse_fences(if_fence, self._context.limits),
        )
        return await self._sender.send_alone(message, deadline_s)

    async def send_many(
        self,
        queue: str,
        bodies: Iterable[str | bytes],
        *,
        priority: int = 0,
        at: datetime | float | None = None,
        delay: float | None = None,
        group: str = "",
        attributes: Mapping[str, AttributeValue] | None = None,
        if_fence: Fenced | None = None,
        deadline_s: float | None = None,
    ) -> Sequence[int]:
        """Send a message for each body, in order, and return their IDs. The options of `send` apply to every message.

        The messages go to one partition, in parts of up to 1,000 messages and about 1 MiB. Each part is atomic. After
        an error, `error.results` has the IDs of the parts that were sent, and the next part may have been sent as well
        if the error is an UnknownOutcome.
        """
        encoded = [message_body(body, f"bodies[{index}]") for index, body in enumerate(as_sequence(bodies, "bodies"))]
        template = OutgoingMessage(
            queue=queue_name(queue),
            body=b"",
            priority=as_int(priority, "priority", 0, PRIORITY_MAX),
            delay_ms=optional_ms(delay, "delay"),
            at_ms=resolve_date_ms(at, delay),
            group=as_text(group, "group"),
            metadata=encode_attributes(attributes),
            fences=parse_fences(if_fence, self._context.limits),
        )
        with self._context.within(deadline_s):
            return await self._sender.send_in_parts(template, encoded)

    @overload
    async def receive(
        self,
        queue: str,
        *,
        count: None = None,
        wait: float = 0.0,
        visibility: float | None = None,
        deadline_s: float | None = None,
    ) -> Message | None: ...
    @overload
    async def receive(
        self,
        queue: str,
        *,
        count: int,
        wait: float = 0.0,
        visibility: float | None = None,
        deadline_s: float | None = None,
    ) -> Sequence[Message]: ...
    async def receive(
        self,
        queue: str,
        *,
        count: int | None = None,
        wait: float = 0.0,
        visibility: float | None = None,
        deadline_s: float | None = None,
    ) -> Message | Sequence[Message] | None:
        """Receive one message, or None if there is none. With `count`, return a list of up to that many.

        If the queue is empty, the call waits up to `wait` seconds for a message (long polling). The messages are hidden
        from other consumers for `visibility` seconds, by default the queue's visibility timeout.
        """
        limit = as_int(count, "count", 1, RECEIVE_COUNT_MAX) if count is not None else 1
        visibility_ms = optional_ms(visibility, "visibility")
        wait_s = to_milliseconds(wait, "wait", 0, WAIT_MS_MAX) / 1000 if wait else 0.0
        request = ReceiveRequest(queue_name(queue), limit, visibility_ms, deadline_s)
        with self._context.within(deadline_s, wait_s):
            messages = await self._receiver.receive(request, wait_s)
        if count is not None:
            return messages
        return messages[0] if messages else None

    def consume(
        self,
        queue: str,
        handler: Handler | None = None,
        *,
        concurrency: int = 1,
        visibility: float | None = None,
        idle: float | None = None,
        deadline_s: float | None = None,
    ) -> Consumer:
        """Process messages as they arrive, in a loop over deliveries or with a handler.

            async for delivery in client.queue.consume("jobs"):
                async with delivery as job:
                    ...  # The end of the block acknowledges the message.

            await client.queue.consume("jobs", work, concurrency=8)  # Calls work(message), up to eight at a time.

        A handler that is not async runs in a thread. If it returns a future, the message is processed when that is
        done. A loop prefetches up to `concurrency` messages. The consumer stops once it has been idle for `idle`
        seconds, and by default never.

        A message stays hidden for as long as it is being processed. It is released for redelivery if its block or the
        handler raises. Handler exceptions go to the event loop's exception handler. If the process dies, the message is
        delivered again after `visibility` seconds, by default the queue's visibility timeout.

        The consumer retries through outages, and `deadline_s` limits each of its requests. To run a handler in the
        background, use `asyncio.ensure_future`, because `create_task` accepts only coroutines.
        """
        return Consumer(
            self, self._transactions.tasks, queue_name(queue), handler, concurrency, visibility, idle, deadline_s
        )

    async def ack(
        self,
        message: Message,
        *,
        put: Mapping[str | bytes, str | bytes] | None = None,
        send: Mapping[str, str | bytes] | None = None,
        deadline_s: float | None = None,
    ) -> bool:
        """Acknowledge a message, which deletes it from the queue.

        `put` (keys and values) and `send` (queue names and bodies) are applied atomically with the acknowledgement.
        They must be in the queue's shard, so give all names the same hash tag in {braces}. Otherwise the call fails
        with the code CROSS_SHARD.

        Returns False, and changes nothing, if the receipt is outdated because another consumer may have received the
        message.
        """
        if put is None and send is None:
            result = await self._requests.run_one(ack_op(message), deadline_s)
            return result.found  # Whether the receipt was current.
        puts = [write_key_op(key, value) for key, value in (put or {}).items()]
        sends = [OutgoingMessage(queue_name(queue), as_bytes(body, "body")) for queue, body in (send or {}).items()]
        acknowledgement = ack_op(message, require_current=True)
        shard_of = self._transactions.shard_of
        queue_shards = shard_of(message.queue.encode()), shard_of(acknowledgement.key)  # They differ for a partition.
        for key in (*(write.key for write in puts), *(outgoing.queue.encode() for outgoing in sends)):
            if shard_of(key) not in queue_shards:
                problem = f"{key.decode(errors='replace')!r} and queue {message.queue!r} are in different shards"
                raise TenfoldError(Code.CROSS_SHARD, f"{problem}; give them the same hash tag in {{braces}}")

        async def run(ops: Sequence[TxnOp]) -> Sequence[bytes]:
            self._requests._check_keys(*ops)
            return await self._transactions.run(*ops, deadline_s=deadline_s)

        try:
            await self._sender.commit([acknowledgement, *puts, *sends], run, deadline_s)
        except TenfoldError as error:
            ack_was_rejected = error.details.get("failed") == 0  # It is the first operation.
            if error.code is Code.CONDITION_FAILED and ack_was_rejected:
                return False
            raise
        return True

    async def ack_all(self, messages: Iterable[Message], *, deadline_s: float | None = None) -> None:
        """Acknowledge several messages in a few requests.

        Errors are not raised. A message that could not be acknowledged is delivered again.
        """
        with self._context.within(deadline_s):
            for batches in plan_ack_rounds(messages):
                if len(batches) == 1:  # The usual case needs no task.
                    await self._requests.ack_batch(batches[0])
                else:
                    await asyncio.gather(*map(self._requests.ack_batch, batches))

    async def extend(
        self, message: Message, *, seconds: float = DEFAULT_VISIBILITY_S, deadline_s: float | None = None
    ) -> bool:
        """Keep a message hidden for `seconds` from now. Return False if it has become visible since its receive."""
        delay_ms = to_milliseconds(seconds, "seconds", low_ms=1)
        with self._transactions.renewals.due_within(delay_ms / 1000 / 2):
            return await self._requests.change_visibility(message, delay_ms, deadline_s, extend=True)

    async def release(
        self, message: Message, *, delay: float | None = None, tried: bool = True, deadline_s: float | None = None
    ) -> bool:
        """Return a message to the queue for redelivery after `delay` seconds, by default the queue's backoff.

        With `tried=False`, this delivery does not count towards `max_receives`. Returns False if the message has become
        visible since its receive. If the message came from this client's `consume`, that no longer acknowledges it.
        """
        delay_ms = optional_ms(delay, "delay")
        check_received(message)
        for holder in self._holders:
            holder.forget(message)
        return await self._requests.change_visibility(message, delay_ms, deadline_s, is_attempt=tried)


class SyncQueue(SyncWrapper[Queue]):
    """The blocking version of `Queue`, available as `SyncClient.queue`."""

    create = blocking(Queue.create)
    change = blocking(Queue.change)
    list = blocking(Queue.list)
    state = blocking(Queue.state)
    peek = blocking(Queue.peek)
    purge = blocking(Queue.purge)
    drop = blocking(Queue.drop)
    redrive = blocking(Queue.redrive)
    send = blocking(Queue.send)
    send_many = blocking(Queue.send_many)
    ack = blocking(Queue.ack)
    ack_all = blocking(Queue.ack_all)
    extend = blocking(Queue.extend)
    release = blocking(Queue.release)

    @overload
    def receive(
        self,
        queue: str,
        *,
        count: None = None,
        wait: float = 0.0,
        visibility: float | None = None,
        deadline_s: float | None = None,
    ) -> Message | None: ...
    @overload
    def receive(
        self,
        queue: str,
        *,
        count: int,
        wait: float = 0.0,
        visibility: float | None = None,
        deadline_s: float | None = None,
    ) -> Sequence[Message]: ...
    def receive(
        self,
        queue: str,
        *,
        count: int | None = None,
        wait: float = 0.0,
        visibility: float | None = None,
        deadline_s: float | None = None,
    ) -> Message | Sequence[Message] | None:
        """Receive one message, or None if there is none. With `count`, return a list. See `Queue.receive`."""
        return self._run(
            self._facade.receive(queue, count=count, wait=wait, visibility=visibility, deadline_s=deadline_s)
        )

    @overload
    def consume(
        self,
        queue: str,
        handler: None = None,
        *,
        concurrency: int = 1,
        visibility: float | None = None,
        idle: float | None = None,
        deadline_s: float | None = None,
    ) -> BlockingConsumer[Message]: ...
    @overload
    def consume(
        self,
        queue: str,
        handler: Handler,
        *,
        concurrency: int = 1,
        visibility: float | None = None,
        idle: float | None = None,
        deadline_s: float | None = None,
    ) -> None: ...
    def consume(
        self,
        queue: str,
        handler: Handler | None = None,
        *,
        concurrency: int = 1,
        visibility: float | None = None,
        idle: float | None = None,
        deadline_s: float | None = None,
    ) -> BlockingConsumer[Message] | None:
        """Yield a delivery for each message: `for delivery in client.queue.consume("jobs")`. See `Queue.consume`.

        With a `handler`, the call runs it in up to `concurrency` threads, and returns once the consumer is idle.
        """
        consumer = self._facade.consume(
            queue, handler, concurrency=concurrency, visibility=visibility, idle=idle, deadline_s=deadline_s
        )
        if handler is None:
            return BlockingConsumer(consumer, self._loop)
        if (program_exit := self._run(consumer._run_handler())) is not None:
            raise program_exit
        return None
