"""Notice that an HTTP request uses SQLite. Its statements pass no gate, so a race in it could never be seen.

Many suites replace the production database by SQLite. Without this, such a test would seem to have no race. The first
write is announced at once, because the summary may be minutes away.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from functools import wraps
from types import MappingProxyType
from typing import Any

from ...import_hook import ImportHook
from ..messages import RaceObstacle
from .http_run import Patches, WebContext

WRITE = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE|CREATE)\b", re.IGNORECASE)


def _noting(original: Callable[..., Any], context: WebContext, obstacle: RaceObstacle) -> Callable[..., Any]:
    @wraps(original)
    def note_and_call(*arguments: Any, **keywords: Any) -> Any:
        if context.run is not None and context.run.is_request_running:
            context.run.obstacles.add(obstacle)
        return original(*arguments, **keywords)

    return note_and_call


def _patch_django(module: Any, context: WebContext) -> None:
    wrapper = module.DatabaseWrapper
    wrapper.create_cursor = _noting(wrapper.create_cursor, context, RaceObstacle.SQLITE_IN_DJANGO)


def _patch_sqlalchemy(module: Any, context: WebContext) -> None:
    dialect = module.SQLiteDialect
    dialect.do_execute = _noting(dialect.do_execute, context, RaceObstacle.SQLITE_IN_SQLALCHEMY)


def _patch_sqlite3(module: Any, context: WebContext) -> None:
    module.connect = _noting(module.connect, context, RaceObstacle.SQLITE)


PATCHES: Patches = MappingProxyType(
    {
        "django.db.backends.sqlite3.base": _patch_django,
        "sqlalchemy.dialects.sqlite.base": _patch_sqlalchemy,
        "sqlite3": _patch_sqlite3,
    }
)


def announce_first_write(context: WebContext, announce: Callable[[str], None], option_prefix: str) -> None:
    first_write = _FirstWrite(context, announce, option_prefix)
    patches = {
        "django.db.backends.sqlite3.base": first_write.watch_django,
        "sqlalchemy.dialects.sqlite.base": first_write.watch_sqlalchemy,
        "sqlite3": first_write.watch_sqlite3,
    }
    ImportHook(patches, lambda module: patches[module](sys.modules[module])).install()


class _FirstWrite:
    """Announces the first write of each library."""

    def __init__(self, context: WebContext, announce: Callable[[str], None], option_prefix: str) -> None:
        self._context = context
        self._announce = announce
        self._option = f"{option_prefix}postgres"
        self._announced: set[str] = set()

    def watch_django(self, module: Any) -> None:
        execute = module.SQLiteCursorWrapper.execute

        def note_and_execute(cursor: Any, query: str, params: Any = None) -> Any:
            self._note(query, "Django", f"add {self._option}")
            return execute(cursor, query, params)

        module.SQLiteCursorWrapper.execute = note_and_execute

    def watch_sqlalchemy(self, module: Any) -> None:
        execute = module.SQLiteDialect.do_execute

        def note_and_execute(dialect: Any, cursor: Any, statement: str, *arguments: Any, **keywords: Any) -> Any:
            self._note(statement, "SQLAlchemy", f"add {self._option}")
            return execute(dialect, cursor, statement, *arguments, **keywords)

        module.SQLiteDialect.do_execute = note_and_execute

    def watch_sqlite3(self, module: Any) -> None:
        """Only the connections of HTTP requests count, since tools such as coverage.py use SQLite too."""
        connect = module.connect
        advice = f"{self._option} covers only Django and SQLAlchemy, so connect to DATABASE_URL"

        @wraps(connect)
        def connect_and_watch(*arguments: Any, **keywords: Any) -> Any:
            connection, run = connect(*arguments, **keywords), self._context.run
            if run is not None and run.is_request_running and not self._announced:  # aiosqlite comes here too.
                connection.set_trace_callback(lambda statement: self._note(statement, "a request", advice))
            return connection

        module.connect = connect_and_watch

    def _note(self, statement: str, writer: str, advice: str) -> None:
        if writer not in self._announced and WRITE.match(statement):
            self._announced.add(writer)
            self._announce(f"{writer} writes to SQLite, which gets no faults and no races; {advice}")
