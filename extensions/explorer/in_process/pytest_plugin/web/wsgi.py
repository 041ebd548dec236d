"""Submit the requests of the clients that call any WSGI application: Werkzeug's, which Flask uses, and WebTest.

Each is patched where it has built the environ, with its cookies, and is about to call the application. A copy goes
straight to the application, so the client learns nothing of it.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial, wraps
from io import BytesIO
from types import MappingProxyType
from typing import Any

from ..messages import HttpSubmitted, RaceObstacle
from .environ import Environ, WsgiRequest
from .http_run import SERVER_ERROR, Patches, Reply, WebContext, handled_error, outgoing_of_request
from .routes import route_in
from .streamed_body import StreamedBody


def _patch_werkzeug(module: Any, context: WebContext) -> None:
    original = module.run_wsgi_app

    @wraps(original)
    def run_wsgi_app(app: Any, environ: Any, *arguments: Any, **keywords: Any) -> Any:
        send = partial(original, app, environ, *arguments, **keywords)
        # It takes a request in place of its environ too, and returns the body, the status line and the headers.
        return _submit(context, app, getattr(environ, "environ", environ), send, status_index=1, body_index=0)

    module.run_wsgi_app = run_wsgi_app


def _patch_webtest(module: Any, context: WebContext) -> None:
    original = module.TestRequest.call_application

    @wraps(original)
    def call_application(request: Any, application: Any, *arguments: Any, **keywords: Any) -> Any:
        send = partial(original, request, application, *arguments, **keywords)
        return _submit(context, _without_lint(application), request.environ, send, status_index=0, body_index=2)

    module.TestRequest.call_application = call_application


def _patch_flask(module: Any, _context: WebContext) -> None:
    """Unless it is in testing mode, Flask answers an exception with a 500 instead of passing it on."""

    def noting(original: Callable[[Any, Exception], Any]) -> Callable[[Any, Exception], Any]:
        @wraps(original)
        def handle(application: Any, e: Exception) -> Any:  # The parameter has Flask's name.
            is_of_pair = outgoing_of_request.get() is not None
            if is_of_pair:
                handled_error.set(e)
            return original(application, e)

        return handle

    for name in ("handle_user_exception", "handle_exception"):
        setattr(module.Flask, name, noting(getattr(module.Flask, name)))


def _without_lint(application: Any) -> Any:
    """WebTest wraps the application in a function that checks it against the WSGI specification."""
    if inspect.isfunction(application) and application.__module__ == "webtest.lint":
        return inspect.getclosurevars(application).nonlocals.get("application", application)
    return application


def _submit(
    context: WebContext, application: Any, environ: Environ, send: Callable[[], Any], status_index: int, body_index: int
) -> Any:
    """Return the result of `send`, which is a tuple with the status line and the body at these indexes."""
    run = context.run_for_request()
    if run is None:
        return send()
    body = _peek(environ.get("wsgi.input"))
    if body is None:
        run.obstacles.add(RaceObstacle.STREAMED_REQUEST)
    request = WsgiRequest(dict(environ), body or b"", BytesIO)
    route = route_in(application, environ["REQUEST_METHOD"], environ.get("PATH_INFO", ""))
    result = run.submit(
        request.describe(route),
        send,
        status_of=lambda result: _status_code(result[status_index]),
        copy=partial(_send_copy, application, request),
    )
    if isinstance(result[body_index], (list, tuple)):
        return result
    return (*result[:body_index], StreamedBody(run, result[body_index]), *result[body_index + 1 :])


def _peek(stream: Any) -> bytes | None:
    """Return the whole content of a stream and leave it as it was, or return None if that is impossible."""
    if stream is None:
        return b""
    try:
        position = stream.tell()
        stream.seek(0)
        content: bytes = stream.read()
        stream.seek(position)
    except (AttributeError, OSError, ValueError):
        return None
    return content


def _send_copy(application: Any, request: WsgiRequest, recorded: HttpSubmitted | None) -> Reply:
    """Call the application as a server does. It may do its work only while its response is read or closed."""
    code = SERVER_ERROR
    chunks: list[bytes] = []

    def start_response(status: str, headers: object, exc_info: object = None) -> Callable[[bytes], object]:
        """The parameters are named as in Werkzeug and gunicorn, since middleware passes them as keywords."""
        nonlocal code
        code = _status_code(status)
        return chunks.append  # The application may write its body to this function.

    response = application(request.new_environ(recorded), start_response)
    try:
        chunks += response
    finally:
        if hasattr(response, "close"):
            response.close()
    return Reply(code, b"".join(chunks))


def _status_code(status_line: str) -> int:
    return int(status_line.split()[0])


PATCHES: Patches = MappingProxyType(
    {"werkzeug.test": _patch_werkzeug, "webtest.app": _patch_webtest, "flask.app": _patch_flask}
)
