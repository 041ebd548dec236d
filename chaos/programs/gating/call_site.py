"""The place in a program's source from which a request was sent."""

from __future__ import annotations

from typing import NamedTuple


class CallSite(NamedTuple):
    path: str
    line: int
    function: str
    context: str = ""
    """The text of the line and the names of its callers, which tell sites apart without line numbers."""

    def __str__(self) -> str:
        return f"{self.path}:{self.line} in {self.function}"
