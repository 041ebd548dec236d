"""The table in docs/internals/planted-bugs.md, from the catalogue of the simulator's bugs."""

from __future__ import annotations

from docs.generate.markdown import replace_block, table
from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE


def update(page: str) -> str:
    """Return `page` with the current table."""
    rows = [(bug.name, bug.description, f"`{bug.workload}`", bug.profile) for bug in CATALOGUE.values()]
    return replace_block(page, "bugs", table(("bug", "what it does wrong", "workload", "fault profile"), rows))
