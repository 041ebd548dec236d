"""Where a serialization failure is legal. tests/process/test_behaviours.py compares the modes with a server's."""

import pytest

from tenfold.extensions.postgres.protocols.postgres.statements import split_statements
from tenfold.extensions.postgres.protocols.postgres.transaction_modes import TransactionModes
from tests.extensions.postgres.protocols.sessions import SESSIONS

REPEATABLE = "BEGIN ISOLATION LEVEL REPEATABLE READ"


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
