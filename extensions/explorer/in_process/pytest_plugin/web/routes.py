"""Ask a framework for the pattern that a request's path matches, such as `/redeem/<code>`, before the request runs.

Plans name a request by its route, so the route must be the same in every run even if the path has a random token.
Each function returns "" if it cannot tell. The explorer then guesses which parts of the path are ids.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

WRAPPERS_MAX = 10
"""How many layers of middleware are opened to find the application."""


def route_in(application: Any, method: str, path: str) -> str:
    """Return the route of a WSGI or ASGI application."""
    with suppress(Exception):  # A router raises if nothing matches, and the user's converters may raise anything.
        for _ in range(WRAPPERS_MAX):
            if hasattr(application, "url_map"):  # Flask and Quart
                rule, _ = application.url_map.bind("localhost").match(path, method, return_rule=True)
                return str(rule.rule)
            if hasattr(application, "routes"):
                return _starlette_route(application.routes, method, path)
            if type(application).__module__.startswith("django."):
                return django_route(path)
            application = getattr(application, "app", None) or application.application
    return ""


def _starlette_route(routes: Iterable[Any], method: str, path: str) -> str:
    scope = {"type": "http", "method": method, "path": path, "root_path": "", "headers": []}
    for route in routes:
        match, changes = route.matches(dict(scope))
        if match.name == "FULL":
            # The route of a mounted application or an included router matches many paths that are not alike.
            return "" if hasattr(route, "routes") else str(changes.get("route", route).path)
    return ""


def django_route(path: str) -> str:
    with suppress(Exception):  # The URLconf may fail to import, which the request itself will report.
        return _django_route(sys.modules["django.urls"].get_resolver(), path) or ""
    return ""


def _django_route(resolver: Any, path: str) -> str | None:
    """Match only the regular expressions. Django's own `resolve` runs converters too, which may query the database."""
    match = resolver.pattern.regex.search(path)
    if match is None:
        return None
    route = _with_placeholders(match)
    if not hasattr(resolver, "url_patterns"):
        return route
    for child in resolver.url_patterns:
        rest = _django_route(child, path[match.end() :])
        if rest is not None:
            return route + rest
    return None


def _with_placeholders(match: re.Match[str]) -> str:
    """Return the text up to the end of a match, with a name in angle brackets in place of each outermost group."""
    names = {number: name for name, number in match.re.groupindex.items()}
    route, position = "", 0
    for number in range(1, match.re.groups + 1):
        start, end = match.span(number)
        if start >= position and end > start:
            route += f"{match.string[position:start]}<{names.get(number, 'id')}>"
            position = end
    return route + match.string[position : match.end()]
