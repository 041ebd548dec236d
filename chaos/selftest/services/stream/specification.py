"""The specification of streams: which replies docs/services/streams.md and the Python reference allow.

`selftest/specification.py` explains the vocabulary. The state covers one topic, and one client that makes one call at a
time. Retention and compaction run in the background, so a record first becomes *deletable*. A read may then show it or
not, but once it has been missed, it is gone.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any

from tenfold.chaos.selftest.specification import (
    ANY,
    Between,
    Call,
    Chosen,
    Fields,
    OneOf,
    Refused,
    Specification,
    Timer,
    require,
)

PARTITIONS_MAX = 1000
OVERHEAD_BYTES_MAX = 100
"""What a record takes beside its key and value, if it has a batch of its own."""
FUTURE_S = 4_000_000_000

Plain = dict[str, Any]
Start = str | float | Mapping[int, int]


@dataclass(eq=False)
class Record:
    partition: int
    offset: int
    time_ms: Chosen
    key: bytes | None
    value: bytes | None
    headers: Sequence[Any]
    written: Timer
    """A timer of 0 s, which stands for the time of the call. Retention ignores the record's own timestamp."""
    is_event: bool = False
    has_expired: bool = False
    is_superseded: bool = False

    @property
    def is_deletable(self) -> bool:
        return self.has_expired or self.is_superseded

    @property
    def size(self) -> int:
        return len(self.key or b"") + len(self.value or b"")

    def shown(self) -> Fields:
        names = ("partition", "offset", "time_ms", "key", "value", "headers")
        return Fields(**{name: getattr(self, name) for name in names})


@dataclass
class Partition:
    records: list[Record] = field(default_factory=list)
    start: int = 0
    """The oldest offset is at least this."""
    end: int = 0
    last_events: dict[bytes, int] = field(default_factory=dict)

    def delete_before(self, offset: int) -> None:
        self.start = max(self.start, offset)
        self.records = [record for record in self.records if record.offset >= offset]

    def highest_start(self) -> int:
        return next((record.offset for record in self.records if not record.is_deletable), self.end)

    def observe_start(self, start: object) -> Between:
        allowed = Between(self.start, self.highest_start())
        if isinstance(start, int) and allowed.lowest <= start <= allowed.highest:
            self.delete_before(start)
        return allowed

    def observe(self, selected: Iterable[Record], shown: Iterable[Plain]) -> list[Record]:
        """Return those of the selected records that a reply must have. Deletable ones that it lacks are gone."""
        offsets, selected = {record["offset"] for record in shown}, list(selected)
        missed = {record for record in selected if record.is_deletable and record.offset not in offsets}
        self.records = [record for record in self.records if record not in missed]
        return [record for record in selected if record not in missed]

    def between(self, first: int, end: int) -> list[Record]:
        return [record for record in self.records if first <= record.offset < end]


@dataclass
class Topic:
    name: str
    partitions: list[Partition]
    configured: Timer
    retention: float = 0
    retention_bytes: int = 0
    compacted: bool = False
    stores_events: bool = False
    offsets: dict[str, dict[int, int]] = field(default_factory=dict)  # by group and partition
    aggregations: dict[str, Aggregation] = field(default_factory=dict)  # by group


@dataclass
class Aggregation:
    definition: Sequence[object]
    counted: list[tuple[int, int, bytes | None]] = field(default_factory=list)  # partitions, offsets and keys
    is_exact: bool = True
    """False once it has read deletable records."""
    delivered: dict[tuple[str, float], int] = field(default_factory=dict)  # the last values, by key and start

    def describe(self, call: Call, results: list[list[Any]], late: Sequence[object] = ()) -> object:
        """A loop delivers each closed window at least once, and again if it changes. `await` delivers None."""
        if (delivered := call.reply.get("delivered")) is not None:
            closed = {(key, start): value for key, start, value, is_over in results if is_over}
            require(all(closed and is_over for *_, is_over in delivered), "an open window was delivered")
            self.delivered |= {(key, start): value for key, start, value, _ in delivered}
            for window, value in closed.items():
                require(self.delivered.get(window) == value, f"the window {window} was not delivered with {value}")
        return Fields(results=sorted(results), late=late)


class StreamsSpecification(Specification):
    """`client.stream`. `hashes` has Kafka's hash of each key."""

    atomic = ("produce",)

    def __init__(self, hashes: dict[bytes, int]) -> None:
        self.hashes = hashes
        self.topic: Topic | None = None
        self.sessions: dict[str, Timer] = {}  # by group

    # Topics

    def create(
        self,
        call: Call,
        topic: str,
        *,
        partitions: int | None = None,
        retention: float | None = None,
        retention_bytes: int | None = None,
        compacted: bool | None = None,
        exist_ok: bool = True,
    ) -> None:
        if partitions is not None and not 1 <= partitions <= PARTITIONS_MAX:
            raise Refused("INVALID_ARGUMENT")
        passed = _given(retention=retention, retention_bytes=retention_bytes, compacted=compacted)
        if self.topic is None:
            self.topic = Topic(topic, [Partition() for _ in range(partitions or 1)], call.start_timer(0), **passed)
        elif not exist_ok or not (passed | _given(partitions=partitions)).items() <= _settings(self.topic).items():
            raise Refused("ALREADY_EXISTS")

    def change(
        self,
        call: Call,
        topic: str,
        *,
        partitions: int | None = None,
        retention: float | None = None,
        retention_bytes: int | None = None,
        compacted: bool | None = None,
    ) -> None:
        """New limits also apply to the records that the topic already has."""
        found = self._topic(call)
        added = 0 if partitions is None else partitions - len(found.partitions)
        if added < 0 or (added and found.stores_events) or (partitions or 0) > PARTITIONS_MAX:
            raise Refused("INVALID_ARGUMENT")
        found.partitions += [Partition() for _ in range(added)]
        vars(found).update(_given(retention=retention, retention_bytes=retention_bytes, compacted=compacted))
        found.configured = call.start_timer(0)

    def drop(self, call: Call, topic: str) -> None:
        """The offsets and the windows of its groups are deleted too."""
        self._topic(call)
        self.topic = None

    def partition_count(self, call: Call, topic: str) -> object:
        return self.topic and len(self.topic.partitions)

    def partitions(self, call: Call, topic: str, partition: int | None) -> Sequence[int]:
        numbers = range(len(self._topic(call).partitions))
        return [*numbers] if partition is None else [partition]

    def describe(self, call: Call, topic: str) -> object:
        """A group whose offset has been deleted continues at the oldest record."""
        found, states = self._topic(call), []
        shown = {state["partition"]: state["start"] for state in _items(call.reply)}
        for number, partition in enumerate(found.partitions):
            start = partition.observe_start(shown.get(number))
            offsets = {group: max(by[number], partition.start) for group, by in found.offsets.items() if number in by}
            lag = {
                group: Between(
                    sum(not r.is_deletable for r in partition.between(offset, partition.end)), partition.end - offset
                )
                for group, offset in offsets.items()
            }
            size = Between(sum(record.size for record in partition.records if not record.is_deletable))
            states.append(
                Fields(partition=number, start=start, end=partition.end, bytes=size, offsets=offsets, lag=lag)
            )
        return states

    def _topic(self, call: Call) -> Topic:
        if self.topic is None:
            raise Refused("CONDITION_FAILED", type="NotFound")
        for partition in self.topic.partitions:
            _age(call, self.topic, partition)
        return self.topic

    def _partition(self, call: Call, number: int) -> Partition:
        partitions = self._topic(call).partitions
        if number >= len(partitions):
            raise Refused("CONDITION_FAILED", type="NotFound")
        return partitions[number]

    # Writes

    def produce(
        self,
        call: Call,
        topic: str,
        value: bytes | None,
        *,
        key: bytes | None = None,
        headers: Plain | Sequence[Any] = (),
        time: float | None = None,
        partition: int | None = None,
    ) -> object:
        self.create(call, topic)
        found = self._topic(call)
        if key is None and found.compacted:
            raise Refused("INVALID_ARGUMENT")
        count = len(found.partitions)
        if partition is None:
            partition = call.either(range(count)) if key is None else self.hashes[key] % count
        elif partition >= count:
            raise Refused("INVALID_ARGUMENT")
        pairs = [*headers.items()] if isinstance(headers, dict) else headers
        record = self._add(call, partition, key, value, time, pairs)
        return Fields(partition=partition, offset=record.offset)

    create_and_produce = produce
    """A write to a missing topic creates it first, so it is not atomic."""

    def produce_many(self, call: Call, topic: str, key: bytes, records: Sequence[tuple[bytes, float]]) -> object:
        """Concurrent calls of `produce` are stored in their order."""
        self.create(call, topic)
        number = self.hashes[key] % len(self._topic(call).partitions)
        return [Fields(partition=number, offset=self._add(call, number, key, *record).offset) for record in records]

    def append(self, call: Call, topic: str, aggregate: bytes, *events: bytes, expected: int | None = None) -> object:
        """Only `append` writes events. Even if it is refused, it fixes the number of partitions.

        An aggregate remembers the offset of its latest event after that event has been deleted.
        """
        if not events:
            raise Refused("INVALID_ARGUMENT")
        self.create(call, topic)
        found = self._topic(call)
        found.stores_events = True
        number = self.hashes[aggregate] % len(found.partitions)
        last_events = found.partitions[number].last_events
        if expected not in (None, last_events.get(aggregate, -1)):
            raise Refused("VERSION_MISMATCH")
        for event in events:
            record = self._add(call, number, aggregate, event)
            record.is_event, last_events[aggregate] = True, record.offset
        return last_events[aggregate]

    def trim(self, call: Call, topic: str, partition: int, offset: int) -> object:
        """Delete the records before an offset, as Kafka's DeleteRecords does. Return the oldest offset."""
        found = self._partition(call, partition)
        found.delete_before(offset)
        return found.observe_start(call.reply)

    def _add(
        self,
        call: Call,
        number: int,
        key: bytes | None,
        value: bytes | None,
        time: float | None = None,
        headers: Sequence[Any] = (),
    ) -> Record:
        assert self.topic is not None
        partition = self.topic.partitions[number]
        time_ms = Chosen(above=0, value=None if time is None else round(1000 * time))
        partition.records.append(Record(number, partition.end, time_ms, key, value, headers, call.start_timer(0)))
        partition.end += 1
        return partition.records[-1]

    # Reads

    def read(self, call: Call, topic: str, partition: int, offset: int, *, wait: float = 0.0) -> object:
        return self._page(call, partition, offset, wait, _items(call.reply))

    def read_page(self, call: Call, topic: str, partition: int, offset: int, *, wait: float = 0.0) -> object:
        """The next page neither skips nor repeats a record."""
        shown = call.reply[0] if isinstance(call.reply, list) else []
        page = self._page(call, partition, offset, wait, shown)
        found, first = self._partition(call, partition), shown[-1]["offset"] + 1 if shown else offset
        kept = [record.offset for record in found.between(first, found.end) if not record.is_deletable]
        return [page, Between(max(first, found.start if not shown else 0), min(kept, default=found.end))]

    def _page(self, call: Call, number: int, offset: int, wait: float, shown: Sequence[Plain]) -> Sequence[Fields]:
        """A page may end early, but it is empty only if no record is left."""
        partition = self._partition(call, number)
        if offset > partition.end:
            raise Refused("CONDITION_FAILED")
        if offset == partition.end:
            require(call.may_be_due(Timer(wait, call.start_s, call.start_s)), "the call did not wait")
        end = shown[-1]["offset"] + 1 if shown else partition.end
        return [record.shown() for record in partition.observe(partition.between(offset, end), shown)]

    def resolve_offset(self, call: Call, topic: str, partition: int, start: Start) -> object:
        if isinstance(start, Mapping):
            return start.get(partition, 0)
        found = self._partition(call, partition)
        return found.observe_start(call.reply) if start == "earliest" else OneOf(*_resolve(found, partition, start))

    def records(
        self,
        call: Call,
        topic: str,
        *,
        start: Start = "earliest",
        until: Start = "latest",
        partition: int | None = None,
    ) -> object:
        """Each partition keeps its order. The next record is the oldest one at the front of any partition."""
        shown = _items(call.reply)
        queues = [self._range(call, number, start, until, shown) for number in self.partitions(call, topic, partition)]
        merged: list[object] = []
        while queues := [queue for queue in queues if queue]:
            preferred = shown[len(merged)] if len(merged) < len(shown) else {}
            for record in (queue[0] for queue in queues if queue[0].time_ms.value is None):
                _reveal_time(record, shown)
            oldest = min(queues, key=lambda q: (q[0].time_ms.value or 0, q[0].partition != preferred.get("partition")))
            merged.append(oldest.pop(0).shown())
        return merged

    def follow(
        self, call: Call, topic: str, *, start: Start = "earliest", partition: int | None = None, idle: float = 0.0
    ) -> object:
        """The partitions have no order among each other. The reply is sorted by partition."""
        require(call.may_be_due(Timer(idle, call.start_s, call.start_s)) or not _items(call.reply), "it ended early")
        numbers, shown = self.partitions(call, topic, partition), _items(call.reply)
        return [record.shown() for number in numbers for record in self._range(call, number, start, "latest", shown)]

    def follow_into_new_topic(self, call: Call) -> object:
        """A follower whose topic was dropped and created again fails, or returns the new topic's first record."""
        if call.may():
            raise Refused("CONDITION_FAILED")
        return self._partition(call, 0).records[0].shown()

    def events(self, call: Call, topic: str, aggregate: bytes, *, after: int = -1) -> object:
        partitions = self._topic(call).partitions
        partition = partitions[self.hashes[aggregate] % len(partitions)]
        events = [r for r in partition.between(after + 1, partition.end) if r.is_event and r.key == aggregate]
        return [record.shown() for record in partition.observe(events, _items(call.reply))]

    def replay(
        self, call: Call, topic: str, reducer: object, state: object, *, until: Start = "latest", snapshots: str = ""
    ) -> object:
        """The reducer collects the records. A time in `until` is inclusive."""
        until = until + 0.001 if isinstance(until, int | float) else until
        for number, partition in enumerate(self._topic(call).partitions):
            ends = _resolve(partition, number, until)
            if partition.highest_start() and max(ends) and ((partition.start and min(ends)) or call.may()):
                raise Refused("COMPACTED")
        return self.records(call, topic, until=until)

    def _range(self, call: Call, number: int, start: Start, until: Start, shown: Sequence[Plain]) -> list[Record]:
        partition = self._partition(call, number)
        own = [record for record in shown if record["partition"] == number]
        offsets = [record["offset"] for record in own]
        starts, ends = _resolve(partition, number, start), _resolve(partition, number, until)
        first = max([offset for offset in starts if not own or offset <= offsets[0]], default=starts[0])
        end = min([offset for offset in ends if not own or offset > offsets[-1]], default=ends[-1])
        return partition.observe(partition.between(first, end), own)

    # Consumer groups

    def offsets(self, call: Call, group: str) -> object:
        offsets = self.topic.offsets.get(group, {}) if self.topic else {}
        rows = [
            {"type": ANY, "topic": ANY, "partition": number, "offset": offsets[number]} for number in sorted(offsets)
        ]
        return [{name: value for name, value in row.items() if value} for row in rows]  # Protobuf leaves out a 0.

    def consume(
        self,
        call: Call,
        topic: str,
        *,
        group: str,
        start: Start = "earliest",
        silence: float = 10.0,
        idle: float = 0.0,
    ) -> object:
        """A member joins, takes deliveries, and leaves. It is the only one, and its session does not expire.

        The reply has the `deliveries`, each with its `records` and the `outcome` of its block. It also says whether
        the loop `was_idle`, and has the group's `offsets` afterwards.
        """
        found, reply = self._topic(call), call.reply
        committed = found.offsets.setdefault(group, {})
        require("deliveries" in reply, "the consumer failed")
        delivered: list[Plain] = []
        unfinished: list[Plain] = []
        failed: list[Plain] = []
        for delivery in reply["deliveries"]:
            require(not failed or delivery["records"][0] == failed[0], "a failed record is delivered before any other")
            require(len({record["partition"] for record in delivery["records"]}) == 1, "a batch has one partition")
            failed = delivery["records"] if delivery["outcome"] == "raises" else []
            delivered += [] if failed else delivery["records"]
            unfinished += delivery["records"] if delivery["outcome"] == "unfinished" else []
        offsets = {}
        for number, partition in enumerate(found.partitions):
            in_partition = [record for record in delivered if record["partition"] == number]
            shown = in_partition + [record for record in failed if record["partition"] == number]
            begin = {number: committed[number]} if number in committed else start
            end = "latest" if reply["was_idle"] else {number: shown[-1]["offset"] + 1 if shown else 0}
            expected = self._range(call, number, begin, end, shown)
            require(
                [(r.offset, r.value) for r in expected] == [(r["offset"], r["value"]) for r in shown],
                f"partition {number} should have delivered the offsets {[record.offset for record in expected]}",
            )
            # It commits up to the first unprocessed record. It need not commit a partition that it has not read.
            in_partition = [*takewhile(lambda record: record not in unfinished, in_partition)]
            lowest = (
                in_partition[-1]["offset"] + 1 if in_partition else min(_resolve(partition, number, begin), default=0)
            )
            first = max(lowest, *_resolve(partition, number, begin)) if not in_partition else lowest
            kept = [record.offset for record in partition.between(first, partition.end) if not record.is_deletable]
            if in_partition or number in committed or number in reply["offsets"]:
                offsets[number] = Between(
                    0 if begin == "earliest" and not in_partition else lowest, min(kept, default=partition.end)
                )
        committed |= reply["offsets"]
        return Fields(offsets=offsets)

    def share(self, call: Call, topic: str, *, group: str) -> object:
        """Two members take one delivery at a time, and leave. Their sessions do not expire.

        The reply has the start and the end of each block as `events`, and the group's `offsets` afterwards.
        """
        found, reply = self._topic(call), call.reply
        require("events" in reply, "a consumer failed")
        committed = found.offsets.setdefault(group, {})
        ends = dict(committed)  # of what was processed
        workers: dict[int, int] = {}  # by partition

        def first_unprocessed(number: int) -> int:
            records = found.partitions[number].between(ends.get(number, 0), found.partitions[number].end)
            return next((record.offset for record in records if not record.is_deletable), found.partitions[number].end)

        for event, member, number, offset in reply["events"]:
            if event == "starts":
                require(workers.setdefault(number, member) == member, f"both members worked on partition {number}")
                require(offset >= committed.get(number, 0), f"partition {number} went back to the offset {offset}")
                require(offset <= first_unprocessed(number), f"partition {number} skipped to the offset {offset}")
                continue
            del workers[number]
            if event == "processed":
                ends[number] = max(ends.get(number, 0), offset + 1)
        committed |= reply["offsets"]
        return Fields(
            offsets={number: Between(ends.get(number, 0), first_unprocessed(number)) for number in committed | ends}
        )

    def fall_silent(self, call: Call, group: str, silence: float) -> object:
        """The first member of a new group gets its only partition, and sends no further heartbeat."""
        self.sessions[group] = call.start_timer(silence)
        return True

    def take_over(self, call: Call, group: str) -> object:
        """Return whether a second member's heartbeat gets the partition."""
        return call.has_fired(self.sessions[group])

    def commit_as_former_owner(self, call: Call, group: str) -> object:
        return {"is_refused": True, "offsets": []}

    # Windows

    def windows(
        self,
        call: Call,
        topic: str,
        windows: Sequence[Any],
        reducer: str,
        *,
        group: str,
        key: object = None,
        time: int,
        lateness: float = 60.0,
        start: Start = "earliest",
        silence: float = 10.0,
        idle: float = 0.0,
    ) -> object:
        """Run until the topic is idle. Return the `results`, the `late` records, and what was `delivered`.

        A record's time is `event_time(time, offset)`, and the reducer adds up `offset + 1`. A window is its key, its
        start in seconds, its value, and whether it is over. The wall clock closes all past windows, and no future ones.
        """
        if not (aggregation := self._aggregate(call, group, [windows, reducer], start)).is_exact:
            return ANY
        kind, size, *every = windows
        totals: Counter[tuple[str, float]] = Counter()
        late = []
        if kind in ("sliding", "session"):  # Here `lateness` exceeds the disorder of the times.
            for window_key, offsets in _by_partition_and_key(aggregation).items():
                times = {offset: event_time(time, offset) for offset in offsets}
                for first, end in _spans(kind, size, sorted(times.values())):
                    totals[window_key, first] = sum(offset + 1 for offset, at in times.items() if first <= at < end)
        else:  # A record counts in the windows that the times of its own partition have not closed.
            step, newest = every[0] if every else size, defaultdict[int, int](int)
            for number, offset, record_key in aggregation.counted:
                at = event_time(time, offset)
                newest[number] = max(newest[number], at if at < FUTURE_S else 0)
                firsts = range(at // step * step, at - size, -step)
                still_open = [first for first in firsts if first + size + lateness > newest[number]]
                totals.update({(repr(record_key), first): offset + 1 for first in still_open})
                late += [] if still_open else [[number, offset]]
        return aggregation.describe(
            call, [[*window, value, time < FUTURE_S] for window, value in totals.items()], sorted(late)
        )

    def count_windows(
        self,
        call: Call,
        topic: str,
        size: int,
        reducer: str,
        *,
        group: str,
        every: int | None = None,
        key: object = None,
        start: Start = "earliest",
        silence: float = 10.0,
        idle: float = 0.0,
    ) -> object:
        """As `windows`. A window is its key, its first offset, its value, and whether it is full."""
        if not (aggregation := self._aggregate(call, group, [size, every or size, reducer], start)).is_exact:
            return ANY
        results = [
            [window_key, window[0], sum(window) + len(window), len(window) == size]
            for window_key, offsets in _by_partition_and_key(aggregation).items()
            for window in (offsets[first : first + size] for first in range(0, len(offsets), every or size))
        ]
        return aggregation.describe(call, results)

    def forget(self, call: Call, group: str) -> None:
        if self.topic:
            self.topic.aggregations.pop(group, None)
            self.topic.offsets.pop(group, None)

    def _aggregate(self, call: Call, group: str, definition: Sequence[object], start: Start) -> Aggregation:
        """Count each record once."""
        topic = self._topic(call)
        aggregation = topic.aggregations.setdefault(group, Aggregation(definition))
        if aggregation.definition != definition:
            if (aggregation.counted and aggregation.is_exact) or call.may():
                raise Refused("INVALID_ARGUMENT")
            aggregation.definition = definition
        committed = topic.offsets.setdefault(group, {})
        for number, partition in enumerate(topic.partitions):
            first = committed[number] if number in committed else _resolve(partition, number, start)[0]
            records = partition.between(first, partition.end)
            aggregation.is_exact &= not any(record.is_deletable for record in records)
            aggregation.counted += [(number, record.offset, record.key) for record in records]
            committed[number] = partition.end
        return aggregation

    def list(self, call: Call, prefix: str = "") -> object:
        return [Fields(topic=self.topic.name, **_settings(self.topic))] if self.topic else []


def _age(call: Call, topic: Topic, partition: Partition) -> None:
    """Mark what has become deletable, and delete what is overdue.

    The records of one call may share a batch, which is deleted as a whole. Compaction keeps each key's newest record,
    also a tombstone, and has no deadline. It ignores events, and records without a key.
    """
    if not (topic.retention or topic.retention_bytes or topic.compacted):
        return
    newer_keys, most_bytes, least_bytes = set(), 0, 0
    for position in reversed(range(len(partition.records))):
        record = partition.records[position]
        is_compactable = topic.compacted and record.key is not None and not record.is_event
        record.is_superseded |= is_compactable and record.key in newer_keys
        age = replace(record.written, seconds=topic.retention)
        record.has_expired |= bool(topic.retention and call.may_be_due(age)) or 0 < topic.retention_bytes <= most_bytes
        is_overdue = bool(topic.retention and call.is_overdue(age)) or 0 < topic.retention_bytes <= least_bytes
        ends_call = all(later.written is not record.written for later in partition.records[position + 1 : position + 2])
        if is_overdue and ends_call and call.is_overdue(topic.configured):
            return partition.delete_before(record.offset + 1)
        newer_keys |= {record.key} if is_compactable else set()
        most_bytes += record.size + OVERHEAD_BYTES_MAX
        least_bytes += record.size if call.is_overdue(record.written) and not record.is_superseded else 0


def _resolve(partition: Partition, number: int, start: Start) -> list[int]:
    """Return the offsets that a position may stand for, in ascending order."""
    if isinstance(start, Mapping):
        return [start.get(number, 0)]
    if isinstance(start, str):
        return [partition.start if start == "earliest" else partition.end]
    offsets = []
    for record in partition.records:  # A timestamp that no reply has shown is the present, and `start` is in the past.
        if record.time_ms.value is None or record.time_ms.value >= round(1000 * start):
            offsets.append(record.offset)
            if not record.is_deletable:
                return offsets
    return [*offsets, partition.end]


def event_time(origin: int, offset: int) -> int:
    """Return the time that `windows` gives a record, in whole seconds. The times rise, but up to 35 s out of order."""
    return origin + 20 * min(offset // 8, 7) + (0, 3, 21, 9, 10, 3, 35, 19)[offset % 8]


def _by_partition_and_key(aggregation: Aggregation) -> dict[str, list[int]]:
    offsets = defaultdict(list)
    for number, offset, key in aggregation.counted:
        offsets[f"{number}/{key!r}"].append(offset)
    return offsets


def _spans(kind: str, size: float, times: Sequence[int]) -> Iterable[tuple[float, float]]:
    """Return the inclusive start and the exclusive end of each sliding window or session."""
    if kind == "sliding":
        return {(at + 1 - size, at + 1) for at in times}
    firsts = [at for before, at in zip([None, *times], times, strict=False) if before is None or at - before > size]
    return zip(firsts, [*firsts[1:], times[-1] + 1], strict=True)


def _reveal_time(record: Record, shown: Sequence[Plain]) -> None:
    for other in shown:
        if (other["partition"], other["offset"]) == (record.partition, record.offset):
            record.time_ms.nearest(other["time_ms"])


def _items(reply: object) -> Sequence[Plain]:
    """Return the items of an actual reply, and none for an error."""
    return reply if isinstance(reply, list) else []


def _given(**settings: Any) -> Plain:
    return {name: value for name, value in settings.items() if value is not None}


def _settings(topic: Topic) -> Plain:
    limits = {name: getattr(topic, name) for name in ("retention", "retention_bytes", "compacted")}
    return {"partitions": len(topic.partitions), **limits}
