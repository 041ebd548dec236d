"""Notice that an HTTP request uses SQLite. Its statements pass no gate, so a race in it could never be seen.

Many suites replace the production database by SQLite. Without this, such a test would seem to have no race.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from types import MappingProxyType
from typing import Any

from ..messages import RaceObstacle
from .http_run import Patches, WebContext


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
