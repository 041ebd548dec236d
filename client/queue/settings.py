"""Creates queues and changes their settings.

Every partition stores the settings. Those of the first are authoritative, and the others are set after it, one at a
time: a transaction across shards would still be finishing after the call has returned.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from tenfold.client.core.arguments import as_int, as_text, to_milliseconds
from tenfold.client.queue.arguments import BACKOFF_MAX_S, DEFAULT_VISIBILITY_S
from tenfold.client.queue.partitions import PartitionRouter
from tenfold.client.queue.requests import QueueRequests
from tenfold.client.queue.state import add_partition_state
from tenfold.client.queue.steps import store_settings
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.proto.gen.queue_pb2 import QueueSettings, QueueState

DELIVERIES_MAX = 1000
"""The highest allowed `max_receives`."""
QUEUE_LENGTH_MAX = 1 << 40
"""The highest allowed `max_length`."""
NOT_CREATED = b""
"""As `QueueOp.expected`, this requires that the queue has no settings."""
ALL_ZERO = b"\x08\x00"
"""Settings whose fields are all 0, encoded so that they differ from NOT_CREATED."""

Arguments = Mapping[str, Any]
"""Settings by the names that `Queue.create` has for them. One that is None was not named."""


class SettingsWriter:
    """Implements `Queue.create` and `Queue.change`."""

    def __init__(self, requests: QueueRequests, router: PartitionRouter, shard_count: Callable[[], int]) -> None:
        self._requests = requests
        self._router = router
        self._shard_count = shard_count

    async def create(self, queue: str, arguments: Arguments, *, exist_ok: bool) -> None:
        """Create a queue, or verify the named settings of an existing one and complete an interrupted creation."""
        for name, zero in (("retention", to_milliseconds), ("max_length", as_int)):
            if arguments[name] is not None and not zero(arguments[name], name):
                raise invalid(name, "0, must be positive; omit it for no limit")
        settings = self._apply(queue, _default_settings(), arguments)
        while not await self._store(queue, settings, queue.encode(), expected=NOT_CREATED):
            if not exist_ok:
                raise TenfoldError(Code.ALREADY_EXISTS, f"queue {queue!r} already exists")
            if (state := await self._read(queue)).was_created:  # Otherwise it has just been dropped.
                self._require_same(state, arguments)
                settings = state.settings
                break
        for key in self._router.compute_keys(queue, settings.partitions)[1:]:
            await self._store(queue, settings, key, expected=NOT_CREATED)
        self._router.remember(queue, settings.partitions)

    def _require_same(self, state: QueueState, arguments: Arguments) -> None:
        """Raise ALREADY_EXISTS if one of the named settings differs from the stored one."""
        settings = self._apply(state.queue, state.settings, arguments)
        stored = add_partition_state(state, None)
        requested = add_partition_state(QueueState(was_created=True, settings=settings), None)
        differences = [
            f"{name}={getattr(stored, name)!r} instead of {value!r}"
            for name, value in arguments.items()
            if value is not None and getattr(stored, name) != getattr(requested, name)
        ]
        if differences:
            advice = "use `queue.change` or `tenfold queue change` to change its settings"
            message = f"queue {state.queue!r} already exists with {', '.join(differences)}; {advice}"
            raise TenfoldError(Code.ALREADY_EXISTS, message)

    async def change(self, queue: str, arguments: Arguments) -> None:
        """Change the named settings. Concurrent calls keep each other's changes, in every partition."""
        while True:
            state = await self._read(queue)
            settings = self._apply(queue, state.settings if state.was_created else _default_settings(), arguments)
            expected = (state.settings.SerializeToString() or ALL_ZERO) if state.was_created else NOT_CREATED
            if await self._store(queue, settings, queue.encode(), expected=expected, known=True):
                break
        while further_keys := self._router.compute_keys(queue, settings.partitions)[1:]:
            for key in further_keys:
                await store_settings(self._requests, queue, settings, key=key)
            latest = (await self._read(queue)).settings
            if latest == settings:
                break
            settings = latest  # The writes above may have undone another call's change.
        self._router.remember(queue, settings.partitions)

    async def _read(self, queue: str) -> QueueState:
        (state,) = await self._requests.raw_states(queue, counted=False)
        return state

    async def _store(self, queue: str, settings: QueueSettings, key: bytes, **conditions: object) -> bool:
        """Set the partition with this routing key. Return False if it does not have the `expected` settings."""
        try:
            await store_settings(self._requests, queue, settings, key=key, **conditions)
        except TenfoldError as error:
            if error.code is Code.VERSION_MISMATCH:
                return False
            raise
        return True

    def _apply(self, queue: str, stored: QueueSettings, arguments: Arguments) -> QueueSettings:
        """Return a copy of `stored` with the named settings. Raises InvalidArgument. A limit of 0 means none."""
        fields: dict[str, tuple[str, Callable[[Any, str], object]]] = {
            "fifo": ("fifo", lambda value, _: bool(value)),
            "visibility": ("visibility_ms", to_milliseconds),
            "delay": ("delay_ms", to_milliseconds),
            "retention": ("kept_ms", to_milliseconds),
            "max_receives": ("receives_max", partial(as_int, low=0, high=DELIVERIES_MAX)),
            "dead_letters": ("dead", as_text),
            "backoff": ("backoff_ms", to_milliseconds),
            "backoff_max": ("backoff_ms_max", to_milliseconds),
            "max_length": ("length_max", partial(as_int, low=0, high=QUEUE_LENGTH_MAX)),
            "partitions": ("partitions", partial(as_int, low=1, high=self._shard_count())),
        }
        settings = QueueSettings()
        settings.CopyFrom(stored)
        if arguments["max_receives"] == 0 or arguments["dead_letters"] == "":  # Either turns both off.
            settings.receives_max, settings.dead = 0, ""
        for name, value in arguments.items():
            if value is not None:
                field, convert = fields[name]
                setattr(settings, field, convert(value, name))
        if bool(settings.receives_max) != bool(settings.dead):
            raise invalid("dead_letters", "must be set together with max_receives; set both or neither")
        if 0 < settings.length_max < settings.partitions:
            problem = f"must be at least the number of partitions ({settings.partitions})"
            raise invalid("max_length", f"{settings.length_max}, {problem}")
        # `tags` are the hash tags of all partitions but the first. A queue that has only one stores 0 `partitions`.
        settings.tags[:] = self._router.compute_tags(queue, settings.partitions)
        if not settings.tags:
            settings.partitions = 0
        return settings


def _default_settings() -> QueueSettings:
    return QueueSettings(visibility_ms=round(DEFAULT_VISIBILITY_S * 1000), backoff_ms_max=round(BACKOFF_MAX_S * 1000))
