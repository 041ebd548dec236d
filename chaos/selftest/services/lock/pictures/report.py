"""Writes the section on expired leases in the report of a chaos run, with its plot.

The section shows how long after the end of a lease's TTL its lock became free. An orphan is a lock whose holder process
was killed. The observer is the process that records when locks become free, and its lag is how late its event loop ran.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from tenfold.chaos.base.report.markup import Block, details, element, section, table
from tenfold.chaos.base.report.plots import COLOURS, NO_PLOT, finish, pyplot
from tenfold.chaos.base.statistics import quantiles
from tenfold.chaos.selftest.services.lock.checks.killed_holders import FREED_WITHIN_MS, OrphanedLock

PLOT_FILE = "expiry.svg"
LISTED_LOCKS_MAX = 20
COLUMNS = ("holder", "lock", "TTL", "delay", "same leader", "no leader", "observer's lag", "last renewal took", "limit")
"""The headings for the fields of `OrphanedLock`."""


class DelayQuantiles(msgspec.Struct):
    """A distribution in milliseconds, such as of the time from the end of a TTL until the lock was free."""

    p50: float
    p99: float
    max: float

    @classmethod
    def from_samples(cls, delays_ms: Sequence[float]) -> DelayQuantiles | None:
        """Return the quantiles, or None if there are no samples."""
        return cls(**quantiles(delays_ms)) if delays_ms else None

    def __str__(self) -> str:
        return f"p50 {self.p50:.0f} ms, p99 {self.p99:.0f} ms, max {self.max:.0f} ms"


def expiry_section(expiry_delays_ms: Sequence[float], orphans: Sequence[OrphanedLock]) -> Block:
    """`expiry_delays_ms` are those of all exclusive locks that expired, whether or not their holders were killed."""
    groups = _group_delays(expiry_delays_ms, orphans).items()
    rows = [(group, len(delays), str(DelayQuantiles.from_samples(delays))) for group, delays in groups if delays]
    slowest = sorted(orphans, key=lambda orphan: -orphan.release_delay_ms)[:LISTED_LOCKS_MAX]
    slowest_table = table(COLUMNS, (list(map(str, msgspec.structs.astuple(orphan))) for orphan in slowest))
    return section(
        "Expired leases",
        "The delay is the time from the end of the last TTL until the lock was free or had a new holder. "
        f"With --strict-timing the limit is {FREED_WITHIN_MS:g} ms, plus any time without a leader.",
        table(("locks", "count", "delay"), rows) if rows else element("p", "No lease expired."),
        details("The longest delays of killed holders, in milliseconds", slowest_table) if slowest else None,
    )


def _group_delays(expiry_delays_ms: Sequence[float], orphans: Sequence[OrphanedLock]) -> dict[str, Sequence[float]]:
    return {
        "all": expiry_delays_ms,
        "killed holders, without failover": [orphan.release_delay_ms for orphan in orphans if orphan.had_stable_leader],
        "killed holders, with a failover or a fault on the leader": [
            orphan.release_delay_ms for orphan in orphans if not orphan.had_stable_leader
        ],
    }


def plot_expiries(
    expiry_delays_ms: Sequence[float], orphans: Sequence[OrphanedLock], directory: Path, warn: Callable[[str], None]
) -> None:
    """If a killed holder had a lock, plot the distributions of the delays, or `warn` that matplotlib is missing."""
    if not orphans:
        return
    if (plt := pyplot()) is None:
        warn(NO_PLOT)
        return
    delays_by_group = _group_delays(expiry_delays_ms, orphans)
    figure, axis = plt.subplots(figsize=(7.0, 4.0))
    for (group, delays_ms), colour in zip(delays_by_group.items(), COLOURS, strict=True):
        fractions = [(rank + 1) / len(delays_ms) for rank in range(len(delays_ms))]
        axis.step(sorted(delays_ms), fractions, where="post", color=colour, label=f"{group} ({len(delays_ms)})")
    axis.axvline(FREED_WITHIN_MS, color="black", linewidth=0.8, linestyle="--")
    axis.set_xlabel("delay from the end of the TTL until the lock was free (ms)")
    axis.set_ylabel("fraction of locks")
    axis.grid(True, linewidth=0.3)
    finish(plt, figure, axis, directory / PLOT_FILE)
