"""Runs one statement, marked as `plain` or `idempotent`, and prints `ok` or `failed`. See test_retries.py."""

import os
import sys

from cassandra import DriverException
from cassandra.cluster import Cluster, NoHostAvailable
from cassandra.query import SimpleStatement


def main(text, marking):
    with Cluster([os.environ["CASSANDRA_CONTACT_POINTS"]], int(os.environ["CASSANDRA_PORT"])) as cluster:
        session = cluster.connect(wait_for_all_pools=True)
        try:
            session.execute(SimpleStatement(text, is_idempotent=marking == "idempotent"))
            print("ok")
        except (DriverException, NoHostAvailable) as error:
            print(repr(error), file=sys.stderr)
            print("failed")


if __name__ == "__main__":
    main(*sys.argv[1:])
