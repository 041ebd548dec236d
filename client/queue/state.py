"""The message counts and settings of a queue, as the client returns them to callers.

A queue may be spread over several partitions. Each one reports its own `QueueState` message, and `add_partition_state`
adds these up to one `State`.
"""

from dataclasses import dataclass, replace

from tenfold.client.queue.arguments import BACKOFF_MAX_S, DEFAULT_VISIBILITY_S
from tenfold.proto.gen.queue_pb2 import QueueState


@dataclass(frozen=True, slots=True)
class State:
    """A queue's message counts and its settings, as passed to `Queue.create`. Times are in seconds.

    `ready` messages can be received now, `in_flight` ones were received but not acknowledged, and `delayed` ones are
    not due yet. `oldest` is how long the oldest ready message has been waiting.

    With `fifo`, the messages of a group are delivered in order. A new message becomes available after `delay`, and is
    deleted after `retention`. Sending fails once the queue holds `max_length` messages. None means no limit for both.

    A received message is hidden for `visibility`. If it is not acknowledged, it is delivered again after a further
    `backoff` (None for no wait), which doubles with each attempt up to `backoff_max`. After `max_receives` deliveries
    it moves to the dead-letter queue `dead_letters`. These two are 0 and None if the queue has no dead-letter queue.
    """

    name: str
    ready: int
    in_flight: int
    delayed: int
    oldest: float
    fifo: bool
    visibility: float
    delay: float
    retention: float | None
    max_receives: int
    dead_letters: str | None
    backoff: float | None
    backoff_max: float
    max_length: int | None
    partitions: int


def add_partition_state(state: QueueState, total: State | None) -> State:
    """Return the state of a queue, adding one partition's counts to the `total` of the earlier ones.

    `state` is the partition's report, and also supplies the settings. `total` is None for the first partition.
    """
    settings = state.settings
    was_created = state.was_created  # Otherwise the queue exists only because it has messages.
    partition = State(
        name=state.queue,
        ready=state.ready,
        in_flight=state.received,
        delayed=state.delayed,
        oldest=state.oldest_ms / 1000,
        fifo=settings.fifo,
        visibility=(settings.visibility_ms / 1000) if was_created else DEFAULT_VISIBILITY_S,
        delay=settings.delay_ms / 1000,
        retention=_optional_seconds(settings.kept_ms),
        max_receives=settings.receives_max,
        dead_letters=settings.dead or None,
        backoff=_optional_seconds(settings.backoff_ms),
        backoff_max=(settings.backoff_ms_max / 1000) if was_created else BACKOFF_MAX_S,
        max_length=settings.length_max or None,
        partitions=max(1, settings.partitions),  # An unpartitioned queue stores 0.
    )
    if total is None:
        return partition
    return replace(
        partition,
        ready=total.ready + partition.ready,
        in_flight=total.in_flight + partition.in_flight,
        delayed=total.delayed + partition.delayed,
        oldest=max(total.oldest, partition.oldest),
    )


def _optional_seconds(milliseconds: int) -> float | None:
    """Convert a stored duration to seconds. 0 means that the setting is off, and becomes None."""
    return (milliseconds / 1000) if milliseconds else None
