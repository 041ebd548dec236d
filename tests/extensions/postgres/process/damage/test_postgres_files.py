"""Every kind of file in a node's Postgres folder, under every damage: the server is right, or its node names the cause.

A damaged copy of a killed primary or standby does what either situation would ask of it. With the third node behind, it
votes, and its own files are the only source of the last commits. Beside a healthy majority, it follows another primary.
In both it may be promoted. test_postgres_cluster.py shows what a whole cluster does once a node has named damage.
"""

import asyncio
import itertools
import shutil
import signal
import subprocess
from types import SimpleNamespace

import pytest

from tenfold.cluster.local.launcher import poll_until
from tenfold.extensions.postgres.engine import timing
from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.superuser import query
from tests.extensions.postgres.process.damage.postgres_data import (
    KINDS,
    LAST_WRITES,
    READ,
    ROUND,
    SCHEMA,
    choose_target,
    read_patterns,
    run_sql,
)
from tests.extensions.postgres.process.damage.postgres_servers import (
    create_primary,
    enter_node,
    open_relay,
    open_server,
    take_term,
)
from tests.process.damage.damages import DAMAGES, damage_file, files_by_kind

pytestmark = pytest.mark.long

WITHIN_S = 30
NODES = {"primary": "n1", "standby": "n2"}
IN_CI = [
    ("primary", "wal", "flip"),
    ("standby", "wal", "delete"),
    ("standby", "sync mark", "flip"),
    ("standby", "transaction status", "flip"),
    ("standby", "term catalog", "older"),
    ("standby", "version", "flip"),
    ("primary", "table", "delete"),
    ("standby", "long values", "older"),
]
UNNOTICED = {
    *itertools.product(("table", "index", "sequence"), ("cut", "older")),
    *itertools.product(("multixact offsets", "multixact members"), ("flip", "zero", "older")),
}
"""Postgres itself may accept these files and answer wrongly, as the manual says.

It stores neither the length nor the age of a relation's file, and pg_multixact has no checksums.
"""


def copy_folder(source, target):
    subprocess.run(["cp", "-a", source, target], check=True)  # It keeps the owners.


async def wait_for_replay(primary, standby):
    [(lsn,)] = await query(primary.socket_path, "select pg_current_wal_flush_lsn()")

    async def has_replayed():
        return await query(standby.socket_path, "select pg_last_wal_replay_lsn() >= %s", [lsn]) == [(True,)]

    await poll_until(has_replayed, WITHIN_S, "the standby does not catch up")


async def write_round(root, primary, standby, term):
    """Write to the tables, and make both servers write them to their files."""
    for statement in (*ROUND, READ, "checkpoint"):
        await run_sql(primary.socket_path, statement)
    await wait_for_replay(primary, standby)
    await run_sql(standby.socket_path, "checkpoint")
    for server in (primary, standby):
        with enter_node(root / "used" / server.node):
            await server.look_for_damage()
            await server.mark_term(term)


async def build(root):
    """Leave two killed servers in `used`, earlier copies of them in `older`, and their successor running."""
    with enter_node(root / "used" / "n1"):
        primary = await create_primary()
        primary.write_user_settings("autovacuum = 'off'\n")
        primary.configure("")
        await run_sql(primary.socket_path, SCHEMA)
    with enter_node(root / "used" / "n2"):
        standby = open_server()
        standby.write_user_settings("autovacuum = 'off'\n")
        async with open_relay(standby) as relay:
            relay.set_target(standby.socket_of("n1"))
            await standby.copy_from_primary()
            await standby.start()
            await write_round(root, primary, standby, term=1)
            copy_folder(root / "used", root / "older")
            await primary.commit_term_record(2, "")
            await write_round(root, primary, standby, term=2)
            for statement in LAST_WRITES:
                await run_sql(primary.socket_path, statement)
            await wait_for_replay(primary, standby)
            patterns = await read_patterns(primary.socket_path)
            expected = await run_sql(standby.socket_path, READ)
            await standby.stop(signal.SIGQUIT)
    with enter_node(root / "used" / "n1"):
        await primary.stop(signal.SIGQUIT)
    (root / "next").mkdir()
    copy_folder(root / "used" / "n1", root / "next" / "n3")
    with enter_node(root / "next" / "n3"):
        successor = open_server()
        await successor.start()
        await take_term(successor, 3)
    return SimpleNamespace(root=root, patterns=patterns, expected=expected, successor=successor)


@pytest.fixture(scope="module")
def servers(postgres, tmp_path_factory):
    servers = asyncio.run(build(tmp_path_factory.mktemp("postgres")))
    yield servers
    with enter_node(servers.root / "next" / "n3"):
        asyncio.run(servers.successor.stop(signal.SIGQUIT))
    shutil.rmtree(servers.root)


async def retry(server, operation):
    """Repeat one of the node's own operations, as the election does, until it works or the server counts as damaged."""
    while True:
        try:
            return await operation()
        except ServerError:
            await server.look_for_damage()
            if server.damage or not server.is_running:
                raise
            await asyncio.sleep(0.05)


async def play_both_situations(servers, server, relay):
    """Return the first wrong answer, or "" if there is none. Raises ServerError."""
    server.read_user_settings()
    await server.start()
    wal_end = await retry(server, server.read_wal_end)
    if wal_end.term != 2:
        return f"it votes with the term {wal_end.term}"
    if (rows := await run_sql(server.socket_path, READ)) != servers.expected:
        return f"on its own it has {rows}"

    relay.set_target(servers.successor.socket_path)
    await wait_for_replay(servers.successor, server)
    if (rows := await run_sql(server.socket_path, READ)) != servers.expected:
        return f"as a standby it has {rows}"
    relay.set_target(None)

    await retry(server, server.read_wal_end)
    await server.promote()
    server.configure("")
    await retry(server, lambda: server.commit_term_record(4, ""))
    await retry(server, server.read_replication_status)
    if (rows := await run_sql(server.socket_path, READ)) != servers.expected:
        return f"as the primary it has {rows}"
    await run_sql(server.socket_path, ROUND[0])
    return ""


async def run_server(servers, directory):
    """Return what a server did wrong without its node noticing, and the damage that the node names."""
    with enter_node(directory):
        server = open_server()
        try:
            async with open_relay(server) as relay, asyncio.timeout(2 * WITHIN_S):
                mistake = await play_both_situations(servers, server, relay)
            await server.look_for_damage()
        except ServerError as error:
            await server.look_for_damage()
            mistake = "" if server.damage else str(error)
        finally:
            await server.stop(signal.SIGQUIT)
    return mistake, server.damage


@pytest.fixture
def directory(servers, role, tmp_path):
    """A copy of a used node's folder."""
    copy_folder(servers.root / "used" / NODES[role], tmp_path)
    yield tmp_path / NODES[role]
    shutil.rmtree(tmp_path / NODES[role])


@pytest.mark.parametrize("role", NODES)
async def test_a_kill_alone_is_no_damage(servers, directory):
    assert await run_server(servers, directory) == ("", "")


def test_the_kinds_are_those_of_the_used_folders(servers):
    listings = [files_by_kind(servers.root / "used" / node / "postgres", servers.patterns) for node in NODES.values()]
    assert [kind for kind in KINDS if not any(listing[kind] for listing in listings)] == []


CASES = [(role, kind, damage) for role in NODES for kind in KINDS for damage in DAMAGES]


@pytest.mark.parametrize(
    ("role", "kind", "damage"),
    [pytest.param(*case, marks=() if case in IN_CI else pytest.mark.extended) for case in CASES],
)
async def test_a_damaged_server_is_right_or_names_the_cause(servers, directory, kind, damage, monkeypatch):
    monkeypatch.setattr(timing, "BROKEN_AFTER_S", 0.5)
    folder = directory / "postgres"
    if not files_by_kind(folder, servers.patterns)[kind]:
        return  # Only the other role has such a file.
    path, offset = choose_target(folder, servers.patterns, kind)
    if not damage_file(folder / path, damage, servers.root / "older" / directory.name / "postgres" / path, offset):
        return  # The file is empty, or has never changed.
    mistake, cause = await run_server(servers, directory)
    print(f"{path}, {damage}: {mistake or cause or 'harmless'}")
    assert not mistake or (kind, damage) in UNNOTICED
    if kind in ("sync mark", "commit mark", "term mark", "free space map"):
        assert not cause, "a power cut can do this to a file that is never synced or logged"
