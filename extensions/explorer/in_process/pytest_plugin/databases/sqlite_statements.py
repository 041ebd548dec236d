"""Recognise the statements that only configure SQLite, and that Postgres would reject.

A PRAGMA that asks for data, such as `table_info`, is none of them. It fails, since an invented answer would mislead.
"""

from __future__ import annotations

import re

CONFIGURATION = re.compile(
    r"""(?: \s*
            (?: PRAGMA \s+ [\w.]+ \s* = [^;]+
              | PRAGMA \s+ (?:optimize|wal_checkpoint) [^;]*
              | BEGIN \s+ (?:DEFERRED|IMMEDIATE|EXCLUSIVE) [^;]*  # The driver begins the transaction anyway.
            )
            (?:;|$)
        )+ \s*
    """,
    re.IGNORECASE | re.VERBOSE,
)
NO_EFFECT = "SELECT 1"


def for_postgres(statement: str) -> str:
    return NO_EFFECT if CONFIGURATION.fullmatch(statement) else statement
