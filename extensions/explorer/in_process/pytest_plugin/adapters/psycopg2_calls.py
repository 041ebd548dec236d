"""Make the calls of psycopg2 visible, which is written in C and has no function that `writes.py` could wrap.

Its connections and cursors get subclasses, through its own `connection_factory` and `cursor_factory`. A suite's own
factory stays in front, so that its methods run as before:

    RealDictCursor  -->  announces the call  -->  psycopg2.extensions.cursor

Each call is announced again when it ends, without a writer. A request by any other way, such as a large object, then
has no line instead of a wrong one.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from functools import cache
from types import FrameType, MappingProxyType
from typing import Any, Optional

from .context import Context, Patches

Listener = Callable[[int, Optional[FrameType]], None]
"""Is given the descriptor of a connection, and the frame that is about to write to it."""

CONNECTION_CALLS = ("commit", "tpc_commit", "tpc_prepare")
CURSOR_CALLS = ("execute", "executemany", "callproc", "copy_expert", "copy_from", "copy_to")
NAMED_CURSOR_CALLS = (*CURSOR_CALLS, "fetchone", "fetchmany", "fetchall", "scroll", "close", "__next__")
"""A cursor with a name keeps its rows on the server."""


class WatchedCalls:
    """Holds the listener, which is set for as long as a test runs. Connections may be older than that."""

    listener: Listener | None = None


def _announcing(method: Callable[..., Any], connection_of: Callable[[Any], Any]) -> Callable[..., Any]:
    def announce_and_call(self: Any, *arguments: Any, **keywords: Any) -> Any:
        listener, connection = WatchedCalls.listener, connection_of(self)
        if listener is None or connection.closed:
            return method(self, *arguments, **keywords)
        descriptor = connection.fileno()
        listener(descriptor, sys._getframe(1))
        try:
            return method(self, *arguments, **keywords)
        finally:
            listener(descriptor, None)

    return announce_and_call


def _subclass(base: type, names: Iterable[str], connection_of: Callable[[Any], Any]) -> Any:
    return type(base.__name__, (base,), {name: _announcing(getattr(base, name), connection_of) for name in names})


@cache
def _combine(factory: Any, watched: type) -> Any:
    """Return a class with the methods of `factory` in front of those of `watched`. A mere function stays as it is."""
    if factory is None or factory is watched.__base__:
        return watched
    if not isinstance(factory, type) or not issubclass(factory, watched.__bases__) or issubclass(factory, watched):
        return factory
    metaclass: Any = type(factory)
    return metaclass(factory.__name__, (factory, watched), {"__module__": factory.__module__})


def _patch(module: Any, _context: Context) -> None:
    plain_connection, plain_cursor, connect = module.extensions.connection, module.extensions.cursor, module._connect
    watched_connection = _subclass(plain_connection, CONNECTION_CALLS, lambda connection: connection)
    watched_cursor = _subclass(plain_cursor, CURSOR_CALLS, lambda cursor: cursor.connection)
    watched_named_cursor = _subclass(plain_cursor, NAMED_CURSOR_CALLS, lambda cursor: cursor.connection)

    def cursor(self: Any, name: Any = None, cursor_factory: Any = None, *arguments: Any, **keywords: Any) -> Any:
        watched = watched_cursor if name is None else watched_named_cursor
        factory = _combine(cursor_factory or self.cursor_factory, watched)
        return plain_connection.cursor(self, name, factory, *arguments, **keywords)

    def connect_watched(dsn: str, connection_factory: Any = None, **keywords: Any) -> Any:
        is_asynchronous = any(keywords.values())  # Such a connection writes only later, when it is polled.
        factory = connection_factory if is_asynchronous else _combine(connection_factory, watched_connection)
        return connect(dsn, connection_factory=factory, **keywords)

    watched_connection.cursor = cursor
    module._connect = connect_watched


PATCHES: Patches = MappingProxyType({"psycopg2": _patch})
