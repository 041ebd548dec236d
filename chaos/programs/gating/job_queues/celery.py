"""Celery on Redis, whose requests come from the transport of its library Kombu."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import ClassVar, Self

from tenfold.proto.gen.trace_pb2 import TracedRequest

BINDING = "_kombu.binding."
"""Kombu keeps the queues of an exchange in a set with this prefix, and uses it before it sends or takes any task."""
BINDING_COMMANDS = ("SADD", "SMEMBERS")
OWN_KEY = re.compile(r"_kombu\.binding[._]|unacked_(mutex|index)$|(.*[./])?(celery[.-]pidbox|celeryev)")
RESULT_KEY = "celery-task-meta-"
PRIORITY_SUFFIX = "??3"
"""Each queue has lists for four priorities. The separator is two control characters, which the trace prints as `?`."""


@dataclass(frozen=True)
class Celery:
    name: ClassVar[str] = "Celery"
    handover_note: ClassVar[str] = (
        "Celery on Redis loses a task if a worker fails between taking it (BRPOP) and recording it in `unacked`, "
        "whatever your code does; those two requests get only the faults that --faults names"
    )

    prefix: str = ""
    """The setting `global_keyprefix`."""

    @classmethod
    def from_request(cls, message: TracedRequest) -> Self | None:
        if any(command in message.shape or command == message.operation for command in BINDING_COMMANDS):
            for key in message.resources:
                if BINDING in key:
                    return cls(key.partition(BINDING)[0])
        return None

    def is_housekeeping(self, message: TracedRequest) -> bool:
        if message.shape.endswith("LLEN") and _names_priority_lists(message):  # This is how it declares a queue.
            return True
        return bool(message.resources) and all(map(self._is_own_key, message.resources))

    def is_handover(self, message: TracedRequest) -> bool:
        if message.operation == "BRPOP":
            return _names_priority_lists(message)
        return message.shape.endswith("ZADD; HSET") and f"{self.prefix}unacked_index" in message.resources

    def count_dropped_jobs(self, handovers: Iterable[TracedRequest]) -> int:
        return max(0, sum(1 if message.operation == "BRPOP" else -1 for message in handovers))

    def owns(self, key: str) -> bool:
        return key == f"{self.prefix}unacked" or key.startswith(RESULT_KEY) or self._is_own_key(key)

    def parked_jobs(self, keys: Collection[str]) -> set[str]:
        # A task is restored only if the index has the time at which it was taken.
        tasks = f"{self.prefix}unacked"
        return {tasks} if tasks in keys and f"{tasks}_index" in keys else set()

    def _is_own_key(self, key: str) -> bool:
        return key.startswith(self.prefix) and OWN_KEY.match(key.removeprefix(self.prefix)) is not None


def _names_priority_lists(message: TracedRequest) -> bool:
    return any(key + PRIORITY_SUFFIX in message.resources for key in message.resources)
