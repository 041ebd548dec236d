"""What Cassandra's drivers do by default when a write has run and its reply is lost.

docs/services/cassandra.md describes the results.

Tenfold shows drivers one host. To observe what they do in production, these tests can make it describe a second one.
"""

import socket
import sys
import uuid
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.cassandra.protocols.cassandra.endpoint import CassandraServer
from tenfold.extensions.cassandra.protocols.cassandra.system_tables import SystemRows
from tenfold.node.faults.ticket import Dropped
from tests.extensions.cassandra.protocols.cql_world import KEYSPACE, Node
from tests.languages.programs import go, java, run

HOSTS = ("127.0.0.1", "127.0.0.2")
PROGRAMS = {
    "python": lambda: [sys.executable, Path(__file__).with_name("statement.py")],
    "java": lambda: java("cassandra", "Statement"),
    "go": lambda: go("cassandra", "statement"),
}
INCREMENT = "UPDATE ks.counts SET c = c + 1 WHERE p = 0"
"""It counts its own executions, so the programs also pass it off as idempotent."""
REPEATED_ON_ANOTHER_HOST = {("python", "plain"), ("python", "idempotent"), ("java", "idempotent")}


def describe_hosts(monkeypatch, hosts):
    """Make the system tables describe each address as a member of its own."""
    own_records = SystemRows._records

    def records(rows, table, keyspaces):
        local = rows._local_record()
        for number, host in enumerate(hosts):
            member = local | {"host_id": uuid.UUID(int=number + 1), "tokens": [str(number)]}
            is_local = host == local["rpc_address"]
            if table.name == "local" and is_local:
                yield member
            elif table.name in ("peers", "peers_v2") and not is_local:
                addresses = dict.fromkeys(("peer", "rpc_address", "native_address"), host)
                yield member | addresses | dict.fromkeys(("peer_port", "native_port"), local["rpc_port"])
        if table.name != "local":
            yield from own_records(rows, table, keyspaces)

    monkeypatch.setattr(SystemRows, "_records", records)


def lose_first_reply(service, *, breaks_connection):
    """Run the first UPDATE, and then reset its connection, or answer as the fault `lose-reply` does."""
    serve = service.serve

    async def serve_and_fail(call, origin):
        result = await serve(call, origin)
        if call.operation != "UPDATE":
            return result
        service.serve = serve
        if breaks_connection:
            origin.transport.abort()
        raise Dropped

    service.serve = serve_and_fail


@asynccontextmanager
async def serving(node, hosts):
    """Yield the variables for a server that has the same port on each address."""
    first = socket.create_server((hosts[0], 0))
    port = first.getsockname()[1]
    listeners = [first, *(socket.create_server((host, port)) for host in hosts[1:])]
    stop = await CassandraServer(node.service, ProtocolSettings(secret="")).listen(listeners)
    try:
        yield {"CASSANDRA_CONTACT_POINTS": hosts[0], "CASSANDRA_PORT": str(port)}
    finally:
        await stop()
        await node.shards.tasks.close()


@pytest.mark.parametrize("marking", ["plain", "idempotent"])
@pytest.mark.parametrize(("failure", "host_count"), [("reset", 1), ("reset", 2), ("timeout", 2)])
@pytest.mark.parametrize("language", PROGRAMS)
async def test_a_write_whose_reply_is_lost(monkeypatch, language, failure, host_count, marking):
    hosts = HOSTS[:host_count]
    describe_hosts(monkeypatch, hosts)
    node = Node()
    async with serving(node, hosts) as variables:
        await node.run(KEYSPACE, "CREATE TABLE counts (p int PRIMARY KEY, c counter)")
        lose_first_reply(node.service, breaks_connection=failure == "reset")
        output = await run([*PROGRAMS[language](), INCREMENT, marking], variables)
        [(executions,)] = await node.run("SELECT c FROM counts")
    is_repeated = (failure, host_count) == ("reset", 2) and (language, marking) in REPEATED_ON_ANOTHER_HOST
    assert (output.split()[0], executions) == (("ok", 2) if is_repeated else ("failed", 1))
