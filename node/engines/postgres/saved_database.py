"""Saves the rows and sequences of one Postgres database, and puts them back without ending idle sessions.

A template database would need all sessions to end, both to be taken and to be restored, and pools would notice that.

A *mark* is the number of a table's rows and the sum of their `xmin`. A written row gets a higher `xmin` than any that
existed, so every committed change alters the mark.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

import psycopg
from psycopg import sql
from psycopg.abc import QueryNoTemplate
from psycopg.rows import TupleRow

from tenfold.cluster.limits import MIB
from tenfold.node.engines.reset.hook import NotRestorable

Connection = psycopg.AsyncConnection[TupleRow]

ROW_BYTES_MAX = 64 * MIB
SESSION_SETTINGS = {
    "role": "none",
    "default_transaction_read_only": "off",
    "lock_timeout": "2s",
    "session_replication_role": "replica",  # turns off triggers and foreign keys
    "datestyle": "ISO",
    "intervalstyle": "postgres",
    "extra_float_digits": "3",
    "jit": "off",
}

LIST_RELATIONS = """
    select relkind, nspname, relname from pg_class c join pg_namespace n on n.oid = relnamespace
    where relkind in ('r', 'S') and nspname !~ '^pg_(temp|toast)|^information_schema$'
        and (nspname <> 'pg_catalog' or relname not in ('pg_class', 'pg_statistic', 'pg_statistic_ext_data'))
    order by c.oid"""
COPY_IN = sql.SQL("copy {} from stdin")
MARK = sql.SQL("(select count(*) || ' ' || coalesce(sum(xmin::text::bigint), 0) from only {})")
RELATIONS_DIGEST = sql.SQL("""
    (select md5(string_agg(row(oid, relname, relnamespace, relowner, relkind, relam, relpersistence, relacl, reloptions,
        relrowsecurity, relforcerowsecurity, relispopulated, relreplident, relispartition)::text, '' order by oid))
    from pg_class where relkind <> 't')""")
"""Stands in for the mark of `pg_class`, which TRUNCATE alters without changing the schema."""
FIND_OBSTACLES = """
    select 'the materialized view ' || relname from pg_class where relkind = 'm' and relispopulated
    union all select 'the temporary table ' || relname from pg_class where relkind = 'r' and relpersistence = 't'
    union all select 'the replica trigger ' || tgname from pg_trigger where tgenabled in ('A', 'R')
    union all select 'a disabled constraint on ' || tgrelid::regclass from pg_trigger
        where tgisinternal and tgenabled = 'D'"""
"""The last is left by `DISABLE TRIGGER ALL`. pg_dump omits it, so a restore would enable the constraint."""


@dataclass
class SavedDatabase:
    """The rows of each table as COPY writes them, and the marks that they had when they were last in place."""

    catalogs: list[sql.Identifier] = field(default_factory=list)
    schema_marks: list[str] = field(default_factory=list)
    tables: list[sql.Identifier] = field(default_factory=list)
    table_marks: list[str] = field(default_factory=list)
    rows: list[bytes] = field(default_factory=list)
    set_sequences: list[sql.Composed] = field(default_factory=list)

    async def save(self, connection: Connection) -> None:
        """Raises NotRestorable or psycopg.Error."""
        for (obstacle,) in await _fetch(connection, FIND_OBSTACLES):
            raise NotRestorable(f"Postgres has {obstacle}")
        for kind, schema, name in await _fetch(connection, LIST_RELATIONS):
            relation = sql.Identifier(schema, name)
            if kind == "S":
                [state] = await _fetch(connection, sql.SQL("select last_value, is_called from {}").format(relation))
                self.set_sequences.append(sql.SQL("select setval({}, {}, {})").format(relation.as_string(), *state))
            else:
                (self.catalogs if schema == "pg_catalog" else self.tables).append(relation)
        self.schema_marks = await self._read_schema_marks(connection)
        self.table_marks = await self._read_table_marks(connection)
        bytes_left = ROW_BYTES_MAX
        for table in self.tables:
            self.rows.append(await _copy_out(connection, table, bytes_left))
            bytes_left -= len(self.rows[-1])

    async def restore(self, connection: Connection) -> bool:
        """Put back the tables that have changed. Return False, and change nothing, if the schema has changed too."""
        async with connection.transaction():
            if await self._read_schema_marks(connection) != self.schema_marks:
                return False
            marks = self.table_marks
            if changed := await self._find_changed(connection):
                only_changed = sql.SQL(", ").join(sql.SQL("only {}").format(self.tables[number]) for number in changed)
                await connection.execute(sql.SQL("truncate {} cascade").format(only_changed))
                for number in await self._find_changed(connection):  # now also those that refer to them
                    async with connection.cursor().copy(COPY_IN.format(self.tables[number])) as copy:
                        await copy.write(self.rows[number])
                marks = await self._read_table_marks(connection)
            if self.set_sequences:
                await connection.execute(sql.SQL(";").join(self.set_sequences))
        self.table_marks = marks
        return True

    async def _find_changed(self, connection: Connection) -> list[int]:
        marks = await self._read_table_marks(connection)
        return [number for number, mark in enumerate(marks) if mark != self.table_marks[number]]

    async def _read_schema_marks(self, connection: Connection) -> list[str]:
        return await _read_marks(connection, [RELATIONS_DIGEST, *map(MARK.format, self.catalogs)])

    async def _read_table_marks(self, connection: Connection) -> list[str]:
        return await _read_marks(connection, list(map(MARK.format, self.tables)))


async def _read_marks(connection: Connection, queries: list[sql.Composable]) -> list[str]:
    [(marks,)] = await _fetch(connection, sql.SQL("select array[{}]::text[]").format(sql.SQL(", ").join(queries)))
    return list(marks)


async def _copy_out(connection: Connection, table: sql.Identifier, bytes_max: int) -> bytes:
    rows = bytearray()
    async with connection.cursor().copy(sql.SQL("copy {} to stdout").format(table)) as copy:
        async for row in copy:
            rows += row
            if len(rows) > bytes_max:
                raise NotRestorable(f"a Postgres database has more than {ROW_BYTES_MAX // MIB} MiB of rows")
            await asyncio.sleep(0)  # psycopg does not yield while the server keeps up.
    return bytes(rows)


async def _fetch(connection: Connection, query: QueryNoTemplate) -> list[TupleRow]:
    return await (await connection.execute(query)).fetchall()
