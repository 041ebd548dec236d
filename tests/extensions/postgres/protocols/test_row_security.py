"""The warning about policies that a superuser bypasses."""

import psycopg
import pytest

from tenfold import SyncLocalCluster
from tenfold.cluster.local.sql_superuser import describe_bypassed_policies
from tenfold.extensions.postgres.protocols.postgres.row_security import RowSecurityWatch


@pytest.mark.parametrize(
    ("user", "statement", "warns"),
    [
        (b"tenfold", b"create role clerk; reset role", True),
        (b"tenfold", b"UPDATE users SET role = 'admin'", True),
        (b"tenfold", b"SET LOCAL ROLE clerk", False),
        (b"tenfold", b"set session authorization clerk", False),
        (b"tenfold", b"select set_config('role', $1, true)", False),
        (b"clerk", b"select 1", False),
    ],
)
def test_policies_count_as_bypassed_unless_another_role_is_used(tmp_path, user, statement, warns):
    (tmp_path / "n1").mkdir()
    watch = RowSecurityWatch(tmp_path / "n1")
    watch.note_login({b"user": user})
    watch.note_request(statement)
    assert describe_bypassed_policies(tmp_path) is None
    watch.note_request(b"ALTER TABLE notes ENABLE ROW LEVEL SECURITY")
    assert bool(describe_bypassed_policies(tmp_path)) == warns


@pytest.mark.long
def test_a_temporary_cluster_warns_at_its_end_even_after_a_reset():
    with pytest.warns(UserWarning, match="no policy applied"), SyncLocalCluster(nodes=1, shards=1) as cluster:
        with psycopg.connect(cluster.env()["DATABASE_URL"]) as connection:
            connection.execute("create table notes (); alter table notes enable row level security")
        cluster.reset()
