"""The specification of queues: which replies docs/services/queues.md and the Python reference allow.

`selftest/specification.py` explains the vocabulary. The state covers the queues of one client that makes one call at a
time, and that gives each message a body of its own. The workload's checker covers competing consumers.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from tenfold.chaos.selftest.specification import (
    ANY,
    MARGIN_SHARE,
    Between,
    Call,
    Chosen,
    Fields,
    Refused,
    Specification,
    Timer,
    require,
)

DEFAULTS: dict[str, Any] = {
    "fifo": False,
    "visibility": 30,
    "delay": 0,
    "retention": None,
    "max_receives": 0,
    "dead_letters": None,
    "backoff": None,
    "backoff_max": 3600,
    "max_length": None,
    "partitions": 1,
}
PRIORITIES = range(10)
ATTRIBUTES_MAX = 10
PEEK_COUNT_MAX = 100
PEEK_BYTES = 4096
RECEIVE_BYTES = 2**20
BYTES_PER_MESSAGE = 4096
"""What a receive adds to the size of each message."""
DEFAULT_GROUP = "-"
"""The group of a message that a FIFO queue gets without one."""

Record = dict[str, Any]
Lane = tuple[int, object]
"""The messages of one lane are certainly in one partition. A queue without partitions has one lane."""


@dataclass(slots=True, eq=False)
class Message:
    body: bytes
    priority: int = 0
    group: str = ""
    attributes: Record = field(default_factory=dict)
    source: str = ""  # the queue that a dead letter came from
    deliveries: int = 0
    untried: tuple[int, ...] = ()  # the deliveries that were released with `tried=False`
    id: Chosen = field(default_factory=Chosen)
    lane: Lane = (1, "")
    age: Timer = field(default_factory=lambda: Timer(0, 0, 0))
    expiry: Timer | None = None
    hidden: Timer | None = None  # None once it is known to be ready
    has_date: bool = False
    # These are values of the specification's counter, which orders events.
    entered: int = 0
    ready_since: float = math.inf

    @property
    def tries(self) -> int:
        return self.deliveries - len(set(self.untried))

    @property
    def status(self) -> str:
        return "ready" if self.hidden is None else "in flight" if self.deliveries else "delayed"

    @property
    def label(self) -> bytes:
        return self.body[:PEEK_BYTES]

    def __str__(self) -> str:
        return f"the message {self.body[:12]!r}"


@dataclass
class Queue:
    settings: Record = field(default_factory=DEFAULTS.copy)
    is_created: bool = False
    was_sent_to: bool = False
    messages: list[Message] = field(default_factory=list)  # in the order in which they entered
    expired: list[Message] = field(default_factory=list)  # those that a worker may still have
    originals: dict[tuple[str, Lane], Chosen] = field(default_factory=dict)  # by `dedup_id`, for five minutes

    def lane(self, key: object) -> Lane:
        return self.settings["partitions"], key if self.settings["partitions"] > 1 else ""

    def is_exhausted(self, message: Message) -> bool:
        return bool(0 < self.settings["max_receives"] <= message.tries)

    def backoff(self, message: Message) -> float:
        """It doubles with each try. A message that is about to become a dead letter has none."""
        if self.is_exhausted(message) or not message.tries:
            return 0
        return float(min((self.settings["backoff"] or 0) * 2 ** (message.tries - 1), self.settings["backoff_max"]))

    def configure(self, passed: Record) -> None:
        """A new retention also applies to the present messages, but brings no expired one back."""
        settings = self.settings | passed
        _refuse_if(settings["retention"] and settings["delay"] >= settings["retention"])
        if (seconds := settings["retention"]) != self.settings["retention"]:
            timers: dict[int, Timer] = {}  # The messages of one call expire together.
            for message in self.messages:
                message.expiry = seconds and timers.setdefault(id(message.age), replace(message.age, seconds=seconds))
        self.settings, self.is_created = settings, True
        for message in self.messages:
            self.adopt(message)

    def adopt(self, message: Message) -> None:
        if self.settings["fifo"]:
            message.priority, message.group = 0, message.group or DEFAULT_GROUP


class QueuesSpecification(Specification):
    """`client.queue`, and the messages of `client.transaction`. `shards` has the shard of each name that matters."""

    atomic = ("send", "ack", "extend", "release")

    def __init__(self, shards: dict[str, int]) -> None:
        self.shards = shards
        self.queues: dict[str, Queue] = defaultdict(Queue)
        self.counter = 0
        self.peeked: tuple[object, list[bytes]] = None, []  # where the last page ended, and what was shown up to there
        self.keys: dict[str, bytes] = {}
        self.committed_tokens: list[str] = []
        self.holder = Chosen()  # the token of the one lock
        self.highest_tokens: dict[int, int] = {}  # by shard

    def _queue(self, call: Call, name: str) -> Queue:
        """Return a queue without its expired messages. They expire in the order in which they entered."""
        queue = self.queues[name]
        while queue.messages and call.has_fired(queue.messages[0].expiry):
            message = queue.messages.pop(0)
            queue.expired += [message] if message.deliveries else []
        for message in queue.messages:
            if message.hidden and (message.hidden.has_fired or call.is_overdue(message.hidden)):
                self._note_ready(message)
        return queue

    def _existing(self, call: Call, name: str) -> Queue:
        queue = self._queue(call, name)
        if not queue.is_created and not queue.was_sent_to:
            raise Refused("CONDITION_FAILED", type="NotFound")
        return queue

    def _hide(self, call: Call, message: Message, seconds: float) -> None:
        self.counter += 1
        message.hidden, message.ready_since = (call.start_timer(seconds), math.inf) if seconds else (None, self.counter)

    def _note_ready(self, message: Message) -> None:
        if message.hidden:
            message.hidden, message.ready_since = None, math.inf if message.has_date else self.counter + 1

    # Settings

    def create(
        self,
        call: Call,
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
    ) -> None:
        """It never changes a queue that was created. One that only a send has created takes the settings."""
        passed = _passed(name, DEFAULTS, locals())
        _refuse_if(0 in (retention, max_length))
        queue = self._queue(call, name)
        if queue.is_created:
            if not exist_ok or queue.settings | passed != queue.settings:
                raise Refused("ALREADY_EXISTS")
            return
        _refuse_if(fifo and any(message.priority or passed.get("partitions", 1) > 1 for message in queue.messages))
        queue.configure(passed)

    def change(
        self,
        call: Call,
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
    ) -> None:
        passed = _passed(name, self.queues[name].settings, locals())
        queue = self._existing(call, name)
        growth = passed.get("partitions", queue.settings["partitions"]) - queue.settings["partitions"]
        _refuse_if(growth < 0 or (growth and queue.settings["fifo"]))
        queue.configure(passed)

    def purge(self, call: Call, queue: str) -> None:
        purged = self._existing(call, queue)
        purged.messages.clear()
        purged.originals.clear()

    def drop(self, call: Call, queue: str) -> None:
        self._existing(call, queue)
        del self.queues[queue]

    # Sending

    def send(
        self,
        call: Call,
        queue: str,
        body: bytes,
        *,
        priority: int = 0,
        at: float | None = None,
        delay: float | None = None,
        group: str = "",
        dedup_id: str = "",
        attributes: Record | None = None,
        if_fence: Sequence[Any] | None = None,
    ) -> object:
        """A repeated `dedup_id` returns the first id, even from a full queue. Here `at` counts from the call."""
        options: Record = {"priority": priority, "at": at, "delay": delay, "group": group, "attributes": attributes}
        target = self._admit(call, queue, if_fence, **options)
        lane = target.lane(group or dedup_id or body)
        for (other_id, other_lane), original in target.originals.items():
            if other_id == dedup_id and (other_lane == lane or call.may()):
                return original
        (message_id,) = self._add(call, target, [body], lane, options)
        if dedup_id:
            target.originals[dedup_id, lane] = message_id
        return message_id

    def send_many(
        self,
        call: Call,
        queue: str,
        bodies: Sequence[bytes],
        *,
        priority: int = 0,
        at: float | None = None,
        delay: float | None = None,
        group: str = "",
        attributes: Record | None = None,
        if_fence: Sequence[Any] | None = None,
    ) -> object:
        """Send one part, of up to 1,000 messages, or none of it."""
        options: Record = {"priority": priority, "at": at, "delay": delay, "group": group, "attributes": attributes}
        target = self._admit(call, queue, if_fence, **options)
        return self._add(call, target, bodies, target.lane(group or bodies[0]), options)

    def _admit(self, call: Call, name: str, fence: Sequence[Any] | None, priority: int = 0, **options: Any) -> Queue:
        """Return the queue, if it accepts these options."""
        _refuse_if(priority not in PRIORITIES or len(options.get("attributes") or ()) > ATTRIBUTES_MAX)
        _refuse_if(None not in (options.get("at"), options.get("delay")))
        self._pass_fence(name, fence)
        queue = self._queue(call, name)
        _refuse_if(priority and queue.settings["fifo"])
        return queue

    def _add(self, call: Call, queue: Queue, bodies: Sequence[bytes], lane: Lane, options: Record) -> list[Chosen]:
        """Each partition holds its share of `max_length`. A message that could never be delivered is refused."""
        if limit := queue.settings["max_length"]:
            space = limit // queue.settings["partitions"] - len(bodies)
            if sum(message.lane == lane for message in queue.messages) > space or (
                len(queue.messages) > space and call.may()
            ):
                raise Refused("QUEUE_FULL", type="QueueFull")
        at, delay, retention = options.get("at"), options.get("delay"), queue.settings["retention"]
        seconds = max(at, 0.001) if at is not None else queue.settings["delay"] if delay is None else delay
        _refuse_if(retention and seconds >= retention)
        fields = options.get("priority", 0), options.get("group", ""), options.get("attributes") or {}
        messages = [Message(body, *fields, lane=lane, has_date=at is not None) for body in bodies]
        for message in messages:
            self._enter(call, queue, message, seconds)
        return [message.id for message in messages]

    def _enter(self, call: Call, queue: Queue, message: Message, delay: float = 0) -> None:
        self._hide(call, message, delay)
        message.entered, message.age = self.counter, call.start_timer(0)
        message.expiry = queue.settings["retention"] and call.start_timer(queue.settings["retention"])
        queue.adopt(message)
        queue.messages.append(message)
        queue.was_sent_to = True

    # Receiving

    def receive(
        self, call: Call, queue: str, *, count: int = 1, wait: float = 0, visibility: float | None = None
    ) -> object:
        """The reply has the delivered `messages`, and the `dead_letters` that the dead-letter queue has afterwards."""
        self.counter += 1
        source = self._queue(call, queue)
        require("error" not in call.reply, "the receive was refused")
        delivered = _identify(source, call.reply["messages"])
        by_label = {message.label: message for message in source.messages}
        dead = [by_label[label] for label in call.reply["dead_letters"] if label in by_label]
        require(len(delivered) <= count, f"more than {count} messages were delivered")
        for message in delivered + dead:
            require(not message.hidden or call.may_be_due(message.hidden), f"{message} was still hidden")
        for message in delivered:
            require(not source.is_exhausted(message), f"{message} was delivered more than max_receives times")
        for message in dead:
            require(source.is_exhausted(message), f"{message} became a dead letter too early")
            self._move(call, source, message, source.settings["dead_letters"], source=queue)
        waiting = (_check_groups if source.settings["fifo"] else _check_order)(call, source, delivered)
        size = sum(len(message.body) + BYTES_PER_MESSAGE for message in delivered)
        is_full = len(delivered) == count or size > 0.9 * RECEIVE_BYTES or dead  # They take up space too.
        if not delivered:
            require(call.end_s - call.start_s >= wait * call.clock_ratio, f"it did not wait for {wait} s")
            _require_none_ready(replace(call, start_s=call.start_s + wait * call.clock_ratio), waiting)
        elif not is_full and source.settings["partitions"] == 1:  # Otherwise it stops at the first that has any.
            _require_none_ready(call, waiting)
        for message in delivered:
            message.deliveries += 1
            seconds = source.settings["visibility"] if visibility is None else visibility
            self._hide(call, message, seconds + source.backoff(message))
        shared = {"queue": queue, "is_fifo": source.settings["fifo"]}
        messages = [_describe(one, delivery_count=one.deliveries, body=one.body, **shared) for one in delivered]
        return Fields(messages=messages)

    def _move(self, call: Call, origin: Queue, message: Message, name: str, source: str = "") -> Message:
        """The message becomes a new one, which is ready at once, and which even a full queue accepts."""
        origin.messages.remove(message)
        moved = Message(message.body, message.priority, message.group, message.attributes, source)
        self._enter(call, self.queues[name], moved)
        return moved

    def redrive(self, call: Call, queue: str, *, to: str = "") -> object:
        """Hidden messages stay. Without `to`, only dead letters move, each to its source."""
        origin = self._queue(call, queue)
        chosen = [
            one for one in origin.messages if (to or one.source) and (not one.hidden or call.has_fired(one.hidden))
        ]
        moved = [self._move(call, origin, message, to or message.source) for message in chosen]
        for message in moved:  # Only groups keep their order, but all precede later messages.
            message.ready_since = self.counter + 1
        self.counter += 1
        return len(moved)

    # Receipts

    def _find(self, call: Call, receipt: Record, *, must_be_hidden: bool) -> Message | None:
        """Return the message of a valid receipt. One that has expired meanwhile may still be accepted."""
        queue = self._queue(call, receipt["queue"])
        for message in queue.messages + queue.expired:
            if message.body == receipt["body"] and message.id.value == receipt["id"]:
                is_late = must_be_hidden and (not message.hidden or call.has_fired(message.hidden))
                is_valid = message.deliveries == receipt["delivery_count"] and not is_late
                return message if is_valid and (message not in queue.expired or call.may()) else None
        return None

    def _find_for_ack(self, call: Call, receipt: Record) -> Message | None:
        """The receipt is valid until the next delivery. In a FIFO queue, the message must also still be hidden."""
        return self._find(call, receipt, must_be_hidden=self.queues[receipt["queue"]].settings["fifo"])

    def _delete(self, receipt: Record, message: Message) -> None:
        queue = self.queues[receipt["queue"]]
        (queue.expired if message in queue.expired else queue.messages).remove(message)

    def ack(self, call: Call, message: Record, *, put: Record | None = None, send: Record | None = None) -> object:
        if any(self.shards[name] != self.shards[message["queue"]] for name in [*(put or ()), *(send or ())]):
            raise Refused("CROSS_SHARD")
        if (found := self._find_for_ack(call, message)) is None:
            return False
        for name, body in (send or {}).items():
            self.send(call, name, body)
        self.keys |= put or {}
        self._delete(message, found)
        return True

    def ack_all(self, call: Call, messages: Sequence[Record]) -> None:
        """An outdated receipt is ignored, and does not affect the others."""
        for message in messages:
            self.ack(call, message)

    def ack_together(self, call: Call, name: str, bodies: Sequence[bytes]) -> object:
        """Acknowledge many messages that are in flight, by concurrent calls of `ack`, or silently by `ack_all`."""
        queue, acknowledged = self._queue(call, name), set(bodies)
        retained = {one.body for one in queue.messages if not (one.expiry and call.may_be_due(one.expiry))}
        queue.messages = [message for message in queue.messages if message.body not in acknowledged]
        return call.reply and [True if body in retained else ANY for body in bodies]

    def extend(self, call: Call, message: Record, *, seconds: float = 30) -> object:
        """As after a receive, a backoff follows."""
        if found := self._find(call, message, must_be_hidden=True):
            self._hide(call, found, seconds + self.queues[message["queue"]].backoff(found))
        return found is not None

    def release(self, call: Call, message: Record, *, delay: float | None = None, tried: bool = True) -> object:
        if found := self._find(call, message, must_be_hidden=True):
            self._hide(call, found, self.queues[message["queue"]].backoff(found) if delay is None else delay)
            found.untried += () if tried else (found.deliveries,)
        return found is not None

    def commit(self, call: Call, changes: Sequence[Sequence[Any]], *, token: str = "") -> None:
        """A block of `client.transaction`. A change is the name of a method, its arguments, and its options."""
        if token in self.committed_tokens:
            return
        if not all(self._find_for_ack(call, arguments[0]) for kind, arguments, _ in changes if kind == "ack"):
            raise Refused("CONDITION_FAILED")
        self.committed_tokens += [token] if token else []
        for kind, arguments, options in changes:
            if kind == "put":
                self.keys[arguments[0]] = arguments[1]
            elif kind == "delete":
                self.keys.pop(arguments[0], None)
            else:
                getattr(self, kind)(call, *arguments, **options)

    # Consumers. A journey checks that they keep extending the visibility timeout.

    def settle(self, call: Call, deliveries: Sequence[tuple[Record, str]]) -> None:
        """End the blocks of a loop's deliveries, and close the consumer. The loop took each as `receive` would."""
        for message, outcome in deliveries:
            match outcome:
                case "processed":
                    self.ack(call, message)
                case "raises" | "unfinished":
                    self.release(call, message)
                case "not entered":
                    self.release(call, message, delay=0, tried=False)
                case "released":  # The block has called `release`, so its normal end acknowledges nothing.
                    pass

    def consume(
        self,
        call: Call,
        queue: str,
        handler: object = None,
        *,
        concurrency: int = 1,
        visibility: float | None = None,
        idle: float | None = None,
    ) -> object:
        """Process a queue that has no timers, until the consumer is idle. The reply has each start and end of a job."""
        source = self._queue(call, queue)
        running: list[Message] = []
        require(isinstance(call.reply, Sequence), "the consumer failed")
        for event, record in call.reply:
            (message,) = _identify(source, [record])
            if event == "starts":
                require(message not in running, f"{message} was delivered while it was being processed")
                require(len(running) < concurrency, f"more than {concurrency} jobs ran at once")
                require(not source.is_exhausted(message), f"{message} was delivered more than max_receives times")
                earlier = [
                    sibling
                    for sibling in source.messages[: source.messages.index(message)]
                    if sibling.group == message.group
                ]
                is_next = all(source.is_exhausted(sibling) and sibling not in running for sibling in earlier)
                require(is_next or not source.settings["fifo"], f"the group of {message} was not processed in order")
                require(record["delivery_count"] > message.deliveries, f"a delivery of {message} was not counted")
                message.untried += tuple(range(message.deliveries + 1, record["delivery_count"]))  # only prefetched
                message.deliveries = record["delivery_count"]
                running.append(message)
                continue
            running.remove(message)
            if event == "processed":
                source.messages.remove(message)
        for message in source.messages[:]:
            require(source.is_exhausted(message) and not running, f"the consumer ended before {message} was processed")
            self._move(call, source, message, source.settings["dead_letters"], source=queue)
        return ANY

    # Reads

    def state(self, call: Call, name: str) -> object:
        return self._state(call, name, call.reply)

    def _state(self, call: Call, name: str, actual: Record) -> object:
        queue = self._queue(call, name)
        counts: Record = {"ready": len(queue.messages) - actual.get("in_flight", 0) - actual.get("delayed", 0)}
        for status in ("in flight", "delayed"):
            timers = [message.hidden for message in queue.messages if message.hidden and message.status == status]
            counts[status.replace(" ", "_")] = Between(sum(not call.may_be_due(one) for one in timers), len(timers))
        ages = [math.inf if one.has_date else _age(call, one).highest for one in queue.messages]
        return Fields(name=name, oldest=Between(0, max(ages, default=0)), **counts, **queue.settings)

    def peek(self, call: Call, queue: str, *, count: int = 10, cursor: str | None = None) -> object:
        """The pages show each message once, if none is sent, received or hidden between them."""
        source = self._queue(call, queue)
        _refuse_if(not 0 < count <= PEEK_COUNT_MAX)
        require("error" not in call.reply, "the peek was refused")
        messages = _identify(source, call.reply["messages"])
        is_last = call.reply["cursor"] is None
        require(len(messages) == count or (is_last and len(messages) < count), f"a page must have {count} messages")
        if cursor is None or self.peeked[0] == (queue, cursor, self.counter):
            shown = (self.peeked[1] if cursor else []) + [message.label for message in messages]
            require(len(set(shown)) == len(shown), "an earlier page had one of the messages")
            missing = {message.label for message in source.messages}.difference(shown)
            require(not is_last or not missing, f"the message {min(missing, default=b'')[:12]!r} is missing")
            self.peeked = (queue, call.reply["cursor"], self.counter), [] if is_last else shown
        for message, record in zip(messages, call.reply["messages"], strict=True):
            if message.hidden and record["status"] == "ready" and call.may_be_due(message.hidden):
                self._note_ready(message)
        return Fields(messages=[_describe_peeked(call, message) for message in messages])

    def values(self, call: Call, keys: Sequence[str]) -> object:
        """The keys that `ack` and `commit` write."""
        return [Fields(value=self.keys[key]) if key in self.keys else None for key in keys]

    # Fences. The specifications of keys and of locks have the details.

    def pass_lock_on(self, call: Call) -> object:
        self.holder = Chosen(above=self.holder.value or 0)
        return self.holder

    def _pass_fence(self, queue: str, fence: Sequence[Any] | None) -> None:
        if fence is not None:
            (lock, token), shard = fence, self.shards[queue]
            if token < (self.holder.value if shard == self.shards[lock] else self.highest_tokens.get(shard, 0)):
                raise Refused("STALE_TOKEN")
            self.highest_tokens[shard] = token

    def list(self, call: Call, prefix: str = "") -> object:
        """A queue that only a send has created is listed while it has messages."""
        queues = {name: self._queue(call, name) for name in sorted(self.queues) if name.startswith(prefix)}
        actual = {state["name"]: state for state in call.reply} if isinstance(call.reply, Sequence) else {}
        listed = [name for name, queue in queues.items() if queue.is_created or queue.messages]
        return [self._state(call, name, actual.get(name, {})) for name in listed]


def _refuse_if(is_invalid: object) -> None:
    if is_invalid:
        raise Refused("INVALID_ARGUMENT")


def _passed(name: str, present: Record, arguments: Record) -> Record:
    """Return the settings that a call sets. The value 0 turns a setting off."""
    passed = {setting: value for setting, value in arguments.items() if setting in DEFAULTS and value is not None}
    passed |= {setting: None for setting in ("retention", "backoff", "max_length") if passed.get(setting) == 0}
    if passed.get("max_receives") == 0:
        passed.setdefault("dead_letters", None)
    settings = present | passed
    _refuse_if(bool(settings["max_receives"]) != bool(settings["dead_letters"]) or settings["dead_letters"] == name)
    return passed


def _identify(queue: Queue, records: Sequence[Record]) -> list[Message]:
    by_label = {message.label: message for message in queue.messages}
    labels = [record["body"][:PEEK_BYTES] for record in records]
    for label in labels:
        require(label in by_label, f"the queue has no message {label[:12]!r}")
    require(len(set(labels)) == len(labels), "a message appears twice")
    return [by_label[label] for label in labels]


def _check_order(call: Call, queue: Queue, delivered: list[Message]) -> list[Message]:
    """Check the order of a standard queue, and return the messages that were passed over.

    Within a partition, a ready message precedes those of a lower priority, and those of its own that were sent later.
    """
    taken = set(delivered)
    waiting = [message for message in queue.messages if message not in taken]
    first: dict[Lane, Message] = {}  # the one with the best claim among those that come later
    for message in [one for one in waiting if not one.hidden] + delivered[::-1]:
        other = first.setdefault(message.lane, message)
        claim = -other.priority, other.ready_since
        if message in taken and other is not message:
            require(claim > (-message.priority, message.entered), f"{message} has overtaken {other}")
        if (-message.priority, message.ready_since) < claim:
            first[message.lane] = message
    return waiting


def _check_groups(call: Call, queue: Queue, delivered: list[Message]) -> list[Message]:
    """Check the order of a FIFO queue, and return the messages that could have been delivered next.

    A receive takes the first messages of one group, none of whose messages is in flight.
    """
    groups: dict[str, list[Message]] = defaultdict(list)
    for message in queue.messages:
        groups[message.group].append(message)
    if not delivered:
        return [group[0] for group in groups.values() if not any(map(_is_in_flight, group[1:]))]
    group = groups[delivered[0].group]
    require(delivered == group[: len(delivered)], f"the group of {delivered[0]} was not delivered in order")
    for message in filter(_is_in_flight, group):
        require(message.hidden and call.may_be_due(message.hidden), f"{message} of the same group was in flight")
    return group[len(delivered) :][:1]


def _is_in_flight(message: Message) -> bool:
    return message.status == "in flight"


def _require_none_ready(call: Call, messages: list[Message]) -> None:
    for message in messages:
        is_hidden = message.hidden and not call.is_overdue(message.hidden)
        may_have_expired = message.expiry and call.may_be_due(message.expiry)
        require(is_hidden or may_have_expired, f"{message} was ready, but was not delivered")


def _age(call: Call, message: Message) -> Between:
    """An age may lag by as much as a timer of that duration may be late."""
    left = call.time_left(message.age)
    return Between(-left.highest * (1 - MARGIN_SHARE), -left.lowest)


def _describe(message: Message, **fields: object) -> Fields:
    return Fields(id=message.id, group=message.group, attributes=message.attributes, **fields)


def _describe_peeked(call: Call, message: Message) -> Fields:
    return _describe(
        message,
        status=message.status,
        hidden_for=call.time_left(message.hidden) if message.hidden else 0,
        age=_age(call, message),
        body=message.label,
        size=len(message.body),
        receives=message.deliveries,
        source=message.source,
    )
