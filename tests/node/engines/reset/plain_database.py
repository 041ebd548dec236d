"""A SQLite database in memory, with a store's schema."""

import apsw


def database(schema):
    connection = apsw.Connection(":memory:")
    connection.execute(schema)
    return connection
