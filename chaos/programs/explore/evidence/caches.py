"""Recognise a program that treats a record as a cache entry: it looks the record up, misses, and writes it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence

from tenfold.chaos.programs.gating.trace import Request


def find_cache_fill(requests: Sequence[Request], concerns_entry: Callable[[Request], bool]) -> Request | None:
    """Return a write of an entry that its sender had just missed, and for which it has changed nothing else."""
    misses: dict[str, list[Request]] = defaultdict(list)  # by actor, since its last write of other data
    for request in requests:
        if not request.message.is_write:
            if request.is_miss and concerns_entry(request):
                misses[request.actor].append(request)
        elif concerns_entry(request):
            if any(map(request.conflicts_with, misses[request.actor])):
                return request
        elif request.has_changed_data and not request.holdings:  # A lock may guard the fill against a stampede.
            misses.pop(request.actor, None)
    return None
