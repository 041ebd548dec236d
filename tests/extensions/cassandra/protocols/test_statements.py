"""What statements mean, following the CQL reference."""

import itertools
import operator
from datetime import datetime
from decimal import Decimal

import pytest
from cassandra.metadata import Murmur3Token

from tenfold.extensions.cassandra.protocols.cassandra.errors import ErrorCode
from tenfold.extensions.items.engine import partitions
from tests.extensions.cassandra.protocols.cql_world import Node

ASCENDING = {
    "int": ["-2147483648", "-1", "0", "255", "256"],
    "varint": ["-100000000000000000000", "-11", "-10", "0", "9", "10", "100000000000000000000"],
    "decimal": ["-1.5", "-1.25", "0", "0.001", "1.2", "1.25", "1e5"],
    "double": ["-Infinity", "-2.5", "-0.1", "0.0", "1e-9", "3", "Infinity"],
    "text": ["''", "'a'", "'a b'", "'ab'", "'é'"],
    "blob": ["0x", "0x00", "0x0000", "0x0001", "0x01", "0xff"],
    "timestamp": ["-1", "'2024-01-01 00:00+0100'", "'2024-01-01'", "'2024-01-01T00:00:00.001Z'"],
    "date": ["'1969-12-31'", "'1970-01-01'", "'2024-02-29'"],
    "timeuuid": [
        "ffffffff-0000-1000-8000-000000000000",
        "00000000-0001-1000-8080-000000000000",
        "00000000-0001-1000-8000-000000000000",
    ],
    "tuple<int, text>": ["(null, 'z')", "(1, null)", "(1, 'a')", "(2, '')"],
    "frozen<list<int>>": ["[]", "[-1, 5]", "[1]", "[1, 0]"],
}


async def read_pages(node, text, size):
    """Read every page through another node, which has nothing but the paging state."""
    rows, state = [], None
    while True:
        page = await Node(node.shards).query(text, fetch_size=size, paging_state=state)
        assert len(page.parsed_rows) <= size
        rows += map(tuple, page.parsed_rows)
        if not (state := page.paging_state):
            return rows


async def test_rows_are_in_the_order_of_their_clustering_type(node):
    for number, (cql_type, literals) in enumerate(ASCENDING.items()):
        await node.run(
            f"CREATE TABLE t{number} (p int, c {cql_type}, rank int, PRIMARY KEY (p, c)) "
            "WITH CLUSTERING ORDER BY (c DESC)",
            *(f"INSERT INTO t{number} (p, c, rank) VALUES (1, {text}, {rank})" for rank, text in enumerate(literals)),
        )
        ranks = [(rank,) for rank in range(len(literals))]
        assert await node.run(f"SELECT rank FROM t{number}") == ranks[::-1], cql_type
        assert await node.run(f"SELECT rank FROM t{number} WHERE p = 1 AND c >= {literals[1]} ORDER BY c") == ranks[1:]


async def test_the_driver_reads_what_literals_and_functions_mean(node):
    rows = await node.run(
        "CREATE TABLE t (p inet PRIMARY KEY, a decimal, b timestamp, c duration, d map<text, frozen<set<tinyint>>>)",
        "INSERT INTO t (p, a, b, c, d) "
        "VALUES ('::1', 1.50, '2024-03-01 12:00:00.25-02:30', 1y2d3ms, {'it''s': {2, 1, 2}})",
        "SELECT p, a, b, toTimestamp(toDate(b)), d['it''s'], c FROM t",
    )
    *values, duration = rows[0]
    assert values == ["::1", Decimal("1.50"), datetime(2024, 3, 1, 14, 30, 0, 250_000), datetime(2024, 3, 1), {1, 2}]
    assert (duration.months, duration.days, duration.nanoseconds) == (12, 2, 3_000_000)


async def test_tuple_bounds_select_what_python_compares_whatever_the_directions(node):
    keys = list(itertools.product(range(3), repeat=2))
    await node.run(
        "CREATE TABLE t (p int, a int, b int, PRIMARY KEY (p, a, b)) WITH CLUSTERING ORDER BY (a ASC, b DESC)",
        *(f"INSERT INTO t (p, a, b) VALUES (0, {a}, {b})" for a, b in keys),
    )
    stored = sorted(keys, key=lambda key: (key[0], -key[1]))
    for symbol, compare in {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}.items():
        rows = await node.run(f"SELECT a, b FROM t WHERE p = 0 AND (a, b) {symbol} (1, 1)")
        assert rows == [key for key in stored if compare(key, (1, 1))]


async def test_pages_of_any_size_add_up_to_the_whole_result(node, monkeypatch):
    monkeypatch.setattr(partitions, "PAGE_ROWS_MAX", 2)
    await node.run(
        "CREATE TABLE t (p int, c int, s int STATIC, v int, PRIMARY KEY (p, c))",
        *(f"INSERT INTO t (p, c, v) VALUES ({p}, {c}, {p * c})" for p in range(4) for c in range(4)),
        *(f"UPDATE t SET s = {p} WHERE p = {p}" for p in range(2, 6)),
        "DELETE FROM t WHERE p = 3 AND c = 1",
    )
    by_token = sorted(range(6), key=lambda p: Murmur3Token.hash_fn(p.to_bytes(4)))
    clustering = {p: [c for c in range(4) if (p, c) != (3, 1)] if p < 4 else [None] for p in by_token}
    expectations = {
        "SELECT p, c, s FROM t": [(p, c, p if p >= 2 else None) for p in by_token for c in clustering[p]],
        "SELECT DISTINCT p FROM t": [(p,) for p in by_token],
        "SELECT p, c FROM t PER PARTITION LIMIT 2 LIMIT 7": [(p, c) for p in by_token for c in clustering[p][:2]][:7],
        "SELECT p, count(c) FROM t GROUP BY p": [(p, len(clustering[p]) if p < 4 else 0) for p in by_token],
        "SELECT v FROM t WHERE p = 5": [],
        "SELECT c FROM t WHERE p = 3 ORDER BY c DESC": [(3,), (2,), (0,)],
        "SELECT p, c FROM t WHERE p IN (3, 1) AND c < 2": [(1, 0), (1, 1), (3, 0)],
        "SELECT p FROM t WHERE v = 6 ALLOW FILTERING": [(p,) for p in by_token if p in (2, 3)],
        "SELECT sum(v), max(c), avg(v) FROM t": [(33, 3, 2)],
    }
    for text, expected in expectations.items():
        for size in (1, 3, 100):
            assert await read_pages(node, text, size) == expected, (text, size)


async def test_the_highest_timestamp_wins_and_a_tombstone_shadows_late_writes(node):
    read = "SELECT v, writetime(v) FROM t WHERE p = 1"
    await node.run("CREATE TABLE t (p int, c int, v text, PRIMARY KEY (p, c))")
    await node.run("INSERT INTO t (p, c, v) VALUES (1, 1, 'new')", timestamp=20)
    assert await node.run("UPDATE t USING TIMESTAMP 10 SET v = 'old' WHERE p = 1 AND c = 1", read, timestamp=30) == [
        ("new", 20)
    ]
    assert await node.run("DELETE FROM t USING TIMESTAMP 19 WHERE p = 1", read) == [("new", 20)]
    for timestamp, where in enumerate(["p = 1 AND c = 1", "p = 1 AND c > 0", "p = 1"], 20):
        await node.run(f"DELETE FROM t WHERE {where}", timestamp=timestamp)
        assert await node.run("INSERT INTO t (p, c, v) VALUES (1, 1, 'late')", read, timestamp=timestamp) == []


async def test_a_conditional_write_wins_over_a_client_whose_clock_is_ahead(node):
    await node.run("CREATE TABLE t (p int PRIMARY KEY, v int)", "INSERT INTO t (p, v) VALUES (1, 1)", timestamp=1 << 60)
    assert await node.run("UPDATE t SET v = 2 WHERE p = 1 IF v = 1", timestamp=5) == [(True,)]
    assert await node.run("UPDATE t SET v = 3 WHERE p = 1 IF v = 1") == [(False, 2)]
    assert await node.run("DELETE FROM t WHERE p = 2 IF EXISTS") == [(False,)]


async def test_each_cell_expires_by_itself(node):
    await node.run(
        "CREATE TABLE t (p int PRIMARY KEY, v int, tags set<int>) WITH default_time_to_live = 100",
        "INSERT INTO t (p, v, tags) VALUES (1, 1, {1})",
        "UPDATE t USING TTL 10 SET tags = tags + {2} WHERE p = 1",
    )
    assert await node.run("SELECT ttl(v), tags FROM t") == [(100, {1, 2})]
    node.now_s += 10
    assert await node.run("SELECT ttl(v), tags FROM t") == [(90, {1})]
    node.now_s += 90
    assert await node.run("SELECT * FROM t") == []


async def test_collections_and_counters_are_changed_in_place(node):
    changes = ("l = [0, 1] + l, m['b'] = 2", "l = l + [3, 2]", "l = l - [2], m = m - {'a'}", "l[0] = 9")
    assert await node.run(
        "CREATE TABLE t (p int PRIMARY KEY, l list<int>, m map<text, int>)",
        "INSERT INTO t (p, l, m) VALUES (1, [2], {'a': 1})",
        *(f"UPDATE t SET {change} WHERE p = 1" for change in changes),
        "DELETE l[1] FROM t WHERE p = 1",
        "SELECT l, m FROM t",
    ) == [([9, 3], {"b": 2})]
    assert await node.run(
        "CREATE TABLE n (p int PRIMARY KEY, c counter)",
        "UPDATE n SET c = c + 5 WHERE p = 1",
        "UPDATE n SET c = c - 7 WHERE p = 1",
        "SELECT c FROM n",
        timestamp=1,
    ) == [(-2,)]


async def test_a_batch_over_all_shards_is_applied_completely_or_not_at_all(node):
    inserts = "; ".join(f"INSERT INTO t (p) VALUES ({p})" for p in range(12))
    await node.run("CREATE TABLE t (p int PRIMARY KEY, l list<int>)")
    for failing in range(20, 26):
        error = await node.refusal(f"BEGIN BATCH {inserts}; UPDATE t SET l[3] = 1 WHERE p = {failing} APPLY BATCH")
        assert "out of bound" in error.message
    assert await node.run("SELECT count(*) FROM t") == [(0,)]
    assert await node.run(f"BEGIN BATCH {inserts} APPLY BATCH", "SELECT count(*) FROM t") == [(12,)]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("CREATE OR REPLACE FUNCTION f", "user-defined functions"),
        ("CREATE MATERIALIZED VIEW v AS SELECT * FROM t", "materialized views"),
        ("GRANT SELECT ON t TO ann", "tenfold access"),
        ("SELECT CAST(v AS uuid) FROM t", "cannot be cast"),
        ("ALTER TABLE t WITH cdc = true", "cdc"),
        ("CREATE INDEX ON t (p) USING 'sai'", "storage-attached"),
        ("CREATE INDEX ON t (p) WITH OPTIONS = {'ascii': 'true'}", "storage-attached"),
        ("SELECT * FROM t WHERE v = 1", "ALLOW FILTERING"),
        ("INSERT INTO t (p, v) VALUES ('a', 2147483648)", "out of range"),
        (f"INSERT INTO t (p) VALUES ('{'k' * 4001}')", "maximum of 4000"),
        (f"INSERT INTO t (p, b) VALUES ('a', 0x{'00' * (1 << 20)})", "the limit is 1048576"),
        ("SELECT * FROM t WHERE p = " + "[" * 5000, "nested at most"),
        ("BEGIN BATCH DELETE FROM t WHERE p = 'a' IF EXISTS DELETE FROM t WHERE p = 'b' APPLY BATCH", "partitions"),
    ],
    ids=lambda value: value[:30],
)
async def test_what_is_unsupported_or_too_large_is_refused_by_name(node, text, words):
    await node.run("CREATE TABLE t (p text PRIMARY KEY, v int, b blob)")
    error = await node.refusal(text)
    assert error.code is ErrorCode.INVALID and words in error.message
    assert await node.run("SELECT * FROM t") == []


async def test_alter_index_is_a_syntax_error_that_names_what_can_be_altered(node):
    assert "expected KEYSPACE, TABLE or TYPE, found" in (await node.refusal("ALTER INDEX by_v")).message


async def test_described_statements_create_the_same_schema(node):
    described = await node.run(
        """CREATE TABLE "Odd" ("a""b" int, "select" text, c date, s frozen<map<int, tuple<int>>> STATIC,
        m map<int, int>, PRIMARY KEY (("a""b", "select"), c))
        WITH CLUSTERING ORDER BY (c DESC) AND comment = 'it''s'""",
        'CREATE INDEX ON "Odd" (keys(m))',
        "DESCRIBE KEYSPACE ks",
    )
    assert [row[1] for row in described] == ["keyspace", "table", "index"]
    assert await node.run("DROP KEYSPACE ks", *(row[3] for row in described), "DESCRIBE ks") == described


async def test_groups_of_several_partitions_are_ordered_by_their_first_rows(node):
    keys = [(1, 4, 1), (1, 4, 9), (2, 4, 5), (2, 2, 0), (3, 2, 7)]
    await node.run(
        "CREATE TABLE t (p int, a int, b int, PRIMARY KEY (p, a, b))",
        *(f"INSERT INTO t (p, a, b) VALUES {key}" for key in keys),
    )
    select = "SELECT p, a, b FROM t WHERE p IN (1, 2, 3) GROUP BY"
    assert await node.run(f"{select} p ORDER BY a, b") == [(2, 2, 0), (3, 2, 7), (1, 4, 1)]
    assert await node.run(f"{select} p, a ORDER BY a DESC, b DESC") == [(1, 4, 9), (2, 4, 5), (3, 2, 7), (2, 2, 0)]
    # Groups that ORDER BY does not tell apart keep the order of their partitions.
    assert await node.run(f"{select} p, a ORDER BY a DESC") == [(1, 4, 9), (2, 4, 5), (2, 2, 0), (3, 2, 7)]


async def test_now_increases_from_one_statement_of_a_batch_to_the_next(node):
    inserts = " ".join(f"INSERT INTO t (p, c, v) VALUES ({v % 2}, now(), {v})" for v in range(24))
    await node.run(
        "CREATE TABLE t (p int, c timeuuid, v int, PRIMARY KEY (p, c))", f"BEGIN BATCH {inserts} APPLY BATCH"
    )
    assert await node.run("SELECT v FROM t WHERE p = 0") == [(v,) for v in range(0, 24, 2)]
    assert len(set(await node.run("SELECT writetime(v) FROM t"))) == 1


async def test_a_list_index_counts_what_an_earlier_assignment_has_left(node):
    assert await node.run(
        "CREATE TABLE t (p int PRIMARY KEY, l list<int>)",
        "INSERT INTO t (p, l) VALUES (1, [1, 2, 3])",
        "UPDATE t SET l = l - [1], l[1] = 9 WHERE p = 1",
        "SELECT l FROM t",
    ) == [([2, 9],)]


async def test_a_request_cannot_make_the_shard_sort_a_list_thousands_of_times(node):
    await node.run("CREATE TABLE t (p int PRIMARY KEY, l list<int>)", "INSERT INTO t (p, l) VALUES (1, [1])")
    error = await node.refusal(f"UPDATE t SET {', '.join(['l[0] = 2'] * 101)} WHERE p = 1")
    assert "at most 100 list elements by index" in error.message


async def test_a_clustering_value_keeps_the_spelling_of_its_first_write(node):
    rows = await node.run(
        "CREATE TABLE t (p int, c decimal, v int, PRIMARY KEY (p, c))",
        "INSERT INTO t (p, c, v) VALUES (1, 1.0, 1)",
        "INSERT INTO t (p, c, v) VALUES (1, 1.00, 2)",
        "SELECT c, v FROM t",
    )
    assert [(str(c), v) for c, v in rows] == [("1.0", 2)]


async def test_the_default_options_in_a_schema_dump_of_cassandra_are_accepted(node):
    await node.run(
        "CREATE TABLE t (p int PRIMARY KEY) WITH allow_auto_snapshot = true AND cdc = false AND memtable = 'default' "
        "AND extensions = {} AND incremental_backups = true"
    )
    for name, value in {"memtable": "'trie'", "incremental_backups": "false", "extensions": "{'a': 0x00}"}.items():
        assert f"table option {name}" in (await node.refusal(f"ALTER TABLE t WITH {name} = {value}")).message


@pytest.mark.parametrize(
    "text",
    [
        "ALTER TABLE t WITH cdc = 'False' AND incremental_backups = 'TRUE'",
        "CREATE INDEX ON t (v) USING 'legacy_local_table'",
        "CREATE INDEX ON t (v) WITH OPTIONS = {}",
    ],
)
async def test_an_option_is_accepted_at_its_default(node, text):
    await node.run("CREATE TABLE t (p int PRIMARY KEY, v int)", text)


async def test_a_full_last_page_is_followed_by_an_empty_one_unless_the_result_is_complete(node):
    await node.run("CREATE TABLE t (p int PRIMARY KEY)", "INSERT INTO t (p) VALUES (1)")
    first = await node.query("SELECT p FROM t", fetch_size=1)
    last = await node.query("SELECT p FROM t", fetch_size=1, paging_state=first.paging_state)
    assert (last.parsed_rows, last.paging_state) == ([], None)
    for text in ("SELECT p FROM t LIMIT 1", "SELECT count(*) FROM t"):
        assert (await node.query(text, fetch_size=1)).paging_state is None


async def test_casts_follow_the_rules_of_java(node):
    await node.run("CREATE TABLE t (p int PRIMARY KEY)", "INSERT INTO t (p) VALUES (CAST(300.9 AS int))")
    expectations = {
        "p AS tinyint": 44,
        "CAST(p AS double) AS text": "300.0",
        "1e20 AS int": 2**31 - 1,
        "1e7 AS text": "1.0E7",
        "NaN AS bigint": 0,
        "1e300 AS float": float("inf"),
        "(timestamp) 1500 AS text": "1970-01-01T00:00:01.500Z",
        "(int) null AS text": None,
    }
    for cast, expected in expectations.items():
        assert await node.run(f"SELECT CAST({cast}) FROM t") == [(expected,)], cast
    assert "digits" in (await node.refusal("SELECT CAST((decimal) 1e999999999 AS varint) FROM t")).message


async def test_an_index_is_listed_as_built(node):
    await node.run("CREATE TABLE t (p int PRIMARY KEY, v int)", "CREATE INDEX by_v ON t (v)")
    assert await node.run("""SELECT index_name FROM system."IndexInfo" WHERE table_name = 'ks'""") == [("by_v",)]


async def test_arithmetic_and_functions_of_aggregates(node):
    await node.run(
        "CREATE TABLE t (p bigint PRIMARY KEY, n int, at timestamp)",
        "UPDATE t SET n = 1 - 2 * 4, at = '2024-03-31' - 1mo WHERE p = 2147483647 + 1",
    )
    expectations = {
        "p, n / 2, n % 2, (n-1) * 0.5, n - 2147483647": (2**31, -3, -1, -4.0, 2**31 - 6),
        "CAST(at + 90m AS text) + '!', n + null": ("2024-02-29T01:30:00.000Z!", None),
        "CAST(count(*) AS text), CAST(toDate(max(at)) AS text)": ("1", "2024-02-29"),
    }
    for selectors, row in expectations.items():
        assert await node.run(f"SELECT {selectors} FROM t WHERE at < currentTimestamp() - 1d ALLOW FILTERING") == [row]
    assert (await node.refusal("SELECT n / 0 FROM t")).code is ErrorCode.FUNCTION_FAILURE
    assert "32 operators" in (await node.refusal(f"SELECT n{' + 1' * 5000} FROM t")).message
