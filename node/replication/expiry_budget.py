"""Sizes the pulses of a node's leaders, so that other writes wait for little work of expiry.

A *pulse* is the log entry that expires what is due, and a shard gets at most one in each tick. Its *size* is the most
keys, claims or batches that each state machine may expire. The leader writes it into the entry, so all replicas agree.
A shard is *behind* if its last pulse has left something due.

A pulse is small unless its shard is behind. The replicas of a node that are behind share one full pulse in each tick.
Followers count too, because they do the same work. A shard may also expire as much as was written to it since its last
pulse, so that writers cannot outrun expiry.
"""

from __future__ import annotations

from collections.abc import Callable

from tenfold.cluster.limits import Limits

FEATURE_SIZED_PULSES = "sized pulses"
"""Feature flag: the node applies the field `pulse_keys_max` of a log entry."""
SMALL_PULSE_KEYS = 64
FULL_PULSE = 0
"""The size of a pulse that only the limits restrict, as all of earlier releases are."""


class ExpiryBudget:
    """The budget of one node. `all_support` returns whether every node has a feature."""

    def __init__(self, all_support: Callable[[str], bool], limits: Limits) -> None:
        self.replicas_behind = 0  # The ready loop counts them at each tick.
        self._all_support = all_support
        self._limits = limits

    def size_pulse(self, *, is_behind: bool, written_keys: int) -> int:
        """Return the size of a shard's next pulse."""
        if not self._all_support(FEATURE_SIZED_PULSES):
            return FULL_PULSE
        keys_max = self._limits.pulse_keys_max
        size = SMALL_PULSE_KEYS
        if is_behind:
            size = max(size, keys_max // max(1, self.replicas_behind)) + written_keys
        return size if size < keys_max else FULL_PULSE
