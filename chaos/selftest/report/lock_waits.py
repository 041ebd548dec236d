"""The waits for the locks of holders that a timeline has hit."""

from collections.abc import Sequence

from tenfold.chaos.base.report.markup import Block, off_screen, omission, section, table
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.checkers.timeline import LockWait, WaitOutcome
from tenfold.chaos.selftest.workloads.registry import LOCK_WORKLOAD

TITLE = "The wait for a lock"
INTRODUCTION = (
    "The wait lasts from the holder's fault until the next client had the lock. It consists of what the last renewal "
    "had left of the TTL, the elections of the shard, in which a lease does not age, the lock-delay, and the rest."
)
COLUMNS = ("fault", "shard", "wait", "= TTL left", "+ election", "+ lock-delay", "+ other", "note")
TERMINAL_WAITS_MAX = 4
PAGE_WAITS_MAX = 500


def lock_waits_section(check: CheckResult) -> Block | None:
    """Return the longest waits first, or None if the timeline has hit no holder."""
    waits = sorted(waits_of(check), key=_longest_first)
    rows = table(COLUMNS, map(_row, waits[:PAGE_WAITS_MAX]), COLUMNS[1:-1], screen_rows=TERMINAL_WAITS_MAX)
    block = section(TITLE, INTRODUCTION, rows, omission(PAGE_WAITS_MAX, len(waits), "waits"))
    # The table of a zone's loss has the longest wait for the locks that were held there.
    is_of_zones = check.zones and all(wait.entry is None for wait in waits)
    return None if not waits else off_screen(block) if is_of_zones else block


def waits_of(check: CheckResult) -> Sequence[LockWait]:
    return getattr(check.workloads.get(LOCK_WORKLOAD), "lock_waits", ())


def _longest_first(wait: LockWait) -> tuple[bool, int]:
    return wait.outcome is not WaitOutcome.NOT_SEEN, -(wait.wait_ms or 0)


def _row(wait: LockWait) -> list[str]:
    place = f" in {wait.zone}" if wait.zone else ""
    subject = [f"{wait.fault}{place} at {wait.at_s:.1f} s", str(wait.shard)]
    parts = wait.parts
    if wait.wait_ms is None or parts is None:
        is_kept = wait.outcome is WaitOutcome.KEPT
        note = "the holder resumed before its lease was seen to end" if is_kept else "nobody was seen to get the lock"
        return [*subject, "none" if is_kept else "unknown", "", "", "", "", note]
    notes = [f"leader {', '.join(wait.elections)}" if wait.elections else "same leader"]
    if wait.late_write_refused:
        notes.append("the late write was refused")
    ttl = f"{_seconds(parts.ttl_ms)} of {wait.lease_ms / 1000:g} s"
    others = map(_seconds, (parts.election_ms, parts.lock_delay_ms, parts.other_ms))
    return [*subject, _seconds(wait.wait_ms), ttl, *others, "; ".join(notes)]


def _seconds(milliseconds: int) -> str:
    return f"{milliseconds / 1000:.2f} s"
