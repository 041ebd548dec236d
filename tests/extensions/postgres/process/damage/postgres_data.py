"""The data of the tests that damage Postgres: every kind of file, the SQL that creates them, and the SQL that reads."""

from tenfold.extensions.postgres.engine.superuser import query
from tests.process.damage.damages import files_by_kind

SCHEMA = """
    create table notes (id serial primary key, body text) with (autovacuum_enabled = off);
    alter table notes alter body set storage external;
    create table latest (body text);
    create unlogged table scratch (id int)
"""
INSERTS = (
    "insert into notes (body) select md5(n::text) from generate_series(1, 1000) as n",
    "insert into notes (body) values (repeat('long', 8000))",
    "vacuum notes",
)
ROUND = (
    *INSERTS,
    # A lock and an update from two subtransactions make a multixact.
    "begin; select from notes for key share; savepoint s; update notes set body = body || '+' where id % 9 = 0; commit",
)
LAST_WRITES = [f"insert into latest values ('note-{number}.')" for number in range(40)]
"""These are only in the WAL. They have their own table, so that their replay restores no page of `notes`."""
READ = """
    set enable_seqscan = off; set enable_bitmapscan = off; set enable_sort = off;
    select (select count(*) from latest), (select sum(hashtext(body)) from notes), (select last_value > 2000 from
        notes_id_seq), (select sum(id) from (select id from notes order by id) as by_index)
"""

RELATIONS = {
    "table": "'notes'",
    "index": "'notes_pkey'",
    "sequence": "'notes_id_seq'",
    "long values": "(select reltoastrelid from pg_class where relname = 'notes')",
    "catalog": "'pg_attribute'",
    "catalog index": "'pg_class_oid_index'",
    "shared catalog": "'pg_authid'",
    "term catalog": "'pg_db_role_setting'",
}
"""The files of relations have numbers for names. These stand for the rest."""
KINDS = {
    **{kind: f"data/{{{kind}}}" for kind in RELATIONS},
    "free space map": "data/{table}_fsm",
    "visibility map": "data/{table}_vm",
    "unlogged table": r"data/base/\d+/\d+_init",
    "catalog of the node's database": r"data/base/{maintenance}/1259",
    "other relation": r"data/(base/\d+|global)/\d+(_fsm|_vm)?",
    "relation map": r"data/base/\d+/pg_filenode\.map",
    "shared relation map": r"data/global/pg_filenode\.map",
    "catalog cache": r"data/.*/pg_internal\.init.*",
    "version": "data/PG_VERSION",
    "database version": r"data/base/\d+/PG_VERSION",
    "control": "data/global/pg_control",
    "wal": "data/pg_wal/[0-9A-F]+",
    "timeline history": r"data/pg_wal/\w+\.history",
    "transaction status": "data/pg_xact/.*",
    "subtransactions": "data/pg_subtrans/.*",
    "multixact offsets": "data/pg_multixact/offsets/.*",
    "multixact members": "data/pg_multixact/members/.*",
    "replication origins": "data/pg_logical/.*",
    "statistics": "data/pg_stat(_tmp)?/.*",
    "automatic settings": r"data/postgresql\.auto\.conf",
    "unused settings": r"data/\w+\.conf",
    "remains of a copy": r"data/(backup_.*|pg_wal/(archive_status/.*|.*\.backup))",
    "process": r"data/(postmaster\..*|standby\.signal)|\.s\.PGSQL\.1\.lock|alone",
    "user settings": r"user\.conf",
    "generated settings": r"\w+\.conf|extension/.*",
    "server log": r"postgres\.log",
    "commit mark": r"synced/\.commits/.*",
    "term mark": r"synced/\.term",
    "sync mark": "synced/.*",
}
"""The patterns of the files in a node's Postgres folder."""


async def run_sql(socket_path, statement, **settings):
    return await query(str(socket_path), statement, database="tenfold", search_path="public", **settings)


async def read_patterns(socket_path):
    """Return KINDS with the file names that this server has chosen."""
    names = {}
    for kind, relation in RELATIONS.items():
        [(names[kind],)] = await run_sql(socket_path, f"select pg_relation_filepath({relation})")
    [(names["maintenance"],)] = await run_sql(socket_path, "select oid from pg_database where datname = 'postgres'")
    return {kind: pattern.format_map(names) for kind, pattern in KINDS.items()}


def choose_target(folder, patterns, kind):
    """Return the relative path of a file of this kind, and an offset in the part of it that is in use."""
    paths = files_by_kind(folder, patterns)[kind]
    assert paths, f"{folder} has no file of the kind {kind!r}"
    if kind == "wal":
        path = max(path for path in paths if b"note-10." in (folder / path).read_bytes())
        return path, (folder / path).read_bytes().index(b"note-10.")
    path = max(paths, key=lambda path: (len(str(path)), path))  # The users' database has the highest number.
    content = (folder / path).read_bytes()
    used_bytes = len(content.rstrip(b"\0"))
    if kind in ("transaction status", "version", "database version"):
        return path, used_bytes - 2
    return path, used_bytes * 2 // 3
