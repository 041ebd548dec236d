"""Transactions, limits and access through the neo4j driver, on two servers that share a shard."""

import math
import os
import re
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import date, datetime, time
from pathlib import Path

import neo4j
import pytest
import pytz
from neo4j.exceptions import AuthError, ClientError, DatabaseError, IncompleteCommit, TransientError
from neo4j.spatial import CartesianPoint
from neo4j.time import Duration, Time

from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import parse_grant
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.graph.engine import limits, store, worker_pool
from tenfold.extensions.graph.engine.errors import GraphError
from tenfold.extensions.graph.protocols.bolt import framing
from tenfold.extensions.graph.protocols.bolt.options import Login, StreamOptions, TransactionOptions, parse_options
from tests.extensions.graph.protocols.bolt_world import BoltWorld
from tests.process.command import wait_until

ENDLESS = "UNWIND range(1, 2000) AS a UNWIND range(1, 2000) AS b UNWIND range(1, 2000) AS c RETURN count(*)"
COUNT = "MATCH (n) RETURN count(n)"


@pytest.fixture(scope="module")
def world():
    with BoltWorld() as world:
        yield world


@pytest.fixture
def here(world):
    """A session of the first server, on an empty graph."""
    with world.drivers[0].session() as session:
        session.run("DROP DATABASE neo4j IF EXISTS").consume()
        yield session


@pytest.fixture
def there(world):
    with world.drivers[1].session() as session:
        yield session


def value(runner, query, **parameters):
    return runner.run(query, parameters).single(strict=True)[0]


def test_element_ids_have_the_form_of_neo4j_in_values_and_in_queries_on_every_node(world, here, there):
    create = "CREATE p = (a)-[r:K]->(b) RETURN p, r, [elementId(a), elementId(r), elementId(b)]"
    path, edge, ids = here.run(create).single()
    assert re.fullmatch(r"4:([0-9a-f-]{36}):1 5:\1:1 4:\1:2", " ".join(ids))
    assert [path.start_node.element_id, path.relationships[0].element_id, path.end_node.element_id] == ids
    assert [edge.start_node.element_id, edge.element_id, edge.end_node.element_id] == ids
    assert value(there, "MATCH (n) WHERE elementId(n) IN $ids RETURN count(n)", ids=ids) == 2
    with world.drivers[0].session(database="elsewhere") as elsewhere:
        node, element_id = elsewhere.run("CREATE (n) RETURN n, elementId(n)").single()
        elsewhere.run("DROP DATABASE elsewhere").consume()
    assert node.element_id == element_id != ids[0]


# -- transactions ------------------------------------------------------------------------------------------------------


def test_a_query_that_fails_halfway_changes_nothing(here, there):
    with pytest.raises(ClientError, match="by zero"):
        here.run("UNWIND [1, 0] AS i CREATE (:N {v: 1 / i})").consume()
    assert value(here, COUNT) == value(there, COUNT) == 0


def test_an_open_transaction_is_invisible_and_blocks_nobody(world, here, there):
    with here.begin_transaction() as transaction, world.drivers[0].session() as neighbour:
        transaction.run("CREATE (:Mine {v: 1})")
        assert value(neighbour, COUNT) == 0
        assert value(transaction, "MATCH (n:Mine) SET n.v = n.v + 1 RETURN n.v") == 2
        neighbour.run("CREATE (:Other)").consume()
        there.run("CREATE (:Other)").consume()
        assert value(there, COUNT) == 2
    assert there.run("MATCH (n) RETURN labels(n)[0], n.v ORDER BY id(n)").values() == [
        ["Other", None],
        ["Other", None],
        ["Mine", 2],
    ]


def test_write_skew_is_a_transient_error(here, there):
    here.run("CREATE (:Doctor {name: 'a', on_call: true}), (:Doctor {name: 'b', on_call: true})").consume()
    on_call = "MATCH (d:Doctor) WHERE d.on_call RETURN count(d)"
    with here.begin_transaction() as first, there.begin_transaction() as second:
        for transaction, name in ((first, "a"), (second, "b")):
            assert value(transaction, on_call) == 2
            transaction.run("MATCH (d:Doctor {name: $name}) SET d.on_call = false", name=name).consume()
        first.commit()
        with pytest.raises(TransientError, match="concurrent transaction"):
            second.commit()
    assert value(there, on_call) == 1


def test_a_transaction_never_reads_two_states(world, here):
    """It fails, unless it gets a second worker that still has the old state."""
    with suppress(TransientError), here.begin_transaction() as transaction:
        assert value(transaction, COUNT) == 0
        world.drivers[0].execute_query("CREATE ()")
        assert len(world.drivers[0].execute_query("MATCH (n) RETURN n").records) == 1
        assert value(transaction, COUNT) == 0


def test_concurrent_increments_on_two_servers_all_count(world, here):
    here.run("CREATE (:Counter {n: 0})").consume()

    def increment(number):
        with world.drivers[number % 2].session() as session:
            while True:
                try:
                    return session.execute_write(value, "MATCH (c:Counter) SET c.n = c.n + 1 RETURN c.n")
                except TransientError:
                    continue

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(increment, range(24))) == list(range(1, 25))


def test_an_unknown_outcome_is_not_reported_as_a_failure(world, here, monkeypatch):
    run = world.shard.run

    async def lose_the_answer(*ops):
        await run(*ops)
        raise TenfoldError(Code.UNKNOWN_OUTCOME)

    monkeypatch.setattr(world.shard, "run", lose_the_answer)
    with pytest.raises(IncompleteCommit):
        world.drivers[0].execute_query("CREATE ()")
    assert value(here, COUNT) == 1


def test_a_copy_catches_up_through_pages_pruned_deletions_and_a_drop(here, there, monkeypatch):
    monkeypatch.setattr(store, "PAGE_ENTITIES_MAX", 3)
    monkeypatch.setattr(store, "TOMBSTONE_VERSIONS", 2)
    numbers = "MATCH (n) WITH n.i AS i ORDER BY i RETURN collect(i)"
    here.run("UNWIND range(1, 8) AS i CREATE (:N {i: i})").consume()
    assert value(there, numbers) == [1, 2, 3, 4, 5, 6, 7, 8]
    here.run("MATCH (n) WHERE n.i < 4 DELETE n").consume()
    here.run("MATCH (n) SET n.i = n.i + 10").consume()
    assert value(there, numbers) == [14, 15, 16, 17, 18]
    assert here.run("SHOW DATABASES").values("name", "nodes", "relationships") == [["neo4j", 5, 0]]
    here.run("DROP DATABASE neo4j").consume()
    here.run("CREATE (:N {i: 0})").consume()
    assert value(there, numbers) == [0]


def test_a_copy_is_kept_while_its_shard_is_unavailable(world, here, monkeypatch):
    """Otherwise every failover would make each node load its graphs again."""

    async def fail_to_read(*requests, **options):
        raise TenfoldError(Code.UNREACHABLE)

    here.run("CREATE ()").consume()
    with monkeypatch.context() as patch, pytest.raises(TransientError, match="cannot be read"):
        patch.setattr(world.shard, "ask", fail_to_read)
        here.run(COUNT).consume()
    assert world.nodes[0].workers.workers[0].position("neo4j") is not None
    assert value(here, COUNT) == 1


def test_graphs_are_separate(world, here):
    with world.drivers[0].session(database="Other") as other:
        other.run("CREATE (:Secret)").consume()
        assert (value(here, COUNT), value(other, COUNT)) == (0, 1)
        other.run("DROP DATABASE other").consume()


def test_a_graph_that_does_not_exist_can_only_be_created(world):
    """Neo4j's manual, "Status codes", gives DatabaseNotFound for a request to a database that does not exist."""
    driver = world.drivers[0]
    for query in COUNT, "MATCH (n) SET n.seen = true":
        with pytest.raises(neo4j.exceptions.ClientError) as caught:
            driver.execute_query(query, database_="freinds")
        assert caught.value.code == "Neo.ClientError.Database.DatabaseNotFound"
        with driver.session(database="freinds") as session, pytest.raises(ClientError, match="there is no graph"):
            session.run(query).consume()
    driver.execute_query("CALL dbms.components()", database_="system")
    with driver.session(database="friends") as session:
        with session.begin_transaction() as transaction:
            transaction.run("MATCH (n) DELETE n")
            transaction.run("CREATE ()")
            assert value(transaction, COUNT) == 1
        session.run("MATCH (n) DELETE n").consume()
        assert value(session, COUNT) == 0
        session.run("DROP DATABASE friends").consume()


def test_results_are_streamed_in_parts_and_can_be_interleaved(world):
    with world.nodes[0].driver(scheme="neo4j", fetch_size=7) as driver, driver.session() as session:
        transaction = session.begin_transaction()
        numbers = transaction.run("UNWIND range(1, 30) AS i RETURN i")
        assert value(transaction, "RETURN $text", text="é" * 100_000) == "é" * 100_000
        assert numbers.value() == list(range(1, 31))


# -- runaway queries ---------------------------------------------------------------------------------------------------


def test_a_query_is_stopped_at_its_time_limit(here, monkeypatch):
    here.run("CREATE ()").consume()
    with monkeypatch.context() as patch, pytest.raises(ClientError, match=r"time limit of 0\.2 s"):
        patch.setattr(limits, "QUERY_S_MAX", 0.2)
        here.run(ENDLESS).consume()
    assert value(here, COUNT) == 1


def test_a_query_is_stopped_at_the_memory_limit(here, monkeypatch):
    monkeypatch.setattr(limits, "WORKER_BYTES_MAX", 80 * limits.MIB)
    monkeypatch.setattr(limits, "QUERY_S_MAX", 50)
    with pytest.raises(ClientError, match="memory limit of 80 MiB"):
        here.run(
            "UNWIND range(1, 1000) AS a UNWIND range(1, 1000) AS b RETURN collect($text + b)", text="x" * 10_000
        ).consume()


def test_a_crash_of_the_engine_fails_only_its_query(world, here, monkeypatch):
    monkeypatch.setattr(limits, "QUERY_S_MAX", 50)
    here.run("CREATE ()").consume()
    pool = world.nodes[0].workers
    with ThreadPoolExecutor(1) as threads:
        endless = threads.submit(world.drivers[0].execute_query, ENDLESS)
        wait_until(lambda: pool._lent_at, "the query did not start")
        (worker,) = pool._lent_at
        assert value(here, COUNT) == 1, "another worker answers meanwhile"
        assert "Max open files            0" in Path(f"/proc/{worker.pid}/limits").read_text()
        os.kill(worker.pid, signal.SIGSEGV)
        with pytest.raises(DatabaseError, match="crashed"):
            endless.result()
    assert value(here, COUNT) == 1


def test_the_timeout_includes_the_wait_for_a_worker(world, here, monkeypatch):
    monkeypatch.setattr(worker_pool, "WORKERS_MAX", 0)
    monkeypatch.setattr(world.nodes[0].workers, "workers", [])
    with pytest.raises(ClientError, match="timeout"):
        here.run(neo4j.Query(COUNT, timeout=0.05)).consume()


def test_a_worker_that_cannot_start_is_a_definite_failure(world, here, monkeypatch):
    def fail_to_start(*arguments, **options):
        raise OSError("Cannot allocate memory")

    monkeypatch.setattr(subprocess, "Popen", fail_to_start)
    monkeypatch.setattr(world.nodes[0].workers, "workers", [])
    with pytest.raises(TransientError, match="cannot start a query worker: Cannot allocate memory"):
        here.run("CREATE ()").consume()


@pytest.mark.parametrize(
    ("query", "parameters", "message"),
    [
        ("UNWIND range(1, 20) AS i RETURN $text", {"text": "x" * limits.MIB}, "a result has at most"),
        ("UNWIND range(1, 3) AS i CREATE ({text: $text})", {"text": "x" * limits.MIB}, "a transaction can change"),
        ("RETURN $text", {"text": "x" * framing.MESSAGE_BYTES_MAX}, "a message has at most"),
        ("RETURN 1" + " " * limits.QUERY_CHARS_MAX, {}, "a query has at most"),
        ("RETURN " + "[" * 500 + "]" * 500, {}, "100 levels"),
        ("RETURN $place", {"place": CartesianPoint((1, 2))}, "spatial"),
    ],
    ids=lambda argument: argument[:25] if isinstance(argument, str) else "",
)
def test_what_exceeds_a_limit_is_refused(here, query, parameters, message):
    with pytest.raises(ClientError, match=message):
        here.run(query, parameters).consume()
    assert value(here, COUNT) == 0


# -- access ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("auth", [("tenfold", "wrong"), None, neo4j.bearer_auth("token")])
def test_a_client_must_log_in(world, auth):
    with world.nodes[0].driver(auth) as driver, pytest.raises(AuthError):
        driver.verify_connectivity()


def test_a_login_does_not_show_its_password():
    assert "hunter2" not in repr(Login("basic", "ada", "hunter2"))


@pytest.mark.parametrize("count", [0, -2])
def test_a_request_for_no_rows_is_refused(count):
    with pytest.raises(GraphError, match="n must be positive"):
        parse_options({"n": count}, StreamOptions)


def test_a_query_before_the_login_ends_the_connection(world):
    with socket.create_connection(world.nodes[0].address, timeout=30) as connection:
        connection.sendall(framing.MAGIC + bytes((0, 0, 4, 5)) * 4 + framing.to_chunks(b"\xb3\x10\x88RETURN 1\xa0\xa0"))
        assert b"expected HELLO" in connection.makefile("rb").read()


def test_a_credential_has_only_its_grants(world):
    credential = Credential("app", "secret", map(parse_grant, ("write:graph:app-", "read:graph:public")))
    world.nodes[0].hook.credentials.replace([credential])
    for graph in ("private", "public"):
        world.drivers[0].execute_query("CREATE ()", database_=graph)
    with world.nodes[0].driver(("app", "secret")) as driver:
        driver.execute_query("CREATE ()", database_="app-1")
        driver.execute_query(COUNT, database_="public")
        assert {record["name"] for record in driver.execute_query("SHOW DATABASES").records} == {"app-1", "public"}
        for query, graph in [
            ("CREATE ()", "public"),
            (COUNT, "private"),
            ("CREATE INDEX FOR (n:N) ON (n.v)", "app-1"),
            ("DROP DATABASE private", "app-1"),
        ]:
            with pytest.raises(neo4j.exceptions.Forbidden):
                driver.execute_query(query, database_=graph)
    with world.drivers[0].session() as session:
        for graph in ("private", "public", "`app-1`"):
            session.run(f"DROP DATABASE {graph}").consume()


def test_options_are_honoured_or_refused(world, here):
    with pytest.raises(ClientError, match="read access mode"):
        here.execute_read(value, "CREATE (n) RETURN n")
    with pytest.raises(ClientError, match="Impersonation"):
        world.drivers[0].execute_query(COUNT, impersonated_user_="other")
    with pytest.raises(ClientError, match=r"time limit of 0\.\d+ s|timeout of 0\.1 s"):
        here.run(neo4j.Query(ENDLESS, timeout=0.1)).consume()


FORMAT_2_VALUES = [
    date(1969, 7, 20),
    time(8, 15, 0, 1),
    Time.from_iso_format("08:15:00+02:00"),
    datetime(1969, 7, 20, 20, 17, 40, 5),
    datetime.fromisoformat("2024-01-10T08:15-03:30"),
    [pytz.timezone("Europe/Paris").localize(datetime(2024, 7, 1, 8, 15))],
    Duration(months=1, days=-2, nanoseconds=-3),
    b"\xff",
    float("inf"),
    "a\0b",
]


def test_every_type_of_property_is_found_and_returned_by_another_node(world, here):
    for stored in FORMAT_2_VALUES:
        here.run("CREATE ({v: $v})", v=stored).consume()
        ((node,),) = world.drivers[1].execute_query("MATCH (n {v: $v}) RETURN n", v=stored).records
        assert node["v"] == stored


@pytest.mark.parametrize(
    ("name", "default"),
    [
        *(("bookmarks", []), ("tx_timeout", None), ("tx_metadata", {}), ("mode", "w"), ("db", None), ("db", "")),
        *(("imp_user", None), ("notifications_minimum_severity", None), ("notifications_disabled_categories", [])),
    ],
)
def test_each_option_of_a_transaction_is_accepted_at_its_default(name, default):
    options = parse_options({name: default}, TransactionOptions)
    assert (options.graph, options.mode, options.timeout_s) == ("neo4j", "w", math.inf)
