"""Install the modules of this package, and tell them what is running.

What a run creates is gone after the next restore, whereas what an import or a shared fixture creates stays. That
decides for how long a schema is taken, and whether a created database must be added to the initial data.
"""

from __future__ import annotations

import sys
from collections.abc import Generator
from importlib.util import find_spec
from typing import Any
from weakref import WeakSet

import pytest

from ...import_hook import ImportHook
from .django_sqlite import SqliteSettings
from .limits import name_limits
from .missing import MISSING_DATABASE, MissingDatabases
from .schemas import SCHEMAS, Holder, Schemas
from .server import Server
from .sqlalchemy_sqlite import SqliteEngines

REPLACED_SQLITE = (
    "the suite's SQLite databases are in Postgres; a test that needs SQLite's loose types or its order of rows fails, "
    "and SQLite's single writer may prevent a race that is found here"
)


class DatabaseHooks:
    """A plugin. It adds what it has done to `notes`."""

    def __init__(self, server: Server, notes: list[str], *, replaces_sqlite: bool) -> None:
        self.has_unsaved_database = False
        """Whether a run has created a database, which each restore would drop again."""
        self._server = server
        self._replaces_sqlite = replaces_sqlite
        self._notes = notes
        self._initial: set[str] = set()  # the created databases that belong to the initial data
        self._run = Holder()
        self._schemas = Schemas()
        self._engines = SqliteEngines(server, self._schemas, self._note_replacement)
        self._connected_engines: WeakSet[Any] = WeakSet()

    def install(self) -> None:
        MissingDatabases(self._server, self._note_creation).install()
        ImportHook(["sqlalchemy"], lambda module: self._watch_engines(sys.modules[module].engine.Engine)).install()
        if self._replaces_sqlite:
            SqliteSettings(self._server, self._note_replacement).install()
            self._engines.install()

    def close(self) -> None:
        self._engines.close()

    def create_initial_data(self) -> None:
        """Create what every run needs, unless it exists. Raises OSError."""
        if self._replaces_sqlite and find_spec("sqlalchemy"):
            self._server.execute("; ".join(f"CREATE SCHEMA IF NOT EXISTS {schema}" for schema in SCHEMAS))
        for name in self._initial:
            self._server.create_database(name)
        for engine in self._connected_engines:
            if engine.url.database in self._initial:  # Its connections ended when the database was dropped.
                engine.pool = engine.pool.recreate()
        self.has_unsaved_database = False

    def create_for_setup(self, output: str) -> bool:
        """Create the database whose absence has failed the setup command. Return False if there is no new one."""
        missing = MISSING_DATABASE.search(output)
        if missing is None or missing[1] in self._initial:
            return False
        self._server.create_database(missing[1])
        self._initial.add(missing[1])
        self._note_creation(missing[1])
        return True

    def explain_failure(self, failure: str) -> list[str]:
        """Return the limits of `--postgres` that the test has met which has just failed with this text."""
        if REPLACED_SQLITE not in self._notes:
            return []
        return list(name_limits(failure, has_lost_file=self._engines.has_lost_file))

    def _note_replacement(self) -> None:
        self._add_note(REPLACED_SQLITE)

    def _add_note(self, text: str) -> None:
        if text not in self._notes:
            self._notes.append(text)

    def _note_creation(self, name: str) -> None:
        self._add_note(f"the database {name} was created, because the suite asked for it")
        if self._schemas.holder is self._run and name not in self._initial:
            self._initial.add(name)
            self.has_unsaved_database = True

    def _watch_engines(self, engine_class: Any) -> None:
        raw_connection = engine_class.raw_connection

        def note_and_connect(engine: Any, *arguments: Any, **keywords: Any) -> Any:
            self._connected_engines.add(engine)
            return raw_connection(engine, *arguments, **keywords)

        engine_class.raw_connection = note_and_connect

    def begin_run(self) -> None:
        """Note that the data has been restored for a run of a test."""
        self._engines.has_lost_file = False
        self._run.has_ended = True
        self._run = self._schemas.holder = Holder(is_run=True)
        for database in self._schemas.free_emptied():
            self._engines.forget(database)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, None]:
        outer = self._schemas.holder
        if fixturedef.scope != "function":
            holder = self._schemas.holder = Holder()
            fixturedef.addfinalizer(lambda: setattr(holder, "has_ended", True))
        yield
        self._schemas.holder = outer
