"""Decide which Postgres schema stands for each SQLite database of SQLAlchemy.

Suites open a new SQLite database for each test, in memory or under a random name. A Postgres database for each would be
slow, and its name would differ between two runs of one test. So a fixed set of schemas exists from the start, and a
database *claims* a free one when it is used.

A claim lasts as long as the data does. The explorer's restore before each run empties a schema, unless an import or a
shared fixture that is still set up has filled it. Those are the *holders* of the claim:

    used by                      database   schema     free again
    conftest.py, on import       app.db     sqlite_16  never
    a fixture of the module      :memory:   sqlite_15  at the first run after the fixture's teardown
    a test, or its own fixture   :memory:   sqlite_1   at the next run

Runs of one test are compared, so they must use the same schemas, whichever fixtures of other tests are still set up.
A run therefore counts from the other end than the rest, and a database returns to its first schema if that is free.
"""

from __future__ import annotations

import threading
from dataclasses import dataclass, field

SCHEMAS = tuple(f"sqlite_{number}" for number in range(1, 17))


@dataclass(eq=False)
class Holder:
    """The imports, a shared fixture or a run."""

    is_run: bool = False
    has_ended: bool = False


@dataclass
class _Claim:
    schema: str
    holders: set[Holder] = field(default_factory=set)


class Schemas:
    def __init__(self) -> None:
        self.holder = Holder()
        """What is running now."""
        self._claims: dict[str, _Claim] = {}  # by the name of the SQLite database
        self._first_schemas: dict[str, str] = {}  # by the same
        self._lock = threading.Lock()

    def claim(self, database: str) -> str:
        """Return the schema of a database. Raises RuntimeError if none is free."""
        with self._lock:
            if database not in self._claims:
                self._claims[database] = _Claim(self._choose_schema(database))
            self._claims[database].holders.add(self.holder)
            return self._claims[database].schema

    def _choose_schema(self, database: str) -> str:
        taken = {claim.schema for claim in self._claims.values()}
        free = [schema for schema in SCHEMAS if schema not in taken]
        if not free:
            raise RuntimeError(f"--postgres replaces at most {len(SCHEMAS)} SQLite databases in one test")
        next_schema = free[0] if self.holder.is_run else free[-1]
        first_schema = self._first_schemas.setdefault(database, next_schema)
        return first_schema if first_schema in free else next_schema

    def free_emptied(self) -> list[str]:
        """End the claims without a holder, and return their databases. The data must just have been restored."""
        with self._lock:
            for claim in self._claims.values():
                claim.holders = {holder for holder in claim.holders if not holder.has_ended}
            emptied = [database for database, claim in self._claims.items() if not claim.holders]
            for database in emptied:
                del self._claims[database]
            return emptied
