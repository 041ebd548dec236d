"""How much attention an entry of a report deserves.

Any fault can lead to a finding. The lower levels grade races between HTTP requests, as docs/reference/exploration.md
lists, and the work that a test leaves half done.
"""

from enum import StrEnum


class Level(StrEnum):
    FINDING = "finding"
    """Data is wrong. The terminal has it in full, and the exit code is 1."""
    WARNING = "warning"
    """Users see an error, or work is half done. It has one line, and fails only with --strict."""
    NOTE = "note"
    """The data differs harmlessly from the baseline. The terminal has only a count."""
