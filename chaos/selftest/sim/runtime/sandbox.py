"""Makes the standard library follow the seed for a user's code, and refuses what cannot be simulated.

Tenfold's own code takes time and randomness from its ports. A user's code calls `time.time()` or `uuid.uuid4()`, so
those are replaced during a run. Each replacement looks up the `Sandbox` of the calling simulated process, and calls the
original if there is none.
"""

from __future__ import annotations

import asyncio
import datetime
import os
import random
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, NoReturn

from tenfold.chaos.selftest.bugs.patch import Patch
from tenfold.chaos.selftest.sim.runtime.clock import WALL_START_MS, HostClock
from tenfold.chaos.selftest.sim.runtime.loop import Process, SimLoop
from tenfold.client.cache import read_through

SANDBOX: ContextVar[Sandbox | None] = ContextVar("sandbox", default=None)
RANDOM_FUNCTIONS = [name for name in random.__all__ if hasattr(getattr(random, name), "__self__")]
REAL_DATETIME = datetime.datetime
PIDS = range(2**22, 10**8)
"""These are above the limit of Linux, so that a signal to a simulated process cannot hit a real one."""


class NotSimulated(RuntimeError):
    """The user's code has used something that the simulator does not have."""


class Sandbox:
    """A simulated process that runs a user's code. All have the same clock, unless a fault skews it.

    A callback cannot be suspended, so a process that blocks runs to its next `await` with its clock already at the end
    of the block, and is paused until then. No other process can tell the difference, because the client sends each
    request from a later callback.

    `on_refusal` receives the description of whatever was refused, even if the user's code catches the exception.
    """

    def __init__(self, loop: SimLoop, host: str, seed: str) -> None:
        self.random = random.Random(f"{seed}/random")
        self.entropy = random.Random(f"{seed}/entropy")
        """For what `random.seed` does not affect, such as `uuid4`."""
        self.pid = random.Random(f"{seed}/pid").choice(PIDS)
        self.on_refusal: Callable[[str], None] = lambda description: None
        self._loop = loop
        self._blocked_until = 0.0
        self._is_in_thread = False
        self.process = Process(host, HostClock(self, offset_s=loop.now), hashes_in_order=True)
        self.process.context.run(SANDBOX.set, self)

    @property
    def now(self) -> float:
        """The true time as this process sees it."""
        return max(self._loop.now, self._blocked_until)

    def unix_time(self) -> float:
        return WALL_START_MS / 1000 + self.now + self.process.clock.wall_offset_ms / 1000

    def block(self, seconds: float) -> None:
        """Stop the process for this long, as `time.sleep` or SIGSTOP would."""
        if seconds < 0:
            raise ValueError("sleep length must be non-negative")
        if self._is_in_thread:
            self._blocked_until = self.now + seconds
        elif not self.process.dead:
            self._blocked_until = self.now + seconds
            self._loop.pause(self.process)
            self._loop.schedule_at(self._blocked_until, self._resume_if_due)

    def _resume_if_due(self) -> None:
        if self._loop.now >= self._blocked_until:
            self._loop.resume(self.process)

    async def run_in_thread(self, function: Callable[..., object], *arguments: object) -> object:
        """Call a function at once, and return after the time that it has slept. Other tasks run meanwhile."""
        blocked_until, self._is_in_thread = self._blocked_until, True
        try:
            return function(*arguments)
        finally:
            ends_at = self.now
            self._blocked_until, self._is_in_thread = blocked_until, False
            await asyncio.sleep(ends_at - self.now)

    def refuse(self, action: str) -> NoReturn:
        self.abort(f"the simulator has no {action}; run this file with `tenfold chaos run`")

    def abort(self, description: str) -> NoReturn:
        self.on_refusal(description)
        raise NotSimulated(description)


def sandbox_patches() -> Iterator[Patch]:
    """Yield the replacements. A module must be loaded after they are applied, since it may import them by name."""
    yield _replace(time, "time", Sandbox.unix_time)
    yield _replace(time, "time_ns", lambda sandbox: round(sandbox.unix_time() * 1e9))
    for name in ("monotonic", "perf_counter", "process_time"):
        yield _replace(time, name, lambda sandbox: sandbox.now)
        yield _replace(time, f"{name}_ns", lambda sandbox: round(sandbox.now * 1e9))
    for name in ("gmtime", "localtime", "ctime"):
        yield _replace(time, name, partial(_convert_time, getattr(time, name)))
    yield _replace(time, "strftime", partial(_format_time, time.strftime))
    yield _replace(time, "sleep", Sandbox.block)
    yield _replace(os, "getpid", lambda sandbox: sandbox.pid)
    yield Patch(datetime, "datetime", _Datetime)
    for name in RANDOM_FUNCTIONS:
        yield _replace(random, name, partial(_draw, name))
    yield _replace(random.Random, "seed", partial(_seed, random.Random.seed))
    for owner, name in ((os, "urandom"), (random, "_urandom")):  # `uuid4` and `secrets` use these.
        yield _replace(owner, name, lambda sandbox, size: sandbox.entropy.randbytes(size))
    yield _replace(asyncio, "to_thread", _to_thread)
    yield _replace(read_through, "run_in_thread", Sandbox.run_in_thread)
    refused = {
        "sockets": ((socket.socket, "__init__"), (socket, "getaddrinfo"), (SimLoop, "getaddrinfo")),
        "threads": ((threading.Thread, "start"), (SimLoop, "run_in_executor")),
        "subprocesses": (
            (subprocess.Popen, "__init__"),
            (os, "fork"),
            (os, "system"),
            (asyncio.BaseEventLoop, "subprocess_exec"),
            (asyncio.BaseEventLoop, "subprocess_shell"),
        ),
    }
    for action, functions in refused.items():
        yield from (_replace(owner, name, partial(_refuse, action)) for owner, name in functions)


def _replace(owner: object, name: str, simulated: Callable[..., Any]) -> Patch:
    """Return a patch that calls `simulated` with the sandbox and the arguments, if the caller is in a sandbox."""
    original = getattr(owner, name)

    @wraps(original)
    def dispatch(*arguments: Any, **keywords: Any) -> Any:
        sandbox = SANDBOX.get()
        return original(*arguments, **keywords) if sandbox is None else simulated(sandbox, *arguments, **keywords)

    return Patch(owner, name, dispatch)


def _convert_time(convert: Callable[[float], object], sandbox: Sandbox, seconds: float | None = None) -> object:
    return convert(sandbox.unix_time() if seconds is None else seconds)


def _format_time(original: Callable[..., str], sandbox: Sandbox, layout: str, moment: object = None) -> str:
    return original(layout, time.localtime() if moment is None else moment)


def _draw(name: str, sandbox: Sandbox, *arguments: Any, **keywords: Any) -> Any:
    return getattr(sandbox.random, name)(*arguments, **keywords)


def _seed(
    original: Callable[..., None], sandbox: Sandbox, rng: random.Random, a: object = None, version: int = 2
) -> None:
    original(rng, sandbox.entropy.getrandbits(64) if a is None else a, version)


def _to_thread(sandbox: Sandbox, *arguments: Any, **keywords: Any) -> Awaitable[object]:
    """Allow the threads in which Tenfold's client accesses a file."""
    caller = sys._getframe(2)  # of the replacement, which has called this function
    if not caller.f_globals.get("__name__", "").startswith("tenfold.client."):
        sandbox.refuse("threads")
    return sandbox.run_in_thread(*arguments)


def _refuse(action: str, sandbox: Sandbox, *arguments: Any, **keywords: Any) -> NoReturn:
    sandbox.refuse(action)


class _StandsForDatetime(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, REAL_DATETIME) if cls is _Datetime else super().__instancecheck__(instance)


class _Datetime(datetime.datetime, metaclass=_StandsForDatetime):
    """Stands in for `datetime`, whose methods cannot be replaced. It creates instances of the real class."""

    def __new__(cls, *arguments: Any, **keywords: Any) -> Any:
        return REAL_DATETIME.__new__(REAL_DATETIME if cls is _Datetime else cls, *arguments, **keywords)

    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Any:
        return cls.fromtimestamp(time.time(), tz)

    @classmethod
    def utcnow(cls) -> Any:
        return cls.now(datetime.UTC).replace(tzinfo=None)
