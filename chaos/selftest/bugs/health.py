"""Planted bugs in the way a node judges its own health."""

from __future__ import annotations

from tenfold.chaos.selftest.bugs.patch import Patch, collect_bugs, plant
from tenfold.node.metrics.loop_watchdog import LoopWatchdog
from tenfold.node.placement.health import HealthMonitor


@plant(HealthMonitor, "check", Patch(LoopWatchdog, "start", lambda _: None), faults="stalled-disk")
def stalled_disk_unnoticed(monitor: HealthMonitor, now: float) -> None:
    """A node whose disk hangs keeps its idle shards, because its heartbeats continue."""


BUGS = collect_bugs(vars())
