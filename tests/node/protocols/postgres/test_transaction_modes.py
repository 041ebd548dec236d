"""Where a serialization failure is legal. tests/process/test_behaviours.py compares the modes with a server's."""

import pytest

from tenfold.node.protocols.postgres.statements import split_statements
from tenfold.node.protocols.postgres.transaction_modes import TransactionModes

REPEATABLE = "BEGIN ISOLATION LEVEL REPEATABLE READ"
SERIALIZABLE = "BEGIN ISOLATION LEVEL SERIALIZABLE"
SAFE_BY_DEFAULT = "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY, DEFERRABLE; COMMIT"
SESSIONS = [
    (f"{SERIALIZABLE}", True),
    (f"{SERIALIZABLE} READ ONLY", True),
    (f"{SERIALIZABLE} DEFERRABLE", True),
    (f"{SERIALIZABLE}, READ ONLY, NOT DEFERRABLE", True),
    (f"{SERIALIZABLE} /* READ ONLY DEFERRABLE */", True),
    (f"{SERIALIZABLE} READ ONLY DEFERRABLE", False),
    ("start transaction deferrable, read\n only, isolation level serializable", False),
    (f"{SERIALIZABLE}; SET TRANSACTION READ ONLY; SET LOCAL TRANSACTION DEFERRABLE", False),
    (f"{SERIALIZABLE}; SET transaction_read_only = 't'; SET LOCAL \"transaction_deferrable\" TO 1", False),
    (f"{SERIALIZABLE} DEFERRABLE; SELECT pg_catalog.set_config('transaction_read_only', 'yes', true)", False),
    (f"{SERIALIZABLE} READ ONLY DEFERRABLE; COMMIT AND CHAIN", False),
    (f"{SERIALIZABLE} READ ONLY DEFERRABLE; COMMIT; {SERIALIZABLE}", True),
    (f"BEGIN; {SAFE_BY_DEFAULT}; {SERIALIZABLE}", False),
    (f"BEGIN; {SAFE_BY_DEFAULT}; {SERIALIZABLE} READ WRITE", True),
    (f"BEGIN; {SAFE_BY_DEFAULT}; BEGIN; RESET ALL; COMMIT; {SERIALIZABLE}", True),
    (f"BEGIN; {SAFE_BY_DEFAULT}; BEGIN; RESET ALL; ROLLBACK; {SERIALIZABLE}", False),
    (f"BEGIN; {SAFE_BY_DEFAULT}; BEGIN; SET default_transaction_deferrable TO DEFAULT; END; {SERIALIZABLE}", True),
    (f"BEGIN; SET SESSION default_transaction_read_only=on; COMMIT; {SERIALIZABLE} DEFERRABLE", False),
    (f"BEGIN; SET LOCAL default_transaction_read_only=on; COMMIT; {SERIALIZABLE} DEFERRABLE", True),
    ("BEGIN; SET default_transaction_isolation TO 'serializable'; COMMIT; BEGIN", True),
    ("BEGIN; SET application_name = 'isolation level serializable'", False),
]
"""Statements, and whether a SELECT after them may fail."""


def can_fail(text, startup=()):
    """Return whether the last statement may fail."""
    modes = TransactionModes(dict(startup))
    for statement, source in split_statements(text):
        is_legal = modes.can_fail_to_serialize(statement.verb, source)
        modes.note(statement.verb, source)
    return is_legal


@pytest.mark.parametrize(("text", "expected"), SESSIONS)
def test_a_serializable_read_may_fail_unless_it_is_read_only_and_deferrable(text, expected):
    assert can_fail(f"{text}; SELECT 1") == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("; SELECT * FROM a", False),
        ("; SELECT * FROM a; COMMIT", False),
        ("; COPY a TO STDOUT", False),
        ("; SELECT * FROM a FOR NO KEY UPDATE", True),
        ("; UPDATE a SET n = 1", True),
        ("; UPDATE a SET n = 1; COMMIT", True),
        (" READ ONLY; EXECUTE report", False),
        (" READ ONLY; CALL report(); COMMIT", False),
    ],
)
def test_at_repeatable_read_only_a_change_or_a_lock_may_fail(text, expected):
    assert can_fail(REPEATABLE + text) == expected


def test_the_startup_message_sets_the_defaults():
    options = rb"-c default_transaction_isolation=serializable --default-transaction-read-only=on"
    assert can_fail("SELECT 1", {b"options": options})
    assert not can_fail("SELECT 1", {b"options": options, b"default_transaction_deferrable": b"true"})
