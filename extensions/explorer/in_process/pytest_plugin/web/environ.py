"""Describe and copy a WSGI request (PEP 3333), which is a dictionary that is called its *environ*.

The application changes the environ and consumes its body, so a `WsgiRequest` takes both before the request runs.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, unquote

from ..messages import HttpSubmitted
from .http_run import describe_call

Environ = dict[str, Any]

UNPREFIXED_HEADERS = ("CONTENT_TYPE", "CONTENT_LENGTH")
"""All other headers have keys that begin with HTTP_."""
RAW_TARGET_KEYS = ("REQUEST_URI", "RAW_URI")
SERVER_KEYS = (
    *("REQUEST_METHOD", "SCRIPT_NAME", "PATH_INFO", "QUERY_STRING", *RAW_TARGET_KEYS),
    *("SERVER_NAME", "SERVER_PORT", "SERVER_PROTOCOL", "REMOTE_ADDR", "REMOTE_PORT"),
)
"""What any server sets. With the headers and the body, these describe a request fully."""
TOOL_PREFIXES = ("wsgi.", "werkzeug.", "webob.", "webtest.", "paste.")
PRIVATE_KEYS = ("werkzeug.request", "werkzeug.debug.preserve_context", "webob._parsed_post_vars", "webob._body_file")
"""These refer to the original request or to its client, which a copy must not share."""
PATH_CHARACTERS = "/:@!$&'()*+,;="
"""Those that a path may contain without percent-encoding, besides letters and digits (RFC 3986)."""


@dataclass(frozen=True)
class WsgiRequest:
    environ: Environ
    body: bytes
    create_input: Callable[[bytes], Any]
    """Returns a stream of the kind that this client puts in `wsgi.input`."""

    def describe(self, route: str, *, is_portable: bool = True) -> HttpSubmitted:
        environ = self.environ
        target = quote(environ.get("PATH_INFO", ""), safe=PATH_CHARACTERS, encoding="latin-1", errors="replace")
        if query := environ.get("QUERY_STRING"):
            target += f"?{query}"
        headers = [(_header_name(key), str(value)) for key, value in environ.items() if _is_header(key)]
        # A test may log in through a key of its own, such as REMOTE_USER, which no header shows.
        is_portable = is_portable and all(_is_header(key) or _is_set_by_server(key) for key in environ)
        method = str(environ["REQUEST_METHOD"])
        return describe_call(method, target, headers, self.body, route, is_portable=is_portable)

    def new_environ(self, recorded: HttpSubmitted | None) -> Environ:
        """Return the environ of a copy of this request, or that of `recorded` for the same server."""
        environ = {key: _own_copy(value) for key, value in self.environ.items() if key not in PRIVATE_KEYS}
        if recorded is None:
            return {**environ, "wsgi.input": self.create_input(self.body)}
        environ = {key: value for key, value in environ.items() if not _is_header(key)}
        if recorded.is_portable:
            environ = {key: value for key, value in environ.items() if _is_set_by_server(key)}
        path, _, query = recorded.target.partition("?")
        environ.update(REQUEST_METHOD=recorded.method, PATH_INFO=unquote(path, "latin-1"), QUERY_STRING=query)
        environ.update({key: recorded.target for key in RAW_TARGET_KEYS if key in environ})
        environ.update({_key_of_header(name): value for name, value in recorded.headers})
        body = recorded.body.encode("latin-1")
        return {**environ, "CONTENT_LENGTH": str(len(body)), "wsgi.input": self.create_input(body)}


def _own_copy(value: object) -> object:
    """WebOb keeps the attributes of a request in a dictionary within the environ."""
    return dict(value) if type(value) is dict else value


def _is_header(key: str) -> bool:
    return key.startswith("HTTP_") or key in UNPREFIXED_HEADERS


def _is_set_by_server(key: str) -> bool:
    return key in SERVER_KEYS or key.startswith(TOOL_PREFIXES)


def _header_name(key: str) -> str:
    return key.removeprefix("HTTP_").replace("_", "-").lower()


def _key_of_header(name: str) -> str:
    key = name.upper().replace("-", "_")
    return key if key in UNPREFIXED_HEADERS else f"HTTP_{key}"
