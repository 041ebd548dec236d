"""The questions that the explorer asks about a job queue, once the trace has shown that the program uses it."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import ClassVar, Protocol, Self

from tenfold.proto.gen.trace_pb2 import TracedRequest

PROTOCOL = "redis"
"""The only protocol and service in which these libraries are recognised."""


class JobQueue(Protocol):
    """A library as one program has configured it. Keys are those of Redis, as the trace prints them."""

    name: ClassVar[str]
    handover_note: ClassVar[str]
    """Explains the requests for which `is_handover` is true."""

    @classmethod
    def from_request(cls, message: TracedRequest) -> Self | None:
        """Return the library if only its own protocol explains this request. One suggestive key is not enough."""

    def is_housekeeping(self, message: TracedRequest) -> bool:
        """Return whether the library sends this request to manage itself, so that it is neither work nor progress."""

    def is_handover(self, message: TracedRequest) -> bool:
        """Return whether a fault at this request loses a job whatever the application does."""

    def count_dropped_jobs(self, handovers: Iterable[TracedRequest]) -> int:
        """Return how many jobs these successful requests have taken without recording them."""

    def owns(self, key: str) -> bool:
        """Return whether a key contains the library's own state."""

    def parked_jobs(self, keys: Collection[str]) -> set[str]:
        """Return those of the existing keys whose jobs wait for a time that the library's own clock decides."""
