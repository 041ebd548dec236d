"""The operations on topics. `low_level.py` has those on which consumer groups and Kafka's producers are built."""

from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

from tenfold.chaos.selftest.history import Json
from tenfold.chaos.selftest.sequences.conformance import to_plain
from tenfold.chaos.selftest.sequences.dice import FLAG, Dice, Maybe, count_back, expand
from tenfold.chaos.selftest.sequences.replies import Incomparable
from tenfold.chaos.selftest.sequences.specified_table import SHORT_TIMERS_S, SpecifiedTable
from tenfold.chaos.selftest.sequences.table import LONG_S, Role, all_of, operation, reply_of
from tenfold.chaos.selftest.services.stream.low_level import COUNT, KEYS, PARTITIONS, VALUE, Groups, Producers, moment
from tenfold.chaos.selftest.services.stream.specification import StreamsSpecification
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
EVENT_TIMES = tuple(4_000_000_000 + second for second in (0, 3, 21, 9, 10, 3, 35, 19))
"""They are in the future, and closer together than the lateness, so that no window closes."""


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
        has_headers=FLAG,
    )
    async def produce(self, key: str | None, value: str = "", has_headers: bool = False, **options: Any) -> None:
        options |= {"key": key and key.encode(), "headers": {"h": b"1", "empty": b""} if has_headers else None}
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

    async def _in_one_session[T](self, membership: Awaitable[T]) -> T:
        began_s = self.side.leaders.now_s()
        result = await membership
        if self.side.leaders.now_s() - began_s >= LEAVE_TIMEOUT_S:
            raise Incomparable("the member may have left without its last commit")
        return result

    @operation(
        Role.CHANGES,
        3,
        failures=lambda dice: [dice.random() < 0.3 for _ in range(dice.choice((1, 2, 5)))],
        most=Maybe([2, 1000]),
        start=Maybe(_position),
        silence=Maybe([60]),
    )
    async def consume(self, failures: list[bool], most: int = 0, **options: Any) -> None:
        """Take a delivery for each item of `failures`, which says whether its block raises."""
        await self._describe()  # A consumer would wait for a missing topic.
        options = await self._positions(**options, group=self._group, idle=IDLE_S)

        async def consume() -> object:
            consumer = self.client.stream.consume(self._topic, **options)
            loop: AsyncIterable[Any] = consumer.batches(most) if most else consumer
            deliveries: list[Json] = []
            try:
                async for delivery in loop:
                    has_raised = failures[len(deliveries)]
                    with suppress(InterruptedError), delivery as item:
                        deliveries.append({"records": item if most else [item], "has_raised": has_raised})
                        if has_raised:
                            raise InterruptedError
                    if len(deliveries) == len(failures):
                        break
            finally:
                await consumer.close()
            offsets = {row.partition: row.offset for row in await self.client.stream.offsets(self._group)}
            return {"deliveries": deliveries, "was_idle": len(deliveries) < len(failures), "offsets": offsets}

        await self.check("consume", self._in_one_session(consume()), self._topic, **options)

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
        start=Maybe(["earliest"]),
        silence=Maybe([60]),
        forgets=Maybe([False, False, True]),
    )
    async def aggregate(self, shape: Json, reducer: str, forgets: bool = False, **options: Any) -> None:
        await self._describe()
        options |= {"group": self.prefix + "windows", "idle": IDLE_S}
        stream, (size, *rest) = self.client.stream, shape
        total = window_kinds.total(_offset_from_one).named(reducer)

        async def results(aggregation: Any, describe: Callable[[Any], Json]) -> object:
            await aggregation
            return sorted([describe(window) async for window in aggregation.results()])

        aggregation: Any
        if isinstance(size, int):
            options["every"] = rest[0]
            aggregation = stream.count_windows(self._topic, size, total, key=_window_key, **options)
            run = results(aggregation, lambda window: [window.key, window.first_offset, window.value, window.over])
            check = partial(self.check, "count_windows", self._in_one_session(run), self._topic, size, reducer)
        else:
            kind = getattr(window_kinds, size)(rest[0], **({"every": rest[1]} if rest[1:] else {}))
            aggregation = stream.windows(self._topic, kind, total, key=_window_key, time=_time, lateness=99, **options)
            run = results(aggregation, lambda window: [window.key, -(-window.start_ms // 1000), window.value])
            options["time"] = EVENT_TIMES
            check = partial(self.check, "windows", self._in_one_session(run), self._topic, shape, reducer)
        await reply_of(check(**options))
        if forgets:
            await self.check("forget", aggregation.forget(), options["group"])


async def _collect(iterate: Callable[..., AsyncIterable[Record]], topic: str, **options: Any) -> list[Record]:
    return [record async for record in iterate(topic, **options)]


def _keep_fields(state: list[object], record: Record) -> None:
    """A snapshot can contain only plain data."""
    state.append(to_plain(record))


def _window_key(record: Record) -> str:
    return f"{record.partition}/{record.key!r}"


def _time(record: Record) -> int:
    return EVENT_TIMES[record.offset % len(EVENT_TIMES)]


def _offset_from_one(record: Record) -> int:
    return record.offset + 1


TABLES = (Topics, Groups, Producers)
