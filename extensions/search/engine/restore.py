"""Advances the sequence number and the primary term after a restore. See node/engines/database/counters.py."""

import msgspec

from tenfold.extensions.search.engine.store import PRIMARY_TERM_COUNTER
from tenfold.node.engines.database.counters import advance_autoincrement, last_autoincrement
from tenfold.node.engines.database.database import Execute

COMMITS_PER_SEARCH_SEQ = 1024
"""The sequence number of search documents has only 40 bits, so its floor is the commit number divided by this."""
SEARCH_SEQ_JUMP_MIN = 1 << 20
"""A bulk load can overtake that floor. The number then jumps by one to two times this, depending on the floor."""


def advance_counters(sql: Execute, floor: int) -> None:
    """Begin a new primary term, so that no earlier `if_seq_no` matches, and make the sequence number jump.

    New indexes take their ids from that. With a repeated id, a new index would inherit the documents that a lost
    index has left in other shards.
    """
    floor //= COMMITS_PER_SEARCH_SEQ
    _begin_term(sql, max(floor, last_autoincrement(sql, PRIMARY_TERM_COUNTER) + 1, 2))
    last_number = last_autoincrement(sql, "doc")
    if last_number >= floor:
        floor = last_number + SEARCH_SEQ_JUMP_MIN + floor % SEARCH_SEQ_JUMP_MIN
    advance_autoincrement(sql, "doc", floor)


def _begin_term(sql: Execute, term: int) -> None:
    """Give `term` to the indexes whose home is this shard, and to those that are created here later."""
    advance_autoincrement(sql, PRIMARY_TERM_COUNTER, term)
    for name, body in sql("SELECT name, body FROM home WHERE idx != 0").fetchall():  # An alias has no number.
        definition = msgspec.json.decode(body) | {"primary_term": term}
        sql("UPDATE home SET body=? WHERE name=?", (msgspec.json.encode(definition), name))
