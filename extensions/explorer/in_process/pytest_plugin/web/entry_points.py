"""Notice the HTTP requests that reach an application although no adapter has submitted them.

A fixture sends them, or a client without an adapter, such as a browser that talks to a live server. They cannot be
raced, and without this the summary would not mention their routes at all. Each patch is at the one function of a
framework through which all requests pass, and only observes.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from inspect import iscoroutinefunction
from types import MappingProxyType
from typing import Any

from .http_run import Patches, WebContext
from .routes import django_route, route_in

Describe = Callable[..., "tuple[str, str, str]"]
"""Returns the method, the path and the route of a request, from the arguments of an entry point."""


def _watch(
    owner_name: str, method_names: tuple[str, ...], describe: Describe, module: Any, context: WebContext
) -> None:
    owner = getattr(module, owner_name)
    for name in method_names:
        setattr(owner, name, _noting(getattr(owner, name), describe, context))


def _noting(original: Callable[..., Any], describe: Describe, context: WebContext) -> Callable[..., Any]:
    def note(arguments: tuple[Any, ...]) -> None:
        run = context.run
        if run is not None and not run.is_request_running:
            with suppress(Exception):  # An ASGI scope may be that of a lifespan or of a WebSocket.
                run.note_unraced(*describe(*arguments))

    @wraps(original)
    def call(*arguments: Any, **keywords: Any) -> Any:
        note(arguments)
        return original(*arguments, **keywords)

    @wraps(original)
    async def call_async(*arguments: Any, **keywords: Any) -> Any:
        note(arguments)
        return await original(*arguments, **keywords)

    return call_async if iscoroutinefunction(original) else call


def _describe_django(_handler: Any, request: Any) -> tuple[str, str, str]:
    return request.method, request.path_info, django_route(request.path_info)


def _describe_wsgi(application: Any, environ: Any, *_: object) -> tuple[str, str, str]:
    method, path = environ["REQUEST_METHOD"], environ["PATH_INFO"]
    return method, path, route_in(application, method, path)


def _describe_asgi(application: Any, scope: Any, *_: object) -> tuple[str, str, str]:
    return scope["method"], scope["path"], route_in(application, scope["method"], scope["path"])


def _describe_aiohttp(_application: Any, request: Any) -> tuple[str, str, str]:
    return request.method, request.path, ""


def _describe_tornado(handler: Any, *_: object) -> tuple[str, str, str]:
    return handler.request.method, handler.request.path, ""


PATCHES: Patches = MappingProxyType(
    {
        "django.core.handlers.base": partial(
            _watch, "BaseHandler", ("get_response", "get_response_async"), _describe_django
        ),
        "flask.app": partial(_watch, "Flask", ("wsgi_app",), _describe_wsgi),
        "starlette.applications": partial(_watch, "Starlette", ("__call__",), _describe_asgi),
        "aiohttp.web_app": partial(_watch, "Application", ("_handle",), _describe_aiohttp),
        "tornado.web": partial(_watch, "RequestHandler", ("_execute",), _describe_tornado),
    }
)
