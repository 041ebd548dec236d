"""Submit the requests of Django's test client, and of those that derive from it, such as Django REST framework's.

The client builds an environ with its cookies, and passes it to a `ClientHandler`, which runs the middleware and the
view. A copy goes to a copy of that handler.
"""

from __future__ import annotations

import copy
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from types import MappingProxyType
from typing import Any

from ..messages import HttpSubmitted
from .django_objects import UNAUTHORIZED, Attachments, RowDeleted, take_request
from .environ import Environ
from .http_run import SERVER_ERROR, PairSent, Patches, Reply, WebContext
from .routes import django_route
from .streamed_body import follow_django_response

FORCED_LOGIN = ("_force_user", "_force_token")
"""Where Django REST framework's handler keeps the arguments of `force_authenticate`."""

_errors_of_copy: ContextVar[list[BaseException]] = ContextVar("errors_of_copy")


def _patch_client(module: Any, context: WebContext) -> None:
    original = module.ClientHandler.__call__

    @wraps(original)
    def handle(handler: Any, environ: Environ) -> Any:
        run = context.run_for_request()
        if run is None:
            return original(handler, environ)
        request = take_request(environ, run)
        login = {name: vars(handler)[name] for name in FORCED_LOGIN if vars(handler).get(name) is not None}
        attachments = Attachments(login)

        def send_copy(recorded: HttpSubmitted | None) -> Reply:
            own_handler = copy.copy(handler)
            if recorded is not None and recorded.is_portable:  # Its headers have its own login.
                vars(own_handler).update(dict.fromkeys(login))
            else:
                try:
                    vars(own_handler).update(attachments.new_copies())
                except RowDeleted:
                    return Reply(UNAUTHORIZED)
            return reply_of_copy(lambda: original(own_handler, request.new_environ(recorded)))

        response = run.submit(
            request.describe(django_route(environ["PATH_INFO"]), is_portable=not login),
            partial(original, handler, environ),
            status_of=lambda response: int(response.status_code),
            copy=send_copy,
        )
        return follow_django_response(run, response)

    module.ClientHandler.__call__ = handle
    original_request = module.Client.request

    @wraps(original_request)
    def request(client: Any, **environ: Any) -> Any:
        with forget_errors_of_pair(client):
            return original_request(client, **environ)

    module.Client.request = request


def reply_of_copy(send: Callable[[], Any]) -> Reply:
    """Run a copy to its end. Raises the exception of its view, which Django's handler has turned into a 500."""
    sys.modules["django.core.signals"].got_request_exception.connect(_note_error, dispatch_uid=__name__)
    errors: list[BaseException] = []
    _errors_of_copy.set(errors)
    response = send()
    if errors and response.status_code == SERVER_ERROR:
        raise errors[0]
    return Reply(int(response.status_code), b"".join(response))


def _note_error(**_: object) -> None:
    if (error := sys.exc_info()[1]) is not None:
        _errors_of_copy.get([]).append(error)


@contextmanager
def forget_errors_of_pair(client: Any) -> Iterator[None]:
    """A client remembers any exception of a view, and would raise that of a copy at its next request."""
    try:
        yield
    except PairSent:
        client.exc_info = None
        raise


PATCHES: Patches = MappingProxyType({"django.test.client": _patch_client})
