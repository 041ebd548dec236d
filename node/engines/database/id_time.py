"""Id time: the clock from which a shard derives message ids, and the versions and generations of objects.

A restore or a recovery rewinds shard time. Ids that followed it would repeat, and a receipt from the old cluster could
then delete a newer message. Shard time cannot jump ahead instead, because all data with a TTL would expire.

Id time is therefore shard time plus an offset. The offset is 0 in a new cluster, and each restore begins an *era* with
a larger one. All eras are kept, so that the age of an older message still follows from its id. Counters
that do not follow time, such as the ids in a graph, continue above the `counter_floor` of the era.

An era is a row of `sqlite_sequence`, SQLite's table of counters. Every release has that table, and a reset spares it.
"""

from typing import NamedTuple

from tenfold.node.engines.database.database import Execute

ERA_PREFIX = "id time after "
"""An era's row has this name, followed by the shard time of the restore. Its value is the offset."""
SELECT_ERAS = f"SELECT name, seq FROM sqlite_sequence WHERE name GLOB '{ERA_PREFIX}*' ORDER BY seq DESC"
JUMP_WITHOUT_CLOCK_MS = 30 * 86_400_000
"""How far id time jumps if the restoring host's clock is behind the data, and thus says nothing about its age."""
NUMBERS_PER_MS = 1000
"""More numbers than a counter can issue in a millisecond."""


class Era(NamedTuple):
    restored_at_ms: int
    offset_ms: int


def _read_eras(sql: Execute) -> list[Era]:
    """Return the eras that restores have begun, the newest first."""
    return [Era(int(name.removeprefix(ERA_PREFIX)), offset_ms) for name, offset_ms in sql(SELECT_ERAS)]


def current_offset_ms(sql: Execute) -> int:
    """Return what new ids add to shard time. It never changes while a cluster runs."""
    return max((era.offset_ms for era in _read_eras(sql)), default=0)


def counter_floor(sql: Execute) -> int:
    """Return a number above all that a counter has issued in any cluster before this era, or 0 if there was no restore.

    This requires that the counter skips to the floor in each era, and then issues less than NUMBERS_PER_MS.
    """
    return max((era.restored_at_ms + era.offset_ms for era in _read_eras(sql)), default=0) * NUMBERS_PER_MS


def to_id_time(sql: Execute, shard_ms: int) -> int:
    """Return the lowest id time of an earlier shard time. The millisecond of a restore has two."""
    for era in _read_eras(sql):
        if shard_ms > era.restored_at_ms:
            return shard_ms + era.offset_ms
    return shard_ms


def to_shard_time(sql: Execute, id_ms: int) -> int:
    """Return the shard time at which an id with this time was issued."""
    for era in _read_eras(sql):
        if id_ms - era.offset_ms >= era.restored_at_ms:
            return id_ms - era.offset_ms
    return id_ms


def begin_era(sql: Execute, shard_ms: int, clock_ms: int) -> None:
    """Make id time continue at `clock_ms`, the real time since a fixed date before which no cluster ran.

    Id time runs no faster than real time. No cluster with the same past can therefore have reached `clock_ms`, not even
    one that was restored from the same backup.
    """
    id_ms = shard_ms + current_offset_ms(sql)
    next_id_ms = clock_ms if clock_ms > id_ms else id_ms + JUMP_WITHOUT_CLOCK_MS
    sql("INSERT INTO sqlite_sequence VALUES(?, ?)", (f"{ERA_PREFIX}{shard_ms}", next_id_ms - shard_ms))
