"""What restoring a snapshot does to the tables of graphs."""

from tenfold.extensions.graph.engine.store import Store as GraphStore
from tests.node.engines.reset.plain_database import database


def test_a_restored_graph_gets_a_new_epoch_with_its_entities():
    connection = database(GraphStore.schema)
    connection.execute("INSERT INTO graph VALUES('g',2,1,0,1,0,1); INSERT INTO graph_entity VALUES(2,1,1,'node')")
    GraphStore(connection).finish_restore()
    [(epoch, data)] = connection.execute("SELECT epoch, data FROM graph JOIN graph_entity USING(epoch)")
    assert epoch != 2 and data == "node"
