"""Read Python stacks in pytest's process: which code sent a request, and which raised an exception."""

from __future__ import annotations

import _socket
import inspect
import linecache
import os
import socket
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from enum import Enum, auto
from functools import cache
from itertools import takewhile
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

import pytest

from .messages import Layer, Origin, Site

DRIVERS = {
    "aws": ("aioboto3", "aiobotocore", "boto3", "botocore", "s3transfer"),
    "bolt": ("neo4j",),
    "cassandra": ("cassandra",),
    "elasticsearch": ("elastic_transport", "elasticsearch", "opensearchpy"),
    "kafka": ("aiokafka", "confluent_kafka", "kafka"),
    "memcached": ("pymemcache",),
    "mongodb": ("motor", "pymongo"),
    "postgres": ("aiopg", "asyncpg", "pg8000", "psycopg", "psycopg2", "psycopg_binary", "psycopg_pool"),
    "redis": ("redis", "valkey"),
    "zookeeper": ("kazoo",),
}
"""The client packages of each protocol."""
ORMS = ("django", "sqlalchemy", "sqlmodel")
TRANSPORTS = ("aiohttp", "anyio", "gevent", "grpc", "httpcore", "httpx", "requests", "responses", "urllib3")
CLIENT_PACKAGES = frozenset({*(name for names in DRIVERS.values() for name in names), *ORMS, *TRANSPORTS})
"""Packages that send requests for their callers, and so are never a call site."""
RUNNER_MODULES = ("_pytest.", "pluggy.", "pytest_asyncio.", "anyio.pytest_plugin", "execnet.", "xdist.")
STANDARD_LIBRARY = (sysconfig.get_path("stdlib"), "<")
TEST_FILES = ("test_*.py", "*_test.py", "tests.py", "conftest.py", "tests/__init__.py")
OWN_PACKAGE = __name__.rpartition(".pytest_plugin.")[0]


class TimedOut(BaseException):
    """Interrupts a test that hangs after a fault."""


class Source(Enum):
    PYTHON = auto()
    RUNNER = auto()
    CLIENT = auto()
    LIBRARY = auto()
    PROJECT = auto()
    TESTS = auto()


APPLICATION = (Source.LIBRARY, Source.PROJECT)


class Frame(NamedTuple):
    source: Source
    site: Site
    is_test_function: bool
    filename: str

    @property
    def text(self) -> str:
        return linecache.getline(self.filename, self.site.line).strip()


@cache
def _classify(filename: str, module: str, root: Path) -> tuple[Source, str]:
    """Return what a file belongs to, and its path for reports. That of a client is just its package."""
    _, is_installed, installed_path = filename.rpartition("-packages/")
    package = module.partition(".")[0]
    if module.startswith(RUNNER_MODULES):
        return Source.RUNNER, filename
    if module.startswith(f"{OWN_PACKAGE}.") or (filename.startswith(STANDARD_LIBRARY) and not is_installed):
        return Source.PYTHON, filename
    path = Path(filename)
    if package == "tenfold" or (package in CLIENT_PACKAGES and (is_installed or not path.is_relative_to(root))):
        return Source.CLIENT, package
    if is_installed:
        return Source.LIBRARY, installed_path
    source = Source.TESTS if any(map(path.match, TEST_FILES)) else Source.PROJECT
    return source, str(path.relative_to(root)) if path.is_relative_to(root) else filename


class Stacks:
    """Interprets the stacks of one run of a test. Every list of frames starts with the innermost."""

    def __init__(self, item: pytest.Function) -> None:
        self.test_code = getattr(inspect.unwrap(item.function), "__code__", None)
        self._root = item.config.rootpath
        self._test_file = str(item.path)
        self._files: dict[str, tuple[Source, str]] = {}
        self._senders: dict[int, Origin | None] = {}  # of the last write to each local port
        self._submitters: dict[int, list[Frame]] = {}  # of the function that each thread of a pool is running

    def classify(self, frame: FrameType) -> tuple[Source, str]:
        """Return what a frame's code belongs to, and its path for reports. A traced run calls this for every call."""
        filename = frame.f_code.co_filename
        known = self._files.get(filename)
        if known is None:
            source, path = _classify(filename, str(frame.f_globals.get("__name__")), self._root)
            is_of_tests = filename == self._test_file or filename == getattr(self.test_code, "co_filename", None)
            known = self._files[filename] = (Source.TESTS if is_of_tests else source, path)
        return known

    def describe(self, frame: FrameType, line: int) -> Frame:
        code = frame.f_code
        source, path = self.classify(frame)
        function = getattr(code, "co_qualname", code.co_name)  # The qualified name needs Python 3.11.
        return Frame(source, Site(path, line or 0, function), code is self.test_code, code.co_filename)

    def watch_sockets(self, patch: pytest.MonkeyPatch) -> None:
        for name in ("send", "sendall", "sendmsg"):
            patch.setattr(socket.socket, name, self._recording(getattr(socket.socket, name)))
        if uvloop := sys.modules.get("uvloop"):
            patch.setattr(uvloop.Loop, "run_forever", _run_uvloop)
        if pools := sys.modules.get("concurrent.futures.thread"):
            patch.setattr(pools.ThreadPoolExecutor, "submit", self._remembering(pools.ThreadPoolExecutor.submit))

    def _remembering(self, submit: Callable[..., Any]) -> Callable[..., Any]:
        """A pool's thread that runs only a client's method sends on behalf of the line that has submitted it."""

        def submit_with_caller(pool: object, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
            frames = self._sending_frames(sys._getframe(1))

            def run() -> Any:
                self._submitters[threading.get_ident()] = frames
                try:
                    return function(*arguments, **keywords)
                finally:
                    del self._submitters[threading.get_ident()]

            return submit(pool, run)

        return submit_with_caller

    def _sending_frames(self, innermost: FrameType) -> list[Frame]:
        frames = self._frames(traceback.walk_stack(innermost))
        return frames if own_frames(frames) else frames + self._submitters.get(threading.get_ident(), [])

    def _recording(self, send: Callable[..., Any]) -> Callable[..., Any]:
        def record_and_send(connection: socket.socket, *arguments: Any, **keywords: Any) -> Any:
            if connection.family in (socket.AF_INET, socket.AF_INET6):
                with suppress(OSError):
                    frames = self._sending_frames(sys._getframe(1))
                    self._senders[connection.getsockname()[1]] = _origin(frames, threading.get_ident())
            return send(connection, *arguments, **keywords)

        return record_and_send

    def origin_of(self, port: int) -> Origin:
        """Return the origin of a request that is waiting at the gate. This runs in a thread of its own.

        A client that is written in C, or that sends from a thread or task of its own, leaves no useful record. Its
        caller is waiting for the reply, though, and is known if no other place is inside a client too.
        """
        if recorded := self._senders.get(port):
            return recorded
        stacks = list(self._current_stacks(port))
        waiting = [(frames, thread) for frames, thread in stacks if is_in_client(frames)]
        # A test that waits for its web application is inside a client too.
        waiting = [(frames, thread) for frames, thread in waiting if not _is_in_transport(frames)] or waiting
        if not waiting and len(stacks) == 1:
            waiting = [(frames, thread) for frames, thread in stacks if frames[0].source is not Source.PYTHON]
        origins = [origin for frames, thread in waiting if (origin := _origin(frames, thread))]
        return origins[0] if len({origin.site for origin in origins}) == 1 else Origin()

    def _current_stacks(self, port: int) -> Iterator[tuple[list[Frame], int]]:
        """Yield the stack of each thread and task that runs the user's code, with the id of its thread.

        Those that are known to use another connection than that of `port` are left out.
        """
        for thread, innermost in sys._current_frames().items():
            stack = list(traceback.walk_stack(innermost))
            for candidate in [stack, *map(_awaiting_frames, _tasks_of(stack))]:
                frames = self._frames(candidate)
                if own_frames(frames) and _libpq_port(frame for frame, _ in candidate) in (None, port):
                    yield frames, thread

    def _frames(self, stack: Iterable[tuple[FrameType, int]]) -> list[Frame]:
        """Describe a stack up to the test function."""
        frames = []
        for frame, line in stack:
            frames.append(self.describe(frame, line))
            if frames[-1].is_test_function:
                break
        return frames

    def frames_of(self, error: BaseException) -> list[Frame]:
        """Return the frames that an exception has passed so far."""
        return self._frames(reversed(list(traceback.walk_tb(error.__traceback__))))

    def format_failure(self, error: BaseException) -> str:
        """Return a traceback from the test function on. pytest's own parses each file, which can take a second."""
        depth = len(self.frames_of(error))
        return "".join(traceback.format_exception(type(error), error, error.__traceback__, limit=-depth, chain=False))


def own_frames(frames: list[Frame]) -> list[Frame]:
    """Return the frames of the tests and of the code under test."""
    inside_runner = takewhile(lambda frame: frame.source is not Source.RUNNER, frames)
    shown = [frame for frame in inside_runner if frame.source is not Source.PYTHON]
    return [frame for frame in _without_spies(shown) if frame.source is not Source.CLIENT]


def _without_spies(frames: list[Frame]) -> list[Frame]:
    """Drop the functions with which a test has wrapped a part of a client that the code under test has called."""
    inner = list(takewhile(lambda frame: frame.source not in APPLICATION, frames))
    is_in_call = 0 < len(inner) < len(frames) and inner[0].source is inner[-1].source is Source.CLIENT
    return frames[len(inner) :] if is_in_call and inner[0].site.path == inner[-1].site.path else frames


def is_in_client(frames: list[Frame]) -> bool:
    sources = (frame.source for frame in frames if frame.source not in (Source.PYTHON, Source.RUNNER))
    return next(sources, None) is Source.CLIENT


def _is_in_transport(frames: list[Frame]) -> bool:
    clients = takewhile(lambda frame: frame.source in (Source.CLIENT, Source.PYTHON), frames)
    return all(frame.site.path in TRANSPORTS for frame in clients if frame.source is Source.CLIENT)


def _origin(frames: list[Frame], thread: int) -> Origin | None:
    own = own_frames(frames)
    if not own:
        return None
    if callers := list(takewhile(lambda frame: frame.source is not Source.TESTS, own)):
        layer = Layer.APPLICATION
    elif callers := [frame for frame in own if not frame.is_test_function and not _is_comprehension(frame)]:
        layer = Layer.HELPER
    else:
        layer, callers = Layer.TEST, own
    sender = next((frame for frame in callers if frame.source is Source.PROJECT), callers[0])
    names = [frame.site.function for frame in callers if frame.source is sender.source and not _is_comprehension(frame)]
    return Origin(layer, sender.site, " ".join((sender.text, *names)), tuple(frame.site for frame in callers), thread)


def _is_comprehension(frame: Frame) -> bool:
    return frame.site.function.endswith(("comp>", "<genexpr>"))


def _libpq_port(frames: Iterable[FrameType]) -> int | None:
    """Return the port of the connection for which a stack is waiting in psycopg or aiopg, if it is."""
    for frame in frames:
        if str(frame.f_globals.get("__name__")).startswith(("psycopg.connection", "aiopg.connection")):
            with suppress(Exception):  # This is no method of a connection, or that has been closed.
                connection = frame.f_locals["self"]
                descriptor = connection.pgconn.socket if hasattr(connection, "pgconn") else connection._fileno
                with closing(_socket.socket(fileno=os.dup(descriptor))) as duplicate:
                    return int(duplicate.getsockname()[1])
    return None


def _run_uvloop(self: Any) -> None:
    """Give uvloop's `run_forever` a frame, in which `_tasks_of` finds the loop."""
    super(sys.modules["uvloop"].Loop, self).run_forever()


def _tasks_of(stack: list[tuple[FrameType, int]]) -> list[Any]:
    """Return the tasks of the event loops on a stack. Importing asyncio would import ssl before gevent can patch it."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None:
        return []
    running = (asyncio.BaseEventLoop.run_forever.__code__, _run_uvloop.__code__)
    loops = [frame.f_locals["self"] for frame, _ in stack if frame.f_code in running]
    return [task for loop in loops for task in asyncio.all_tasks(loop)]


def _awaiting_frames(task: Any) -> list[tuple[FrameType, int]]:
    stack = []
    awaited = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        stack.append((frame, frame.f_lineno))
        awaited = awaited.cr_await
    return stack[::-1]
