"""Read Python stacks in pytest's process: which code sent a request, and which raised an exception."""

from __future__ import annotations

import asyncio
import inspect
import linecache
import socket
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import cache
from itertools import takewhile
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

import pytest

from tenfold.chaos.gating.call_site import CallSite
from tenfold.chaos.pytest_explore.messages import Layer, Origin, Raised

CLIENT_PACKAGES = frozenset(
    {
        *("aioboto3", "aiobotocore", "boto3", "botocore", "s3transfer"),
        *("aiohttp", "anyio", "grpc", "httpcore", "httpx", "requests", "urllib3"),
        *("asyncpg", "django", "pg8000", "psycopg", "psycopg2", "psycopg_binary", "psycopg_pool", "sqlalchemy"),
        *("aiokafka", "confluent_kafka", "kafka", "elastic_transport", "elasticsearch", "opensearchpy"),
        *("cassandra", "kazoo", "motor", "neo4j", "pymemcache", "pymongo", "redis", "valkey"),
    }
)
"""Packages that send requests for their callers, and so are never a call site."""
RUNNER_MODULES = ("_pytest.", "pluggy.", "pytest_asyncio.", "anyio.pytest_plugin")
STANDARD_LIBRARY = (sysconfig.get_path("stdlib"), "<")
TEST_FILES = ("test_*.py", "*_test.py", "tests.py", "conftest.py", "tests/__init__.py")


class TimedOut(BaseException):
    """Interrupts a test that hangs after a fault."""


class Source(Enum):
    PYTHON = auto()
    RUNNER = auto()
    CLIENT = auto()
    LIBRARY = auto()
    PROJECT = auto()
    TESTS = auto()


class Frame(NamedTuple):
    source: Source
    site: CallSite
    is_test_function: bool
    filename: str

    @property
    def text(self) -> str:
        return linecache.getline(self.filename, self.site.line).strip()


@cache
def _classify(filename: str, module: str, root: Path) -> tuple[Source, str]:
    """Return what a file belongs to, and its path for reports."""
    _, is_installed, installed_path = filename.rpartition("-packages/")
    package = module.partition(".")[0]
    if module.startswith(RUNNER_MODULES):
        return Source.RUNNER, filename
    if module.startswith(f"{__package__}.") or (filename.startswith(STANDARD_LIBRARY) and not is_installed):
        return Source.PYTHON, filename
    path = Path(filename)
    if package == "tenfold" or (package in CLIENT_PACKAGES and (is_installed or not path.is_relative_to(root))):
        return Source.CLIENT, filename
    if is_installed:
        return Source.LIBRARY, installed_path
    source = Source.TESTS if any(map(path.match, TEST_FILES)) else Source.PROJECT
    return source, str(path.relative_to(root)) if path.is_relative_to(root) else filename


class Stacks:
    """Interprets the stacks of one run of a test. Every list of frames starts with the innermost."""

    def __init__(self, item: pytest.Function) -> None:
        self._root = item.config.rootpath
        self._test_file = str(item.path)
        self._test_code = getattr(inspect.unwrap(item.function), "__code__", None)
        self._senders: dict[int, Origin | None] = {}  # of the last write to each local port

    def watch_sockets(self, patch: pytest.MonkeyPatch) -> None:
        for name in ("send", "sendall", "sendmsg"):
            patch.setattr(socket.socket, name, self._recording(getattr(socket.socket, name)))

    def _recording(self, send: Callable[..., Any]) -> Callable[..., Any]:
        def record_and_send(connection: socket.socket, *arguments: Any) -> Any:
            if connection.family in (socket.AF_INET, socket.AF_INET6):
                with suppress(OSError):
                    frames = self._frames(traceback.walk_stack(sys._getframe(1)))
                    self._senders[connection.getsockname()[1]] = _origin(frames, threading.get_ident())
            return send(connection, *arguments)

        return record_and_send

    def origin_of(self, port: int) -> Origin:
        """Return the origin of a request that is waiting at the gate. This runs in a thread of its own.

        A client that is written in C, or that sends from a thread or task of its own, leaves no useful record. Its
        caller is waiting for the reply, though, and is known if no other place is inside a client too.
        """
        if recorded := self._senders.get(port):
            return recorded
        stacks = list(self._current_stacks())
        waiting = [(frames, thread) for frames, thread in stacks if _is_in_client(frames)]
        if not waiting and len(stacks) == 1:
            waiting = [(frames, thread) for frames, thread in stacks if frames[0].source is not Source.PYTHON]
        origins = [origin for frames, thread in waiting if (origin := _origin(frames, thread))]
        return origins[0] if len({origin.call_site for origin in origins}) == 1 else Origin()

    def _current_stacks(self) -> Iterator[tuple[list[Frame], int]]:
        """Yield the stack of each thread and task that runs the user's code, with the id of its thread."""
        for thread, innermost in sys._current_frames().items():
            stack = list(traceback.walk_stack(innermost))
            run_forever = asyncio.BaseEventLoop.run_forever.__code__
            loops = [frame.f_locals["self"] for frame, _ in stack if frame.f_code is run_forever]
            tasks = [task for loop in loops for task in asyncio.all_tasks(loop)]
            for frames in map(self._frames, [stack, *map(_awaiting_frames, tasks)]):
                if _own_frames(frames):
                    yield frames, thread

    def _frames(self, stack: Iterable[tuple[FrameType, int]]) -> list[Frame]:
        """Describe a stack up to the test function."""
        frames = []
        for frame, line in stack:
            code = frame.f_code
            source, path = _classify(code.co_filename, str(frame.f_globals.get("__name__")), self._root)
            is_test_function = code is self._test_code
            if is_test_function or code.co_filename == self._test_file:
                source = Source.TESTS
            frames.append(Frame(source, CallSite(path, line, code.co_qualname), is_test_function, code.co_filename))
            if is_test_function:
                break
        return frames

    def format_failure(self, error: BaseException) -> str:
        """Return a traceback from the test function on. pytest's own parses each file, which can take a second."""
        depth = len(self._frames(reversed(list(traceback.walk_tb(error.__traceback__)))))
        return "".join(traceback.format_exception(error, limit=-depth, chain=False))

    def describe(self, error: BaseException) -> Raised:
        stacks = [self._frames(reversed(list(traceback.walk_tb(cause.__traceback__)))) for cause in _causes(error)]
        text = "".join(traceback.format_exception_only(error))
        statement = next((frame.text for frame in stacks[0] if frame.source is Source.TESTS), "")
        return Raised(
            text.partition("\n")[0].removeprefix("AssertionError: "),
            context=statement + text,
            is_assertion=isinstance(error, AssertionError | pytest.fail.Exception),
            is_timeout=any(isinstance(cause, TimedOut) for cause in _causes(error)),
            is_from_test=_innermost_source(stacks[0]) is Source.TESTS and not _is_client_error(error),
            has_client_error=any(map(_is_in_client, stacks[1:])) or any(map(_is_client_error, _causes(error))),
            test_lines=frozenset(frame.site.line for frames in stacks for frame in frames if frame.is_test_function),
            has_caught_client_error=any(
                _is_client_error(cause) for caught in self._caught_errors(error) for cause in _causes(caught)
            ),
        )

    def _caught_errors(self, failure: BaseException) -> Iterator[BaseException]:
        """Yield what `pytest.raises` and `assertRaises` had stored in the test's variables when it failed."""
        frames = (frame for frame, _ in traceback.walk_tb(failure.__traceback__) if frame.f_code is self._test_code)
        for variable in [variable for frame in frames for variable in frame.f_locals.values()]:
            with suppress(AssertionError, AttributeError):  # Nothing was raised in its block.
                # `isinstance` would evaluate a lazy object.
                if type(variable) is pytest.ExceptionInfo:
                    yield variable.value
                elif type(variable).__name__ == "_AssertRaisesContext":
                    yield variable.exception


def _own_frames(frames: list[Frame]) -> list[Frame]:
    inside_runner = takewhile(lambda frame: frame.source is not Source.RUNNER, frames)
    return [frame for frame in inside_runner if frame.source not in (Source.PYTHON, Source.CLIENT)]


def _origin(frames: list[Frame], thread: int) -> Origin | None:
    own = _own_frames(frames)
    if not own:
        return None
    if callers := list(takewhile(lambda frame: frame.source is not Source.TESTS, own)):
        layer = Layer.APPLICATION
    elif callers := [frame for frame in own if not frame.is_test_function and not _is_comprehension(frame)]:
        layer = Layer.HELPER
    else:
        layer, callers = Layer.TEST, own
    sender = next((frame for frame in callers if frame.source is Source.PROJECT), callers[0])
    test_line = own[-1].site.line if own[-1].is_test_function else 0
    names = [frame.site.function for frame in callers if frame.source is sender.source and not _is_comprehension(frame)]
    site = sender.site._replace(context=" ".join((sender.text, *names)))
    return Origin(layer, site, tuple(frame.site for frame in callers), test_line, thread)


def _is_comprehension(frame: Frame) -> bool:
    return frame.site.function.endswith(("comp>", "<genexpr>"))


def _innermost_source(frames: list[Frame]) -> Source | None:
    return next((frame.source for frame in frames if frame.source not in (Source.PYTHON, Source.RUNNER)), None)


def _is_in_client(frames: list[Frame]) -> bool:
    return _innermost_source(frames) is Source.CLIENT


def _is_client_error(error: BaseException) -> bool:
    package = type(error).__module__.partition(".")[0]
    return isinstance(error, ConnectionError) or package in CLIENT_PACKAGES or package == "tenfold"


def _awaiting_frames(task: asyncio.Task[Any]) -> list[tuple[FrameType, int]]:
    stack = []
    awaited: Any = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        stack.append((frame, frame.f_lineno))
        awaited = awaited.cr_await
    return stack[::-1]


def _causes(error: BaseException) -> list[BaseException]:
    """Return an exception, followed by all that led to it."""
    causes = [error]
    for cause in causes:
        members = cause.exceptions if isinstance(cause, BaseExceptionGroup) else ()
        for earlier in (cause.__cause__, cause.__context__, *members):
            if earlier is not None and not any(earlier is known for known in causes):
                causes.append(earlier)
    return causes
