"""The words for requests."""

import pytest

from tenfold.extensions.explorer.explore.sentences import describe_shape
from tenfold.extensions.explorer.gating.plan import Shape


@pytest.mark.parametrize(
    ("operation", "form", "text"),
    [
        ("INSERT", "INTO users (name) VALUES (?)", "INSERT INTO users (name) VALUES (?)"),
        ("INSERT", "insert into users values (?)", "insert into users values (?)"),
        ("UPDATE", "users SET name = ?", "UPDATE users SET name = ?"),
        ("COMMIT", "; (wrote users)", "COMMIT (wrote users)"),
        ("SELECT", "", "SELECT users"),
    ],
)
def test_a_statement_names_its_verb_and_its_table_once(operation, form, text):
    assert describe_shape(Shape("web", "postgres", operation, "users", form)) == text
