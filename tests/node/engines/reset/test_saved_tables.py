"""The rows of a snapshot return to a shard database exactly as they were."""

import apsw

from tenfold.extensions.graph.engine.store import Store as GraphStore
from tenfold.node.engines.database.saved_tables import insert_rows, read_rows

SCHEMA = """
    CREATE TABLE audit(line TEXT PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE note(body);
    CREATE TRIGGER noted AFTER INSERT ON note BEGIN INSERT INTO audit VALUES(new.rowid); END"""


def database(schema):
    connection = apsw.Connection(":memory:")
    connection.execute(schema)
    return connection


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


def test_a_restored_graph_gets_a_new_epoch_with_its_entities():
    connection = database(GraphStore.schema)
    connection.execute("INSERT INTO graph VALUES('g',2,1,0,1,0,1); INSERT INTO graph_entity VALUES(2,1,1,'node')")
    GraphStore(connection).finish_restore()
    [(epoch, data)] = connection.execute("SELECT epoch, data FROM graph JOIN graph_entity USING(epoch)")
    assert epoch != 2 and data == "node"
