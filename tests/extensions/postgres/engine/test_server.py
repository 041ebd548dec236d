"""How the node interprets the answers of its Postgres server."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tenfold.extensions.postgres.engine import server
from tenfold.extensions.postgres.engine.errors import ServerError


async def test_a_promotion_fails_unless_postgres_reports_that_it_has_finished(monkeypatch):
    standby = SimpleNamespace(socket_path="unused")
    monkeypatch.setattr(server, "query", AsyncMock(return_value=[(True,)]))
    await server.Server.promote(standby)

    monkeypatch.setattr(server, "query", AsyncMock(return_value=[(False,)]))
    with pytest.raises(ServerError, match="promotion did not finish"):
        await server.Server.promote(standby)


@pytest.mark.long
async def test_the_server_starts_despite_the_lock_files_that_a_power_cut_left(postgres, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    primary = server.Server("n1", "", is_disposable=True)
    await primary.create_data()
    for name in ("data/postmaster.pid", ".s.PGSQL.1.lock"):
        (tmp_path / "postgres" / name).write_bytes(bytes(60))
    await primary.start(as_primary=True)
    assert primary.is_running
    await primary.stop()
