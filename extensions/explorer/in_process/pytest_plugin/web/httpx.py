"""Submit the requests that an httpx client hands to an application in this process, and not to the network.

That covers Starlette's and FastAPI's TestClient, which is such a client, and httpx's own ASGI and WSGI transports.
`_send_single_request` is patched, because it comes after cookies and authentication, and once for each redirect.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import replace
from functools import partial, wraps
from types import MappingProxyType
from typing import Any

from ..messages import HttpSubmitted, RaceObstacle
from .http_run import SERVER_ERROR, HttpRun, Patches, Reply, WebContext, describe_call
from .routes import route_in
from .streamed_body import StreamedBody

IN_PROCESS_TRANSPORTS = ("_TestClientTransport", "ASGITransport", "WSGITransport")
FRAMING_HEADERS = ("content-length", "transfer-encoding")
"""httpx derives these from the body of a new request."""

_streams_response = ContextVar("streams_response", default=False)


def _patch_httpx(module: Any, context: WebContext) -> None:
    module.Client.send = _wrap_send(module.Client.send)
    module.Client._send_single_request = _wrap_sync(module.Client._send_single_request, context)
    module.AsyncClient._send_single_request = _wrap_async(module.AsyncClient._send_single_request, context)


def _wrap_send(original: Callable[..., Any]) -> Callable[..., Any]:
    """Note whether the test reads the response bit by bit, which `_send_single_request` is not told."""

    @wraps(original)
    def send(client: Any, *arguments: Any, **keywords: Any) -> Any:
        token = _streams_response.set(bool(keywords.get("stream")))
        try:
            return original(client, *arguments, **keywords)
        finally:
            _streams_response.reset(token)

    return send


def _wrap_sync(original: Callable[[Any, Any], Any], context: WebContext) -> Callable[[Any, Any], Any]:
    def send_and_read(client: Any, request: Any) -> Any:
        # The application runs on until its response has been read. FastAPI ends its dependencies only then.
        response = original(client, request)
        try:
            response.read()
        finally:
            response.close()
        return response

    @wraps(original)
    def send_single_request(client: Any, request: Any) -> Any:
        run = _run_for(context, client, request)
        if run is None:
            return original(client, request)
        response = run.submit(
            _describe(run, client, request),
            partial(original if _streams_response.get() else send_and_read, client, request),
            status_of=lambda response: int(response.status_code),
            copy=lambda recorded: _reply_of(send_and_read(client, _new_request(request, recorded))),
        )
        if hasattr(response.stream, "_stream") and not response.is_closed:  # httpx checks the outer stream's class.
            response.stream._stream = StreamedBody(run, response.stream._stream)
        return response

    return send_single_request


def _wrap_async(original: Callable[[Any, Any], Any], context: WebContext) -> Callable[[Any, Any], Any]:
    """The ASGI transport returns only when the application has ended, so nothing needs to be read."""

    @wraps(original)
    async def send_single_request(client: Any, request: Any) -> Any:
        run = _run_for(context, client, request)
        if run is None:
            return await original(client, request)

        async def copy(recorded: HttpSubmitted | None) -> Reply:
            response = await original(client, _new_request(request, recorded))
            await response.aread()
            return _reply_of(response)

        if not _is_in_asyncio():
            run.obstacles.add(RaceObstacle.OTHER_EVENT_LOOP)
        call = _describe(run, client, request)
        number = await run.begin_async(call, copy)
        status = SERVER_ERROR
        try:
            response = await original(client, request)
            status = int(response.status_code)
            return response
        finally:
            run.end(number, status)

    return send_single_request


def _run_for(context: WebContext, client: Any, request: Any) -> HttpRun | None:
    if context.run is None or request.url.scheme not in ("http", "https"):  # Starlette sends WebSockets this way too.
        return None
    return context.run_for_request() if is_in_process(client, request) else None


def is_in_process(client: Any, request: Any) -> bool:
    transport_classes = type(client._transport_for_url(request.url)).__mro__
    return any(base.__name__ in IN_PROCESS_TRANSPORTS for base in transport_classes)


def _reply_of(response: Any) -> Reply:
    return Reply(int(response.status_code), response.content)


def _is_in_asyncio() -> bool:
    asyncio = sys.modules.get("asyncio")
    return asyncio is not None and asyncio._get_running_loop() is not None


def _describe(run: HttpRun, client: Any, request: Any) -> HttpSubmitted:
    # These two kinds of stream have their whole content at hand, so reading it early changes nothing.
    if type(request.stream).__name__ in ("ByteStream", "MultipartStream"):
        body = request.read()
    else:
        body = b""
        run.obstacles.add(RaceObstacle.STREAMED_REQUEST)
    application = client._transport_for_url(request.url).app
    route = route_in(application, request.method, request.url.path)
    target = request.url.raw_path.decode("latin-1")
    call = describe_call(request.method, target, request.headers.multi_items(), body, route, is_portable=True)
    overridden = getattr(application, "dependency_overrides", ())  # FastAPI's way to mock
    return replace(call, replacements=[getattr(key, "__qualname__", type(key).__name__) for key in overridden])


def _new_request(live: Any, recorded: HttpSubmitted | None) -> Any:
    """Return a copy of the `live` request, or `recorded` for the same server."""
    if recorded is None:
        method, url, headers, body = live.method, live.url, live.headers.raw, live.content
    else:
        method, body = recorded.method, recorded.body.encode("latin-1")
        url = live.url.copy_with(raw_path=recorded.target.encode("latin-1"))
        headers = [(name, value) for name, value in recorded.headers if name not in FRAMING_HEADERS]
    return type(live)(method, url, headers=headers, content=body, extensions=dict(live.extensions))


PATCHES: Patches = MappingProxyType({"httpx": _patch_httpx, "httpx2": _patch_httpx})
