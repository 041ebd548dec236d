"""Submit the requests of Django's AsyncClient.

Django runs the synchronous parts of all requests, and so all queries, in the test's thread. Two tasks would therefore
share one connection. Each copy gets a thread with an event loop of its own instead, as it would in a second process.
"""

from __future__ import annotations

import copy
from functools import wraps
from types import MappingProxyType
from typing import Any
from urllib.parse import quote, unquote

from ..messages import HttpSubmitted
from .django_client import forget_errors_of_pair, reply_of_copy
from .environ import PATH_CHARACTERS
from .http_run import SERVER_ERROR, Patches, Reply, WebContext, describe_call
from .routes import django_route

Scope = dict[str, Any]


def _patch_client(module: Any, context: WebContext) -> None:
    original = module.AsyncClientHandler.__call__

    def new_scope(scope: Scope, body: bytes) -> Scope:
        return {**scope, "headers": list(scope["headers"]), "_body_file": module.FakePayload(body)}

    @wraps(original)
    async def handle(handler: Any, scope: Scope) -> Any:
        # Django runs an async test in another thread than its setup.
        run = context.run
        if run is None or not run.takes_request(from_any_thread=True):
            return await original(handler, scope)
        body: bytes = scope["_body_file"].read() if "_body_file" in scope else b""

        def send_copy(recorded: HttpSubmitted | None) -> Reply:
            from asgiref.sync import async_to_sync

            if recorded is None:
                own_scope = new_scope(scope, body)
            else:
                own_scope = new_scope(_scope_of(recorded, scope), recorded.body.encode("latin-1"))
            return reply_of_copy(lambda: async_to_sync(original)(copy.copy(handler), own_scope))

        number = run.begin(_describe(scope, body), send_copy)
        status = SERVER_ERROR
        try:
            response = await original(handler, new_scope(scope, body))
            status = int(response.status_code)
            return response
        finally:
            run.end(number, status)

    module.AsyncClientHandler.__call__ = handle
    original_request = module.AsyncClient.request

    @wraps(original_request)
    async def request(client: Any, **scope: Any) -> Any:
        with forget_errors_of_pair(client):
            return await original_request(client, **scope)

    module.AsyncClient.request = request


def _describe(scope: Scope, body: bytes) -> HttpSubmitted:
    target = quote(scope["path"], safe=PATH_CHARACTERS, encoding="latin-1", errors="replace")
    if query := scope.get("query_string"):
        target += f"?{query.decode('latin-1') if isinstance(query, bytes) else query}"
    headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]]
    return describe_call(scope["method"], target, headers, body, django_route(scope["path"]), is_portable=True)


def _scope_of(recorded: HttpSubmitted, live: Scope) -> Scope:
    """Return the scope of a recorded request, for the server of the live one."""
    path, _, query = recorded.target.partition("?")
    headers = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in recorded.headers]
    return {
        **live,
        "method": recorded.method,
        "path": unquote(path, "latin-1"),
        "query_string": query,
        "headers": headers,
    }


PATCHES: Patches = MappingProxyType({"django.test.client": _patch_client})
