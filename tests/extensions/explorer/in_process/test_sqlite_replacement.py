"""The rules of --postgres that need no library. tests/compatibility/suites/test_databases.py has the libraries."""

import pytest

from tenfold.extensions.explorer.in_process.pytest_plugin.databases.schemas import SCHEMAS, Holder, Schemas
from tenfold.extensions.explorer.in_process.pytest_plugin.databases.sqlite_statements import NO_EFFECT, for_postgres


def test_a_schema_is_reused_only_once_all_that_have_filled_it_have_ended():
    schemas = Schemas()
    imported = schemas.claim("app.db")
    run = schemas.holder = Holder()
    of_run = schemas.claim("first.db")
    assert schemas.claim("app.db") == imported != of_run
    run.has_ended = True
    assert schemas.free_emptied() == ["first.db"]
    assert schemas.claim("second.db") == of_run


def test_the_schema_of_a_run_does_not_depend_on_the_fixtures_of_other_tests():
    alone, beside_fixture = Schemas(), Schemas()
    beside_fixture.claim("fixture.db")
    alone.holder = beside_fixture.holder = Holder(is_run=True)
    assert alone.claim("test.db") == beside_fixture.claim("test.db")


def test_too_many_databases_are_refused_instead_of_sharing_a_schema():
    schemas = Schemas()
    assert set(map(schemas.claim, SCHEMAS)) == set(SCHEMAS)
    with pytest.raises(RuntimeError, match="at most 16"):
        schemas.claim("one more")


@pytest.mark.parametrize("statement", ["pragma foreign_keys=ON", "PRAGMA a = 1;\nPRAGMA main.b=2; ", "BEGIN IMMEDIATE"])
def test_a_statement_that_only_configures_sqlite_has_no_effect(statement):
    assert for_postgres(statement) == NO_EFFECT


@pytest.mark.parametrize("statement", ["PRAGMA table_info(a)", "PRAGMA a=1; DELETE FROM a", "SELECT 'PRAGMA a=1'"])
def test_any_other_statement_is_unchanged(statement):
    assert for_postgres(statement) == statement
