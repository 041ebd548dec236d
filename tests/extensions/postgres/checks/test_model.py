"""The simulator's model of Postgres reports a standby that streams from a primary whose log differs from its own."""

from unittest.mock import MagicMock

import pytest

from tenfold.extensions.postgres.checks.sql.model import ModelServer, Record, Storage

pytestmark = pytest.mark.virtual_time


async def violations_of_connecting(while_lease_is_read):
    """Let a standby connect to a primary whose log loses its end before the election allows the connection."""
    cluster = MagicMock()
    cluster.network.listening = {}
    cluster.network.link.return_value.blocked = False
    storage = Storage()

    def create_server(name, disk):
        host = MagicMock(damaged_incarnation=None)
        host.name, host.storage.disk = name, disk
        server = ModelServer(cluster, host, storage)
        server.spawn = lambda coroutine: coroutine.close()
        return server

    primary, standby = create_server("n1", "disk 1"), create_server("n2", "disk 2")
    for server in (primary, standby):
        server.log[:] = [Record(0, "created", {}), Record(1, "term 1", {})]
    await primary.start(as_primary=True)

    async def may_connect(_path):
        del primary.log[1:]
        await while_lease_is_read(lambda: create_server("n1", "disk 1"))
        return True

    standby.may_connect = may_connect
    standby.set_target(primary.socket_path)
    await standby._connect(primary)
    return [call.args[1] for call in cluster.oracles.report_violation.call_args_list]


async def test_a_standby_that_is_ahead_of_its_running_primary_has_diverged():
    async def keep_running(_create_successor):
        pass

    assert await violations_of_connecting(keep_running) == [
        "diverged standby: the log of n2 is not a prefix of the log of n1"
    ]


async def test_a_connection_to_a_primary_that_has_died_meanwhile_is_no_violation():
    async def restart_as_standby(create_successor):
        await create_successor().start()

    assert await violations_of_connecting(restart_as_standby) == []
