"""What the module `snapshot.py` of an engine reads from. See docs/internals/backup.md.

Such a module defines `survey(shard: ShardSurvey) -> None`. It reports the data that changes by itself, and saves the
rows of its state machine if it has one. The tables of the shard database are saved without its help.
"""

from collections.abc import Iterable
from typing import Any

from tenfold.cluster.ports import View
from tenfold.node.engines.background import local_sql
from tenfold.node.engines.reset.hook import Lifetime
from tenfold.node.replication.replica import Replica


class ShardSurvey:
    """One shard at the moment of a snapshot."""

    def __init__(self, replica: Replica, lifetime: Lifetime, wall_ms: int) -> None:
        self.lifetime = lifetime
        self.wall_ms = wall_ms
        self.time_ms = replica.applier.time_ms
        """The shard time."""
        self.rows_by_machine: dict[str, Iterable[tuple[bytes, bytes]]] = {}
        """The rows to restore. A deterministic state machine without an entry prevents a snapshot while it has data."""
        self._replica = replica

    def view(self, machine: str) -> View:
        return self._replica.state.view(machine)

    def select(self, statement: str) -> list[Any]:
        """Return the rows of a query from the shard database, or none if the shard has never used it."""
        sql = local_sql(self._replica)
        return list(sql(statement)) if sql is not None else []
