"""Decide for how long a request is held so that others overtake it, and impose the order that a replay names."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from tenfold.chaos.programs.gating.plan import Point
from tenfold.chaos.programs.gating.trace import Request

HOLD_S_MAX = 3.0
"""Below the default timeouts of the common clients. It counts from the first request that overtakes the held one."""
OVERTAKEN_SILENCE_S = 0.3
"""After a conflict has passed, this silence ends a hold. The rival's next request follows sooner, unless it sleeps."""
UNCONTESTED_SILENCE_S = 1.0
"""Without a conflict, this silence ends a hold. Polling loops commonly rest for up to a second."""
BLOCKED_SILENCE_S = 2.0
"""A running request may be waiting for a lock of the held client, or may only be slow, so it gets twice as long."""
ORDER_WAIT_S_MAX = 4.5
"""How long a request waits for its predecessors. It is just below the shortest default timeout, redis-py's 5 s."""


@dataclass
class Hold:
    """What has happened since a request was held."""

    request: Request
    first_overtaken_s: float | None = None
    has_conflict: bool = False

    def note_reply(self, other: Request, now_s: float, *, is_progress: bool) -> None:
        if not other.is_empty and self.first_overtaken_s is None:
            self.first_overtaken_s = now_s
        self.has_conflict |= is_progress and other.conflicts_with(self.request)

    def is_over(self, now_s: float, *, silent_s: float, pause_s: float, is_serving: bool) -> bool:
        """Return whether waiting longer is unlikely to bring another request. `pause_s` is that of the clean runs."""
        if self.first_overtaken_s is not None and now_s - self.first_overtaken_s > HOLD_S_MAX:
            return True
        if is_serving:
            return silent_s > BLOCKED_SILENCE_S
        return silent_s > pause_s + (OVERTAKEN_SILENCE_S if self.has_conflict else UNCONTESTED_SILENCE_S)


class Order:
    """Lets each of some calls run only after those before it have."""

    def __init__(self, points: Sequence[Point]) -> None:
        self._remaining = list(points)

    def blocks(self, point: Point) -> bool:
        return point in self._remaining[1:]

    def note_reply(self, point: Point) -> None:
        if point in self._remaining:
            self._remaining.remove(point)

    def abandon(self) -> None:
        """Let everything run, because the program does not send what the order expects."""
        self._remaining.clear()
