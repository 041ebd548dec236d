"""The graph store: the entities (nodes, relationships and schema) of each graph, as a log of changes.

The store runs no Cypher. Worker processes do that on their own copies of a graph. Every write of an entity gets the
next *version* of its graph, so a copy catches up by reading the entities with a higher version than its own. A deleted
entity stays for a while as a *tombstone*, a row with empty data. A random *epoch* identifies a graph and distinguishes
it from earlier graphs of the same name. A graph's *position* is its epoch and its version.
"""

from dataclasses import astuple, dataclass
from types import MappingProxyType

import apsw

from tenfold.cluster.errors import invalid
from tenfold.extensions.graph.engine import limits
from tenfold.extensions.graph.engine.entities import DELETED, KIND_MASK, EntityKind, entity_key
from tenfold.node.engines.database.base import BaseStore, CallContext, integer_array
from tenfold.node.engines.database.id_time import counter_floor
from tenfold.proto.gen.graph_pb2 import GraphAnswer, GraphOp, GraphQuery, GraphResult

PAGE_ENTITIES_MAX = 5000
PAGE_BYTES = 512 * limits.KIB
"""A page of changes or a batch of `purge` ends with the entity that brings it to this size."""
TOMBSTONE_VERSIONS = 50_000
"""A tombstone is kept for this many versions. A copy that is further behind is loaded again."""
UPSERT_ENTITY = """
    INSERT INTO graph_entity VALUES(?,?,?,?)
    ON CONFLICT(epoch, key) DO UPDATE SET version=excluded.version, data=excluded.data"""


@dataclass
class Header:
    """The row of one graph in the table `graph`, without its name. The epoch is 0 if the graph does not exist."""

    epoch: int = 0
    version: int = 0
    pruned_version: int = 0
    """The version of the newest tombstone that has been deleted. A copy that is older may have missed a deletion."""
    nodes: int = 0
    relationships: int = 0
    size_bytes: int = 0

    def account(self, key: int, size_bytes: int, sign: int) -> None:
        """Add an entity to the totals, or subtract it if `sign` is -1. A tombstone has no size and does not count."""
        if not size_bytes:
            return
        self.size_bytes += sign * size_bytes
        kind = key & KIND_MASK
        if kind == EntityKind.NODE:
            self.nodes += sign
        elif kind == EntityKind.RELATIONSHIP:
            self.relationships += sign


class Store(BaseStore[GraphOp, GraphQuery]):
    """The graphs of one shard. Each public method handles the request kind of the same name."""

    service_name = "graph"
    schema = """
        CREATE TABLE graph(name BLOB PRIMARY KEY, epoch INTEGER, version INTEGER, pruned_version INTEGER,
            nodes INTEGER, relationships INTEGER, bytes INTEGER) WITHOUT ROWID;
        CREATE TABLE graph_dropped(epoch INTEGER PRIMARY KEY);
        CREATE TABLE graph_entity(epoch INTEGER, key INTEGER, version INTEGER, data BLOB);
        CREATE UNIQUE INDEX graph_entity_by_key ON graph_entity(epoch, key);
        CREATE INDEX graph_entity_by_version ON graph_entity(epoch, version);
        CREATE INDEX graph_tombstone ON graph_entity(epoch, version) WHERE data=x''"""
    data_queries = MappingProxyType({"graphs": "SELECT 1 FROM graph JOIN graph_entity USING(epoch) WHERE data<>x''"})

    def __init__(self, connection: apsw.Connection) -> None:
        super().__init__(connection)
        self._execute_many = connection.executemany

    def commit(self, op: GraphOp, call: CallContext) -> GraphResult:
        """Store the entities if the graph is at the expected position (compare-and-set). Create a missing graph.

        `applied` is false if it is at another position. Raises TenfoldError if there are no entities or a limit is hit.
        """
        header = self._header(call.key)
        if (header.epoch, header.version) != (op.epoch, op.version):
            return GraphResult(applied=False)
        data_by_key = {entity.key: entity.data for entity in op.entities}
        if not data_by_key:
            raise invalid("entities", "none")
        if not header.epoch:
            header.epoch = self._new_epoch()
        replaced = "SELECT key, length(data) FROM graph_entity WHERE epoch=? AND key IN carray(?)"
        for key, size_bytes in self._sql(replaced, (header.epoch, integer_array(data_by_key))):
            header.account(key, size_bytes, -1)
        rows = []
        for key, data in data_by_key.items():
            header.account(key, len(data), 1)
            header.version += 1
            rows.append((header.epoch, key, header.version, data))
        _check_size(header)
        self._execute_many(UPSERT_ENTITY, rows)
        self._prune_tombstones(header, len(data_by_key))
        self._sql("INSERT OR REPLACE INTO graph VALUES(?,?,?,?,?,?,?)", (call.key, *astuple(header)))
        return GraphResult(applied=True, epoch=header.epoch, version=header.version)

    def drop(self, op: GraphOp, call: CallContext) -> GraphResult:
        """Delete a graph at once. Its entities remain, unreachable, until `purge` has deleted them."""
        epoch = self._header(call.key).epoch
        if epoch:
            self._sql("DELETE FROM graph WHERE name=?", (call.key,))
            self._sql("INSERT INTO graph_dropped VALUES(?)", (epoch,))
        return GraphResult(applied=bool(epoch))

    def purge(self, op: GraphOp, call: CallContext) -> GraphResult:
        """Delete a batch of the entities of dropped graphs. `applied` is false if none were left."""
        of_dropped_graphs = "SELECT rowid, length(data) FROM graph_entity WHERE epoch IN graph_dropped LIMIT ?"
        row_ids = []
        remaining_bytes = PAGE_BYTES
        for row_id, size_bytes in self._sql(of_dropped_graphs, (PAGE_ENTITIES_MAX,)).fetchall():
            if remaining_bytes > 0:
                row_ids.append(row_id)
            remaining_bytes -= size_bytes
        if row_ids:
            self._sql("DELETE FROM graph_entity WHERE rowid IN carray(?)", (integer_array(row_ids),))
        else:
            self._sql("DELETE FROM graph_dropped")
        return GraphResult(applied=bool(row_ids))

    def read_changes(self, query: GraphQuery, call: CallContext) -> GraphAnswer:
        """Return a page of the entities that were written after the query's position, oldest first.

        The page starts at the beginning if the query has another epoch. Its `reached_version` is the version to
        continue from, and equals `version` on the last page.

        A copy numbers new entities from the highest id that it has seen, deleted or not. In a restored shard, the first
        page therefore begins with two tombstones whose id is above all that an earlier cluster can have issued.
        """
        header = self._header(call.key)
        answer = GraphAnswer(epoch=header.epoch, version=header.version, pruned_version=header.pruned_version)
        answer.reached_version = query.version if query.epoch == header.epoch else 0
        if answer.reached_version == 0 and (floor := counter_floor(self._sql)):
            for kind in EntityKind.NODE, EntityKind.RELATIONSHIP:
                answer.entities.add(key=entity_key(kind, floor), data=DELETED)
        newer = "SELECT key, version, data FROM graph_entity WHERE epoch=? AND version>? ORDER BY version"
        remaining_bytes = PAGE_BYTES
        for key, version, data in self._sql(newer, (header.epoch, answer.reached_version)):
            if remaining_bytes <= 0 or len(answer.entities) == PAGE_ENTITIES_MAX:
                return answer
            answer.entities.add(key=key, data=data)
            answer.reached_version = version
            remaining_bytes -= len(data)
        answer.reached_version = header.version
        return answer

    def list_graphs(self, query: GraphQuery, call: CallContext) -> GraphAnswer:
        """Return the name and the size of every graph in this shard."""
        answer = GraphAnswer()
        for name, nodes, relationships, size_bytes in self._sql("SELECT name, nodes, relationships, bytes FROM graph"):
            answer.graphs.add(name=name.decode(), nodes=nodes, relationships=relationships, bytes=size_bytes)
        return answer

    def _header(self, name: bytes) -> Header:
        """Return a graph's row, or an empty header if the graph does not exist."""
        row = self._sql("SELECT * FROM graph WHERE name=?", (name,)).fetchone()
        return Header() if row is None else Header(*row[1:])

    def finish_restore(self) -> None:
        """Give each graph a new epoch, because workers may hold a later version of it under the old one."""
        for (old_epoch,) in self._sql("SELECT epoch FROM graph").fetchall():
            epoch = self._sql("UPDATE graph SET epoch=random() | 1 WHERE epoch=? RETURNING epoch", (old_epoch,)).get
            self._sql("UPDATE graph_entity SET epoch=? WHERE epoch=?", (epoch, old_epoch))

    def _new_epoch(self) -> int:
        """Return a random epoch for a new graph. Raises TenfoldError if the shard has no room for another graph."""
        # Setting the lowest bit excludes 0, the epoch of a graph that does not exist.
        graph_count, epoch = self._sql("SELECT count(*), random() | 1 FROM graph").fetchone()
        if graph_count >= limits.GRAPHS_PER_SHARD_MAX:
            raise invalid("graph", f"a shard holds at most {limits.GRAPHS_PER_SHARD_MAX} graphs; drop some")
        return int(epoch)

    def _prune_tombstones(self, header: Header, count_max: int) -> None:
        """Delete up to `count_max` of the oldest expired tombstones, and advance `header.pruned_version`.

        A commit prunes as many as it can add, which limits their number.
        """
        expired = """
            DELETE FROM graph_entity WHERE rowid IN (
                SELECT rowid FROM graph_entity INDEXED BY graph_tombstone
                WHERE epoch=? AND version<=? AND data=x'' ORDER BY version LIMIT ?)
            RETURNING version"""
        for (version,) in self._sql(expired, (header.epoch, header.version - TOMBSTONE_VERSIONS, count_max)):
            header.pruned_version = max(header.pruned_version, version)


def _check_size(header: Header) -> None:
    """Raise TenfoldError if a graph has too many entities or too much data."""
    if header.nodes + header.relationships > limits.GRAPH_ENTITIES_MAX:
        raise invalid("graph", f"a graph has at most {limits.GRAPH_ENTITIES_MAX} nodes and relationships")
    if header.size_bytes > limits.GRAPH_BYTES_MAX:
        raise invalid("graph", f"a graph has at most {limits.GRAPH_BYTES_MAX} bytes of data")
