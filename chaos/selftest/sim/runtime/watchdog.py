"""Interrupts a user's code that polls without sleeping, and so keeps simulated time from passing."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager

from tenfold.chaos.selftest.sim.runtime.loop import SimLoop
from tenfold.chaos.selftest.sim.runtime.sandbox import SANDBOX

STANDSTILL_CPU_S = 20.0
"""Far more than the import of a large library takes."""
TICKS = 20


@contextmanager
def watching_for_endless_loops(loop: SimLoop) -> Iterator[None]:
    """Raise NotSimulated in a sandbox whose callback has used `STANDSTILL_CPU_S`. It needs the main thread."""
    last_steps = -1
    idle_ticks = 0

    def on_tick(*_: object) -> None:
        nonlocal last_steps, idle_ticks
        idle_ticks = idle_ticks + 1 if loop.steps == last_steps else 0
        last_steps = loop.steps
        sandbox = SANDBOX.get()
        if sandbox is not None and idle_ticks >= TICKS:
            sandbox.abort(
                f"the code ran for {STANDSTILL_CPU_S:g} s without waiting; simulated time passes only at await"
            )

    tick_s = STANDSTILL_CPU_S / TICKS
    previous = signal.signal(signal.SIGVTALRM, on_tick)
    signal.setitimer(signal.ITIMER_VIRTUAL, tick_s, tick_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)
