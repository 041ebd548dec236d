"""Pass Django's database connections from the thread of one copy to the next.

Django opens a connection for each thread, and a new session of Postgres costs more than most requests. In production
it would close that after the request, so a connection is passed on only if nothing shows that it was used before.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

PLAIN_STATEMENT = re.compile(r"(?i)[\s(]*(select|insert|update|delete|with|savepoint|release|rollback)\b")
SESSION_STATE = re.compile(r"(?i)advisory|set_config|\btemp|;")


class DjangoConnections:
    """The idle connections of one run."""

    def __init__(self) -> None:
        self._idle: list[list[Any]] = []  # each with those of all aliases

    @contextmanager
    def lent(self) -> Iterator[None]:
        """Give this thread idle connections for the block, if there are any."""
        database, configuration = sys.modules.get("django.db"), sys.modules.get("django.conf")
        if database is None or configuration is None or not configuration.settings.configured:
            yield
            return
        with suppress(IndexError):
            for connection in self._idle.pop():
                database.connections[connection.alias] = connection
        connections = database.connections.all()
        is_reusable = False
        unusual_statements = []

        def watch(execute: Callable[..., Any], statement: object, *arguments: Any) -> Any:
            if not PLAIN_STATEMENT.match(str(statement)) or SESSION_STATE.search(str(statement)):
                unusual_statements.append(statement)
            return execute(statement, *arguments)

        try:
            with ExitStack() as stack:
                for connection in connections:
                    connection.inc_thread_sharing()
                    stack.enter_context(connection.execute_wrapper(watch))
                yield
            is_reusable = not unusual_statements and all(map(_is_idle, connections))
        finally:
            if is_reusable:
                self._idle.append(connections)
            else:
                _close(connections)

    def close(self) -> None:
        while self._idle:
            _close(self._idle.pop())


def _is_idle(connection: Any) -> bool:
    """A backend of another package may keep state of its own, such as a tenant's schema."""
    is_standard = type(connection).__module__.startswith("django.")
    return is_standard and not connection.errors_occurred and (connection.connection is None or connection.autocommit)


def _close(connections: list[Any]) -> None:
    for connection in connections:
        with suppress(Exception):
            connection.close()
