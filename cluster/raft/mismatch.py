"""The reason for quarantining a replica whose state does not fit an entry.

The fault may be the leader's, so the replica is replaced only after a majority has applied that entry. The reason is
all that a quarantined replica keeps across restarts and reports in its status, so it carries the index.
"""

from __future__ import annotations

import re

_REASON = re.compile(r"entry (\d+) does not apply to its state")


def describe_mismatch(index: int, mismatch: Exception) -> str:
    return f"entry {index} does not apply to its state: {mismatch}"


def mismatched_index(reason: str) -> int:
    """Return the index in a result of `describe_mismatch`, or 0 for any other reason."""
    match = _REASON.match(reason)
    return int(match[1]) if match else 0
