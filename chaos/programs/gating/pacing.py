"""How a run is carried out, apart from its plan. The search derives this from the earlier runs."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum

from tenfold.chaos.programs.gating.job_queues.interface import JobQueue
from tenfold.chaos.programs.gating.plan import Plan, Shape
from tenfold.chaos.programs.gating.trace import Operation

PATIENCE_S = 4.0
"""A failed run gives its background processes this much longer, since a retry may well sleep for three seconds."""


class Shortcut(StrEnum):
    """A way in which a runner may save time. A runner ignores those that it does not have."""

    SNAPSHOT = "restoring a snapshot instead of running the setup"
    PRELOAD = "preloading the program's imports"
    SHORT_BACKOFF = "shortening the back-off of clients"


@dataclass(frozen=True)
class Pacing:
    generic: Collection[Operation] = ()
    """The operations whose resources have other names in each run."""
    pause_s: float = 0.0
    """How long the program may rest between two steps of its work. A hold waits this much longer."""
    quiet_s: float = 1.0
    """The background processes count as done once the program has been idle for this long."""
    is_patient: bool = False
    """Whether `quiet_s` already includes `PATIENCE_S`."""
    heartbeats: Collection[Shape] = ()
    """The writes that the program repeats for ever. Their repetition is no progress."""
    job_queues: Collection[JobQueue] = ()
    """The libraries that earlier runs have shown, so that their rules apply from the first request."""
    chain: Plan = ()
    """Further faults, each of which is injected only if retries have absorbed all faults before it."""
    shortcuts: frozenset[Shortcut] = frozenset()
    shifts_sequences: bool = False
    """Whether the sequences of Postgres skip numbers after the setup, which shows the values that come from them."""
