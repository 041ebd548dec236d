"""The simulator's model of Postgres reports what could happen to real servers, and nothing else."""

from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.extensions.postgres.checks.sql import model
from tenfold.extensions.postgres.checks.sql.model import ModelServer, Record, Storage
from tenfold.extensions.postgres.engine.election import Position
from tenfold.extensions.postgres.engine.errors import ServerError

pytestmark = pytest.mark.virtual_time

LOG = [Record(0, "created", {}), Record(1, "term 1", {}), Record(1, "transfer", {"a": 1})]


class Servers:
    """n1 and n2 have the same log, and the relay of n2 points at n1."""

    def __init__(self):
        self.cluster, self.storage = MagicMock(), Storage()
        self.cluster.loop.now = 0.0
        self.cluster.network.listening = {}
        self.cluster.network.link.return_value.blocked = False
        self.n1, self.n2 = self.create("n1"), self.create("n2")
        self.n1.log[:] = self.n2.log[:] = LOG
        self.n2.set_target(self.n1.socket_path)

    def create(self, name, damaged_incarnation=None):
        """Return the server of a node's next process."""
        storage = MagicMock(disk=name, wait_for_sync=AsyncMock())
        host = MagicMock(damaged_incarnation=damaged_incarnation, storage=storage)
        host.name = name
        server = ModelServer(self.cluster, host, self.storage)
        server.spawn = lambda coroutine: coroutine.close()
        return server

    @property
    def violations(self):
        return [call.args[1] for call in self.cluster.oracles.report_violation.call_args_list]


@pytest.mark.parametrize(
    ("restarts", "violations"),
    [(False, ["diverged standby: the log of n2 is not a prefix of the log of n1"]), (True, [])],
)
async def test_a_standby_has_diverged_only_from_a_primary_that_it_is_still_connected_to(restarts, violations):
    servers = Servers()
    await servers.n1.start(as_primary=True)

    async def may_connect(_path):
        del servers.n1.log[1:]
        if restarts:
            await servers.create("n1").start()
        return True

    servers.n2.may_connect = may_connect
    await servers.n2._connect(servers.n1)
    assert servers.violations == violations


async def test_a_copy_that_is_cut_short_has_no_vote():
    servers = Servers()
    await servers.n1.start(as_primary=True)
    await servers.n2.copy_from_primary()
    assert await servers.n2.read_wal_end() == Position(1, len(LOG))
    servers.n2.log.pop()
    with pytest.raises(ServerError, match="lost its end"):
        await servers.n2.read_wal_end()


async def test_a_standby_is_not_copied():
    servers = Servers()
    await servers.n1.start()
    with pytest.raises(ServerError, match="nothing to copy"):
        await servers.n2.copy_from_primary()


async def test_a_primary_that_replaces_an_acknowledged_transfer_is_a_violation():
    servers = Servers()
    servers.storage.acknowledged = list(LOG)
    servers.n1.log.pop()
    await servers.n1.start(as_primary=True)
    servers.n1.log.append(Record(1, "another transfer", {"b": 1}))
    servers.n1.configure("")
    servers.n1._reload_settings()
    await servers.n1.commit_term_record(2, "secret")
    assert servers.violations == ["two logs are acknowledged: n1 has another one"]


def test_each_fault_cuts_the_log_once_and_spares_a_later_copy(monkeypatch):
    monkeypatch.setattr(model, "LOG_DAMAGE_PROBABILITY", 1)
    servers = Servers()
    assert servers.create("n2", damaged_incarnation=1).log != LOG
    servers.n2.log[:] = LOG
    assert servers.create("n2", damaged_incarnation=1).log == LOG
    assert servers.create("n2", damaged_incarnation=3).log != LOG
