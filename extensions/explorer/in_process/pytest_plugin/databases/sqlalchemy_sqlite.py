"""Replace each SQLite engine of SQLAlchemy by one for the cluster's Postgres.

`create_async_engine`, Flask-SQLAlchemy, SQLModel and Alembic all end in `create_engine`, which this module wraps. The
new engine's connections have a schema from `schemas.py` as their search path. Its URL still names the SQLite database,
in the parameter `DATABASE_PARAMETER`, so an engine that is made from that URL has the same data.

The project's code was written for SQLite, so these things are bridged:

- Its pool and its `connect_args` are dropped. A `StaticPool` would give two racing requests one connection.
- Its listeners for new connections, which send PRAGMAs, get a scratch connection to SQLite.
- A session that a test has left open blocks no DROP TABLE in SQLite, so its transaction is ended first.
- A table can be dropped although others refer to it, so `drop_all` copes with a cycle of foreign keys.
- A VARCHAR has no maximum length, since SQLite ignores that.
- A database's file exists, although empty, since fixtures delete it.
"""

from __future__ import annotations

import itertools
import os
import re
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from functools import wraps
from typing import Any
from weakref import WeakKeyDictionary

from ...import_hook import ImportHook
from ..adapters.context import HOST
from .drivers import require_driver
from .schemas import Schemas
from .server import Server
from .sqlite_statements import for_postgres

DATABASE_PARAMETER = "tenfold_sqlite"
SQLITE_OPTIONS = ("connect_args", "creator", "module", "native_datetime", "paramstyle")
POOL_OPTIONS = ("pool", "poolclass", "pool_size", "max_overflow", "pool_timeout", "pool_use_lifo")
EXCLUSIVE_STATEMENT = re.compile(r"\s*(DROP|ALTER)\s", re.IGNORECASE)
PLAIN_DROP = re.compile(r"""\s*DROP TABLE [\w."]+\s*""")
LOCK_TIMEOUT = "20s"
"""Two sessions of one thread may now wait for each other. This is longer than any hold of a race."""


class SqliteEngines:
    """`on_replaced` is called for each engine that is replaced."""

    def __init__(self, server: Server, schemas: Schemas, on_replaced: Callable[[], None]) -> None:
        self.has_lost_file = False
        """Whether a database was used after its empty file had been deleted or replaced."""
        self._server = server
        self._schemas = schemas
        self._on_replaced = on_replaced
        self._memory_numbers = itertools.count(1)
        self._engines: WeakKeyDictionary[Any, str] = WeakKeyDictionary()  # with the database of each
        self._in_use: WeakKeyDictionary[Any, str] = WeakKeyDictionary()  # the same for the entries of their pools
        self._empty_files: set[str] = set()

    def install(self) -> None:
        ImportHook(["sqlalchemy"], lambda module: self._patch(sys.modules[module])).install()

    def forget(self, database: str) -> None:
        """Close the pooled connections to a database that has lost its schema."""
        for engine in [engine for engine, name in self._engines.items() if name == database]:
            engine.dispose()
        self._remove_empty_file(database)

    def close(self) -> None:
        for path in list(self._empty_files):
            self._remove_empty_file(path)

    def _patch(self, sqlalchemy: Any) -> None:
        original = sqlalchemy.create_engine

        @wraps(original)
        def create_engine(url: Any, **options: Any) -> Any:
            parsed = sqlalchemy.engine.url.make_url(url)
            database = self._sqlite_database_of(parsed)
            if database is None:
                return original(url, **options)
            is_async = getattr(parsed.get_dialect(), "is_async", False)
            options = {name: value for name, value in options.items() if name not in SQLITE_OPTIONS + POOL_OPTIONS}
            # Unlike those of aiosqlite, these connections belong to one event loop, and tests have many.
            options |= {"poolclass": sqlalchemy.pool.NullPool} if is_async else {"max_overflow": -1}
            engine = original(self._url_for(sqlalchemy, database, is_async=is_async), **options)
            self._adapt(sqlalchemy.event, engine, database)
            _ignore_lengths(engine.dialect.type_compiler)
            self._on_replaced()
            return engine

        for name, module in list(sys.modules.items()):  # A plugin of pytest may have imported these already.
            if name.startswith(("sqlalchemy", "sqlmodel")) and module is not None:
                vars(module).update({key: create_engine for key, value in vars(module).items() if value is original})
        _divert_connect_listeners(sqlalchemy.event.registry._EventKey)
        self._patch_dropper(sqlalchemy.sql.ddl.SchemaDropper)

    def _patch_dropper(self, dropper_class: Any) -> None:
        """A dialect with ALTER drops the foreign keys of a cycle first, and fails unless they have names."""
        drop_all = dropper_class.visit_metadata

        def drop_all_without_alter(dropper: Any, metadata: Any) -> None:
            dialect, supports_alter = dropper.dialect, dropper.dialect.supports_alter
            if any(engine.dialect is dialect for engine in self._engines):
                dialect.supports_alter = False
            try:
                drop_all(dropper, metadata)
            finally:
                dialect.supports_alter = supports_alter

        dropper_class.visit_metadata = drop_all_without_alter

    def _sqlite_database_of(self, url: Any) -> str | None:
        """Return the absolute path of a database, or a name for one in memory. Return None for any other server."""
        if DATABASE_PARAMETER in url.query:
            return bytes.fromhex(url.query[DATABASE_PARAMETER]).decode()
        if url.get_backend_name() != "sqlite":
            return None
        path: str = (url.database or ":memory:").removeprefix("file:")
        if path != ":memory:" and url.query.get("mode") != "memory":
            return os.path.abspath(path)
        return f"shared {path}" if url.query.get("cache") == "shared" else f"memory {next(self._memory_numbers)}"

    def _url_for(self, sqlalchemy: Any, database: str, *, is_async: bool) -> str:
        # psycopg2 comes first because it leaves the types of parameters to the server, much as SQLite does.
        drivers = ["psycopg", "asyncpg"] if is_async else ["psycopg2", "psycopg"]
        if sqlalchemy.__version__.startswith("1."):
            drivers.remove("psycopg")
        driver, server = require_driver(drivers), self._server
        if is_async and driver == "psycopg":
            driver = "psycopg_async"
        name = database.encode().hex()  # Alembic's configuration cannot store the % of an escaped path.
        return f"postgresql+{driver}://{server.user}@{HOST}:{server.port}/{server.database}?{DATABASE_PARAMETER}={name}"

    def _adapt(self, event: Any, engine: Any, database: str) -> None:
        def choose_schema(dialect: Any, entry: Any, _arguments: Any, parameters: dict[str, Any]) -> None:
            entry.info[DATABASE_PARAMETER] = database
            parameters.pop(DATABASE_PARAMETER, None)
            settings = {"search_path": self._schemas.claim(database), "lock_timeout": LOCK_TIMEOUT}
            if dialect.driver == "asyncpg":
                parameters["server_settings"] = settings
            else:
                parameters["options"] = " ".join(f"-c {name}={value}" for name, value in settings.items())
            if dialect.driver == "psycopg":  # A prepared statement would outlive the tables and types of its test.
                parameters["prepare_threshold"] = None

        def note_use(_connection: Any, entry: Any, _proxy: Any) -> None:
            self._schemas.claim(database)
            self._in_use[entry] = database
            self._create_empty_file(database)

        def translate(connection: Any, _cursor: Any, statement: str, parameters: Any, *_: Any) -> tuple[str, Any]:
            if EXCLUSIVE_STATEMENT.match(statement):
                self._commit_others(database, connection.connection._connection_record)
            if PLAIN_DROP.fullmatch(statement):
                statement += " CASCADE"
            return for_postgres(statement), parameters

        self._engines[engine] = database
        event.listen(engine, "do_connect", choose_schema)
        event.listen(engine, "checkout", note_use)
        event.listen(engine, "checkin", lambda _connection, entry: self._in_use.pop(entry, None))
        event.listen(engine, "before_cursor_execute", translate, retval=True)

    def _commit_others(self, database: str, own_entry: Any) -> None:
        """In SQLite, the others have either only read, or they share the connection, and so its coming commit."""
        for entry, name in list(self._in_use.items()):
            if name == database and entry is not own_entry:
                with suppress(Exception):  # A fault may have closed it, which has freed its locks too.
                    (getattr(entry, "dbapi_connection", None) or entry.connection).commit()

    def _create_empty_file(self, database: str) -> None:
        if database in self._empty_files:
            self.has_lost_file |= not os.path.isfile(database) or os.path.getsize(database) > 0
        if os.path.isabs(database):
            with suppress(OSError), open(database, "x"):
                self._empty_files.add(database)

    def _remove_empty_file(self, database: str) -> None:
        if database in self._empty_files:
            self._empty_files.remove(database)
            with suppress(OSError):
                if os.path.getsize(database) == 0:
                    os.remove(database)


def _ignore_lengths(type_compiler: Any) -> None:
    render = type_compiler.visit_VARCHAR

    def render_without_length(column_type: Any, **options: Any) -> str:
        return re.sub(r"\(\d+\)", "", render(column_type, **options), count=1)

    type_compiler.visit_VARCHAR = render_without_length


def _divert_connect_listeners(event_key: Any) -> None:
    """Wrap each such listener of the project when it is registered. That may be before any engine exists."""
    listen = event_key.listen

    def listen_diverted(key: Any, *arguments: Any, **keywords: Any) -> Any:
        is_of_sqlalchemy = str(getattr(key.fn, "__module__", "")).startswith("sqlalchemy.")
        if key.identifier in ("connect", "first_connect") and not is_of_sqlalchemy and not keywords.get("named"):
            key = key.with_wrapper(_diverted(key._listen_fn))
        return listen(key, *arguments, **keywords)

    event_key.listen = listen_diverted


def _diverted(listener: Callable[[Any, Any], None]) -> Callable[[Any, Any], None]:
    def on_connect(connection: Any, entry: Any) -> None:
        if DATABASE_PARAMETER in entry.info:
            from sqlite3 import dbapi2  # `sqlite3.connect` would report that a request uses SQLite.

            # If SQLite rejects what it does, the listener has asked for the dialect, and means Postgres.
            with closing(dbapi2.connect(":memory:")) as scratch, suppress(dbapi2.Error, AttributeError, TypeError):
                listener(scratch, entry)
                return
        listener(connection, entry)

    return on_connect
