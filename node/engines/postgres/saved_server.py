"""The Postgres part of a snapshot: all databases and roles of the primary.

If only rows have changed, a restore replaces those (see saved_database.py). After a change of the schema, the roles or
the databases, it empties the server as a reset does, and replays the output of pg_dumpall.
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
from pathlib import Path

import psycopg

from tenfold.cluster.protocols import USER, ProtocolSettings
from tenfold.node.engines.postgres.errors import ServerError
from tenfold.node.engines.postgres.saved_database import SESSION_SETTINGS, SavedDatabase
from tenfold.node.engines.postgres.server import Server
from tenfold.node.engines.postgres.settings import SUPERUSER
from tenfold.node.engines.postgres.superuser import connect, query
from tenfold.node.engines.postgres.wipe import ServerWiper
from tenfold.node.engines.reset.hook import NotRestorable, SavedState

PROGRAM_TIMEOUT_S = 50.0
PROGRAM_OPTIONS = "-c role=none -c default_transaction_read_only=off -c statement_timeout=0 -c log_statement=none"

LIST_DATABASES = "select datname, datallowconn from pg_database where datname not in ('template0', 'template1')"
CLIENT_SESSIONS = f"pg_stat_activity where backend_type = 'client backend' and usename is distinct from '{SUPERUSER}'"
FIND_OBSTACLES = f"""
    select 'a transaction with uncommitted writes' from {CLIENT_SESSIONS} and backend_xid is not null
    union all select 'a prepared transaction' from pg_prepared_xacts
    union all select 'a session with an advisory lock' from pg_locks where locktype = 'advisory'"""
END_BUSY_SESSIONS = f"""
    select pg_terminate_backend(pid, 2000) from {CLIENT_SESSIONS}
        and (xact_start is not null or pid in (select pid from pg_locks where locktype = 'advisory'))"""
EXISTING_OBJECTS = (
    f"CREATE ROLE {SUPERUSER};",
    f"CREATE ROLE {USER};",
    f"CREATE DATABASE {USER} WITH .*;",
    f'ALTER ROLE {SUPERUSER} SET "?tenfold.term"? TO .*;',
)
"""The lines of pg_dumpall for what an emptied server still has. The term belongs to the election."""


class SavedServer(SavedState):
    """The methods raise NotRestorable."""

    def __init__(self, server: Server, settings: ProtocolSettings, wiper: ServerWiper) -> None:
        self._server = server
        self._settings = settings
        self._secret = settings.secret
        self._wiper = wiper
        self._databases: dict[str, SavedDatabase] = {}
        self._script = b""

    async def save(self) -> None:
        try:
            for (obstacle,) in await query(self._server.socket_path, FIND_OBSTACLES):
                raise NotRestorable(f"Postgres has {obstacle}")
            await self._save_databases()
        except (ServerError, psycopg.Error) as error:
            raise NotRestorable(f"Postgres cannot be read: {error}") from None
        script = await self._run_program("pg_dumpall", "--exclude-database=template1")
        for line in EXISTING_OBJECTS:
            script = re.sub(f"(?m)^{line}$".encode(), b"", script, count=1)
        self._script = script

    async def _save_databases(self) -> None:
        databases = {}
        for name, allows_connections in await query(self._server.socket_path, LIST_DATABASES):
            if not allows_connections:
                raise NotRestorable(f"the Postgres database {name!r} allows no connections")
            databases[name] = SavedDatabase()
            async with await connect(self._server.socket_path, name, SESSION_SETTINGS) as connection:
                await databases[name].save(connection)
        if USER not in databases:
            raise NotRestorable(f"the Postgres database {USER!r} was dropped")
        self._databases = databases

    async def restore(self) -> None:
        if self._settings.secret != self._secret:
            raise NotRestorable("the cluster's secret has changed")
        try:
            await query(self._server.socket_path, END_BUSY_SESSIONS)
            if not all(await asyncio.gather(*map(self._restore_rows, self._databases))):
                await self._wiper.wipe()
                await self._run_program("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", "--file=-", script=self._script)
                await self._save_databases()  # The marks are new.
        except (ServerError, psycopg.Error) as error:
            raise NotRestorable(f"Postgres cannot be restored: {error}") from None

    async def _restore_rows(self, name: str) -> bool:
        """Return False if that is not enough, or fails, as it does for a database that was dropped."""
        try:
            async with await connect(self._server.socket_path, name, SESSION_SETTINGS) as connection:
                return await self._databases[name].restore(connection)
        except (ServerError, psycopg.Error):
            return False

    async def _run_program(self, program: str, *arguments: str, script: bytes = b"") -> bytes:
        """Run a client program as the superuser, and return its output."""
        socket = Path(self._server.socket_path)
        folder_fd = os.open(socket.parent, os.O_PATH)
        variables = {"PGHOST": f"/proc/self/fd/{folder_fd}", "PGPORT": socket.suffix.removeprefix(".")}
        variables |= {"PGUSER": SUPERUSER, "PGOPTIONS": PROGRAM_OPTIONS, "PGCLIENTENCODING": "UTF8"}
        try:
            process = await asyncio.to_thread(
                subprocess.run,
                [self._server.program_path(program), *arguments],
                input=script,
                capture_output=True,
                env={name: value for name, value in os.environ.items() if not name.startswith("PG")} | variables,
                pass_fds=[folder_fd],
                timeout=PROGRAM_TIMEOUT_S,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise NotRestorable(f"{program} failed: {error}") from None
        finally:
            os.close(folder_fd)
        if process.returncode:
            raise NotRestorable(f"{program} failed: {process.stderr.decode(errors='replace').strip()[-500:]}")
        return process.stdout
