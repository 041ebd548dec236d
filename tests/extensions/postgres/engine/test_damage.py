"""What counts as damage, and what a node does about it. ../process/damage has the cases with damaged files."""

import signal
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from tenfold.extensions.postgres.engine import timing
from tenfold.extensions.postgres.engine.confirmation import Suspicion, is_suspicious
from tenfold.extensions.postgres.engine.damage import REPAIRS_MAX, DamagePolicy
from tenfold.extensions.postgres.engine.election import Position, Promise, State
from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.lease import DAMAGE_KEY_PREFIX
from tenfold.extensions.postgres.engine.member import Member
from tenfold.extensions.postgres.engine.ports import Ports
from tenfold.extensions.postgres.engine.programs import DATA
from tenfold.extensions.postgres.engine.relay import Relay
from tenfold.extensions.postgres.engine.server_log import Entry
from tenfold.extensions.postgres.engine.standby import Standby
from tests.extensions.postgres.process.damage.postgres_data import run_sql
from tests.extensions.postgres.process.damage.postgres_servers import create_primary, enter_node


def create_state(primary):
    return State(3, primary, ["n1", "n2", "n3"], [(3, 0)], open=True, bootstrapped=True)


def create_ports(damaged, running=()):
    """Return the ports of n1."""
    reports = {DAMAGE_KEY_PREFIX + node: "a bad page" for node in damaged}
    server = SimpleNamespace(
        node="n1",
        has_data=True,
        is_running=False,
        damage="a bad page" if "n1" in damaged else "",
        probe_listening=AsyncMock(side_effect=running.__contains__),
    )
    client = SimpleNamespace(kv=SimpleNamespace(get=AsyncMock(side_effect=reports.get)))
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    return Ports(client, server, Relay(), None, clock, list, None)


@pytest.mark.parametrize(
    ("damaged", "streaming", "running", "resigns"),
    [
        ([], ["n2", "n3"], ["n2", "n3"], False),
        (["n1"], ["n2"], ["n2"], True),
        (["n1"], [], ["n2", "n3"], True),
        (["n1"], [], ["n2"], False),
        (["n1"], ["no voter"], [], False),
        (["n1", "n2"], ["n2"], ["n2", "n3"], False),
    ],
)
async def test_a_damaged_primary_resigns_only_for_an_undamaged_successor(damaged, streaming, running, resigns):
    assert await DamagePolicy(create_ports(damaged, running)).should_resign(create_state("n1"), streaming) == resigns


def test_a_damaged_voter_takes_a_term_only_after_the_others_had_time_to():
    assert not DamagePolicy(create_ports([])).should_defer(create_state("n2"))
    ports = create_ports(["n1"])
    policy = DamagePolicy(ports)
    assert policy.should_defer(create_state("n2"))
    ports.clock.now_s += timing.UNRESPONSIVE_AFTER_S
    assert not policy.should_defer(create_state("n2"))


@pytest.mark.parametrize(
    ("restarted", "running", "lsn_of_n3", "waits"),
    [
        ("n1", ["n3"], 90, True),
        ("n2", ["n3"], 90, True),
        ("n2", ["n3"], None, True),
        ("n2", ["n3"], 50, False),
        ("n2", [], None, False),
        (None, ["n3"], None, False),
    ],
)
async def test_a_majority_that_may_include_an_older_folder_waits_for_a_running_witness(
    restarted, running, lsn_of_n3, waits
):
    ports = create_ports([], running)
    ports.server.is_running = True
    ports.server.read_wal_end = AsyncMock(return_value=Position(3, 50))
    promises = [None, Promise(4, Position(3, 50), restarted == "n2"), lsn_of_n3 and Promise(4, Position(3, lsn_of_n3))]
    stored = [promise and SimpleNamespace(value=msgspec.json.encode(promise)) for promise in promises]
    ports.client.kv = SimpleNamespace(put=AsyncMock(), get_many=AsyncMock(return_value=stored))
    member = Member(ports, "secret")
    member._take_term = AsyncMock()
    if restarted != "n1":
        member._standby.check_streaming = lambda _: True
        await member._follow(create_state("n3"), 1)

    await member._campaign(create_state("n3"), 1)
    assert member._take_term.called != waits
    ports.clock.now_s += timing.UNRESPONSIVE_AFTER_S
    await member._campaign(create_state("n3"), 1)
    assert member._take_term.called


@pytest.mark.parametrize("damaged", [["n2"], ["n1", "n2"]])
async def test_no_data_is_replaced_with_that_of_a_damaged_primary(damaged):
    standby = Standby(create_ports(damaged, running=["n2"]))
    await standby.repair(create_state("n2"))
    with pytest.raises(ServerError, match="n2 is damaged"):
        await standby.catch_up(create_state("n2"))


async def test_damage_that_every_copy_brings_back_causes_only_a_few_copies():
    ports = create_ports(["n1"])
    policy = DamagePolicy(ports)
    for _ in range(REPAIRS_MAX):
        assert await policy.should_repair(create_state("n2"))
        policy.note_repair("a bad page")
    assert not await policy.should_repair(create_state("n2"))
    ports.clock.now_s += timing.REPAIRS_PERIOD_S + 1
    assert await policy.should_repair(create_state("n2"))


LOOKALIKE = "ERROR:  XX001: invalid page in block 0 of relation base/5/1259\nLOCATION:  ReadBuffer, bufmgr.c:1\n"
USE_VALUE_AFTER_TRUNCATE = "select keep_one_row()"
CREATE_NOTES = """
    create table notes (id serial primary key, body text);
    insert into notes (body) select string_agg(md5(n::text), '') from generate_series(1, 1000) as n;
    create function keep_one_row() returns void language plpgsql as $$ declare kept text;
        begin select body into kept from notes; truncate notes; insert into notes (body) values (kept); end $$
"""
HARMLESS_ERRORS = [
    *((code, f"do $$ begin raise '{LOOKALIKE}' using errcode = '{code}'; end $$") for code in ("XX001", "XX002")),
    ("22P02", f"select '\n{LOOKALIKE}'::int"),
    ("58P01", "select pg_read_file('base/5/1')"),
    ("XX001", "create index on numbers (look_up(n))"),  # Postgres reads the index before it has a first block.
    ("XX001", USE_VALUE_AFTER_TRUNCATE),
    ("XX001", f"set exit_on_error = on; {USE_VALUE_AFTER_TRUNCATE}"),
]
ERRORS_THAT_DO_NOT_RECUR = [
    ("XX001", "bufmgr.c", "invalid page in block 0 of relation {}"),
    ("XX001", "bufmgr.c", "2 invalid pages among blocks 0..9 of relation base/1/1249"),
    ("XX001", "bufpage.c", "corrupted page pointers: lower = 0, upper = 0, special = 0"),
    ("58030", "md.c", 'could not read block 0 in file "{}": Input/output error'),
    ("XX002", "nbtpage.c", 'index "notes_pkey" contains unexpected zero page at block 1'),
    ("XX002", "nbtpage.c", 'failed to re-find parent key in index "notes_pkey" for deletion target page 1'),
    ("XX000", "read_seq_tuple", 'bad magic number in sequence "notes_id_seq": 00000000'),
    ("XX000", "RelationBuildTupleDesc", "pg_attribute catalog is missing 1 attribute(s) for relation OID 1259"),
    ("58P01", "SlruReportIOError", "could not access status of transaction 99999999"),
    ("XX000", "read_relmap_file", 'relation mapping file "global/pg_filenode.map" contains incorrect checksum'),
]


@pytest.mark.long
async def test_sql_cannot_imitate_damage(postgres, tmp_path):
    with enter_node(tmp_path / "n1"):
        server = await create_primary()
        try:
            [(path,)] = await run_sql(
                server.socket_path,
                """create table numbers (n int primary key); insert into numbers values (1);
                create function look_up(int) returns int immutable language plpgsql
                    as $$ begin return (select n from public.numbers where n = $1); end $$;
                select pg_relation_filepath('numbers')""",
            )
            await run_sql(server.socket_path, CREATE_NOTES)
            for code, statement in HARMLESS_ERRORS:
                with pytest.raises(ServerError, match=code):
                    await run_sql(server.socket_path, statement)
                await server.look_for_damage()
                assert not server.damage

            await run_sql(server.socket_path, "checkpoint")
            for code, location, message in ERRORS_THAT_DO_NOT_RECUR:
                entry = Entry(code, message.format(path), False, location, location)
                assert is_suspicious(entry) and not await Suspicion(entry, server.socket_path).confirm(), entry

            (DATA / path).unlink()
            with pytest.raises(ServerError):
                await run_sql(server.socket_path, "select * from numbers")
            await server.look_for_damage()
            assert path in server.damage
        finally:
            await server.stop(signal.SIGQUIT)
