"""Decides whether a transfer is moving: a large call, the file of a blob, or a snapshot.

A transfer has no fixed duration, because a link can have any speed. It *advances* whenever a further part has arrived
or was accepted, and it has *stalled* once it has not advanced for its timeout. Time in which nothing is awaited does
not count. See docs/internals/placement.md.
"""

import asyncio
import math
from collections.abc import Awaitable


class Progress:
    """When a transfer last advanced, on the event loop's clock."""

    def __init__(self) -> None:
        self.advanced_at = -math.inf

    def advance(self) -> None:
        self.advanced_at = asyncio.get_running_loop().time()

    def stalls_at(self, timeout_s: float, awaited_since: float = -math.inf) -> float:
        """Return the time at which the transfer has stalled, unless it advances before."""
        return max(self.advanced_at, awaited_since) + timeout_s


async def next_part[T](part: Awaitable[T], timeout_s: float, problem: str) -> T:
    """Await the next part of a transfer that has one in flight at a time.

    If it stalls, this raises a TimeoutError that reads "the peer <problem> for <timeout_s> s".
    """
    try:
        async with asyncio.timeout(timeout_s):
            return await part
    except TimeoutError:
        raise TimeoutError(f"the peer {problem} for {timeout_s:g} s") from None
