"""Replace each SQLite database in Django's settings by one in the cluster's Postgres.

The settings change when Django first reads them for a connection. It then creates and migrates its test databases as
usual.

A rollback in SQLite also takes back the ids that were handed out, and many tests expect the id 1. Postgres never rolls
a sequence back, so this module does that at the end of each transaction of a `TestCase`.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

from ...import_hook import ImportHook
from ..adapters.context import HOST
from .server import Server
from .sqlite_statements import for_postgres

ENGINES = {
    "sqlite3": "django.db.backends.postgresql",
    "spatialite": "django.contrib.gis.db.backends.postgis",
}
"""By the last part of the name, which the backends that wrap Django's have too."""
READ_SEQUENCES = "SELECT seqrelid::bigint, pg_sequence_last_value(seqrelid) FROM pg_sequence"
REWIND_SEQUENCES = """
    SELECT setval(seqrelid, coalesce(value::bigint, seqstart), value IS NOT NULL)
    FROM pg_sequence JOIN json_each_text(%s::json) ON key::oid = seqrelid
    WHERE pg_sequence_last_value(seqrelid) IS DISTINCT FROM value::bigint
"""


class SqliteSettings:
    """`on_replaced` is called for each database that is replaced."""

    def __init__(self, server: Server, on_replaced: Callable[[], None]) -> None:
        self._server = server
        self._on_replaced = on_replaced
        self._aliases: set[str] = set()

    def install(self) -> None:
        patches = {
            "django.db.utils": self._patch_connections,
            "django.db.backends.utils": self._patch_cursor,
            "django.test.testcases": self._patch_test_case,
        }
        ImportHook(patches, lambda module: patches[module](sys.modules[module])).install()

    def _patch_connections(self, module: Any) -> None:
        configure = getattr(module.ConnectionHandler, "configure_settings", None)
        if configure is None:
            raise RuntimeError("--postgres needs Django 3.2 or later")

        def configure_settings(handler: Any, databases: Any) -> Any:
            databases = configure(handler, databases)
            self.replace(databases)
            return databases

        module.ConnectionHandler.configure_settings = configure_settings

    def replace(self, databases: dict[str, dict[str, Any]]) -> None:
        first_aliases: dict[str, str] = {}  # Aliases share a test database only if they name the same file for it.
        for alias, database in databases.items():
            engine = ENGINES.get(database.get("ENGINE", "").rpartition(".")[2])
            if engine is None:
                continue
            test = database.get("TEST", {})
            file = str(test.get("NAME") or ":memory:")
            owner = alias if file == ":memory:" else first_aliases.setdefault(file, alias)
            database.update(ENGINE=engine, NAME=f"sqlite_{owner}", OPTIONS={}, TEST={**test, "NAME": None})
            database.update(HOST=HOST, PORT=self._server.port, USER=self._server.user)
            self._aliases.add(alias)
            self._on_replaced()

    def _patch_cursor(self, module: Any) -> None:
        execute = module.CursorWrapper.execute

        def execute_translated(cursor: Any, sql: Any, params: Any = None) -> Any:
            is_for_sqlite = cursor.db.alias in self._aliases and isinstance(sql, str)
            return execute(cursor, for_postgres(sql) if is_for_sqlite else sql, params)

        module.CursorWrapper.execute = execute_translated

    def _patch_test_case(self, module: Any) -> None:
        test_case = module.TestCase
        enter_atomics, rollback_atomics = test_case._enter_atomics.__func__, test_case._rollback_atomics.__func__
        sequences: WeakKeyDictionary[Any, str] = WeakKeyDictionary()  # their values at the start of each transaction

        def enter_and_read(cls: Any) -> Any:
            atomics = enter_atomics(cls)
            for alias in self._aliases.intersection(atomics):
                if (rows := _try_query(module.connections[alias], READ_SEQUENCES)) is not None:
                    sequences[atomics[alias]] = json.dumps(dict(rows))
            return atomics

        def rewind(atomics: dict[str, Any]) -> None:
            for alias, atomic in atomics.items():
                values = sequences.get(atomic)
                if values and _try_query(module.connections[alias], REWIND_SEQUENCES, values) is not None:
                    del sequences[atomic]

        def rewind_and_roll_back(cls: Any, atomics: dict[str, Any]) -> None:
            rewind(atomics)  # Outside the transaction, this would make the explorer restore all data.
            rollback_atomics(cls, atomics)
            rewind(atomics)  # A transaction that has failed accepts no statement until now.

        test_case._enter_atomics = classmethod(enter_and_read)
        test_case._rollback_atomics = classmethod(rewind_and_roll_back)


def _try_query(connection: Any, statement: str, *parameters: str) -> list[Any] | None:
    """Return the rows, or None on a broken connection. This bypasses Django, whose queries a test may count."""
    if connection.connection is not None:
        with suppress(connection.Database.Error), connection.connection.cursor() as cursor:
            cursor.execute(statement, parameters)
            return list(cursor.fetchall())
    return None
