"""Copy what a Django test hands to its application besides the bytes of a request: the payload, and the user.

A test may attach a user, as with `request.user = alice` or `force_authenticate(alice)`. In production each request
loads its own. If two copies shared the test's object, the second would see what the first has not saved yet. So each
gets an object of its own, and the second one reloads it, which gives it what a real login would find at that moment.
"""

from __future__ import annotations

import copy
import sys
from collections.abc import Mapping
from typing import Any

from ..messages import RaceObstacle
from .environ import Environ, WsgiRequest
from .http_run import HttpRun, is_second_of_pair

UNAUTHORIZED = 401
"""The status of a copy whose user the first request has deleted."""


class RowDeleted(Exception):
    """An attached object no longer exists in the database."""


def take_request(environ: Environ, run: HttpRun) -> WsgiRequest:
    """Return a request that can be copied. Django's payload can be read only once, so `environ` gets a new one."""
    payload_class = sys.modules["django.test.client"].FakePayload
    payload: Any = environ.get("wsgi.input")
    body = b""
    if type(payload) is payload_class:
        body = payload.read()
        environ["wsgi.input"] = payload_class(body)
    elif payload is not None:  # The test has its own stream, perhaps one that fails when it is read.
        run.obstacles.add(RaceObstacle.STREAMED_REQUEST)
    return WsgiRequest(dict(environ), body, payload_class)


class Attachments:
    """The objects that a test has attached to a request, by name."""

    def __init__(self, objects: Mapping[str, Any]) -> None:
        self._objects = objects

    def new_copies(self) -> dict[str, Any]:
        """Return the objects for one more copy of the request. Raises RowDeleted."""
        # The first request keeps what the test has set on an object without saving it.
        reloads = is_second_of_pair.get()
        return {name: _copy_of(value, reloads=reloads) for name, value in self._objects.items()}


def _copy_of(value: Any, *, reloads: bool) -> Any:
    if _is_instance(value, "django.contrib.sessions.backends.base", "SessionBase"):
        session = copy.copy(value)
        if "_session_cache" in vars(value):
            session._session_cache = copy.deepcopy(value._session_cache)
        return session
    if not _is_instance(value, "django.db.models", "Model"):
        return value
    row = copy.deepcopy(value)  # with the related objects that it has cached
    if reloads and not row._state.adding:
        try:
            row.refresh_from_db()
        except row.DoesNotExist:
            raise RowDeleted from None
    return row


def _is_instance(value: object, module_name: str, class_name: str) -> bool:
    """This never evaluates a lazy object, which loads its own row anyway."""
    module = sys.modules.get(module_name)
    return module is not None and issubclass(type(value), getattr(module, class_name))
