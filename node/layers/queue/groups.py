"""Which group of a fifo queue has its turn. Law: one receiver at a time has messages of a group, and they are its first."""

from __future__ import annotations

from typing import Any

from tenfold.node.layers.queue.tables import UNLOCKED

WALKED = 1000
"""Messages that are looked at for the first of a free group, before it is sought among the groups."""


def free_group(sql: Any, queue: str, now_ms: int, oldest: int) -> str:
    """Nothing of it is received, and its first message is there; the first of all such, or ""."""
    seen: set[str] = set()
    walked = sql(
        "SELECT id, grp FROM message INDEXED BY message_order WHERE queue=? AND grp<>'' AND id>=? ORDER BY id LIMIT ?",
        (queue, oldest, WALKED),
    ).fetchall()
    for first, group in walked:
        if group not in seen and _is_free(sql, queue, group, first, now_ms):
            return group  # type: ignore[no-any-return]
        seen.add(group)
    free, group = [], ""
    while len(walked) == WALKED:
        row = sql(
            "SELECT grp FROM message INDEXED BY message_group WHERE queue=? AND grp>? AND grp<>'' ORDER BY grp LIMIT 1",
            (queue, group),
        ).fetchone()
        if row is None:
            break
        (group,) = row
        (first,) = sql(
            "SELECT min(id) FROM message INDEXED BY message_group WHERE queue=? AND grp=? AND grp<>'' AND id>=?",
            (queue, group, oldest),
        ).fetchone()
        if first is not None and group not in seen and _is_free(sql, queue, group, first, now_ms):
            free.append((first, group))
    return min(free)[1] if free else ""


def _is_free(sql: Any, queue: str, group: str, first: int, now_ms: int) -> bool:
    taken = (
        "SELECT 1 FROM message INDEXED BY message_taken WHERE queue=? AND grp=? AND due>? AND grp<>'' AND receives>0"
    )
    there = f"SELECT 1 FROM message m WHERE id=? AND due<=? AND {UNLOCKED} AND NOT EXISTS ({taken})"
    return sql(there, (first, now_ms, queue, group, now_ms)).fetchone() is not None
