"""Name the line of code that sent a request.

The gate knows only the port from which a request came. There are two ways from a port to a stack:

1. Most clients write in a Python function that `writes.py` wraps. The stack of each write is logged with its port and
   its time, so the request need not wait at the gate.
2. A client that is written in C, or that sends from a thread or task of its own, leaves no useful record. Its caller is
   waiting for the reply, though. So all threads and asyncio tasks are examined, and if exactly one place is inside a
   client, that is the sender. Otherwise the origin stays unknown, since a wrong line is worse than none.
"""

from __future__ import annotations

import inspect
import sys
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import takewhile
from types import FrameType, MemberDescriptorType
from typing import Any, NamedTuple

import pytest

from .messages import Layer, Origin
from .stacks import TRANSPORTS, Frame, Source, Stacks, is_in_client, own_callers, own_frames
from .sync_to_async import Awaiters
from .writes import WriteLog, local_port, watch_writes

LINK_MODULE = f"{__package__}.link"
CONNECTION_HOLDERS = ("cursor", "connection", "dbapi_connection")
"""The attributes in which the wrappers of Django and SQLAlchemy keep psycopg2's own objects."""


class _Stack(NamedTuple):
    """The current frames of a thread, or of a task that is suspended in that thread."""

    frames: list[Frame]
    thread: int
    has_connection: bool = False
    """Whether it is known to be using the very connection of the request."""


class Senders:
    """Finds the senders during one run of a test."""

    def __init__(self, stacks: Stacks) -> None:
        self._stacks = stacks
        self._known = stacks.origins
        self._log = WriteLog()
        self._awaiters = Awaiters()
        self._is_logging = False
        self._logged_ports: set[int] = set()  # those whose requests may no longer wait for a probe
        self._submitters: dict[int, list[Frame]] = {}  # of the function that each thread of a pool is running

    def watch(self, patch: pytest.MonkeyPatch) -> None:
        """Watch who writes to connections, until `patch` is undone."""
        watch_writes(patch, self._note_write)
        self._awaiters.watch(patch)
        if uvloop := sys.modules.get("uvloop"):
            patch.setattr(uvloop.Loop, "run_forever", _run_uvloop)
        if pools := sys.modules.get("concurrent.futures.thread"):
            patch.setattr(pools.ThreadPoolExecutor, "submit", self._wrap_submit(pools.ThreadPoolExecutor.submit))

    @contextmanager
    def logging(self) -> Iterator[None]:
        """Log the writes during the block. Reading a stack is slow, and nobody asks about those of fixtures."""
        self._is_logging = True
        try:
            yield
        finally:
            self._is_logging = False

    def forget_writes(self) -> None:
        self._log = WriteLog()
        self._stacks.forget_stacks()

    def _note_write(self, descriptor: int, writer: FrameType | None) -> None:
        if not self._is_logging or (port := local_port(descriptor)) is None:
            return
        origin = None
        if writer is not None:
            origin = self._origin_of_writer(writer)
            if origin is None and port in self._logged_ports:  # A task of the client writes for a waiting caller.
                origin = self._waiting_origin(port)
        self._log.add(port, origin)

    def _origin_of_writer(self, writer: FrameType) -> Origin | None:
        thread = threading.get_ident()
        if self._awaiters.is_any_waiting:  # The thread's own stack may be the same for every awaiting line.
            return _origin_of(_Stack(self._sending_frames(writer), thread))
        key = (self._stacks.fingerprint(writer), thread)
        if key not in self._known:
            self._known[key] = _origin_of(_Stack(self._stacks.describe_callers(writer), thread))
        if self._known[key] is None and thread in self._submitters:
            return _origin_of(_Stack(self._sending_frames(writer), thread))
        return self._known[key]

    def _wrap_submit(self, submit: Callable[..., Any]) -> Callable[..., Any]:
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
        if self._awaiters.is_any_waiting:
            frames = self._stacks.describe_stack(self._awaiters.stack_of(innermost))
        else:
            frames = self._stacks.describe_callers(innermost)
        if own_frames(frames):
            return frames
        return frames + self._submitters.get(threading.get_ident(), [])

    def origin_of(self, port: int) -> Origin:
        """Return the origin of the request that has come from `port`. This runs in a thread of its own."""
        if logged := self._log.latest(port):
            self._logged_ports.add(port)
            return replace(logged, is_logged=True)
        return self._waiting_origin(port)

    def origin_at(self, port: int, time_s: float) -> Origin:
        """Return the origin of a request that came from `port` at this time, and did not wait."""
        return self._log.at(port, time_s) or Origin()

    def _waiting_origin(self, port: int) -> Origin:
        """Return the one place that may be waiting for a reply on `port`, or an unknown origin."""
        stacks = list(self._current_stacks(port))
        on_connection = [stack for stack in stacks if stack.has_connection]
        origins = list(filter(None, map(_origin_of, on_connection or _possible_senders(stacks))))
        is_unambiguous = len({origin.site for origin in origins}) == 1
        return origins[0] if is_unambiguous else Origin()

    def _current_stacks(self, port: int) -> Iterator[_Stack]:
        """Yield the stack of each thread and task that runs the user's code.

        Those that are known to use another connection than that of `port` are left out.
        """
        for thread, innermost in sys._current_frames().items():
            if innermost.f_globals.get("__name__") == LINK_MODULE:  # The test is waiting for a pair of HTTP requests.
                continue
            tasks = _tasks_of(list(traceback.walk_stack(innermost)))
            for candidate in [self._awaiters.stack_of(innermost), *map(_awaiting_frames, tasks)]:
                frames = self._stacks.describe_stack(candidate)
                if not own_frames(frames):
                    continue
                libpq_port = _libpq_port(frame for frame, _ in candidate)
                if libpq_port in (None, port):
                    yield _Stack(frames, thread, libpq_port == port or port in _psycopg2_ports(candidate[0][0]))


def _possible_senders(stacks: list[_Stack]) -> list[_Stack]:
    """Return the stacks that may be waiting for a store, by the best evidence that any of them has."""
    in_client = [stack for stack in stacks if is_in_client(stack.frames)]
    # A test that waits for its web application is inside a client too.
    in_store_client = [stack for stack in in_client if not _is_in_transport(stack.frames)]
    if in_client:
        return in_store_client or in_client
    # A client that is all C, such as psycopg2, has no frame. A stack that ends in Python's code is waiting otherwise.
    if len(stacks) == 1 and stacks[0].frames[0].source is not Source.PYTHON:
        return stacks
    return []


def _is_in_transport(frames: list[Frame]) -> bool:
    """Return whether the innermost clients of a stack are all general network packages."""
    clients = takewhile(lambda frame: frame.source in (Source.CLIENT, Source.PYTHON), frames)
    return all(frame.site.path in TRANSPORTS for frame in clients if frame.source is Source.CLIENT)


def _origin_of(stack: _Stack) -> Origin | None:
    """Return the origin of a request that this stack has sent, or None if it has none of the user's code."""
    own = own_frames(stack.frames)
    if not own:
        return None
    layer, callers = _innermost_layer(own)
    # The user can change a line of the project, so that is a better site than one of a library further in.
    sender = next((frame for frame in callers if frame.source is Source.PROJECT), callers[0])
    # The ids of findings rest on this context. It has no line numbers, so that it survives edits of the file.
    names = [frame.site.function for frame in callers if frame.source is sender.source and not _is_comprehension(frame)]
    context = " ".join((sender.text, *names))
    sites = tuple(frame.site for frame in callers)
    origin = Origin(layer, sender.site, context, sites, stack.thread, own_callers=own_callers(stack.frames, callers))
    return replace(origin, is_awaited=_is_awaited(stack.thread))


def _is_awaited(ident: int) -> bool:
    """Return whether a thread is one of AnyIO's, in which Starlette and FastAPI run a request's synchronous parts."""
    return any(
        thread.ident == ident and type(thread).__module__.startswith("anyio.") for thread in threading.enumerate()
    )


def _innermost_layer(own: list[Frame]) -> tuple[Layer, list[Frame]]:
    """Return the kind of code that has called the client, and its frames."""
    application = list(takewhile(lambda frame: frame.source is not Source.TESTS, own))
    if application:
        return Layer.APPLICATION, application
    helpers = [frame for frame in own if not frame.is_test_function and not _is_comprehension(frame)]
    if helpers:
        return Layer.HELPER, helpers
    return Layer.TEST, own


def _is_comprehension(frame: Frame) -> bool:
    return frame.site.function.endswith(("comp>", "<genexpr>"))


def _libpq_port(frames: Iterable[FrameType]) -> int | None:
    """Return the port of the connection for which a stack is waiting in psycopg or aiopg, if it is."""
    for frame in frames:
        if str(frame.f_globals.get("__name__")).startswith(("psycopg.connection", "aiopg.connection")):
            with suppress(Exception):  # This is no method of a connection, or that has been closed.
                connection = frame.f_locals["self"]
                descriptor = connection.pgconn.socket if hasattr(connection, "pgconn") else connection._fileno
                return local_port(descriptor)
    return None


def _psycopg2_ports(innermost: FrameType) -> set[int | None]:
    """Return the ports of the connections that a frame has at hand. psycopg2 has no frames, so this is its caller's."""
    ports = set()
    if "psycopg2" in sys.modules:
        for value in list(innermost.f_locals.values()):
            for candidate in (value, *(inspect.getattr_static(value, name, None) for name in CONNECTION_HOLDERS)):
                with suppress(Exception):  # The connection may have been closed.
                    if (connection := _psycopg2_connection(candidate, value)) is not None:
                        ports.add(local_port(connection.fileno()))
    return ports


def _psycopg2_connection(candidate: Any, holder: object) -> Any:
    """Return the connection that `candidate` is or belongs to, or None. It may be the slot of an attribute."""
    extensions = sys.modules["psycopg2.extensions"]
    if type(candidate) is MemberDescriptorType:
        candidate = candidate.__get__(holder)
    if issubclass(type(candidate), extensions.cursor):
        return candidate.connection
    return candidate if issubclass(type(candidate), extensions.connection) else None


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
    """Return the chain of coroutines in which a task is suspended, from the inside out."""
    stack = []
    awaited = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        stack.append((frame, frame.f_lineno))
        awaited = awaited.cr_await
    return stack[::-1]
