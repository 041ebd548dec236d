"""Reports violations while a run is still going.

The results of scenarios, sequences and comparisons of replicas, and the crash of a node, are known at once and recorded
in the history. An *alarm* repeats such an event on the screen. The verdict still comes from the whole history, in which
the checkers of the workloads and of the nodes' logs may find more.
"""

import asyncio

from tenfold.chaos.base.report.markup import shorten
from tenfold.chaos.selftest.checkers.cluster import COMPARED, CRASHED, RECOVERS, REPLICAS_AGREE
from tenfold.chaos.selftest.checkers.result import Progress
from tenfold.chaos.selftest.history import CLUSTER, PROBE, SEQUENCE, Event
from tenfold.chaos.selftest.progress import Notice
from tenfold.chaos.selftest.sequences.steps import Comparison
from tenfold.chaos.selftest.sequences.story import RecordedStep

SHOWN_CHARACTERS_MAX = 300


class Alarms:
    """Prints the first violation of each guarantee. `raised` is set from the first one on."""

    def __init__(self, progress: Progress) -> None:
        self.raised = asyncio.Event()
        self._progress = progress
        self._guarantees: set[str] = set()

    def notice(self, event: Event) -> None:
        """Look at an event that has just been recorded."""
        if (violation := _violation_in(event)) is None or violation[0] in self._guarantees:
            return
        guarantee, text = violation
        self._guarantees.add(guarantee)
        self.raised.set()
        printable = "".join(character if character.isprintable() else " " for character in text)
        self._progress(Notice(f"violation of {guarantee}: {shorten(printable, SHOWN_CHARACTERS_MAX)}"))


def _violation_in(event: Event) -> tuple[str, str] | None:
    """Return the guarantee that an event shows to be broken, and how."""
    if event.process == PROBE and event.type == "fail" and not event.call:  # A probe's call may well fail.
        return event.f, event.note or ""
    if event.process == CLUSTER and event.type == "fail" and event.f == COMPARED:
        return REPLICAS_AGREE.name, event.note or ""
    if event.process == CLUSTER and event.f == CRASHED:
        return RECOVERS.name, event.note or ""
    if event.process == SEQUENCE and isinstance(event.result, Comparison) and event.result.program is not None:
        step = RecordedStep(event, event.result)
        return f"{event.f}-{step.violated}", f"the sequence {event.key} differs at {step}: {step.difference}"
    return None
