"""A slow disk reaches the Postgres of a single node, which has no replication to delay."""

import time

import psycopg
import pytest

from tenfold import SyncLocalCluster
from tenfold.extensions.postgres.engine.programs import find

pytestmark = pytest.mark.long

DELAY_S = 0.3


def test_a_commit_takes_at_least_the_delay(tmp_path):
    try:
        find(tmp_path)
    except LookupError as error:
        pytest.skip(str(error))
    with SyncLocalCluster(nodes=1, shards=1, protocols=["sql"]) as cluster:
        with psycopg.connect(cluster.env()["DATABASE_URL"], autocommit=True) as connection:
            connection.execute("create table orders (id int)")
            with cluster.faults.slow_disk("n1", by=f"{DELAY_S}s"):
                for _ in range(3):  # A busy host could delay one by itself.
                    start_s = time.monotonic()
                    connection.execute("insert into orders values (1)")
                    assert time.monotonic() - start_s >= 0.9 * DELAY_S
        cluster.kill("n1")  # A graceful stop of Postgres would take seconds.
