"""RQ, the Redis Queue library for Python."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import ClassVar, Self

from tenfold.proto.gen.trace_pb2 import TracedRequest

REGISTRATIONS = (("rq:workers", "rq:worker:"), ("rq:queues", "rq:job:"))
"""RQ writes a worker or a job, and the set that lists it or its queue, in one transaction."""
HOUSEKEEPING_KEY = re.compile(r"rq:(workers?|clean_registries|scheduler-lock|pubsub|suspended)\b")


@dataclass(frozen=True)
class Rq:
    name: ClassVar[str] = "RQ"
    handover_note: ClassVar[str] = ""

    @classmethod
    def from_request(cls, message: TracedRequest) -> Self | None:
        keys = message.resources
        is_registration = any(
            listing in keys and any(key.startswith(prefix) for key in keys) for listing, prefix in REGISTRATIONS
        )
        return cls() if message.operation == "EXEC" and is_registration else None

    def is_housekeeping(self, message: TracedRequest) -> bool:
        return bool(message.resources) and all(map(HOUSEKEEPING_KEY.match, message.resources))

    def is_handover(self, message: TracedRequest) -> bool:
        return False

    def count_dropped_jobs(self, handovers: Iterable[TracedRequest]) -> int:
        return 0

    def owns(self, key: str) -> bool:
        return key.startswith("rq:")

    def parked_jobs(self, keys: Collection[str]) -> set[str]:
        return {key for key in keys if key.startswith("rq:scheduled:")}
