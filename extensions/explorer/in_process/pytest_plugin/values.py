"""Recognise the values with which a call reports a failure. They are known by their type, never by their name.

    Response(status=503)                    ERROR_RESPONSE
    CompletedProcess(returncode=1)          ERROR_RESPONSE
    {"error": "Connection reset by peer"}   ERROR, if a client has raised an error with that message
    False                                   FALSE
    None, 0, "", []                         EMPTY
    503                                     OTHER, because a bare number is no status

Types are compared exactly or through their bases, and never with `isinstance`, which would evaluate a lazy object.
"""

from __future__ import annotations

import http
import subprocess
from collections.abc import Iterator, Mapping
from itertools import islice
from types import MappingProxyType

from .messages import Value

STATUS_ATTRIBUTES = MappingProxyType(
    {
        **dict.fromkeys(("django.http", "falcon", "httpx", "quart", "requests", "starlette"), "status_code"),
        **dict.fromkeys(("chalice", "httpx2", "ninja", "sanic_testing", "webob", "werkzeug"), "status_code"),
        **dict.fromkeys(("aiohttp", "http.client", "urllib3"), "status"),
        "tornado.httpclient": "code",
    }
)
"""Where the responses of each HTTP package have their status."""
LAMBDA_STATUS_FIELD = "statusCode"
"""The status in the response of a Lambda function, as API Gateway's proxy integration defines it."""
MESSAGE_CHARACTERS_MIN = 12
"""A shorter message could be part of a text by chance."""
DEPTH_MAX = 3
MEMBERS_MAX = 50
"""These two bound the search for a message within a value, which runs at each return of a traced call."""


def describe_value(value: object, errors: Mapping[str, str]) -> tuple[Value, str]:
    """Return the kind of a returned value, and its detail. `errors` has the text of each client's error by message."""
    status = _http_status(value)
    if _is_failure_status(status):
        return Value.ERROR_RESPONSE, f"an HTTP response with status {status:d}"
    if exit_code := _exit_code(value):
        return Value.ERROR_RESPONSE, f"exit code {exit_code}"
    if errors:
        for text in _texts_in(value, DEPTH_MAX):
            for message, error in errors.items():
                if len(message) >= MESSAGE_CHARACTERS_MIN and message in text:
                    return Value.ERROR, error
    if value is False:
        return Value.FALSE, ""
    is_empty = value is None or (type(value) in (int, str, bytes, list, tuple, dict, set) and not value)
    return Value.EMPTY if is_empty else Value.OTHER, ""


def _is_failure_status(status: object) -> bool:
    """Return whether a status says that the server failed or was overloaded. Any other 4xx is an answer."""
    if type(status) not in (int, http.HTTPStatus):
        return False
    return status == http.HTTPStatus.TOO_MANY_REQUESTS or status in range(500, 600)


def _http_status(value: object) -> object:
    """Return the status of a response, or None if the value is no response."""
    if type(value) is http.HTTPStatus:
        return value
    if type(value) is dict:
        return value.get(LAMBDA_STATUS_FIELD)
    if type(value) is tuple:  # Some test clients return the request too.
        return next(filter(None, map(_http_status, value[:2])), None)
    for base in type(value).__mro__:
        for package, attribute in STATUS_ATTRIBUTES.items():
            if f"{base.__module__}.".startswith(f"{package}."):
                return getattr(value, attribute, None)
    return None


def _exit_code(value: object) -> object:
    if type(value) in (subprocess.CompletedProcess, subprocess.Popen):
        return vars(value)["returncode"]
    if type(value).__module__ in ("click.testing", "typer.testing"):
        return getattr(value, "exit_code", None)
    return None


def _texts_in(value: object, depth: int) -> Iterator[str]:
    """Yield the strings in a value, and the messages of its exceptions."""
    if type(value) is str or issubclass(type(value), BaseException):
        yield str(value)
    elif depth:
        for member in islice(_members(value), MEMBERS_MAX):
            yield from _texts_in(member, depth - 1)


def _members(value: object) -> list[object]:
    if type(value) is dict:
        return list(value.values())
    if type(value) is list or type(value) is tuple:
        return list(value)
    try:
        return list(object.__getattribute__(value, "__dict__").values())
    except AttributeError:
        return []
