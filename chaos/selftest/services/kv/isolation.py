"""The journey that mixes transactions across shards with plain reads, writes and messages.

A transaction takes effect at one instant, although its shards apply it one after another. A distant producer stretches
the time between those steps. A nearby worker waits for the first sign of the transaction, and at once reads the rest of
it or overwrites a part, as the consumer of an order does. Each round has new keys, so an unknown
outcome disturbs no other.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable

from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios.call import Call, ForeignCall
from tenfold.chaos.selftest.scenarios.journey import Journey
from tenfold.chaos.selftest.scenarios.scenario import journeys
from tenfold.chaos.selftest.tap.connections import Tap, send_call
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.client.client import Client
from tenfold.cluster.ports import Channel
from tenfold.proto.gen import node_pb2

ISOLATED = Guarantee(
    "isolated",
    "A transaction takes effect at one instant for plain reads, writes and consumers, and overwrites no later write.",
    "A worker sees a key or the message of a transaction that has not returned yet, and reads or overwrites the rest.",
    "use --faults kill on a temporary cluster with at least three replicas and two shards, or raise --duration",
    bug="keys-ignore-prepared-transactions",
    service="kv",
    occasions_min=4,
)
DISTANCE_S = 0.15
"""The delay of each of the producer's requests."""
POLL_S = 0.04
ROUND_PAUSE_S = 1.0
PEEKED_MESSAGES_MAX = 100
NEW = b"new"
SHIPPED = b"shipped"
INCOMPLETE = "came after another change of the same transaction had been seen, and gave"
OVERWRITTEN = "shows that a transaction has overwritten a put that came after its effects. It gave"
COMMIT = ForeignCall("client.transaction()")


class _Order:
    """One transaction. It writes `key` and deletes `draft` in one shard, and writes `index` and sends in another."""

    def __init__(self, journey: Journey, shard: int, number: int) -> None:
        self._journey = journey
        self._kv = journey.steady.kv
        self._queues = journey.steady.queue
        self._key, self._draft = (journey.name_in(shard, f"{label}-{number}") for label in ("order", "draft"))
        self._index = journey.name_in(shard + 1, f"index-{number}")
        self._queue = journey.name_in(shard + 1, f"jobs-{shard}")
        self._body = b"order %d" % number
        self._began_ns = journey.now_ns()
        self._has_ended = False
        self._has_received = False
        self._is_shipped = False

    async def run(self, producer: Client, sign: _Sign, reaction: _Reaction) -> None:
        """Raises Violated, and the TenfoldError of an outage."""
        await self._kv.put(self._draft, NEW)
        await run_together([self._commit(producer), self._work(sign, reaction)])
        if self._is_shipped:
            await self._expect_key(self._key, SHIPPED, OVERWRITTEN)
        await self._queues.ack_all(await self._queues.receive(self._queue, count=10))

    async def _commit(self, producer: Client) -> None:
        with self._journey.attempting(COMMIT):
            async with producer.transaction() as transaction:
                await transaction.put(self._key, NEW)
                await transaction.delete(self._draft)
                await transaction.put(self._index, NEW)
                await transaction.send(self._queue, self._body)
        self._has_ended = True

    async def _work(self, sign: _Sign, reaction: _Reaction) -> None:
        while not self._has_ended:
            if await sign(self):
                return await reaction(self)
            await asyncio.sleep(POLL_S)
        return None

    # -- signs ---------------------------------------------------------------------------------------------------------

    async def has_message(self) -> bool:
        if message := await self._queues.receive(self._queue):
            self._has_received = message.body == self._body
            await self._queues.ack_all([message])
        return self._has_received

    async def has_index(self) -> bool:
        return await self._kv.get(self._index) is not None

    async def has_key(self) -> bool:
        return await self._kv.get(self._key) is not None

    # -- reactions: each tries one kind of request, because the first one may complete the transaction -----------------

    async def get_keys(self) -> None:
        await run_together([self._expect_key(self._key, NEW), self._expect_key(self._index, NEW)])

    async def get_deleted_key(self) -> None:
        await self._expect_key(self._draft, None)

    async def scan_keys(self) -> None:
        call = Call(self._kv.scan, prefix=self._key)
        self._expect(call, [item.value async for item in call() if item.key == self._key.encode()], [NEW])

    async def ship(self) -> None:
        await self._kv.put(self._key, SHIPPED)
        self._is_shipped = True

    async def find_message(self) -> None:
        call = Call(self._queues.peek, self._queue, count=PEEKED_MESSAGES_MAX)
        if not self._has_received and (page := await call()).cursor is None:
            self._expect(call, [row.body for row in page.messages if row.body == self._body], [self._body])

    async def _expect_key(self, key: str, expected: bytes | None, verb: str = INCOMPLETE) -> None:
        call = Call(self._kv.get, key)
        entry = await call()
        self._expect(call, entry and entry.value, expected, verb)

    def _expect(self, call: Call[object], actual: object, expected: object, verb: str = INCOMPLETE) -> None:
        self._journey.expect(call, actual, expected, self._began_ns, verb)


type _Sign = Callable[[_Order], Awaitable[bool]]
type _Reaction = Callable[[_Order], Awaitable[None]]

ROUNDS: tuple[tuple[_Sign, _Reaction], ...] = (
    (_Order.has_message, _Order.get_keys),
    (_Order.has_message, _Order.ship),
    (_Order.has_key, _Order.find_message),
    (_Order.has_index, _Order.scan_keys),
    (_Order.has_key, _Order.get_keys),
    (_Order.has_index, _Order.ship),
    (_Order.has_message, _Order.get_deleted_key),
)


async def _send_from_afar(channel: Channel, request: node_pb2.CallRequest, timeout_s: float) -> node_pb2.CallReply:
    await asyncio.sleep(DISTANCE_S)
    return await send_call(channel, request, timeout_s)


async def work_on_orders(journey: Journey) -> None:
    """Run each round twice at once with the shards exchanged, since either may be the one that decides."""
    journey.uses_own_client = False
    producer = journey.course.new_client()
    Tap(producer, _send_from_afar)

    async def run_order(shard: int, number: int, sign: _Sign, reaction: _Reaction) -> None:
        with journey.attempting(COMMIT):
            await _Order(journey, shard, number).run(producer, sign, reaction)

    async with producer:
        await journey.begin()
        if journey.stage.shards == 1:
            return
        for number, (sign, reaction) in zip(journey.rounds(), itertools.cycle(ROUNDS), strict=False):
            await run_together(run_order(shard, number, sign, reaction) for shard in (1, 2))
            await journey.pause(ROUND_PAUSE_S)


ISOLATION_JOURNEYS = journeys(ISOLATED, work_on_orders)
