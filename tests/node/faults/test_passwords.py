"""What the trace shows of a statement that may have a password."""

import pytest

from tenfold.node.faults.details import without_literals
from tenfold.node.faults.passwords import may_have_password, safe_shape

PLACES = [
    "CREATE ROLE app PASSWORD {}",
    "create user app with login encrypted password {} createdb",
    "ALTER ROLE app PASSWORD={};",
    "ALTER USER app WITH PASWORD {}",
    "ALTER USER app {}",
    "CRATE ROLE app WITH PASSWORD {}",
    "CRATE ROLE app PASSWORD {}",
    "SELECT 1; CREATE ROLE IF NOT EXISTS app WITH PASSWORD = {} AND LOGIN = true",
    "CREATE USER 'app'@'%' IDENTIFIED BY {}",
    "GRANT ALL ON shop TO app IDENTIFIED BY {}",
    "SET PASSWORD FOR app = {}",
    "ALTER CURRENT USER SET PASSWORD FROM {0} TO {0}",
    "CREATE USER MAPPING FOR app SERVER far OPTIONS (user 'app', password {})",
    "ALTER SERVER far OPTIONS (ADD password {})",
    "DO $$ BEGIN CREATE ROLE app PASSWORD {}; END $$",
    "UPDATE users SET password = {} WHERE id = 1",
    "UPDATE users SET \"password_hash\" = crypt({}, gen_salt('bf'))",
    "SELECT 1 FROM users WHERE password IN ({})",
    "INSERT INTO users (name, password) VALUES ('ada', {})",
    "INSERT INTO users (password, name) VALUES ('x', 'y'), (md5({}), 'ada') RETURNING id",
]
SPELLINGS = [
    "'hunter'",
    '"hunter"',
    "hunter",
    "`hunter`",
    "\u2018hunter\u2019",
    "$$hunter$$",
    "$x$hunter$x$",
    "E'\\'hunter'",
    "U&'hunter'",
    "'it's hunter'",
    "'hunter",
    "hunter'",
    '"my hunter"',
    "/* new */ hunter",
    "'a'\n'hunter'",
    "hunter.two",
    "12-hunter",
]


@pytest.mark.parametrize("place", PLACES)
def test_no_spelling_of_a_password_is_shown(place):
    statements = [place.format(spelling) for spelling in SPELLINGS]
    assert all(map(may_have_password, statements))
    assert [shape for shape in map(safe_shape, statements) if "hunter" in shape] == []


@pytest.mark.parametrize(
    "statement",
    [
        'CREATE SUBSCRIPTION s CONNECTION "host=far password=hunter" PUBLICATION p',
        'SELECT dblink_connect("postgresql://app:hunter@far/shop")',
    ],
)
def test_a_password_in_a_connection_string_is_not_shown(statement):
    assert "hunter" not in safe_shape(statement)


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE ROLE app LOGIN PASSWORD 'x' VALID UNTIL 'infinity' IN ROLE staff",
        "CREATE TABLE users (name text, password varchar(128) NOT NULL, password_set_at date)",
        'SELECT "user"."id", "user"."password" FROM "user" WHERE "user"."password" = $1 ORDER BY password DESC',
        "SELECT password::text, password AS secret, password FROM users",
        "UPDATE users SET password=$1::VARCHAR, password_set_at = now(), name = nick WHERE id = 7",
        "INSERT INTO users (name, password, at) VALUES ($1::text, crypt($2, gen_salt('bf')), DEFAULT), (1, NULL, f())"
        " ON CONFLICT (name) DO UPDATE SET password = EXCLUDED.password RETURNING id, name",
        "INSERT INTO users (id, password, age) VALUES (:id, :password, -1) IF NOT EXISTS",
    ],
)
def test_a_valid_statement_keeps_its_shape_by_which_stored_plans_name_it(statement):
    assert safe_shape(statement) == without_literals(statement)
