"""Advances the counters of a restored shard database, so that it never repeats a number that its original issued."""

from __future__ import annotations

import math

from tenfold.cluster.ports import View
from tenfold.node.engines.database.connection import ApplicationFactory, Connection
from tenfold.node.engines.database.pages import HEADER, HEADER_KEY, AppliedPages, PageStore


def advance_counters(view: View, create_application: ApplicationFactory, floor: int) -> None:
    """Make all later commit numbers and outbox numbers greater than `floor`. This creates a database if there is none.

    Commit numbers are the versions of items. Another shard would drop a repeated outbox number as a duplicate.
    """
    view.put(HEADER_KEY, HEADER.pack(AppliedPages(view).page_count, floor))
    applied = AppliedPages(view)
    pages = PageStore(applied)
    connection = Connection(create_application, pages, None, None)
    try:
        connection.sqlite.execute("DELETE FROM sqlite_sequence WHERE name='outbox'")
        connection.sqlite.execute("INSERT INTO sqlite_sequence VALUES('outbox', ?)", (floor,))
        delta = pages.take_delta(math.inf)
    finally:
        connection.close()
    assert delta is not None, "a row was written"
    applied.apply(delta, view)
