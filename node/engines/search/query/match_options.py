"""The parsed options of a full-text query, which options.py reads from a request."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, tzinfo

from tenfold.node.engines.search.analysis import Analyzer
from tenfold.node.engines.search.errors import parsing_error

FUZZINESS = re.compile(r"([012])(?:\.0)?|AUTO(?::(\d{1,3}),(\d{1,3}))?")


@dataclass(frozen=True, slots=True)
class MatchOptions:
    """The options of a full-text query. `minimum` maps the number of optional terms to how many must match."""

    require_all: bool = False
    minimum: Callable[[int], int] | None = None
    fuzziness: str | None = None
    transpositions: bool = True
    slop: int = 0
    analyzer: Analyzer | None = None
    zone: tzinfo = UTC
    max_expansions: int | None = None
    """How many words the prefix at the end of a phrase may stand for."""


def edit_distance(fuzziness: str, word: str) -> int:
    """Return how many edits `fuzziness` allows for a word. AUTO allows one from 3 characters, and two from 6."""
    match = FUZZINESS.fullmatch(fuzziness.upper())
    if match is None:
        raise parsing_error(f"[fuzziness] is [{fuzziness}], must be 0, 1, 2 or AUTO")
    distance, one_edit_length, two_edits_length = match.groups()
    if distance:
        return int(distance)
    thresholds = int(one_edit_length or 3), int(two_edits_length or 6)
    return sum(1 for length in thresholds if len(word) >= length)
