"""Submit the requests of Django's test client, and of those that derive from it, such as Django REST framework's.

The client builds an environ with its cookies, and passes it to a `ClientHandler`, which runs the middleware and the
view. A copy goes to a copy of that handler.
"""

from __future__ import annotations

import copy
from functools import partial, wraps
from types import MappingProxyType
from typing import Any

from ..messages import HttpSubmitted
from .django_objects import UNAUTHORIZED, Attachments, RowDeleted, take_request
from .environ import Environ
from .http_run import PairSent, Patches, WebContext
from .routes import django_route

FORCED_LOGIN = ("_force_user", "_force_token")
"""Where Django REST framework's handler keeps the arguments of `force_authenticate`."""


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

        def send_copy(recorded: HttpSubmitted | None) -> int:
            own_handler = copy.copy(handler)
            if recorded is not None:  # Its headers have its own login.
                attachments.note_other_request()
                vars(own_handler).update(dict.fromkeys(login))
            else:
                try:
                    vars(own_handler).update(attachments.new_copies())
                except RowDeleted:
                    return UNAUTHORIZED
            response = original(own_handler, request.new_environ(recorded))
            if response.streaming:
                for _ in response:
                    pass
            return int(response.status_code)

        return run.submit(
            request.describe(django_route(environ["PATH_INFO"]), is_portable=not login),
            partial(original, handler, environ),
            status_of=lambda response: int(response.status_code),
            copy=send_copy,
        )

    module.ClientHandler.__call__ = handle
    _forget_errors_of_pairs(module.Client)


def _forget_errors_of_pairs(client_class: Any) -> None:
    """A client remembers any exception of a view, and would raise that of a copy at its next request."""
    original = client_class.request

    @wraps(original)
    def request(client: Any, **environ: Any) -> Any:
        try:
            return original(client, **environ)
        except PairSent:
            client.exc_info = None
            raise

    client_class.request = request


PATCHES: Patches = MappingProxyType({"django.test.client": _patch_client})
