"""The HTTP requests of one run of a test, in pytest's process. The explorer's half is pytest_explore/http_source.py.

An adapter *submits* each request of the test's body before the application sees it. Usually the explorer answers that
it is an *ordinary* one, which then runs on the test's own thread, as it would without Tenfold. At the request that a
plan names, the explorer asks for a *pair* of copies instead. Each runs in a thread or a task of its own, and so gets
its own database connection. The rest of the test says nothing about the race, so its body is then stopped.

    pytest                            explorer
    HttpSubmitted(POST /redeem)  -->
    starts a thread for A        <--  SendHttp(1)     The gate holds A before its UPDATE.
    starts a thread for B        <--  SendHttp(2)
    HttpEnded(2, status=200)     -->                  The gate releases A.
    HttpEnded(1, status=200)     -->
    raises PairSent in the test  <--  StopBody

If the run branches, the explorer undoes the data and asks for further pairs before it stops the body.
"""

from __future__ import annotations

import ctypes
import os
import sys
import threading
import warnings
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, TypeVar

from ..django_connections import DjangoConnections
from ..link import ExplorerLink
from ..messages import (
    REPLY_BYTES_MAX,
    SAFE_METHODS,
    HttpEnded,
    HttpStreaming,
    HttpSubmitted,
    Outgoing,
    RaceObstacle,
    SendHttp,
    UnracedRequest,
)
from ..outgoing.loopback_only import loopback_only
from ..outgoing.replacements import Replacements

SERVER_ERROR = 500
"""What a real server answers if an exception comes out of the application."""
BODY_BYTES_MAX = 1 << 20
"""A larger body is not passed to the explorer, which keeps every request of a suite in memory."""
UNRACED_REQUESTS_MAX = 100
"""Of one test. One that sends more is a load test, whose first requests show its routes."""


class Reply(NamedTuple):
    status: int
    body: bytes = b""


Response = TypeVar("Response")
SendCopy = Callable[["HttpSubmitted | None"], Reply]
"""Runs a copy of the submitted request to its end, or else the given request of another run."""
SendAsyncCopy = Callable[["HttpSubmitted | None"], Awaitable[Reply]]

outgoing_of_request: ContextVar[list[Outgoing] | None] = ContextVar("outgoing_of_request", default=None)
"""Within a request of a pair, what it has sent out of the application."""
handled_error: ContextVar[BaseException | None] = ContextVar("handled_error", default=None)
"""Within such a request, the exception that its framework has turned into a response."""
_is_within_request = ContextVar("is_within_request", default=False)
is_second_of_pair = ContextVar("is_second_of_pair", default=False)
"""Whether this thread runs a request that the other one of its pair has preceded."""


class PairSent(BaseException):
    """Stops the body of a test. It is no `Exception`, so that the test's own handlers let it pass."""


@dataclass
class WebContext:
    """What all adapters share."""

    postgres_port: int | None = None
    """That of the cluster."""
    cluster_ports: Collection[int] = ()
    replacements: Replacements = field(default_factory=Replacements)
    called_views: dict[str, Callable[..., Any]] = field(default_factory=dict)
    """The views of Django that tests have called themselves, by the method and the route of their requests."""
    run: HttpRun | None = None
    """That of the test which is running, if it is explored."""
    advice: list[str] = field(default_factory=list)
    """About libraries that could not be patched."""

    def take_advice(self) -> list[str]:
        advice, self.advice = self.advice, []
        return advice

    def run_for_request(self) -> HttpRun | None:
        """Return the run to which an adapter must submit the request that it has met, or None to let that pass."""
        return self.run if self.run is not None and self.run.takes_request() else None


Patches = Mapping[str, Callable[[Any, WebContext], None]]
"""The function that patches each module."""


def describe_call(
    method: str, target: str, headers: Collection[tuple[str, str]], body: bytes, route: str, *, is_portable: bool
) -> HttpSubmitted:
    is_small = len(body) <= BODY_BYTES_MAX
    text = body.decode("latin-1") if is_small else ""
    return HttpSubmitted(method, target, list(headers), text, route, is_portable and is_small)


class HttpRun:
    """`commits` says whether Django's TestCase is to commit in this run."""

    def __init__(self, link: ExplorerLink, replacements: Replacements, *, commits: bool, is_rerun: bool) -> None:
        self.commits = commits
        self.can_commit = False
        """Whether the test has run within a transaction of Django's TestCase that a rerun could do without."""
        self.obstacles: set[RaceObstacle] = set()
        self.unraced_requests: list[UnracedRequest] = []
        self.is_request_running = False
        self.adapter_state: dict[str, Any] = {}
        """What each adapter remembers for this run, by the name of its module."""
        self.last_number = 0
        """That of the ordinary request which has ended last."""
        self._streaming_number: int | None = None
        self._link = link
        self._connections = DjangoConnections()
        self._replacements = replacements
        self._is_rerun = is_rerun
        self._request_resources = ExitStack()  # until the end of an ordinary request, or of a pair
        self._is_network_guarded = False
        self._pid = os.getpid()
        self._test_thread: int | None = None  # None unless the body may submit requests
        self._body_resources: ExitStack | None = None  # None outside the body
        self._contexts_for_body: list[Callable[[], AbstractContextManager[None]]] = []
        self._sending = threading.Lock()
        self._has_pair_ended = False
        self._unended: dict[int, threading.Thread] = {}  # the threads of a pair, by the numbers of their requests

    @property
    def is_in_body(self) -> bool:
        return self._body_resources is not None

    @property
    def is_test_thread(self) -> bool:
        return threading.get_ident() == self._test_thread

    @contextmanager
    def body(self) -> Iterator[None]:
        """Take the requests that this thread sends during the block."""
        self._test_thread = threading.get_ident()
        try:
            with ExitStack() as self._body_resources:
                for create_context in self._contexts_for_body:
                    self._body_resources.enter_context(create_context())
                self._body_resources.callback(self._set_streaming, None)
                yield
        finally:
            self._test_thread = None
            self._body_resources = None

    def enter_for_body(self, create_context: Callable[[], AbstractContextManager[None]]) -> None:
        """Have a context entered until the body ends: at once if that is running, and otherwise when it begins."""
        if self._body_resources is None:
            self._contexts_for_body.append(create_context)
        elif self.is_test_thread:
            self._body_resources.enter_context(create_context())

    def note_unraced(self, method: str, path: str, route: str, obstacle: RaceObstacle | None = None) -> None:
        """Note a request that was not submitted. Its writes cannot be attributed to it, so its method counts."""
        if method not in SAFE_METHODS and len(self.unraced_requests) < UNRACED_REQUESTS_MAX:
            obstacle = obstacle or (RaceObstacle.UNKNOWN_CLIENT if self.is_in_body else RaceObstacle.SENT_BY_FIXTURE)
            self.unraced_requests.append(UnracedRequest(method, path, route, obstacle))

    def takes_request(self, *, from_any_thread: bool = False) -> bool:
        """Return whether a request that begins here and now is to be submitted."""
        is_nested = _is_within_request.get()  # The application calls itself, which is part of the outer request.
        if self._test_thread is None or is_nested or os.getpid() != self._pid:
            return False
        if self.is_request_running or not (self.is_test_thread or from_any_thread):
            # The explorer attributes store requests to HTTP requests by their time, which this would confuse.
            self.obstacles.add(RaceObstacle.CONCURRENT_REQUESTS)
            return False
        if _has_green_threads():
            self.obstacles.add(RaceObstacle.GREEN_THREADS)
        return True

    def submit(
        self, call: HttpSubmitted, send: Callable[[], Response], status_of: Callable[[Response], int], copy: SendCopy
    ) -> Response:
        """Run a request with `send`, and return its response. Raises PairSent if the plan replaces it by a pair."""
        number = self.begin(call, copy)
        status = SERVER_ERROR
        try:
            response = send()
            status = status_of(response)
            return response
        finally:
            self.end(number, status)

    def begin(self, call: HttpSubmitted, copy: SendCopy) -> int:
        """Submit a request, and return its number if it is an ordinary one. Otherwise raise PairSent."""
        command = self._submit(call)
        if isinstance(command, SendHttp) and command.is_ordinary:
            return command.number
        try:
            while isinstance(command, SendHttp):
                self._guard_network(command)
                # A daemon, because two requests may wait for each other for ever.
                thread = threading.Thread(target=self._send_in_thread, args=(command, copy), daemon=True)
                self._unended[command.number] = thread
                thread.start()
                command = self._link.exchange(None)
        finally:
            self._end_pair()
        raise PairSent

    def end(self, number: int, status: int) -> None:
        """Report the end of an ordinary request."""
        self._request_resources.close()
        _is_within_request.set(False)
        self.is_request_running = False
        self.last_number = number
        self._link.exchange(HttpEnded(number, status))

    @contextmanager
    def streaming(self, number: int, *, continues: bool = False) -> Iterator[None]:
        """Attribute the block's store requests to an ended request, whose response the application is producing.

        With `continues`, that lasts beyond a block without an exception: until the next such block or request.
        """
        if not self.is_test_thread or self.is_request_running or os.getpid() != self._pid:
            yield
            return
        self._set_streaming(number)
        self.is_request_running = True
        _is_within_request.set(True)
        next_number = None
        try:
            yield
            next_number = number if continues else None
        finally:
            _is_within_request.set(False)
            self.is_request_running = False
            self._set_streaming(next_number)

    def _set_streaming(self, number: int | None) -> None:
        previous, self._streaming_number = self._streaming_number, number
        if previous == number:
            return
        if previous is not None:
            self._link.exchange(HttpStreaming(previous, is_running=False))
        if number is not None:
            self._link.exchange(HttpStreaming(number, is_running=True))

    async def begin_async(self, call: HttpSubmitted, copy: SendAsyncCopy) -> int:
        """Like `begin`. The copies are tasks of the test's event loop, to which the application's pools are bound."""
        import asyncio  # Importing it earlier would import ssl before gevent can patch it.

        command = self._submit(call)
        if isinstance(command, SendHttp) and command.is_ordinary:
            return command.number
        tasks = []
        try:
            while isinstance(command, SendHttp):
                self._guard_network(command)
                tasks.append(asyncio.ensure_future(self._send_in_task(command, copy)))
                command = await asyncio.get_running_loop().run_in_executor(None, self._link.exchange, None)
        finally:
            self._end_pair()
            for task in tasks:
                task.cancel()
        raise PairSent

    def _submit(self, call: HttpSubmitted) -> Any:
        """Return the explorer's first command for a request."""
        self._set_streaming(None)
        self.is_request_running = True
        _is_within_request.set(True)
        if self._is_rerun:
            self._request_resources.enter_context(warnings.catch_warnings())
            _stop_raising_warnings()
        return self._link.exchange(replace(call, replacements=[*call.replacements, *self._replacements.needed_names()]))

    def _guard_network(self, command: SendHttp) -> None:
        if command.is_borrowed and not self._is_network_guarded:
            self._is_network_guarded = True
            self._request_resources.enter_context(loopback_only())

    def _send_in_thread(self, command: SendHttp, copy: SendCopy) -> None:
        _is_within_request.set(True)
        is_second_of_pair.set(command.is_second)
        outgoing_of_request.set([])
        try:
            with self._connections.lent():
                message = _ending_of(command, copy(command.recorded))
        except BaseException as error:  # A test client passes on what the application raises, even `pytest.fail`.
            message = _ending_of(command, Reply(SERVER_ERROR), _describe_error(error))
        self._report_end(message)

    async def _send_in_task(self, command: SendHttp, copy: SendAsyncCopy) -> None:
        outgoing_of_request.set([])
        message = HttpEnded(command.number, SERVER_ERROR)
        try:
            message = _ending_of(command, await copy(command.recorded))
        except Exception as error:
            message = _ending_of(command, Reply(SERVER_ERROR), _describe_error(error))
        finally:
            self._report_end(message)

    def _report_end(self, message: HttpEnded) -> None:
        """The explorer may have given up on a pair that hangs. A late message would then confuse a later exchange."""
        with self._sending:
            self._unended.pop(message.number, None)
            if not self._has_pair_ended:
                self._link.send(message)

    def _end_pair(self) -> None:
        with self._sending:
            self._has_pair_ended = True
            for thread in self._unended.values():
                _stop(thread)
        self._connections.close()
        self._request_resources.close()
        _is_within_request.set(False)
        self.is_request_running = False
        self._test_thread = None


def _stop_raising_warnings() -> None:
    """A suite may turn warnings into errors. A server does not, so such a 500 would be no result of a race or a fault.

    The other filters stay, because the test may expect a warning.
    """
    filters: Any = warnings.filters  # The module has no function that changes a filter in its place.
    filters[:] = [("ignore" if action == "error" else action, *scope) for action, *scope in filters]


def _ending_of(command: SendHttp, reply: Reply, error: str = "") -> HttpEnded:
    if not error and reply.status >= SERVER_ERROR and (handled := handled_error.get()) is not None:
        error = _describe_error(handled)
    body = reply.body[:REPLY_BYTES_MAX].decode(errors="replace")
    return HttpEnded(command.number, reply.status, error, body, list(outgoing_of_request.get() or ()))


def _describe_error(error: BaseException) -> str:
    """Only the class, since a message may quote a credential of the request."""
    return type(error).__qualname__.rpartition("<locals>.")[2]


def _stop(thread: threading.Thread) -> None:
    """Raise PairSent in a thread that is still running. Its loop might otherwise write to the next run's data."""
    if thread.ident is not None and thread.is_alive():
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), ctypes.py_object(PairSent))


def _has_green_threads() -> bool:
    """Return whether a new thread would be a greenlet, which cannot run while the test waits for the explorer."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent is not None and gevent.is_module_patched("threading"):
        return True
    return eventlet is not None and bool(eventlet.is_monkey_patched("thread"))
