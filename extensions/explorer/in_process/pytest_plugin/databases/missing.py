"""Create a Postgres database that the suite expects to exist, as `shop_test` does on its author's server.

When the cluster refuses a connection of psycopg, psycopg2 or asyncpg for that reason, the database is created and the
connection is tried again.

Some suites connect only to learn whether they must create and migrate the database, as `database_exists` of
SQLAlchemy-Utils does. They must get the true answer. So nothing is created for a caller whose file creates databases.
"""

from __future__ import annotations

import linecache
import re
import sys
import traceback
from collections.abc import Callable
from functools import wraps
from typing import Any

from ...import_hook import ImportHook
from ..adapters.context import LOOPBACK_NAMES
from ..stacks import OWN_PACKAGE
from .server import Server

MISSING_DATABASE = re.compile(r'database "(.+?)" does not exist')
CREATES_DATABASES = re.compile(r"(?i)create\s+database\b|\bcreatedb\b")
STANDARD_PORT = 5432


class MissingDatabases:
    """`on_created` gets the name of each database that this has created."""

    def __init__(self, server: Server, on_created: Callable[[str], None]) -> None:
        self._server = server
        self._on_created = on_created

    def install(self) -> None:
        patches = {
            "psycopg": self._patch_psycopg,
            "psycopg2": self._patch_psycopg2,
            "asyncpg.connect_utils": self._patch_asyncpg,
        }
        ImportHook(patches, lambda module: patches[module](sys.modules[module])).install()

    def _patch_psycopg(self, module: Any) -> None:
        module.Connection.connect = classmethod(self._creating(module.Connection.connect.__func__))
        module.AsyncConnection.connect = classmethod(self._creating_async(module.AsyncConnection.connect.__func__))
        module.connect = module.Connection.connect

    def _patch_psycopg2(self, module: Any) -> None:
        module._connect = self._creating(module._connect)

    def _patch_asyncpg(self, module: Any) -> None:
        module._connect_addr = self._creating_async(module._connect_addr)

    def _creating(self, connect: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(connect)
        def connect_or_create(*arguments: Any, **keywords: Any) -> Any:
            try:
                return connect(*arguments, **keywords)
            except Exception as error:
                if not self._try_to_create(error, address=None):
                    raise
            return connect(*arguments, **keywords)

        return connect_or_create

    def _creating_async(self, connect: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(connect)
        async def connect_or_create(*arguments: Any, **keywords: Any) -> Any:
            try:
                return await connect(*arguments, **keywords)
            except Exception as error:
                if not self._try_to_create(error, keywords.get("addr")):
                    raise
            return await connect(*arguments, **keywords)

        return connect_or_create

    def _try_to_create(self, error: Exception, address: tuple[str, int] | None) -> bool:
        """asyncpg gives the `address` that it was asked for. The errors of libpq name the port themselves."""
        missing, port = MISSING_DATABASE.search(str(error)), self._server.port
        if address is None:
            is_from_cluster = f"port {port} " in str(error)
        else:
            is_from_cluster = address[0] in LOOPBACK_NAMES and address[1] in (port, STANDARD_PORT)
        if missing is None or not is_from_cluster or _does_a_caller_create_databases():
            return False
        try:
            self._server.create_database(missing[1])
        except OSError:  # The driver's own error says more.
            return False
        self._on_created(missing[1])
        return True


def _does_a_caller_create_databases() -> bool:
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
    files = {frame.f_code.co_filename for frame in frames if OWN_PACKAGE not in frame.f_globals.get("__name__", "")}
    return any(CREATES_DATABASES.search(line.partition("#")[0]) for file in files for line in linecache.getlines(file))
