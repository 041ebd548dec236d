"""Limits a node's process to a share of one core, so that one host can stand in for many small machines.

The limit is a token bucket, like the CFS bandwidth control of Linux, but it needs no root. The *balance* is CPU time
that the process may still use. It grows by the share of the time that passes, and shrinks by what the kernel accounts
to all threads of the process. While it is negative, a timer makes the event loop sleep. Other threads are not stopped,
but the loop pays for them.

The limit is set while the node runs, so starting and loading data take no longer. Without one, there is no timer.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from tenfold.cluster.errors import invalid
from tenfold.proto.gen.fault_pb2 import CpuShare

SHARE_MIN = 0.05
"""With less, heartbeats and timers would use most of the share."""
PERIOD_S = 0.1
"""An idle process saves up its share of at most this much time. It is also the default period of CFS."""
CHECK_INTERVAL_S_MIN = 0.003
"""The loop runs at least this long between two pauses. More frequent ones would cost a noticeable part of the share."""
PAUSE_S_MAX = 0.2
"""A larger debt is paid in parts, between which the node sends its heartbeats."""


class CpuBudget:
    """The token bucket. `now` is a monotonic time, and `cpu_s` the CPU time that the process has used by then."""

    def __init__(self, share: float, now: float, cpu_s: float) -> None:
        self.balance_s = 0.0
        self._share = share
        self._charged_at = now
        self._charged_cpu_s = cpu_s

    def charge(self, now: float, cpu_s: float) -> float:
        """Update the balance, and return for how many seconds the process must pause."""
        earned_s = self._share * (now - self._charged_at)
        used_s = cpu_s - self._charged_cpu_s
        self.balance_s = min(self._share * PERIOD_S, self.balance_s + earned_s - used_s)
        self._charged_at, self._charged_cpu_s = now, cpu_s
        return min(PAUSE_S_MAX, max(0.0, -self.balance_s / self._share))


class CpuLimit:
    """Serves the RPC `Cpu.Limit`, and enforces the limit on the running event loop."""

    def __init__(self) -> None:
        self.paused_s = 0.0
        """The total of all pauses. They are load, like a wait for a core, and no sign of a faulty process."""
        self.on_change: Callable[[bool], None] = lambda is_limited: None
        self._timer: asyncio.Handle | None = None

    async def limit(self, request: CpuShare, _context: object) -> CpuShare:
        """Replace the limit. A share of 0 removes it, and so does a restart."""
        if request.share and not SHARE_MIN <= request.share <= 1:
            raise invalid("share", f"{request.share:g} must be from {SHARE_MIN:g} to 1, or 0 for no limit")
        if self._timer is not None:
            self._timer.cancel()
        self.on_change(bool(request.share))
        if request.share:
            self._schedule(CpuBudget(request.share, time.monotonic(), time.process_time()))
        return request

    def _schedule(self, budget: CpuBudget) -> None:
        # The loop cannot use up the balance sooner.
        delay_s = max(CHECK_INTERVAL_S_MIN, budget.balance_s)
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._enforce, budget)

    def _enforce(self, budget: CpuBudget) -> None:
        if pause_s := budget.charge(time.monotonic(), time.process_time()):
            time.sleep(pause_s)
            self.paused_s += pause_s
        self._schedule(budget)
