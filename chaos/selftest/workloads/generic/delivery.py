"""The delivery workload for queues and streams. `checkers/delivery.py` checks it and describes its operations.

Each shard has one lane: a queue or a topic. Producers send numbered items to it. Consumers receive them and usually
acknowledge them, but sometimes too late or not at all. An item is named `PRODUCER-GROUP.NUMBER`; in an unordered lane,
each item is its own group. An ordered lane deduplicates, so producers repeat some sends. In a lane with a dead-letter
queue, some items are poison: no consumer acknowledges them until they arrive there.

A `Channel` adapts one service to this workload. The clients record their operations in a history, where each completes
as `ok`, as `fail` (it certainly had no effect) or as `info` (unknown outcome). An item is accepted once a send of it
has completed as `ok`. A `final` operation runs after the faults are healed.
"""

import asyncio
import itertools
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Any, NamedTuple, Protocol, runtime_checkable

from tenfold.chaos.selftest.checkers.delivery import (
    ACKNOWLEDGE,
    DRAIN_ABANDONED,
    EARLIER_BATCH_MISSING,
    ENDLESS_REDELIVERY,
    PARTITIONS_WITHHELD,
    RECEIVE,
    RECEIVE_DEAD_LETTERS,
    SEND,
)
from tenfold.chaos.selftest.history import EventFields
from tenfold.chaos.selftest.workloads.generic.clients import IDLE_POLL_S, BaseWorkload, LogicalProcess
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext
from tenfold.client.client import Client
from tenfold.cluster.ring.ring import shard_of

PARTIAL_ACK_SHARE = 0.15
"""The share of batches of which the consumer acknowledges only some items, or none."""
LATE_ACK_SHARE = 0.05
"""The share of acknowledgements that are sent after the visibility timeout."""
LATE_ACK_TIMEOUTS_RANGE = (1, 2)
"""The delay of such an acknowledgement, as a multiple of the visibility timeout."""
RESEND_SHARE = 0.1
"""The probability that a send to an ordered lane is repeated although its outcome is known."""
RESEND_INTERVAL_S = 0.05
"""The least time from the start of a failed send to its repetition. A send can fail without any wait."""
DEAD_LETTER_SHARE = 0.1
"""The share of receives that read the dead-letter queue."""
POISON_EVERY = 16
"""An item is poison if its number is a multiple of this."""
DEADLINE_S = 4.0
DRAIN_TIMEOUT_S = 15.0
"""How long the final reads wait for accepted items that have not arrived."""
STALL_TIMEOUT_S = 2 * DRAIN_TIMEOUT_S
HIDDEN_MARGIN = 2
"""The final reads wait this many of the longest visibility timeouts for an item that a receive may have hidden."""
DRAIN_POLL_S = 0.01
CATCH_UP_BATCH = 10
"""The most that SQS delivers at once."""

Receipts = Mapping[str, Any]
"""Items in the order of delivery, each with whatever its channel needs to acknowledge it."""


@runtime_checkable
class GroupReceipt(Protocol):
    """The receipt of a member of a consumer group."""

    @property
    def epoch(self) -> int:
        """The epoch of the item's partition, which rises whenever a rebalance gives that to another member."""


class PartialReceipts(dict[str, Any]):
    """The receipts of a consumer that could read only a part of its lane. Having none proves nothing about the rest."""


class LaneGuarantees(NamedTuple):
    """What a channel guarantees for one lane."""

    ordered: bool = False
    """The items of a group arrive in order, and repeated sends are deduplicated."""
    has_dead_letters: bool = False
    """An item moves to a dead-letter queue after the checker's `DELIVERIES_MAX` deliveries."""
    commits_offsets: bool = False
    """An acknowledgement commits an offset, so only a prefix of a batch can be acknowledged."""
    shard_of_item: Callable[[str], int] | None = None
    """Returns the shard that stores an item and its batch, if that is not the lane's own."""


class Channel(Protocol):
    """A service seen as a set of lanes. Every method may raise TenfoldError.

    `deadline_s` is the longest time that a call may take, in seconds from its start.
    """

    async def open(self, lane: str) -> LaneGuarantees:
        """Create a lane, and return what the service guarantees for it."""
        ...

    async def send(self, lane: str, items: Sequence[str], *, deadline_s: float) -> None:
        """Send all items or none."""
        ...

    async def receive(self, lane: str, count: int, hidden_ms: int, /, *, deadline_s: float) -> Receipts:
        """Receive up to `count` items, and hide them from other consumers for `hidden_ms`.

        A member of a consumer group returns `PartialReceipts` unless it has all partitions.
        """
        ...

    async def receive_dead_letters(self, lane: str, count: int, hidden_ms: int, /, *, deadline_s: float) -> Receipts:
        """Receive from the lane's dead-letter queue."""
        ...

    async def acknowledge(self, receipts: Receipts, /, *, deadline_s: float) -> Sequence[str]:
        """Acknowledge items. Return those that belong, or may belong, to another consumer by now."""
        ...


class DeliveryOptions(NamedTuple):
    """The size and pace of a delivery workload. Producers and consumers are counted per lane."""

    producers: int = 2
    consumers: int = 3
    groups: int = 1
    """The number of groups per producer in an ordered lane."""
    batch_sizes: Sequence[int] = (1, 1, 3)
    """The batch sizes to draw from."""
    hidden_ms: Sequence[int] = range(200, 1501)
    """The visibility timeouts to draw from."""
    outstanding_max: int = 1_000
    """Producers pause while a lane has this many unacknowledged items."""
    lane_name: Callable[[int, int], str] = "lane/{}/{}".format
    """Returns the name of a lane, given the seed and a number."""


DEFAULT_OPTIONS = DeliveryOptions()


class Lane:
    """What the workload knows about one lane."""

    def __init__(self, name: str, shard: int) -> None:
        self.name = name
        self.shard: int | None = shard
        self.guarantees = LaneGuarantees()
        self.outstanding: set[str] = set()  # accepted, and not in `acknowledged`
        self.acknowledged: set[str] = set()  # an acknowledgement was sent, whatever its outcome
        self.accepted: set[str] = set()
        self.possible_acks: Counter[str] = Counter()  # by item: those that have not certainly failed

    def note_accepted(self, items: Sequence[str]) -> None:
        self.accepted.update(items)
        self.outstanding.update(set(items) - self.acknowledged)

    @property
    def has_missing_items(self) -> bool:
        """Whether the checker would report a loss if the lane were empty now."""
        return not all(self.possible_acks[item] for item in self.accepted)


class LaneClient(NamedTuple):
    """A producer or consumer of one lane."""

    lane: Lane
    channel: Channel
    process: LogicalProcess
    rng: Random


class ReceivedBatch(NamedTuple):
    """The result of one receive. If it did not succeed, `receipts` is empty."""

    receipts: Receipts
    hidden_ms: int
    succeeded: bool
    was_ack_answered: bool = False

    @property
    def is_empty_reply(self) -> bool:
        return self.succeeded and not self.receipts


class DeliveryWorkload(BaseWorkload):
    """Runs producers and consumers on one lane per shard.

    A client slot is a client together with the function that starts tasks in its process. `create_channel` is called
    once per slot, with that slot's client.
    """

    def __init__(
        self,
        context: WorkloadContext,
        create_channel: Callable[[Client], Channel],
        options: DeliveryOptions = DEFAULT_OPTIONS,
    ) -> None:
        super().__init__(context.recorder)
        self._slots = context.slots
        self._seed = context.seed
        self._is_catching_up = False  # Producers then pause, and consumers acknowledge everything at once.
        self._drains_in_large_batches = context.processes is not None and context.processes.intensity < 1
        self._options = options
        self._channels = [create_channel(slot.client) for slot in context.slots]
        self._lanes = one_lane_per_shard(context, options)
        # With this pause in every producer and consumer, all of them together reach the requested rate.
        self._mean_pause_s = context.shards * (options.producers + options.consumers) / context.rate_per_s

    async def open(self) -> None:
        for lane in self._lanes:
            lane.guarantees = await self._slots[0].start(self._channels[0].open(lane.name), "open")

    async def run(self) -> None:
        """Run the producers and consumers of every lane, spread evenly over the client slots."""
        clients_per_lane = self._options.producers + self._options.consumers
        tasks = []
        for index, (lane, number) in enumerate(itertools.product(self._lanes, range(clients_per_lane))):
            slot_index = index % len(self._slots)
            role = self._produce if number < self._options.producers else self._consume
            tasks.append(self._slots[slot_index].start(role(lane, number, self._channels[slot_index]), lane.name))
        await self.run_clients(tasks)

    async def become_idle(self) -> bool:
        """Let the consumers empty every lane first."""
        self._is_catching_up = True
        try:
            while not self.quiet or self._has_backlog():  # A last send may be accepted while the clients fall silent.
                self.quiet = False
                while self._has_backlog():
                    await asyncio.sleep(IDLE_POLL_S)
                await self.silence_clients()
        finally:
            self._is_catching_up = False
            self.quiet = True
        return True

    def _has_backlog(self) -> bool:
        return any(lane.outstanding for lane in self._lanes)

    async def read_back(self) -> None:
        """Consume what is left in every lane."""
        self._is_catching_up = self._drains_in_large_batches
        await asyncio.gather(*(self._slots[0].start(self._drain(lane), "drain") for lane in self._lanes))

    def _new_client(self, lane: Lane, channel: Channel, name: int | str) -> LaneClient:
        """Return a producer or consumer. `name` seeds its random generator and must be unique in the lane."""
        return LaneClient(lane, channel, LogicalProcess(self), Random(f"{self._seed}/{lane.name}/{name}"))

    async def _stopped_during_pause(self, rng: Random) -> bool:
        """Sleep for a random time, and return whether the workload was stopped meanwhile."""
        return await self.wait_for_stop(rng.uniform(0, 2 * self._mean_pause_s))

    async def _produce(self, lane: Lane, number: int, channel: Channel) -> None:
        """Send batches until the workload is stopped, except while the lane has `outstanding_max` items."""
        producer = self._new_client(lane, channel, number)
        item_numbers = itertools.count(1)
        while not await self._stopped_during_pause(producer.rng):
            is_paused = self.quiet or self._is_catching_up
            if not is_paused and len(lane.outstanding) < self._options.outstanding_max:
                await self._send_batch(producer, self._draw_batch(producer, number, item_numbers))

    def _draw_batch(self, producer: LaneClient, producer_number: int, item_numbers: Iterator[int]) -> list[str]:
        """Return the next items to send, named `PRODUCER-GROUP.NUMBER`. Their numbers come from `item_numbers`."""
        items = []
        for item_number in itertools.islice(item_numbers, producer.rng.choice(self._options.batch_sizes)):
            group = producer.rng.randrange(self._options.groups) if producer.lane.guarantees.ordered else item_number
            items.append(f"{producer_number}-{group}.{item_number}")
        return items

    async def _send_batch(self, producer: LaneClient, items: list[str]) -> None:
        """Send a batch. In an ordered lane, resend it while its outcome is unknown, and sometimes even after that."""
        lane = producer.lane

        async def send() -> EventFields:
            await producer.channel.send(lane.name, items, deadline_s=DEADLINE_S)
            return {}

        shard = lane.guarantees.shard_of_item(items[0]) if lane.guarantees.shard_of_item else lane.shard
        is_in_doubt = False
        while not self.stopping.is_set():
            started_at = asyncio.get_running_loop().time()
            completion = await producer.process.call(SEND, lane.name, send(), value=" ".join(items), shard=shard)
            if completion.type == "ok":
                lane.note_accepted(items)
            if completion.type != "fail":  # a failure says nothing about earlier attempts
                is_in_doubt = completion.type == "info"
            if not lane.guarantees.ordered or completion.fields.get("error") == EARLIER_BATCH_MISSING:
                return
            if not is_in_doubt and producer.rng.random() >= RESEND_SHARE:
                return
            if completion.type != "ok":
                await self._pause_before_resend(started_at)

    async def _pause_before_resend(self, started_at: float) -> None:
        if (remaining_s := started_at + RESEND_INTERVAL_S - asyncio.get_running_loop().time()) > 0:
            await self.wait_for_stop(remaining_s)

    async def _consume(self, lane: Lane, number: int, channel: Channel) -> None:
        """Receive and acknowledge batches until the workload is stopped."""
        consumer = self._new_client(lane, channel, number)
        while not await self._stopped_during_pause(consumer.rng):
            if self.quiet:
                continue
            if self._is_catching_up:
                await self._catch_up(consumer)
            else:
                dead_letters = lane.guarantees.has_dead_letters and consumer.rng.random() < DEAD_LETTER_SHARE
                await self._consume_batch(consumer, dead_letters=dead_letters, final=False)

    async def _catch_up(self, consumer: LaneClient) -> None:
        """Consume until the lane and its dead-letter queue have nothing for this consumer."""
        for dead_letters in (False, True) if consumer.lane.guarantees.has_dead_letters else (False,):
            while self._is_catching_up:
                if (await self._consume_batch(consumer, dead_letters=dead_letters, final=False)).is_empty_reply:
                    break
                await asyncio.sleep(DRAIN_POLL_S)

    async def _consume_batch(self, consumer: LaneClient, *, dead_letters: bool, final: bool) -> ReceivedBatch:
        """Receive and acknowledge one batch, and return it.

        With `dead_letters`, read the lane's dead-letter queue. A `final` consumer acknowledges everything at once. Any
        other leaves out poison items, and sometimes acknowledges only a part, or too late.
        """
        batch = await self._receive_batch(consumer, dead_letters=dead_letters, final=final)
        items = list(batch.receipts)
        is_careless = not (final or self._is_catching_up)
        if is_careless:
            items = _choose_items_to_ack(consumer, items, dead_letters=dead_letters)
        if not items:
            return batch
        if is_careless and consumer.rng.random() < LATE_ACK_SHARE:
            await self.wait_for_stop(batch.hidden_ms / 1000 * consumer.rng.uniform(*LATE_ACK_TIMEOUTS_RANGE))
        lane = consumer.lane
        lane.outstanding.difference_update(items)
        lane.acknowledged.update(items)
        lane.possible_acks.update(items)
        ack = _acknowledge(consumer.channel, {item: batch.receipts[item] for item in items})
        completion = await consumer.process.call(
            ACKNOWLEDGE, lane.name, ack, value=" ".join(items), shard=lane.shard, final=final
        )
        if completion.type == "fail":
            lane.possible_acks.subtract(items)
        return batch._replace(was_ack_answered=completion.type == "ok")

    async def _receive_batch(self, consumer: LaneClient, *, dead_letters: bool, final: bool) -> ReceivedBatch:
        """Receive from the lane or its dead-letter queue with a random size and visibility timeout, and record it."""
        lane, channel, process, rng = consumer
        size = CATCH_UP_BATCH if self._is_catching_up else rng.choice(self._options.batch_sizes)
        hidden_ms = rng.choice(self._options.hidden_ms)
        receipts: Receipts = {}

        async def receive() -> EventFields:
            """Receive a batch into `receipts`, and return the fields of its completion event."""
            nonlocal receipts
            method = channel.receive_dead_letters if dead_letters else channel.receive
            receipts = await method(lane.name, size, hidden_ms, deadline_s=DEADLINE_S)
            fields: dict[str, object] = {"value": " ".join(receipts)} if receipts else {}
            if epochs := {
                item: receipt.epoch for item, receipt in receipts.items() if isinstance(receipt, GroupReceipt)
            }:
                fields["result"] = epochs
            return fields

        operation = RECEIVE_DEAD_LETTERS if dead_letters else RECEIVE
        completion = await process.call(
            operation, lane.name, receive(), hidden_ms=hidden_ms, shard=lane.shard, final=final
        )
        return ReceivedBatch(receipts, hidden_ms, succeeded=completion.type == "ok")

    async def _drain(self, lane: Lane) -> None:
        """Consume what is left in a lane, and record it if that stalls or is cancelled."""
        error = DRAIN_ABANDONED
        try:
            error = await self._consume_rest(lane)
        finally:
            if error:
                LogicalProcess(self).begin(RECEIVE, lane.name, final=True)("fail", error=error)

    async def _consume_rest(self, lane: Lane) -> str:
        """Consume until the lane is empty, and every accepted item has been consumed or is proved to be lost.

        The proof is an empty reply for the whole lane, after `DRAIN_TIMEOUT_S` and after the end of any visibility
        timeout that an earlier receive may have begun. A lane that yields no new item for `STALL_TIMEOUT_S` is left
        undrained, and the result is then an error instead of "". That is DRAIN_ABANDONED, unless the lane spent most
        of that time on requests that were answered in time and still got nowhere.
        """
        loop = asyncio.get_running_loop()
        consumer = self._new_client(lane, self._channels[0], "end")
        deadline = loop.time() + DRAIN_TIMEOUT_S
        progressed_at = loop.time()
        received: set[str] = set()  # An item that an earlier consumer failed to acknowledge is new here.
        received_count = 0
        hidden_s_max = HIDDEN_MARGIN * max(self._options.hidden_ms) / 1000
        has_more, proves_loss = True, False
        futile_s: defaultdict[str, float] = defaultdict(float)  # since the last progress, by the kind of stall
        while has_more or (lane.has_missing_items and not proves_loss):
            if len(received) > received_count:
                received_count = len(received)
                progressed_at = loop.time()
                futile_s.clear()
            elif loop.time() > progressed_at + STALL_TIMEOUT_S:
                return next((stall for stall in futile_s if futile_s[stall] > STALL_TIMEOUT_S / 2), DRAIN_ABANDONED)
            began_at = loop.time()
            is_due = began_at >= deadline
            batch = await self._consume_batch(consumer, dead_letters=False, final=True)
            proves_loss = is_due and not isinstance(batch.receipts, PartialReceipts)
            # Polling an empty queue may take a second, so the dead-letter queue comes last.
            if lane.guarantees.has_dead_letters and batch.is_empty_reply:
                batch = await self._consume_batch(consumer, dead_letters=True, final=True)
            received.update(batch.receipts)
            if has_more := not batch.is_empty_reply:
                deadline = max(deadline, loop.time() + hidden_s_max)
            await asyncio.sleep(0 if has_more else DRAIN_POLL_S)
            futile_s[_kind_of_stall(batch, loop.time() - began_at)] += loop.time() - began_at
        return ""


def _kind_of_stall(batch: ReceivedBatch, took_s: float) -> str:
    """Return why a round of the final reads has brought no new item, if it has brought none."""
    if not batch.succeeded or 1000 * took_s >= batch.hidden_ms:  # The visibility timeout or the session has ended.
        return DRAIN_ABANDONED
    if batch.receipts:
        return ENDLESS_REDELIVERY if batch.was_ack_answered else DRAIN_ABANDONED
    return PARTITIONS_WITHHELD if isinstance(batch.receipts, PartialReceipts) else DRAIN_ABANDONED


def one_lane_per_shard(context: WorkloadContext, options: DeliveryOptions) -> list[Lane]:
    """Return one lane for each shard, found by trying numbered names until every shard has one."""
    lanes: dict[int, Lane] = {}
    numbers = itertools.count(1)
    while len(lanes) < context.shards:
        number = next(numbers)
        name = options.lane_name(context.seed, number)
        shard = shard_of(name.encode(), context.shards)
        # A channel chooses the kind of a lane, such as FIFO, by the parity of its number. Two shards must get both.
        if number % 2 != len(lanes) % 2 or context.processes is None:
            lanes.setdefault(shard, Lane(name, shard))
    return list(lanes.values())


def _choose_items_to_ack(consumer: LaneClient, items: list[str], *, dead_letters: bool) -> list[str]:
    """Return the received items, or sometimes only a part of them.

    Poison items are left out if the lane has a dead-letter queue, unless they came from there (`dead_letters`).
    """
    guarantees = consumer.lane.guarantees
    if guarantees.has_dead_letters and not dead_letters:
        items = [item for item in items if not _is_poison(item)]
    if consumer.rng.random() >= PARTIAL_ACK_SHARE:
        return items
    count = consumer.rng.randrange(len(items)) if items else 0
    if guarantees.commits_offsets:
        return items[:count]
    return sorted(consumer.rng.sample(items, count))


def _is_poison(item: str) -> bool:
    _, _, number = item.rpartition(".")
    return int(number) % POISON_EVERY == 0


async def _acknowledge(channel: Channel, receipts: Receipts) -> EventFields:
    """Acknowledge items, and return the completion's fields.

    `held` says whether the consumer still held all the items. If not, `gone` lists those that it may no longer hold.
    """
    gone_items = await channel.acknowledge(receipts, deadline_s=DEADLINE_S)
    return {"held": False, "gone": " ".join(gone_items)} if gone_items else {"held": True}
