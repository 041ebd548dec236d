"""Advances the counters of a shard's SQLite database when it is restored from a backup.

The restored database must never repeat a number that the original issued. There are four counters: the commit number,
the sequence number of the *outbox* (operations that wait for delivery to other shards), the sequence number of search
documents, and ZooKeeper's zxid. The ids that derive from time jump too; see id_time.py.
"""

from __future__ import annotations

import math

from tenfold.cluster.ports import View
from tenfold.extensions.zookeeper.engine.events import EventLog
from tenfold.node.engines.database.connection import ApplicationFactory, Connection
from tenfold.node.engines.database.id_time import begin_era
from tenfold.node.engines.database.pages import HEADER, HEADER_KEY, AppliedPages, PageStore

COMMITS_PER_SEARCH_SEQ = 1024
"""The sequence number of search documents has only 40 bits, so its floor is the commit number divided by this."""
SEARCH_SEQ_JUMP_MIN = 1 << 20
"""A bulk load can overtake that floor. The number then jumps by one to two times this, depending on the floor."""


def advance_counters(
    view: View, create_application: ApplicationFactory, floor: int, *, shard_ms: int, clock_ms: int
) -> None:
    """Make later commit numbers, outbox numbers and zxids greater than `floor`. This creates a missing database.

    `view` is the database's part of the shard's state. It is written directly, not through the Raft log.

    Commit numbers must not repeat because clients see them as the versions of table items. Outbox numbers must not
    repeat because the receiving shard would drop the operation as a duplicate.

    The sequence number of search documents is raised too, because new search indexes take their ids from it. With a
    repeated id, a new index would inherit the documents that a lost index has left in other shards.
    `floor` must be at least the number of the last commit, which it replaces without a check. `shard_ms` and
    `clock_ms` are the arguments of `begin_era`.
    """
    # The header holds the page count, which stays, and the number of the last commit.
    view.put(HEADER_KEY, HEADER.pack(AppliedPages(view).page_count, floor))
    applied = AppliedPages(view)
    pages = PageStore(applied)
    connection = Connection(create_application, pages, clock=None, random=None)
    try:
        _advance_autoincrement(connection, "outbox", floor)
        _advance_search_seq(connection, floor // COMMITS_PER_SEARCH_SEQ)
        EventLog(connection.sqlite.execute).skip_to(floor)
        begin_era(connection.sqlite.execute, shard_ms, clock_ms)
        delta = pages.take_delta(bytes_max=math.inf)
    finally:
        connection.close()
    assert delta is not None, "a row was written"
    applied.apply(delta, view)


def _advance_search_seq(connection: Connection, floor: int) -> None:
    """Make the sequence number of search documents jump, so that an old `if_seq_no` matches no newer write."""
    last_number = _last_number(connection, "doc")
    if last_number >= floor:
        floor = last_number + SEARCH_SEQ_JUMP_MIN + floor % SEARCH_SEQ_JUMP_MIN
    _advance_autoincrement(connection, "doc", floor)


def _last_number(connection: Connection, table: str) -> int:
    # APSW's `get` is the value of a result with one row and one column, or None if there is no row.
    return connection.sqlite.execute("SELECT seq FROM sqlite_sequence WHERE name=?", (table,)).get or 0


def _advance_autoincrement(connection: Connection, table: str, floor: int) -> None:
    """Make the numbers of a table's later rows greater than `floor`."""
    last_number = _last_number(connection, table)
    connection.sqlite.execute("DELETE FROM sqlite_sequence WHERE name=?", (table,))
    connection.sqlite.execute("INSERT INTO sqlite_sequence VALUES(?, ?)", (table, max(last_number, floor)))
