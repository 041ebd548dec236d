"""The names of the rules that keep a failure or a difference from being a finding. `judge.py` has most of the rules."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Rule(StrEnum):
    """Reports print these values, and docs/explore.md explains each."""

    VARIES = "varies-without-faults"
    DEPENDS_ON_ORDER = "depends-on-order"
    AT_LEAST_ONCE = "at-least-once"
    EXPIRES = "expires"
    JOB_QUEUE_STATE = "job-queue-state"
    COMPENSATED = "compensated"
    ORPHAN = "orphan-object"
    RESENT = "resent-message"
    ATTEMPT_RECORD = "record-of-attempt"
    SKIPPED_ID = "skipped-id"
    GAVE_UP = "gave-up"
    DELAYED = "delayed"
    DROPPED_JOB = "job-dropped-by-library"
    TOO_EARLY = "checked-too-early"
    SHORTCUT = "caused-by-shortcut"
    NOT_REPEATED = "difference-not-repeated"


MAY_BE_INTENDED = (Rule.COMPENSATED, Rule.ORPHAN, Rule.RESENT, Rule.ATTEMPT_RECORD, Rule.SKIPPED_ID)
"""These excuse another outcome that the program seems to have chosen. Only a check can say whether it is right."""


@dataclass(frozen=True)
class Excuse:
    """One application of a rule."""

    rule: str
    subject: str
    """A clause that says what was excused."""
    evidence: str
    """A clause that says what was observed."""
    place: str = ""
    """For a difference, the pattern that `--ignore` would take."""
