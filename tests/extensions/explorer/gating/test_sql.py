"""What the explorer reads from SQL, in requests as a node describes them."""

import struct
from unittest import mock

import pytest
import sqlglot

from tenfold.extensions.explorer.explore.causes import operations
from tenfold.extensions.explorer.explore.causes.addressing import overlaps
from tenfold.extensions.explorer.explore.sentences import describe_request
from tenfold.extensions.explorer.gating import events, sql
from tenfold.extensions.explorer.gating.pacing import Pacing
from tenfold.extensions.explorer.gating.scheduler import Scheduler
from tenfold.extensions.postgres.protocols.postgres import trace
from tenfold.extensions.postgres.protocols.postgres.statements import split_statements
from tenfold.node.faults.hook import RequestHook
from tenfold.proto.gen.trace_pb2 import TracedReply, TracedRequest


def traced(text, *parameters):
    """Return the request of a statement, after the node has described it and the scheduler has recorded it."""
    parts = [RequestHook("postgres").describe(part.verb, part.tables, text) for part, _ in split_statements(text)]
    bound = struct.pack("!HH", 0, len(parameters))
    bound += b"".join(struct.pack("!I", len(value)) + value for value in parameters)
    details = trace.detail([trace.Execution(0, text, bound, parts)])
    message = TracedRequest(
        protocol="postgres",
        operation=parts[0].operation,
        resources=parts[0].resources,
        is_write=parts[0].operation != "SELECT",
        shape=details.shape,
        summary=details.summary,
        statements=details.statements,
    )
    scheduler = Scheduler((), Pacing(), mock.Mock(monotonic=lambda: 0.0))
    scheduler.step(events.Arrived(0, message, events.Sender(0, "web", "web"), True, False))
    scheduler.step(events.Replied(0, TracedReply(outcome="ok")))
    return scheduler.trace.requests[0]


@pytest.mark.parametrize(
    ("text", "tables"),
    [
        ("SELECT count(*) FROM events e, tickets t WHERE t.event = e.id", "events tickets"),
        ("SELECT EXTRACT(year FROM created) FROM Orders", "orders"),
        ("SELECT n -- Don't use 'views'.\nFROM a, generate_series(1, 3), b", "a b"),
        ('SELECT * FROM "public"."Post" p FOR UPDATE OF p', "Post public.Post"),
        ("WITH due AS (SELECT id FROM plans) UPDATE jobs SET n = 1 FROM due", "jobs plans"),
        ("WITH jobs AS (SELECT id FROM jobs) SELECT * FROM jobs", "jobs"),
        ("WITH due AS (SELECT * FROM jobs), jobs AS (SELECT * FROM due, owners) SELECT * FROM jobs", "jobs owners"),
        ("WITH RECURSIVE due AS (SELECT * FROM jobs), jobs AS (SELECT * FROM owners) SELECT * FROM due", "owners"),
        ("SELECT * FROM jobs, (WITH jobs AS (SELECT * FROM owners) SELECT * FROM jobs) j", "jobs owners"),
        ("WITH due AS (SELECT * FROM jobs) SELECT * FROM due UNION SELECT * FROM due", "jobs"),
        ("DELETE FROM a USING b, c WHERE a.n IS DISTINCT FROM b.n", "a b c"),
        ("SELECT password FROM users, teams WHERE name = 'ann'", "users teams"),
        ('SELECT * FROM "2024"', "2024"),
        ('SELECT * FROM "2025"', "2025"),
        ("CREATE TABLE notes (n int)", "notes"),
    ],
)
def test_the_resources_of_a_statement_are_its_tables_with_the_written_one_first(text, tables):
    assert traced(text).message.resources == tables.split()


def test_a_function_is_no_table_in_sentences_and_the_shape_stays_that_of_earlier_releases():
    request = traced("INSERT INTO labels (n) SELECT * FROM UNNEST(('{1,2}')::int[])")
    assert describe_request(request) == "INSERT labels"
    assert request.point.shape.resource == "labels unnest"


@pytest.mark.parametrize(
    ("text", "accumulates"),
    [
        ("UPDATE t SET n = COALESCE(n, 0) + 1", True),
        ('UPDATE "public"."Post" SET "n" = ("public"."Post"."n" + 1)', True),
        ("UPDATE t SET n=n-1", True),
        ("INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET n = t.n + 1", True),
        ("INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET n = EXCLUDED.n + 1", False),
        ("UPDATE t SET subtotal = total - 5", False),
        ("UPDATE t SET n = GREATEST(n, 5)", False),
        ("UPDATE t SET n = (SELECT n + 1 FROM other)", False),
    ],
)
def test_a_write_accumulates_only_if_it_computes_with_the_stored_value(text, accumulates):
    assert operations.accumulates(traced(text)) is accumulates


@pytest.mark.parametrize("text", ["SELECT n FROM a WHERE n ?!? (", f"SELECT '{'x' * 40_000}' FROM a"], ids=len)
def test_an_unparsed_statement_conflicts_with_any_write_but_is_not_blamed_for_it(text):
    write = traced("INSERT INTO b VALUES (1)")
    assert traced(text).conflicts_with(write) and write.conflicts_with(traced(text))
    assert not overlaps(traced(text), write)
    assert not traced("SELECT n FROM a").conflicts_with(write)


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("SELECT * FROM t WHERE (t.id = $1::int AND name = 'a OR b')", {"id": "7", "name": "a OR b"}),
        ("UPDATE t SET state = 'new' WHERE id = 3 AND state = 'old'", {"id": "3"}),
        ("SELECT * FROM t WHERE id = 1 OR id = 2", {}),
        ("SELECT * FROM t, u WHERE t.id = 1", {}),
        ("SELECT * FROM t WHERE id = 1 + n AND key = $2 AND other = $3", {}),
    ],
)
def test_a_row_filter_has_only_the_values_that_every_row_must_have(text, values):
    assert sql.row_filter_of(traced(text, b"7", b"\xff" * 16).message) == values


def test_row_locks_and_offsets_are_clauses_and_not_words_in_a_string():
    poll = sql.structure_of(traced("SELECT id FROM jobs OFFSET 1 FOR NO KEY UPDATE SKIP LOCKED").message)
    assert poll.locks_rows and poll.skips_locked_rows and poll.has_offset
    other = sql.structure_of(traced("SELECT 'OFFSET 1 FOR UPDATE SKIP LOCKED' FROM jobs FOR SHARE NOWAIT").message)
    assert not (other.locks_rows or other.skips_locked_rows or other.has_offset)


def test_statements_that_differ_only_in_literals_are_parsed_once():
    with mock.patch.object(sqlglot, "parse", wraps=sqlglot.parse) as parse:
        for number in range(3):
            traced(f"UPDATE parsed_once SET name = 'name {number}' WHERE id = {number}")
    assert parse.call_count == 1


@pytest.mark.parametrize(
    "text", ["ALTER ROLE a PASSWORD hunter", "UPDATE users SET password = 'hunter'", "UPDATE users SET password = $1"]
)
def test_the_text_for_the_parser_has_no_password(text):
    assert "hunter" not in str(traced(text, b"hunter").message)
