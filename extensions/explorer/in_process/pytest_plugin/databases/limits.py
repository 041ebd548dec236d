"""Name the limit of `--postgres` that may have failed a test which passes on SQLite."""

from __future__ import annotations

import re
from collections.abc import Iterator

DUPLICATE_ID = re.compile(r'duplicate key value violates unique constraint "(?:\w+_pkey|pk_\w+)"')
CHOSEN_ID = (
    "a limit of --postgres: if a test chooses an id itself, Postgres may generate the same id later, whereas SQLite "
    "continues after the highest one; let the database generate all ids, or choose high ones"
)
DELETED_FILE = (
    "a limit of --postgres: deleting or replacing the file of a SQLite database leaves its tables in Postgres as they "
    "are; drop the tables instead, or use a new path"
)


def name_limits(failure: str, *, has_lost_file: bool) -> Iterator[str]:
    """`has_lost_file` says that the test has used a database after its file was deleted or replaced."""
    if DUPLICATE_ID.search(failure):
        yield CHOSEN_ID
    if has_lost_file:
        yield DELETED_FILE
