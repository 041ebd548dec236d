"""Finds the times in which the host kept a node from running, without asking the node.

Linux counts how long each thread was ready to run and waited for a CPU (`/proc/PID/task/TID/schedstat`). A node that is
deadlocked or stopped does not wait for one, and a node in an endless loop gets one unless the host is overloaded.
"""

import asyncio
from collections import defaultdict, deque
from contextlib import suppress
from pathlib import Path

from tenfold.chaos.selftest.checkers.leaders import Interval, clip_intervals
from tenfold.chaos.selftest.checkers.outage_evidence import CONTENDED
from tenfold.chaos.selftest.history import CLUSTER, Recorder
from tenfold.cluster.local.local_cluster import LocalCluster

SAMPLE_S = 0.25
WAITING_SHARE_MIN = 0.5
PERIODS_KEPT = 1000


def read_cpu_waits(pid: int) -> dict[str, int]:
    """Return the nanoseconds that each thread of a process has waited for a CPU, or nothing if that is not known."""
    waits = {}
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError, IndexError):  # The thread has just ended.
                waits[thread.name] = int((thread / "schedstat").read_bytes().split()[1])
    return waits


class Contention:
    """The periods between two samples in which one node mostly waited for a CPU."""

    def __init__(self) -> None:
        self._waits: dict[str, int] = {}
        self._sampled_ns = 0
        self._periods: deque[Interval] = deque(maxlen=PERIODS_KEPT)

    def add_sample(self, now_ns: int, waits: dict[str, int]) -> Interval | None:
        """Take a result of `read_cpu_waits`, and return the period that it adds, if any.

        All threads count, since any of them may hold the interpreter's lock.
        """
        added = None
        waited_ns = sum(total - self._waits.get(thread, total) for thread, total in waits.items())
        if waited_ns > WAITING_SHARE_MIN * (now_ns - self._sampled_ns):
            # The kernel adds a wait when it ends, so it may have begun before the last sample.
            longest_ns = max(total - self._waits.get(thread, total) for thread, total in waits.items())
            start_ns = min(self._sampled_ns, now_ns - longest_ns)
            added = Interval(start_ns, now_ns)
            if self._periods and self._periods[-1].end_ns >= start_ns:
                start_ns = min(start_ns, self._periods.pop().start_ns)
            self._periods.append(Interval(start_ns, now_ns))
        self._waits = waits
        self._sampled_ns = now_ns
        return added

    def during(self, interval: Interval) -> list[Interval]:
        return clip_intervals(self._periods, *interval)


async def record_contention(cluster: LocalCluster, recorder: Recorder) -> None:
    """Record every period in which a node mostly waits for a CPU, until cancelled."""
    contention = defaultdict[str, Contention](Contention)
    while True:
        for node in cluster.nodes:
            run = cluster.layout.read_run(node)
            if period := contention[node].add_sample(recorder.now_ns(), read_cpu_waits(run.pid) if run else {}):
                recorder.record(CLUSTER, "info", CONTENDED, node=node, occurred_ns=period.start_ns)
        await asyncio.sleep(SAMPLE_S)
