"""Find the HTTP requests that tests send to their web application, so that the explorer can make two of them race.

A test client calls the application directly, without a socket. Each module here patches the one function of a client
through which all its requests pass. `http_run.py` then tells the explorer about the request, and sends copies of it if
the plan says so. **Start reading there.**

    module               covers
    wsgi                 Werkzeug's client, and so Flask's; WebTest
    httpx                Starlette's and FastAPI's client; httpx's ASGI and WSGI transports
    django_client        Django's client, and that of Django REST framework
    django_async_client  Django's AsyncClient
    django_views         Django's views when a test calls them with a request from a RequestFactory
    django_transactions  makes Django's TestCase commit, so that a second connection sees the test's data
    entry_points         notices a request that none of these has submitted, such as one to a live server
    sqlite               notices a database that the gate cannot see

Outside the body of an explored test, every patch only calls the original.
"""

from __future__ import annotations

import sys
from functools import partial

from ...import_hook import ImportHook
from ..outgoing import watching
from . import (
    django_async_client,
    django_client,
    django_transactions,
    django_views,
    entry_points,
    httpx,
    sqlite,
    wsgi,
)
from .http_run import Patches, WebContext

ADAPTERS = (
    wsgi,
    httpx,
    django_client,
    django_async_client,
    django_views,
    django_transactions,
    entry_points,
    watching,
    sqlite,
)


def install_web_adapters(context: WebContext) -> None:
    """Patch each library as soon as it has been imported, for the rest of the process's life."""
    for adapter in ADAPTERS:
        ImportHook(adapter.PATCHES, partial(_patch, adapter.PATCHES, context)).install()


def _patch(patches: Patches, context: WebContext, module: str) -> None:
    try:
        patches[module](sys.modules[module], context)
    except AttributeError as error:
        context.advice.append(f"this version of {module} is not supported, so its requests get no races: {error}")
