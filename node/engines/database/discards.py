"""Counts the deliveries that a shard has discarded because their destination no longer exists, or refuses them.

Keeping them would fill the disk, and would put old messages into a later queue or topic of the same name. `status`
reports the counts instead. The table is created with its first row, so that other shards do not pay for it.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

DESTINATIONS_MAX = 100
"""A shard keeps the counts of this many destinations, those with the latest discards."""
CREATE_TABLE = """CREATE TABLE IF NOT EXISTS discarded(
    destination TEXT PRIMARY KEY, count INTEGER, time_ms INTEGER) WITHOUT ROWID"""


class Discards(NamedTuple):
    """The discarded messages for one destination, such as "queue jobs". `time_ms` is the shard time of the last."""

    destination: str
    messages: int
    time_ms: int


def record_discard(sql: Callable[..., Any], destination: str, now_ms: int) -> None:
    """Count one discarded message."""
    sql(CREATE_TABLE)
    upsert = "INSERT INTO discarded VALUES(?1,1,?2) ON CONFLICT DO UPDATE SET count=count+1, time_ms=?2 RETURNING count"
    if sql(upsert, (destination, now_ms)).get == 1:
        oldest = f"SELECT destination FROM discarded ORDER BY time_ms DESC LIMIT -1 OFFSET {DESTINATIONS_MAX}"
        sql(f"DELETE FROM discarded WHERE destination IN ({oldest})")


def list_discards(sql: Callable[..., Any]) -> list[Discards]:
    """Return the counts, sorted by destination."""
    if not sql("SELECT 1 FROM sqlite_schema WHERE name='discarded'").get:
        return []
    return [Discards(*row) for row in sql("SELECT destination, count, time_ms FROM discarded")]
