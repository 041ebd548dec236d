"""The operations on topics. `low_level.py` has those on which consumer groups and Kafka's producers are built."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import ExitStack, aclosing, asynccontextmanager, suppress
from functools import partial
from typing import Any

from tenfold.chaos.selftest.history import Json
from tenfold.chaos.selftest.sequences.conformance import to_plain
from tenfold.chaos.selftest.sequences.dice import FLAG, Dice, Maybe, as_date, count_back, expand
from tenfold.chaos.selftest.sequences.specified_table import SHORT_TIMERS_S, SpecifiedTable
from tenfold.chaos.selftest.sequences.table import LONG_S, Role, all_of, operation, reply_of
from tenfold.chaos.selftest.services.stream.low_level import (
    COUNT,
    KEYS,
    PARTITIONS,
    PAST_S,
    VALUE,
    Groups,
    Producers,
    moment,
)
from tenfold.chaos.selftest.services.stream.specification import FUTURE_S, StreamsSpecification, event_time
from tenfold.client.stream import windows as window_kinds
from tenfold.client.stream.group import LEAVE_TIMEOUT_S, SESSION_TIMEOUT_MS_MIN
from tenfold.client.stream.topics import GroupStoreClient
from tenfold.cluster.formats.record_batches import Record, murmur2
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupPart, GroupTopic
from tenfold.proto.gen.stream_pb2 import StreamOp

IDLE_S = 0.2
RETENTION = Maybe([0, LONG_S, LONG_S, *SHORT_TIMERS_S])
RETENTION_BYTES = Maybe([0, 1, 300, 5000, 10**9])
COMPACTED = Maybe([True, False])
WINDOWS = (["tumbling", 10], ["hopping", 10, 5], ["sliding", 10], ["session", 4.5])
HEADERS = {"mapping": {"h": b"1", "empty": b""}, "pairs": [("h", b"1"), ("é", None), ("h", b"2")]}
OUTCOMES = ("processed", "processed", "processed", "raises", "raises", "ends last", "unfinished")
JOB_S = 0.3
SHARING_S = 2.1
"""With a heartbeat every second, a second member has its partitions shortly before this."""


def _position(dice: Dice) -> Json:
    return dice.choice(["earliest", "latest", moment(dice), {"offset": dice.choice((0, 1, 2, 9))}])


class Topics(SpecifiedTable):
    """One topic, with a group of consumers and a group for each kind of windows."""

    name = service = "stream"
    specification = StreamsSpecification
    sequences = 20
    opening = ("create",)
    routine = "produce_many"
    emptying = "trim"
    timed = ("expire", "fall_silent")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._topic = self.prefix + "topic"
        self._group = self.prefix + "group"
        self._exists = False
        self._event_offsets: dict[str, list[int]] = {}
        self._silent: dict[str, tuple[float, list[GroupPart]]] = {}  # by group: the timeout, and the owner's parts
        self._silent_groups: list[str] = []

    def initial_state(self) -> StreamsSpecification:
        return StreamsSpecification({key.encode(): murmur2(key.encode()) for key in KEYS})

    def shards(self) -> set[int]:
        partitions = [f"{self._topic}-{number}" for number in range(max(PARTITIONS) + 1)]
        return self._shards_of(*partitions, self._group, *self._silent)

    def forget_metadata(self) -> None:
        self.client.stream._topics.metadata_cache.pop(self._topic, None)

    @property
    def _stream(self) -> Any:
        return self.checked(self.client.stream)

    async def _records(self, **options: Any) -> None:
        await self.check(
            "records", _collect(self.client.stream.records, self._topic, **options), self._topic, **options
        )

    async def _positions(self, **options: Any) -> dict[str, Any]:
        """Turn each drawn offset into one for every partition. None is beyond its end, for which a call would wait."""
        for name, value in options.items():
            if isinstance(value, dict):
                states = await self._stream.describe(self._topic)
                options[name] = {state.partition: min(value["offset"], state.end) for state in states}
            elif name in ("start", "until") and isinstance(value, int) and value % 2:
                options[name] = as_date(value)
        return options

    async def contents(self) -> None:
        for group in list(self._silent):
            await self._take_over(group)
        await self._stream.offsets(self._group)
        if await self._stream.list(self.prefix):
            await self._records()
            await self._describe()
            for key in self._event_offsets:
                await self._stream.events(self._topic, key.encode())

    async def _describe(self) -> None:
        await self._stream.describe(self._topic)

    async def remove(self) -> None:
        for group in self._silent_groups:
            await self._groups.forget(group)
        self._silent.clear()
        await self.drop()

    # -- topics --------------------------------------------------------------------------------------------------------

    @operation(
        Role.CHANGES,
        partitions=(1, 1, 2, 3),
        retention=RETENTION,
        retention_bytes=RETENTION_BYTES,
        compacted=COMPACTED,
        exist_ok=Maybe([False, True]),
    )
    async def create(self, **settings: Any) -> None:
        await self._stream.create(self._topic, **settings)
        self._exists = True

    @operation(
        Role.CHANGES,
        2,
        partitions=Maybe([2, 3, 3, 1001]),
        retention=RETENTION,
        retention_bytes=RETENTION_BYTES,
        compacted=COMPACTED,
    )
    async def change(self, **settings: Any) -> None:
        await self._stream.change(self._topic, **settings)
        self.forget_metadata()

    @operation(Role.CHANGES, 0.5, seconds=SHORT_TIMERS_S, key=KEYS)
    async def expire(self, seconds: float, key: str) -> None:
        await self.produce(key=key)
        await self.change(retention=seconds)

    @operation(Role.DRAINS, 0.4)
    async def drop(self) -> None:
        self._exists = False
        await self._stream.drop(self._topic)

    @operation(Role.DRAINS, 4, keeping=(0, 0, 0, 1, 3))
    async def trim(self, keeping: int) -> None:
        """Delete all but the newest records of each partition."""
        topics = self.client.stream._topics

        async def trim(partition: int, offset: int) -> int:
            op = StreamOp(kind=StreamOp.TRIM, topic=self._topic, partition=partition, offset=offset)
            return (await topics.run(topics.shard_of(self._topic, partition), op))[0].offset

        for state in await self._stream.describe(self._topic):
            arguments = state.partition, max(0, state.end - keeping)
            await self.check("trim", trim(*arguments), self._topic, *arguments)

    # -- records -------------------------------------------------------------------------------------------------------

    @operation(
        Role.FILLS,
        6,
        value=Maybe(VALUE),
        key=(*KEYS, *KEYS, None),
        time=lambda dice: dice.choice([None, moment(dice), moment(dice)]),
        partition=Maybe(PARTITIONS),
        headers=Maybe(list(HEADERS)),
    )
    async def produce(self, key: str | None, value: str = "", headers: str = "", **options: Any) -> None:
        options |= {"key": key and key.encode()} | ({"headers": HEADERS[headers]} if headers else {})
        if (options.get("time") or 0) % 2:
            options["time"] = as_date(options["time"])
        arguments = self._topic, expand(value) if value else None
        request = self.client.stream.produce(*arguments, **options)
        await self.check("produce" if self._exists else "create_and_produce", request, *arguments, **options)
        self._exists = True

    @operation(Role.FILLS, 3, count=COUNT, key=KEYS, time=moment)
    async def produce_many(self, count: int, key: str, time: int) -> None:
        records = [(b"%d" % number, time + number % 7) for number in range(max(1, count))]
        requests = all_of(self.client.stream.produce(self._topic, value, key=key, time=at) for value, at in records)
        await self.check("produce_many", requests, self._topic, key.encode(), records)

    @operation(Role.FILLS, 4, key=KEYS, count=(1, 1, 2, 20, 0), expected=(None, "last", "last", "outdated", -1, 0))
    async def append(self, key: str, count: int, expected: Any) -> None:
        offsets = self._event_offsets.setdefault(key, [-1])
        if isinstance(expected, str):
            expected = count_back(offsets, int(expected == "outdated"))
        events = [b"%d" % number for number in range(count)]
        offsets.append(await self._stream.append(self._topic, key.encode(), *events, expected=expected))

    @operation(Role.READS, 2, partition=PARTITIONS, offset=COUNT, wait=Maybe([0.05]))
    async def read(self, partition: int, offset: int, **options: Any) -> None:
        await self._stream.partition_count(self._topic)
        await self._stream.read(self._topic, partition, offset, **options)
        await self._stream.read_page(self._topic, partition, offset, **options)

    @operation(Role.READS, 3, partition=PARTITIONS, time=_position)
    async def seek(self, partition: int, time: Any) -> None:
        await self._stream.partitions(self._topic, None)
        await self._stream.resolve_offset(self._topic, partition, **await self._positions(start=time))

    @operation(Role.READS, 2, start=Maybe(_position), until=Maybe(_position), partition=Maybe(PARTITIONS))
    async def records(self, **options: Any) -> None:
        await self._records(**await self._positions(**options))

    @operation(Role.READS, start=Maybe(_position), partition=Maybe([0]))
    async def follow(self, **options: Any) -> None:
        options = await self._positions(**options, idle=IDLE_S)

        async def follow() -> object:
            records = await _collect(self.client.stream.follow, self._topic, **options)
            return sorted(records, key=lambda record: record.partition)

        await self.check("follow", follow(), self._topic, **options)

    @operation(Role.DRAINS, 0.3)
    async def recreate_under_follower(self) -> None:
        await reply_of(self.drop())
        await self.produce("x")
        async with aclosing(self.side.client.stream.follow(self._topic)) as follower:
            await anext(follower)
            await self.drop()
            await self.produce_many(3, "x", 0)
            await self.check("follow_into_new_topic", anext(follower))

    @operation(Role.READS, key=KEYS, after=Maybe(COUNT))
    async def events(self, key: str, **options: Any) -> None:
        await self._stream.events(self._topic, key.encode(), **options)

    @operation(Role.READS, until=Maybe(_position), snapshots=Maybe(["records"]))
    async def replay(self, **options: Any) -> None:
        options = await self._positions(**options)
        initial: list[object] = []
        replay = self.client.stream.replay(self._topic, _keep_fields, initial, **options)
        await self.check("replay", replay, self._topic, None, [], **options)

    # -- consumer groups -----------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def _member(self, topics: str | list[str], **options: Any) -> AsyncIterator[Any]:
        consumer = self.client.stream.consume(topics, **options)
        try:
            yield consumer
        finally:
            await consumer.close()

    async def _committed(self, group: str) -> dict[int, int]:
        return {row.partition: row.offset for row in await self.client.stream.offsets(group)}

    @operation(
        Role.CHANGES,
        2.5,
        outcomes=lambda dice: dice.choices(OUTCOMES, k=dice.choice((1, 2, 5))),
        most=Maybe([2, 1000]),
        start=Maybe(_position),
        silence=Maybe([60]),
        stops=FLAG,
        has_missing_topic=FLAG,
    )
    async def consume(
        self, outcomes: list[str], most: int = 0, stops: bool = False, has_missing_topic: bool = False, **options: Any
    ) -> None:
        """Take a delivery for each outcome. Some blocks stay open meanwhile, as in a pool of workers."""
        await self._describe()  # A consumer would wait for a missing topic.
        options = await self._positions(**options, group=self._group, idle=IDLE_S)
        topics = [self.prefix + "missing", self._topic] if has_missing_topic else self._topic
        deliveries: list[Json] = []

        async def take(consumer: Any, last_blocks: ExitStack) -> None:
            async for delivery in consumer.batches(most) if most else consumer:
                outcome, item = outcomes[len(deliveries)], delivery.__enter__()
                deliveries.append({"records": item if most else [item], "outcome": outcome})
                if outcome == "ends last":
                    last_blocks.push(delivery)
                elif outcome != "unfinished":
                    delivery.__exit__(InterruptedError if outcome == "raises" else None)
                if len(deliveries) == len(outcomes):
                    if not stops:
                        break
                    consumer.stop()

        async def consume() -> object:
            async with self._member(topics, **options) as consumer:
                with ExitStack() as last_blocks:
                    await take(consumer, last_blocks)
            offsets = await self._committed(self._group)
            return {"deliveries": deliveries, "was_idle": len(deliveries) < len(outcomes), "offsets": offsets}

        await self.check("consume", self.within(LEAVE_TIMEOUT_S, consume()), self._topic, **options)

    @operation(Role.CHANGES, 0.4, first_stays_s=(0.8, SHARING_S, SHARING_S), failing=Maybe([2, 3]))
    async def share(self, first_stays_s: float, failing: int = 0) -> None:
        """A second member joins while the first is working. Every `failing`-th block of each raises."""
        for key in KEYS:
            await self.produce_many(6, key, PAST_S)
        group = self.prefix + "pair"
        events: list[tuple[str, int, int, int]] = []

        async def work(member: int, joins_s: float, leaves_s: float) -> None:
            await asyncio.sleep(joins_s)
            async with self._member(self._topic, group=group) as consumer:
                timer, count = asyncio.get_running_loop().call_later(leaves_s - joins_s, consumer.stop), 0
                async for delivery in consumer:
                    with suppress(InterruptedError), delivery as record:
                        events.append(("starts", member, record.partition, record.offset))
                        await asyncio.sleep(JOB_S)
                        count += 1
                        raises = failing and count % failing == 0
                        events.append(("raises" if raises else "processed", member, record.partition, record.offset))
                        if raises:
                            raise InterruptedError
                timer.cancel()

        async def share() -> object:
            await all_of([work(1, 0, first_stays_s), work(2, 2 * JOB_S, SHARING_S)])
            return {"events": events, "offsets": await self._committed(group)}

        await self.check("share", self.within(LEAVE_TIMEOUT_S, share()), self._topic, group=group)

    @property
    def _groups(self) -> GroupStoreClient:
        return GroupStoreClient(self.client.txn)

    async def _heartbeat(self, group: str, member: str, seconds: float) -> list[GroupPart]:
        topics = [GroupTopic(topic=group, partitions=1)]
        beat = self._groups.do(group, kind=GroupOp.BEAT, member=member, silent_ms=int(1000 * seconds), topics=topics)
        return list((await beat).parts)

    @operation(Role.CHANGES, 2, seconds=SHORT_TIMERS_S)
    async def fall_silent(self, seconds: float) -> None:
        """A member of a new group stops sending heartbeats. Another tries to take over, also in `contents`."""
        seconds = max(seconds, SESSION_TIMEOUT_MS_MIN / 1000)
        self._silent_groups.append(group := f"{self._group}{len(self._silent_groups)}")

        async def join() -> bool:
            self._silent[group] = seconds, await self._heartbeat(group, "first", seconds)
            return bool(self._silent[group][1])

        await self.check("fall_silent", join(), group, seconds)
        await self._take_over(group)

    async def _take_over(self, group: str) -> None:
        seconds, parts = self._silent[group]

        async def take_over() -> bool:
            return bool(await self._heartbeat(group, "second", seconds))

        async def commit() -> object:
            progress = [GroupPart(topic=group, epoch=part.epoch, offset=1) for part in parts]
            result = await self._groups.do(group, kind=GroupOp.COMMIT, member="first", parts=progress)
            return {"is_refused": bool(result.lost), "offsets": await self.client.stream.offsets(group)}

        if await self.check("take_over", take_over(), group):
            del self._silent[group]
            await self.check("commit_as_former_owner", commit(), group)

    @operation(
        Role.CHANGES,
        2,
        shape=(*WINDOWS, [3, None], [3, 1]),
        reducer=("sum", "sum", "sum", "renamed"),
        start=Maybe(["earliest", "earliest", "latest"]),
        silence=Maybe([60]),
        forgets=Maybe([False, False, True]),
        failing=lambda dice: dice.choice((None, 0, 1, 2)),
        intrudes=Maybe([False, True]),
    )
    async def aggregate(
        self, shape: Json, reducer: str, forgets: bool = False, failing: int | None = None, **options: Any
    ) -> None:
        """The block of the `failing`-th window raises. With None, the aggregation is awaited and delivers nothing.

        Each type of window has its own group, but one that `intrudes` uses that of another.
        """
        await self._describe()
        stream, (size, *rest) = self.client.stream, shape
        options |= {"group": f"{self.prefix}windows-{'tumbling' if options.pop('intrudes', False) else size}"}
        options["idle"] = IDLE_S
        total = window_kinds.total(_offset_from_one).named(reducer)

        async def run(describe: Callable[[Any], Json], has_late: bool) -> object:
            delivered: list[Json] | None = None
            if failing is None:
                await aggregation
            else:
                delivered, count = [], 0
                async for delivery in aggregation:
                    with suppress(InterruptedError), delivery as window:
                        if (count := count + 1) == failing:
                            raise InterruptedError
                        delivered.append(describe(window))
            results = sorted([describe(window) async for window in aggregation.results()])
            late = [[record.partition, record.offset] async for record in aggregation.late()] if has_late else []
            return {"results": results, "late": sorted(late), "delivered": delivered}

        aggregation: Any
        if isinstance(size, int):
            options["every"] = rest[0]
            aggregation = stream.count_windows(self._topic, size, total, key=_partition_and_key, **options)
            running = run(lambda window: [window.key, window.first_offset, window.value, window.over], has_late=False)
            check = partial(
                self.check, "count_windows", self.within(LEAVE_TIMEOUT_S, running), self._topic, size, reducer
            )
        else:
            kind = getattr(window_kinds, size)(rest[0], **({"every": rest[1]} if rest[1:] else {}))
            spans_partitions, origin = size in ("tumbling", "hopping"), PAST_S if self.number % 3 else FUTURE_S
            options["lateness"] = 5 if spans_partitions else 99
            key = (lambda record: repr(record.key)) if spans_partitions else _partition_and_key
            aggregation = stream.windows(
                self._topic, kind, total, key=key, time=lambda record: event_time(origin, record.offset), **options
            )
            running = run(
                lambda result: [result.key, -(-result.start_ms // 1000), result.value, result.over], has_late=True
            )
            options["time"] = origin
            check = partial(self.check, "windows", self.within(LEAVE_TIMEOUT_S, running), self._topic, shape, reducer)
        await reply_of(check(**options))
        if forgets:
            await self.check("forget", aggregation.forget(), options["group"])


async def _collect(iterate: Callable[..., AsyncIterable[Record]], topic: str, **options: Any) -> list[Record]:
    return [record async for record in iterate(topic, **options)]


def _keep_fields(state: list[object], record: Record) -> None:
    """A snapshot can contain only plain data."""
    state.append(to_plain(record))


def _partition_and_key(record: Record) -> str:
    return f"{record.partition}/{record.key!r}"


def _offset_from_one(record: Record) -> int:
    return record.offset + 1


TABLES = (Topics, Groups, Producers)
