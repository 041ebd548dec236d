"""A base backup and its WAL, from a real server without a cluster."""

import signal
from pathlib import Path

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.postgres.engine.backup import unpack
from tenfold.extensions.postgres.engine.backup_wal import read_current_lsn, read_wal, retain_wal
from tenfold.extensions.postgres.engine.base_backup import read_base_backup
from tenfold.extensions.postgres.engine.superuser import query
from tests.extensions.postgres.process.damage.postgres_servers import create_primary, enter_node, open_server, take_term

pytestmark = pytest.mark.long


async def test_a_copy_has_the_commits_up_to_its_instant_and_none_after_it(postgres, tmp_path):
    archives = {}
    with enter_node(tmp_path / "n1"):
        primary = await create_primary()
        path = primary.socket_path
        try:
            primary.write_user_settings("wal_keep_size = 0\nwal_writer_delay = 10s\n")
            primary.configure("")
            await query(path, "create table public.steps as select 1 as step")
            async with retain_wal(path, "slot"):
                base = [piece async for piece in read_base_backup(Path.cwd())]
                lsn_of_idle_server = await read_current_lsn(path)  # A base backup ends its segment.
                for statement in "insert into public.steps values (2)", "select pg_switch_wal()", "checkpoint":
                    await query(path, statement)  # Without the slot, this deletes the WAL.
                await query(path, "insert into public.steps values (3)", synchronous_commit="off")
                lsn = await read_current_lsn(path)
                await query(path, "insert into public.steps values (4)", synchronous_commit="off")
                for last_step, end_lsn in (3, lsn), (1, lsn_of_idle_server):
                    archives[last_step] = base + [piece async for piece in read_wal(path, "slot", end_lsn)]
                await primary.stop(signal.SIGQUIT)
                await primary.start()
                await take_term(primary, 2)
                with pytest.raises(TenfoldError, match="has restarted"):
                    await anext(read_wal(path, "slot", lsn))
        finally:
            await primary.stop(signal.SIGQUIT)

    for last_step, pieces in archives.items():
        with enter_node(tmp_path / f"restored{last_step}"):
            unpack(iter(pieces), Path.cwd())
            restored = open_server()
            try:
                await restored.start()
                await restored.read_wal_end()
                await take_term(restored, 3)
                steps = await query(restored.socket_path, "select step from public.steps order by step")
                assert steps == [(step,) for step in range(1, last_step + 1)]
            finally:
                await restored.stop(signal.SIGQUIT)
