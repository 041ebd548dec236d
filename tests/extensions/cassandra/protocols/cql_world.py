"""Cassandra services over shards in memory. The driver's own codec encodes each request and decodes each response."""

import io

from cassandra import ConsistencyLevel, protocol

from tenfold.extensions.cassandra.protocols.cassandra import wire
from tenfold.extensions.cassandra.protocols.cassandra.errors import CassandraError
from tenfold.extensions.cassandra.protocols.cassandra.replication import ClusterSize
from tenfold.extensions.cassandra.protocols.cassandra.service import CassandraService, Session
from tenfold.extensions.cassandra.protocols.cassandra.system_tables import Address
from tenfold.node.engines.memory_pool import Reservation
from tests.node.engines.database.store_world import Shards

KEYSPACE = "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}"


class Node:
    """One node's service with one connection. Several nodes may share the shards, and the date, of the first."""

    def __init__(self, shards=None, **options):
        self.shards = shards or Shards("items", 3)
        self.now_s = 1_800_000_000.0
        if shards is None:
            for world in self.shards.worlds.values():
                world.clock.wall_ms = lambda: int(self.now_s * 1000)
        self.size = ClusterSize(nodes=3, replication_factor=3)
        self.service = CassandraService(self.shards, lambda: self.size, wall_clock_s=lambda: self.now_s, **options)
        self.session = Session(Address("127.0.0.1", 9042), "ks")

    async def send(self, message):
        """Return the decoded result. Raises CassandraError."""
        body = io.BytesIO()
        message.send_body(body, 4)
        if message.opcode == wire.Opcode.PREPARE:
            result = await self.service.prepare(self.session, body.getvalue())
        else:
            memory = Reservation(self.service.memory_pool)
            result = await self.service.execute(self.session, message.opcode, body.getvalue(), memory)
        return protocol.ProtocolHandler.decode_message(4, {}, 0, 0, wire.Opcode.RESULT, result, None, None)

    async def query(self, text, **options):
        return await self.send(protocol.QueryMessage(text, ConsistencyLevel.QUORUM, **options))

    async def run(self, *texts, **options):
        """Run statements, and return the rows of the last as tuples."""
        for text in texts:
            result = await self.query(text, **options)
        return [tuple(row) for row in result.parsed_rows or ()]

    async def refusal(self, text):
        """Return the error of a statement that must fail."""
        try:
            await self.query(text)
        except CassandraError as error:
            return error
        raise AssertionError(f"accepted: {text}")
