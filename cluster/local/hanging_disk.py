"""Tells whether a local node is blocked by its disk, as node/transport/hang_watchdog.py reports it."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

HANGING_THREAD_NAME = "disk-hangs"
"""The name of one of the node's threads for as long as that lasts. `top -H` shows it too."""
DISK_BLOCKS_NODE = "its disk hangs, and blocks the whole node"


def describe_hang(pid: int) -> str:
    """Return DISK_BLOCKS_NODE if that is true of the process, and otherwise ""."""
    with suppress(OSError):  # The process or one of its threads has ended.
        names = (path.read_text(errors="replace").strip() for path in Path(f"/proc/{pid}/task").glob("*/comm"))
        if HANGING_THREAD_NAME in names:
            return DISK_BLOCKS_NODE
    return ""
