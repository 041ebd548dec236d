"""Submit the calls of a Django view that a test makes itself, with a request from a `RequestFactory`.

    request = RequestFactory().post("/redeem/C1")
    request.user = alice
    response = views.redeem(request, code="C1")    # submitted, although no client is involved

No function of Django lies between the test and the view, so there is nothing to patch. Instead, once a test has used a
factory, `sys.setprofile` watches for a call whose first argument is such a request. It is a *view* if its code is that
of a view in the URLconf or of `as_view`, which rules out helpers such as `login(request, user)`. A copy calls the same
function again, with a copy of the request and of what the test has attached to it.

An async view cannot be called in that way, and neither can one in another thread, such as that of an async test. Their
requests are only noted, so that the summary can name them.
"""

from __future__ import annotations

import inspect
import json
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import wraps
from types import CellType, CodeType, FrameType, FunctionType, MappingProxyType
from typing import Any, NamedTuple
from uuid import UUID

from ..messages import HttpSubmitted, RaceObstacle
from .django_objects import UNAUTHORIZED, Attachments, RowDeleted, take_request
from .environ import WsgiRequest
from .http_run import SERVER_ERROR, HttpRun, Patches, Reply, WebContext
from .routes import django_route
from .streamed_body import follow_django_response

NOT_FOUND = 404
OWN_ATTRIBUTES = ("environ", "META", "_stream", "_read_started")
"""Those of a request that each copy creates for itself. The test may have changed or added any other."""
CONTENT_ATTRIBUTES = (
    *("path", "path_info", "method", "content_type", "content_params", "resolver_match"),
    *("GET", "COOKIES", "headers", "_post", "_files", "_body"),
)
"""These follow from the bytes of a request, so the request of another test has its own."""
ARGUMENTS_HEADER = "tenfold-view-arguments"
"""Carries a view's further arguments as JSON, so that the explorer can adapt their ids like those of a path."""


class _Call(NamedTuple):
    """A call of a view, rebuilt from its frame."""

    function: Callable[..., Any]
    request: Any
    arguments: tuple[Any, ...]
    """The positional ones after the request."""
    keywords: dict[str, Any]


class _RunningView(NamedTuple):
    frame: FrameType
    number: int
    transactions: ExitStack


class _ViewWatcher:
    """Watches one run of a test, from its first use of a factory on."""

    def __init__(self, run: HttpRun, called_views: dict[str, Callable[..., Any]]) -> None:
        self._run = run
        self._called_views = called_views
        self._created: dict[int, tuple[Any, WsgiRequest]] = {}  # by the id of the request, which this keeps alive
        self._view_codes = set(_view_codes())
        self._running: _RunningView | None = None

    def note_request(self, request: Any, source: WsgiRequest) -> None:
        self._created[id(request)] = (request, source)

    @contextmanager
    def watching(self) -> Iterator[None]:
        if sys.getprofile() is not None:  # The user's own profiler is running.
            yield
            return
        sys.setprofile(self._on_event)
        threading.setprofile(self._on_event_of_other_thread)
        try:
            yield
        finally:
            sys.setprofile(None)
            threading.setprofile(None)

    def _on_event(self, frame: FrameType, event: str, result: Any) -> None:
        """This runs for every call and return of the test's thread. What it raises comes out of that call."""
        if self._running is not None:
            if event == "return" and frame is self._running.frame:
                self._end(self._running, result)
        elif event == "call" and frame.f_code in self._view_codes:
            call = _call_of(frame)
            if call is None or id(call.request) not in self._created:
                return
            if _is_async(call):
                self._note_unraced(call)
            elif self._run.takes_request():
                self._begin(frame, call)

    def _on_event_of_other_thread(self, frame: FrameType, event: str, _result: Any) -> None:
        if self._run.is_request_running or not self._run.is_in_body:  # It runs a copy, or has outlived the test.
            sys.setprofile(None)
        elif event == "call" and frame.f_code in self._view_codes:
            call = _call_of(frame)
            if call is not None and id(call.request) in self._created:
                self._note_unraced(call)

    def _note_unraced(self, call: _Call) -> None:
        del self._created[id(call.request)]  # A coroutine is "called" again after each wait.
        self._run.note_unraced(call.request.method, "", _name_of(call.function), RaceObstacle.ASYNC_VIEW)

    def _begin(self, frame: FrameType, call: _Call) -> None:
        _, created = self._created[id(call.request)]
        source = WsgiRequest(dict(call.request.META), created.body, created.create_input)  # The test may add headers.
        attached = {name: value for name, value in vars(call.request).items() if name not in OWN_ATTRIBUTES}
        login = {name: value for name, value in attached.items() if name not in CONTENT_ATTRIBUTES}

        def send_copy(recorded: HttpSubmitted | None) -> Reply:
            sent = call if recorded is None else self._call_for(recorded)
            if sent is None:
                return Reply(NOT_FOUND)
            request = type(call.request)(source.new_environ(recorded))
            try:
                vars(request).update(Attachments(attached if recorded is None else login).new_copies())
            except RowDeleted:
                return Reply(UNAUTHORIZED)
            return _run_view(sent._replace(request=request))

        number = self._run.begin(self._describe(call, source), send_copy)
        transactions = _request_transactions(call.function) if self._run.commits else ExitStack()
        self._running = _RunningView(frame, number, transactions)

    def _describe(self, call: _Call, source: WsgiRequest) -> HttpSubmitted:
        """The path of such a request is often just "/", so the view's name serves as the route."""
        submitted = source.describe(_name_of(call.function), is_portable=False)
        values = (*call.arguments, *call.keywords.values())
        if not all(value is None or isinstance(value, (str, int, UUID)) for value in values):  # No URLconf gives it.
            return submitted
        self._called_views[f"{submitted.method} {submitted.route}"] = call.function
        arguments = json.dumps([call.arguments, call.keywords], default=str)
        return replace(submitted, headers=[*submitted.headers, (ARGUMENTS_HEADER, arguments)])

    def _call_for(self, recorded: HttpSubmitted) -> _Call | None:
        """Return the call that another test has made, or None for the request of a client, which needs middleware."""
        encoded = dict(recorded.headers).get(ARGUMENTS_HEADER)
        if encoded is None:
            return None
        arguments, keywords = json.loads(encoded)
        return _Call(self._called_views[f"{recorded.method} {recorded.route}"], None, tuple(arguments), keywords)

    def _end(self, running: _RunningView, response: Any) -> None:
        """`response` is None if the view has raised an exception, which a profiler is not shown."""
        self._running = None
        status = SERVER_ERROR
        try:
            if response is None:
                running.transactions.__exit__(Exception, Exception(), None)
            else:
                running.transactions.close()
                status = int(getattr(response, "status_code", SERVER_ERROR))
        finally:
            self._run.end(running.number, status)
        follow_django_response(self._run, response)


def _is_async(call: _Call) -> bool:
    """The view of a class with async methods is a plain function, which returns a coroutine."""
    view_class = _class_of(call.function)
    return inspect.iscoroutinefunction(call.function) or bool(getattr(view_class, "view_is_async", False))


def _run_view(call: _Call) -> Reply:
    """Return the reply with which Django would answer a call of a view."""
    from django.core.exceptions import PermissionDenied, SuspiciousOperation
    from django.http import Http404

    try:
        with _request_transactions(call.function):
            response = call.function(call.request, *call.arguments, **call.keywords)
        has_content = getattr(response, "is_rendered", True)
        return Reply(int(response.status_code), response.getvalue() if has_content else b"")
    except Http404:
        return Reply(NOT_FOUND)
    except PermissionDenied:
        return Reply(403)
    except SuspiciousOperation:
        return Reply(400)


def _request_transactions(view: Callable[..., Any]) -> ExitStack:
    """Begin the transactions that ATOMIC_REQUESTS asks for. Django's handler would, but the test has bypassed it."""
    from django.db import connections, transaction

    transactions = ExitStack()
    exempt = getattr(_url_view_of(view), "_non_atomic_requests", ())
    for alias in connections:
        if connections[alias].settings_dict["ATOMIC_REQUESTS"] and alias not in exempt:
            transactions.enter_context(transaction.atomic(using=alias))
    return transactions


def _url_view_of(rebuilt: Callable[..., Any]) -> Any:
    """Return the function of the URLconf that was rebuilt from a frame, or None. Only that one has the attributes."""
    for known in _url_views():
        if getattr(known, "__code__", None) is rebuilt.__code__:
            cells = zip(known.__closure__ or (), rebuilt.__closure__ or ())
            with suppress(ValueError):  # A cell may be empty.
                if all(ours.cell_contents is theirs.cell_contents for ours, theirs in cells):
                    return known
    return None


def _url_views() -> Iterator[Any]:
    from django.urls import get_resolver

    patterns = []
    with suppress(Exception):  # The settings of a library's tests may have no URLconf.
        patterns = list(get_resolver().url_patterns)
    while patterns:
        pattern = patterns.pop()
        patterns += getattr(pattern, "url_patterns", ())
        if hasattr(pattern, "callback") and pattern.callback is not None:
            yield pattern.callback


def _view_codes() -> Iterator[CodeType]:
    """Yield the code of the known views. All views that have one decorator share the code of its wrapper."""
    from django.views import View
    from django.views.decorators.csrf import csrf_exempt

    for view in (View.as_view(), csrf_exempt(View.as_view()), *_url_views()):
        if inspect.isfunction(view):
            yield view.__code__


def _call_of(frame: FrameType) -> _Call | None:
    """Return the call with which a frame has just begun, or None if it has no positional argument."""
    info = inspect.getargvalues(frame)
    code, values = frame.f_code, info.locals
    positional = [values[name] for name in info.args[: code.co_argcount]]
    keywords = {name: values[name] for name in info.args[code.co_argcount :]}
    if info.varargs:
        positional += values[info.varargs]
    if info.keywords:
        keywords.update(values[info.keywords])
    if not positional:
        return None
    cells = tuple(CellType(values.get(name)) for name in code.co_freevars)
    function = FunctionType(code, frame.f_globals, closure=cells)
    return _Call(function, positional[0], tuple(positional[1:]), keywords)


def _name_of(view: Callable[..., Any]) -> str:
    """Return the name of a view that was rebuilt from a frame. Its own may be that of a decorator's wrapper."""
    if known := _url_view_of(view):
        return str(getattr(known, "view_class", known).__name__)
    return str((_class_of(view) or view).__name__)


def _class_of(view: Callable[..., Any]) -> Any:
    """Return the class whose `as_view` has made a view, or None."""
    enclosed = (cell.cell_contents for cell in view.__closure__ or ())
    return next((value for value in enclosed if inspect.isclass(value) and hasattr(value, "as_view")), None)


def _patch_factory(module: Any, context: WebContext) -> None:
    original = module.RequestFactory.request

    @wraps(original)
    def request(factory: Any, **environ: Any) -> Any:
        run = context.run
        if run is None or run.is_request_running:
            return original(factory, **environ)
        source = take_request(environ, run)
        created = original(factory, **environ)
        if run.is_in_body and not run.is_test_thread:  # That thread has begun without a profiler.
            _note_async_request(run, created)
        else:
            _watcher_of(run, context).note_request(created, source)
        return created

    module.RequestFactory.request = request
    original_async = module.AsyncRequestFactory.request

    @wraps(original_async)
    def asgi_request(factory: Any, **scope: Any) -> Any:
        created = original_async(factory, **scope)
        if context.run is not None and not context.run.is_request_running:
            _note_async_request(context.run, created)
        return created

    module.AsyncRequestFactory.request = asgi_request


def _note_async_request(run: HttpRun, request: Any) -> None:
    run.note_unraced(request.method, request.path_info, django_route(request.path_info), RaceObstacle.ASYNC_VIEW)


def _watcher_of(run: HttpRun, context: WebContext) -> _ViewWatcher:
    """Return the watcher of a run. A new one watches from now on, or from the start of the body if that is later."""
    if __name__ not in run.adapter_state:
        watcher = run.adapter_state[__name__] = _ViewWatcher(run, context.called_views)
        run.enter_for_body(watcher.watching)
    known: _ViewWatcher = run.adapter_state[__name__]
    return known


PATCHES: Patches = MappingProxyType({"django.test.client": _patch_factory})
