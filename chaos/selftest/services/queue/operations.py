"""The operations on queues."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, ClassVar

from tenfold.chaos.selftest.history import Json
from tenfold.chaos.selftest.sequences.conformance import to_plain
from tenfold.chaos.selftest.sequences.dice import (
    FLAG,
    Dice,
    Maybe,
    around,
    as_date,
    count_back,
    expand,
    payload,
    recent,
)
from tenfold.chaos.selftest.sequences.sequence import WAITED_OUT_S
from tenfold.chaos.selftest.sequences.specified_table import SHORT_TIMERS_S, SpecifiedTable
from tenfold.chaos.selftest.sequences.table import LONG_S, Role, operation, replies_of, reply_of, with_true_clocks
from tenfold.chaos.selftest.services.queue.specification import QueuesSpecification
from tenfold.client.client import Client
from tenfold.client.core.deliveries import Delivery, peek_item
from tenfold.client.lock.held import Held
from tenfold.client.queue import Message, PeekedMessage
from tenfold.client.queue.in_flight import RELEASE_DEADLINE_S
from tenfold.client.queue.peek import PEEK_COUNT_MAX
from tenfold.cluster.errors import TenfoldError

QUEUES = ("jobs", "jobs", "jobs", "jobs", "jobs", "dead")
TIMERS = (0, 0, *SHORT_TIMERS_S, LONG_S, LONG_S)
RETENTIONS = (1.5, 6.0, 50 * LONG_S)
BODY = payload(1000, 4096, 65_536)  # SQLite's overflow pages, and the part that `peek` returns
SMALL_BODY = payload(100)
COUNT = around(10, 100, 260, 1000)  # the batches of a redrive, a receive and a purge
PART_MESSAGES_MAX = 1000
GROUPS = ("g", "h", "i")
PRIORITY = Maybe(range(10))
ATTRIBUTES = Maybe([{"kind": "resize", "size": 17}, {"name": "é", "digits": "17", "share": -0.5, "none": 0}])
FENCE = Maybe(["current", "outdated"])
INVALID_SENDS = ({"priority": 10}, {"at": 1, "delay": 1}, {"attributes": dict.fromkeys("abcdefghijk", 1)})
OUTCOMES = ("processed", "processed", "raises", "unfinished", "released")
USES_OF_RECEIPTS = ("keep", "extend", "release", "release", "postpone", "ack")
IDLE_S = 0.05
JOB_S = 0.01
RELEASED_S = 0.6 * RELEASE_DEADLINE_S
"""A consumer that takes longer may have given up a release without an error."""


def _draw_outcomes(dice: Dice) -> Json:
    """Only the last delivery may stay unentered, because the consumer would release it after a while."""
    return [*dice.choices(OUTCOMES, k=dice.randrange(4)), dice.choice([*OUTCOMES, "not entered"])]


def _draw_jobs(dice: Dice) -> Json:
    """Return how often each job of each group fails."""
    return {group: dice.choices((0, 0, 0, 1, 2), k=dice.randint(1, 3)) for group in GROUPS[:2]}


def _draw_batches(dice: Dice) -> Json:
    """Return, for each of a few receives, what becomes of each message that it asks for."""
    return [dice.choices(USES_OF_RECEIPTS, k=dice.randint(2, 3)) for _ in range(5)]


async def advance_shard_time(client: Client, tag: str) -> None:
    """Wait until the shard of a hash tag has committed a later time than that of all earlier operations.

    Messages that become visible in the same millisecond are ordered by id instead. A sleep does not prevent that,
    because shard time stands still in a failover.
    """
    clock = "{" + tag + "}~clock"
    times_ms: set[int] = set()
    while len(times_ms) < 2:
        if message := await client.queue.receive(clock, visibility=0):
            times_ms.add(message.hidden_until_ms)
            await asyncio.sleep(0.001)
        else:
            await client.queue.send(clock, "")


async def deliver_outbox(client: Client, key: str) -> None:
    """Force the delivery of what the shard of `key` has for other shards, such as dead letters."""
    await client.txn.deliver_outbox(client.txn.shard_of(key.encode()))


async def peek_all(client: Client, queue: str) -> list[PeekedMessage]:
    messages: list[PeekedMessage] = []
    cursor = None
    while True:
        page = await client.queue.peek(queue, count=PEEK_COUNT_MAX, cursor=cursor)
        messages += page.messages
        if not (cursor := page.cursor):
            return messages


def _with_attributes(messages: Sequence[Message | PeekedMessage]) -> list[Json]:
    return [to_plain(message) | {"attributes": message.attributes} for message in messages]


class QueueTable(SpecifiedTable):
    """What the tables of queues share."""

    service = "queue"
    specification = QueuesSpecification
    opening: ClassVar[tuple[str, ...]] = ("create",)

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._serials = itertools.count(1)
        self._receipts: list[list[Message]] = []  # those of each receive

    def initial_state(self) -> QueuesSpecification:
        return QueuesSpecification({name: self._shards_of(name).pop() for name in self._names()})

    def _names(self) -> Sequence[str]:
        """Return the names of the queues, keys and locks."""
        raise NotImplementedError

    @property
    def _queues(self) -> Any:
        return self.checked(self.client.queue)

    def _body(self, description: str) -> bytes:
        """The specification recognises a message by the start of its body."""
        return b"%d:" % next(self._serials) + expand(description)

    def _receipt(self, position: int) -> Message:
        """Return the first receipt of an earlier receive, or for some positions its last."""
        return count_back(self._receipts, position)[-(position % 2)]

    async def _peek(self, queue: str, **options: Any) -> str | None:
        async def read() -> Json:
            page = await self.client.queue.peek(queue, **options)
            return {"messages": _with_attributes(page.messages), "cursor": page.cursor}

        cursor: str | None = (await self.check("peek", read(), queue, **options))["cursor"]
        return cursor

    async def _describe(self, queue: str) -> None:
        cursor = await self._peek(queue, count=PEEK_COUNT_MAX)
        while cursor:
            cursor = await self._peek(queue, count=PEEK_COUNT_MAX, cursor=cursor)
        await self._queues.state(queue)

    async def _read_keys(self, *keys: str) -> None:
        await self.check("values", self.client.kv.get_many(keys), keys)

    async def _receive(
        self, queue: str, dead_letters: str = "", take: Callable[[], Awaitable[Any]] | None = None, **options: Any
    ) -> Sequence[Message]:
        """The manual leaves open which dead letters a receive comes across, so the check looks at where they are.

        `take` replaces the call with one that has the same effect.
        """
        messages: list[Message] = []

        async def receive() -> Json:
            reply = await (take() if take else self.client.queue.receive(queue, **options))
            messages.extend([reply] if isinstance(reply, Message) else reply or [])
            dead = []
            if dead_letters:
                await deliver_outbox(self.client, queue)
                dead = [message.body for message in await peek_all(self.side.client, dead_letters)]
            return {"messages": _with_attributes(messages), "dead_letters": dead}

        await self.check("receive", receive(), queue, **options)
        self._receipts += [messages] if messages else []
        return messages

    async def _drain(self, queue: str, dead_letters: str = "") -> None:
        while messages := await self._receive(queue, dead_letters, count=1000, visibility=LONG_S):
            acks: Awaitable[object]
            if self.number % 2:
                acks = self.within(WAITED_OUT_S, self.client.queue.ack_all(messages))
            else:
                acks = replies_of(map(self.client.queue.ack, messages))
            await self.check("ack_together", acks, queue, [message.body for message in messages])


class Queues(QueueTable):
    """A queue and its dead-letter queue, which may be in another shard. Every third sequence has FIFO queues."""

    name = "queue"
    routine = "work"
    emptying = "drain"
    timed = ("delay_message", "abandon_message", "postpone_message", "expire_messages")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._is_fifo = self.number % 3 == 0
        self._jobs, self._dead = self.prefix + "jobs", self.prefix + "dead"
        self._results = "{" + self._jobs + "}results"  # a key and a queue
        self._lock = (self._results if self.number % 2 else self._dead) + "-lock"
        self._held: Held | None = None
        self._tokens: list[int] = []
        self._cursors: list[str | None] = [None]
        self._has_dead_letters = False

    def _names(self) -> Sequence[str]:
        return self._jobs, self._dead, self._results, self._lock

    def shards(self) -> set[int]:
        return self._shards_of(*self._names())

    def _dead_letters_of(self, queue: str) -> str:
        return self._dead if queue == "jobs" and self._has_dead_letters else ""

    async def contents(self) -> None:
        for queue in (self._jobs, self._dead):
            await self._describe(queue)
        await self._peek(self._results, count=PEEK_COUNT_MAX)
        await self._read_keys(self._results)

    async def remove(self) -> None:
        for queue in ("jobs", "dead"):
            await self.drain(queue)
            await reply_of(self.drop(queue))
        await reply_of(self._queues.drop(self._results))
        await self.close()

    async def close(self) -> None:
        held, self._held = self._held, None
        if held is not None:
            with suppress(TenfoldError):
                await held.release(deadline_s=1)

    async def _pass_lock_on(self) -> int:
        if self._held is not None:
            await self.calls.follow(self._held).release()
        self._held = await self.client.lock.acquire(self._lock, ttl=LONG_S)
        return self._held.token

    async def _options(self, fence: str = "", **options: Any) -> dict[str, Any]:
        """Return the keyword arguments of a send. An outdated token is that of the lock's previous holder."""
        while fence and len(self._tokens) < 2:
            self._tokens.append(await self.check("pass_lock_on", self._pass_lock_on()))
        if fence:
            pair = self._lock, self._tokens[-1 if fence == "current" else -2]
            options["if_fence"] = self._held if fence == "current" and "group" in options else pair
        if self._is_fifo and options.get("priority") != 9:  # A FIFO queue refuses it.
            options.pop("priority", None)
        return options

    def _settings(self, **settings: Any) -> dict[str, Any]:
        if settings.get("max_receives"):
            self._has_dead_letters = True
            settings["dead_letters"] = self._dead
        return settings

    @operation(
        Role.CHANGES,
        1,
        visibility=TIMERS,
        delay=Maybe([0, 0, 0.3, LONG_S]),
        retention=Maybe(RETENTIONS),
        backoff=Maybe([0.3, 2.0, LONG_S]),
        backoff_max=(3.0, 3 * LONG_S),
        max_length=Maybe([4, 40]),
        max_receives=(0, 1, 1, 2, 3),
        exist_ok=Maybe([False]),
        creates_dead_letters=FLAG,
    )
    async def create(self, creates_dead_letters: bool = False, **settings: Any) -> None:
        if creates_dead_letters:
            await self._queues.create(self._dead, fifo=self._is_fifo)
        await self._queues.create(self._jobs, fifo=self._is_fifo, **self._settings(**settings))

    @operation(
        Role.CHANGES,
        2,
        visibility=Maybe(TIMERS),
        delay=Maybe([0, 0, 0.3, LONG_S]),
        retention=Maybe([0, 0, *RETENTIONS]),
        backoff=Maybe([0, 0.3, 2.0, LONG_S]),
        backoff_max=Maybe([3.0, 3 * LONG_S]),
        max_length=Maybe([0, 0, 4, 40]),
        max_receives=Maybe([0, 1, 1, 2, 3]),
    )
    async def change(self, **settings: Any) -> None:
        await self._queues.change(self._jobs, **self._settings(**settings))

    @operation(
        Role.FILLS,
        10,
        body=BODY,
        priority=PRIORITY,
        group=Maybe(GROUPS),
        dedup_id=Maybe("abcd"),
        delay=Maybe(TIMERS),
        attributes=ATTRIBUTES,
        fence=FENCE,
    )
    async def send(self, body: str, **options: Any) -> None:
        data, options = self._body(body), await self._options(**options)

        async def send() -> None:
            await self._queues.send(self._jobs, data, **options)

        await (self.idempotent(send) if "dedup_id" in options else send())

    @operation(Role.FILLS, 8, body=BODY, group=GROUPS, priority=PRIORITY)
    async def send_once(self, body: str, **options: Any) -> None:
        """Send as a producer that may retry does, with an id of its own for each message."""
        await self.send(body, dedup_id=body, **options)

    @operation(
        Role.FILLS,
        3,
        body=SMALL_BODY,
        count=COUNT,
        priority=PRIORITY,
        group=Maybe(GROUPS),
        delay=Maybe(TIMERS),
        attributes=ATTRIBUTES,
        fence=FENCE,
    )
    async def send_many(self, body: str, count: int, **options: Any) -> None:
        bodies = [self._body(body) for _ in range(min(max(1, count), PART_MESSAGES_MAX))]
        await self._queues.send_many(self._jobs, bodies, **await self._options(**options))

    @operation(
        Role.FILLS,
        1,
        with_true_clocks,
        body=SMALL_BODY,
        seconds=(-LONG_S, 0.3, 3.0, LONG_S),
        is_list=FLAG,
        is_date=FLAG,
    )
    async def send_for_date(self, body: str, seconds: float, is_list: bool = False, is_date: bool = False) -> None:
        name, data = ("send_many", [self._body(body)]) if is_list else ("send", self._body(body))

        async def send() -> object:
            date = self.side.client.txn.context.clock.wall_ms() / 1000 + seconds
            return await getattr(self.client.queue, name)(self._jobs, data, at=as_date(date) if is_date else date)

        await self.check(name, send(), self._jobs, data, at=seconds)

    @operation(Role.CHANGES, 0.5, mistake=range(len(INVALID_SENDS)))
    async def make_mistakes(self, mistake: int) -> None:
        await reply_of(self._queues.send(self._jobs, self._body("0B#"), **INVALID_SENDS[mistake]))
        await reply_of(self._queues.create(self._jobs, max_receives=1))
        await self._queues.peek(self._jobs, count=PEEK_COUNT_MAX + 1)

    @operation(
        Role.DRAINS, 8, queue=QUEUES, visibility=Maybe(TIMERS), count=Maybe([2, 10, 300]), wait=Maybe([0.01, 0.01, 3])
    )
    async def receive(self, queue: str, **options: Any) -> Sequence[Message]:
        return await self._receive(self.prefix + queue, self._dead_letters_of(queue), **options)

    @operation(Role.CHANGES, body=SMALL_BODY, group=GROUPS, count=(1, 1, 5))
    async def work(self, body: str, group: str, count: int) -> None:
        """Send jobs, and fail one twice, with no option that overrides a setting. Then use an old receipt."""
        for _ in range(count):
            await reply_of(self.send(body, group=group))
        for _ in range(2):
            for message in await self.receive("jobs"):
                await self._peek(self._jobs)
                await self._queues.release(message)
        await self._describe(self._jobs)
        await self.use_outdated_receipt(LONG_S)

    @operation(Role.FILLS, seconds=SHORT_TIMERS_S)
    async def delay_message(self, seconds: float) -> None:
        await self.send("0B#", delay=seconds)

    @operation(Role.FILLS, seconds=SHORT_TIMERS_S)
    async def abandon_message(self, seconds: float) -> Sequence[Message]:
        await reply_of(self.send("0B#", delay=0, group=f"{next(self._serials)}"))
        return await self.receive("jobs", visibility=seconds)

    @operation(Role.CHANGES, seconds=SHORT_TIMERS_S, extends=FLAG)
    async def postpone_message(self, seconds: float, extends: bool = False) -> None:
        for message in await self.abandon_message(LONG_S):
            await (
                self._queues.extend(message, seconds=seconds)
                if extends
                else self._queues.release(message, delay=seconds)
            )

    @operation(Role.CHANGES, 0.5, seconds=RETENTIONS[:2])
    async def expire_messages(self, seconds: float) -> None:
        await reply_of(self.send("0B#", delay=0))
        await self.change(retention=seconds, delay=0)

    @operation(Role.CHANGES, 0.5, retention=(0, RETENTIONS[-1]))
    async def lengthen_retention(self, retention: float) -> None:
        """The messages have just expired, and are probably not deleted yet."""
        await self.expire_messages(0.1)
        await asyncio.sleep(0.2)
        await self._peek(self._jobs)
        await self.change(retention=retention)

    @operation(Role.CHANGES, 2, visibility=(0, LONG_S))
    async def use_outdated_receipt(self, visibility: float) -> None:
        """A worker comes back after its message has probably gone to another."""
        await reply_of(self.send("0B#", delay=0))
        for message in await self.receive("jobs", visibility=visibility):
            await self._queues.release(message, delay=0, tried=False)
            await self.receive("jobs", visibility=2.0, count=30)
            await self._queues.extend(message)
            await self._queues.release(message)
            await self._acknowledge(message, "0B#", "0B#")
            await self._queues.ack(message)

    @operation(Role.DRAINS, queue=QUEUES)
    async def drain(self, queue: str) -> None:
        await self._drain(self.prefix + queue, self._dead_letters_of(queue))

    async def _acknowledge(self, message: Message, put: str, send: str) -> None:
        """The results are in the shard of `jobs`, which need not be that of a dead letter."""
        await self._queues.ack(
            message,
            put={self._results: self._body(put)} if put else None,
            send={self._results: self._body(send)} if send else None,
        )

    @operation(Role.DRAINS, 4, position=recent, put=Maybe(BODY), send=Maybe(BODY))
    async def ack(self, position: int, put: str = "", send: str = "") -> None:
        if self._receipts:
            await self._acknowledge(self._receipt(position), put, send)

    @operation(Role.DRAINS, 2, positions=lambda dice: [recent(dice) for _ in range(dice.randrange(6))])
    async def ack_all(self, positions: list[int]) -> None:
        """The receipts may be outdated, repeated, or of both queues."""
        messages = [self._receipt(position) for position in positions if self._receipts]
        await self.check("ack_all", self.within(WAITED_OUT_S, self.client.queue.ack_all(messages)), messages)
        await self._peek(self._jobs, count=PEEK_COUNT_MAX)

    @operation(Role.DRAINS, 3, outcomes=_draw_outcomes, group=GROUPS)
    async def take_deliveries(self, outcomes: list[str], group: str) -> None:
        """Take a delivery for each outcome, and end their blocks in reverse order. A FIFO group allows only one."""
        outcomes = outcomes[-1:] if self._is_fifo else outcomes
        await reply_of(self._queues.send_many(self._jobs, [self._body("0B#") for _ in outcomes], group=group, delay=0))
        consumer = self.side.client.queue.consume(self._jobs, visibility=LONG_S, idle=IDLE_S)
        self.calls.add(f"pass  # A loop over `consume` takes deliveries, which end as {outcomes}.")
        loop = aiter(consumer)
        deliveries: list[Delivery[Message]] = []

        async def take() -> object:
            if (delivery := await self.within(WAITED_OUT_S, anext(loop, None))) is not None:
                if outcomes[len(deliveries)] != "not entered":
                    delivery.__enter__()
                deliveries.append(delivery)
            return peek_item(delivery)

        async def settle() -> None:
            for delivery, outcome in reversed(list(zip(deliveries, outcomes, strict=False))):
                if outcome in ("processed", "released", "raises"):
                    delivery.__exit__(InterruptedError if outcome == "raises" else None)
            await consumer.close()

        self.has_lost_track = True  # After any failure, the consumer releases its messages.
        try:
            for _ in outcomes:
                if not await self._receive(self._jobs, self._dead_letters_of("jobs"), take, visibility=LONG_S):
                    break
            planned_outcomes = list(zip(map(peek_item, deliveries), outcomes, strict=False))
            for message in (message for message, outcome in planned_outcomes if outcome == "released"):
                await self.checked(self.side.client.queue).release(message, delay=2.0)
            await self.check("settle", self.within(RELEASED_S, settle()), planned_outcomes)
        finally:
            await consumer.close()
        self.has_lost_track = False
        await self._peek(self._jobs, count=PEEK_COUNT_MAX)

    @operation(Role.CHANGES, 1.5, jobs=_draw_jobs, concurrency=(1, 2, 5), has_handler=(False, True))
    async def consume(self, jobs: dict[str, list[int]], concurrency: int, has_handler: bool) -> None:
        """Process a new queue. A handler fails by releasing its message, because an exception would be logged."""
        queue = self._results + "-work"
        failures: dict[bytes, int] = {}
        await self._queues.create(
            queue, fifo=self._is_fifo, visibility=LONG_S, max_receives=2, dead_letters=self._results
        )
        for group, counts in jobs.items():
            batch = {self._body("0B#"): count for count in counts}
            await self._queues.send_many(queue, list(batch), group=group)
            failures |= batch
        events: list[tuple[str, Message]] = []

        async def succeeds(message: Message) -> bool:
            events.append(("starts", message))
            await asyncio.sleep(JOB_S)
            failures[message.body] -= 1
            events.append(("processed" if failures[message.body] < 0 else "fails", message))
            return failures[message.body] < 0

        async def handle(message: Message) -> None:
            if not await succeeds(message):
                with suppress(TenfoldError):
                    await self.client.queue.release(message)

        async def consume() -> object:
            if has_handler:
                await self.client.queue.consume(queue, handle, concurrency=concurrency, idle=IDLE_S)
            else:
                async for delivery in self.client.queue.consume(queue, concurrency=concurrency, idle=IDLE_S):
                    with suppress(InterruptedError), delivery as message:
                        if not await succeeds(message):
                            raise InterruptedError
            await deliver_outbox(self.side.client, queue)
            return events

        await self.check("consume", self.within(RELEASED_S, consume()), queue, concurrency=concurrency)
        await self._queues.state(queue)
        await self._peek(self._results, count=PEEK_COUNT_MAX)
        await self._queues.drop(queue)

    @operation(Role.CHANGES, 4, batches=_draw_batches, fifo=lambda dice: dice.choice([True, True, False]))
    async def split_batches(self, batches: list[list[str]], fifo: bool) -> None:
        """Treat the messages of each receive differently, so that the next meets a group in mixed states.

        Independent steps seldom get there. The queue is new, because a backlog or a setting would get in the way.
        """
        queue = f"{self._results}-batches-{next(self._serials)}"
        await self._queues.create(queue, fifo=fifo, visibility=LONG_S)
        for group in GROUPS:
            await self._queues.send_many(queue, [self._body("0B#") for _ in range(3)], group=group)
        for uses in batches:
            messages = await self._receive(queue, count=len(uses))
            if messages:
                self._receipts.pop()  # Other steps know only the sequence's own queues.
            for message, use in zip(messages, uses, strict=False):
                match use:
                    case "extend":
                        await self._queues.extend(message, seconds=LONG_S)
                    case "release" | "postpone":
                        await self._queues.release(message, delay=0 if use == "release" else LONG_S)
                    case "ack":
                        await self._queues.ack(message)
        await self._describe(queue)
        await self._queues.drop(queue)

    @operation(Role.CHANGES, 5, position=recent, delay=Maybe(TIMERS), tried=Maybe([False]))
    async def release(self, position: int, **options: Any) -> None:
        if self._receipts:
            await self._queues.release(self._receipt(position), **options)

    @operation(Role.CHANGES, 3, position=recent, seconds=Maybe([*SHORT_TIMERS_S, LONG_S]))
    async def extend(self, position: int, **options: Any) -> None:
        if self._receipts:
            await self._queues.extend(self._receipt(position), **options)

    @operation(Role.CHANGES, 2, names_target=FLAG)
    async def redrive(self, names_target: bool = False) -> None:
        to = self._jobs if names_target else ""
        if self._is_fifo and to:  # A standard queue would pass its messages on in any order.
            await self._queues.create(self._dead, fifo=True)

        async def move() -> int:
            moved = await self.client.queue.redrive(self._dead, to=to)
            await deliver_outbox(self.client, self._dead)  # After an error, the client leaves that to the nodes.
            return moved

        await self.check("redrive", move(), self._dead, to=to)

    @operation(Role.DRAINS, 0.7, queue=QUEUES)
    async def purge(self, queue: str) -> None:
        self.retries.clear()  # A purge deletes the deduplication ids, and bodies must stay distinct.
        await self._queues.purge(self.prefix + queue)

    @operation(Role.DRAINS, 0.5, queue=QUEUES)
    async def drop(self, queue: str) -> None:
        self.retries.clear()
        await self._queues.drop(self.prefix + queue)

    @operation(Role.READS, 2, count=(1, 2, 30), position=recent)
    async def peek(self, count: int, position: int) -> None:
        """The cursor may be an old one."""
        self._cursors.append(await self._peek(self._jobs, count=count, cursor=count_back(self._cursors, position)))

    @operation(Role.READS)
    async def list_queues(self) -> None:
        await self._queues.list(self.prefix)


class PartitionedQueues(QueueTable):
    """A queue with partitions. Every second sequence has a FIFO queue."""

    name = "partitions"
    sequences = 3
    routine = "send"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._jobs = self.prefix + "jobs"

    def _names(self) -> Sequence[str]:
        return [self._jobs]

    async def contents(self) -> None:
        await self._describe(self._jobs)

    @operation(Role.DRAINS, 0.3)
    async def remove(self) -> None:
        await self._queues.drop(self._jobs)

    @operation(Role.CHANGES, partitions=(2, 2, 3), max_length=Maybe([6]))
    async def create(self, partitions: int, **settings: Any) -> None:
        settings["partitions"] = min(partitions, self.side.client.txn.shards)
        await reply_of(self._queues.create(self._jobs, fifo=self.number % 2 == 0, **settings))
        await self._queues.change(self._jobs, **settings)

    @operation(
        Role.FILLS,
        10,
        body=BODY,
        group=lambda dice: dice.choice(["", *"ghijk"]),
        dedup_id=Maybe("abcd"),
        delay=Maybe(TIMERS),
        count=Maybe([3]),
    )
    async def send(self, body: str, group: str, count: int = 0, **options: Any) -> None:
        options["group"] = group or ("g" if self.number % 2 == 0 else "")  # A FIFO queue orders only groups.
        if count and "dedup_id" not in options:
            await self._queues.send_many(self._jobs, [self._body(body) for _ in range(count)], **options)
        else:
            await self._queues.send(self._jobs, self._body(body), **options)

    @operation(Role.DRAINS, 4, visibility=TIMERS, count=Maybe([3]), settles=Maybe(["ack", "release", "extend"]))
    async def receive(self, settles: str = "", **options: Any) -> None:
        if await self._receive(self._jobs, **options) and settles:
            await getattr(self._queues, settles)(self._receipt(0))

    @operation(Role.DRAINS, 2)
    async def drain(self) -> None:
        await self._drain(self._jobs)

    @operation(Role.DRAINS)
    async def purge(self) -> None:
        await self._queues.purge(self._jobs)


TABLES = (Queues, PartitionedQueues)
