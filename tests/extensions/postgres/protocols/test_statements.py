"""The verbs and tables by which fault rules choose SQL statements, and the rewriting of an injected error."""

import pytest

from tenfold.extensions.postgres.engine.wire_messages import encode
from tenfold.extensions.postgres.protocols.postgres.injected_errors import (
    CURSOR_PREFIX,
    END_OF_CLEAN_UP,
    ErrorRewriter,
    injected_error,
)
from tenfold.extensions.postgres.protocols.postgres.statements import split_statements


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("insert into Orders values (1)", [("INSERT", ["orders"])]),
        ('UPDATE ONLY shop."Orders" SET n = 1', [("UPDATE", ["Orders", "shop.Orders"])]),
        ("/* DELETE; */ -- DROP;\n(SELECT ';' FROM a JOIN b USING (id) FOR UPDATE NOWAIT)", [("SELECT", ["a", "b"])]),
        ("WITH x AS (DELETE FROM a RETURNING *) SELECT 1", [("DELETE", ["a"])]),
        ("WITH x AS (SELECT 1 FROM a FOR UPDATE) SELECT 1", [("SELECT", ["a"])]),
        ("INSERT INTO a VALUES ($1, $2) ON CONFLICT DO UPDATE SET n = E'\\';'", [("INSERT", ["a"])]),
        ("DO $x$ BEGIN; $$ COMMIT; $x$; END", [("DO", []), ("COMMIT", [])]),
        ("START TRANSACTION; ROLLBACK TO s; ABORT;;", [("BEGIN", []), ("SAVEPOINT", []), ("ROLLBACK", [])]),
        ("CREATE TABLE IF NOT EXISTS a(n int)", [("CREATE", ["a"])]),
        ("SELECT 'no end; DROP TABLE a", [("SELECT", [])]),
        ("", []),
    ],
)
def test_statements_have_their_verbs_and_tables(text, expected):
    assert [statement for statement, _ in split_statements(text)] == expected


@pytest.mark.parametrize("piece_bytes", [1, 7, 1000])
def test_a_failed_commit_ends_with_one_error_and_an_idle_session_however_the_replies_are_split(piece_bytes):
    earlier = encode(b"C", b"INSERT 0 1\0") + encode(b"Z", b"T")
    failure = encode(b"E", b"M" + CURSOR_PREFIX + b"40p01\0\0") + encode(b"Z", b"E")
    clean_up = encode(b"C", b"ROLLBACK\0") + encode(b"E", b"M" + END_OF_CLEAN_UP + b"\0\0") + encode(b"Z", b"I")
    replies = earlier + failure + clean_up
    rewrite = ErrorRewriter()
    rewrite.pending_clean_ups = 1
    output = b"".join(rewrite(replies[start : start + piece_bytes]) for start in range(0, len(replies), piece_bytes))
    assert output == earlier + injected_error("40P01").encode(b"ERROR") + encode(b"Z", b"I")
