"""How much attention an entry of a report deserves. docs/request-races.md says which outcome has which level."""

from __future__ import annotations

from enum import StrEnum


class Level(StrEnum):
    FINDING = "finding"
    """Data is wrong. The terminal has it in full, and the exit code is 1."""
    WARNING = "warning"
    """Users see something wrong, but the data is right. It has one line, and fails only a strict search."""
    NOTE = "note"
    """It differs harmlessly. The terminal has only a count."""
