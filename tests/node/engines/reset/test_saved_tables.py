"""The rows of a snapshot return to a shard database exactly as they were."""

from tenfold.node.engines.database.saved_tables import insert_rows, read_rows
from tests.node.engines.reset.plain_database import database

SCHEMA = """
    CREATE TABLE audit(line TEXT PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE note(body);
    CREATE TRIGGER noted AFTER INSERT ON note BEGIN INSERT INTO audit VALUES(new.rowid); END"""


def test_rows_keep_their_rowids_and_types_and_fire_no_trigger():
    source, target = database(SCHEMA), database(SCHEMA)
    rows = [(3, b"x" * 700_000), (5, "x" * 700_000), (8, 1.5), (9, None)]
    source.executemany("INSERT INTO note(rowid, body) VALUES(?,?)", rows)
    batches = list(read_rows(source.execute, "note"))
    assert len(batches) == 2
    for batch in batches:
        insert_rows(target, batch)
    assert target.execute("SELECT rowid, body FROM note").fetchall() == rows
    target.execute("INSERT INTO note VALUES('later')")
    assert target.execute("SELECT * FROM audit").fetchall() == [("10",)]
