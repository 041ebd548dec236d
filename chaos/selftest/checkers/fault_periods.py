"""Pairs the fault events of a history into periods, from the injection of each fault until it was undone.

The history is the record of a chaos run. It records each step, such as a kill or the restart that undoes it, as two
events: one of the `type` `invoke` when the step begins, and another when it ends. An event's `f` is the step's name,
and its `node` is the step's target. The reports draw the periods, and the checkers decide from them which failures a
fault explains.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType

from tenfold.chaos.nemesis.catalog import CLOSED_PORT_NOTE, explain_fault, step_named
from tenfold.chaos.nemesis.effects import Step
from tenfold.chaos.nemesis.faults.disk import WIPED_NOTE, Wipe
from tenfold.chaos.nemesis.faults.membership import DESTROYED_NOTE
from tenfold.chaos.selftest.history import History

_Subject = tuple[str, int | None]
NOUNS_BY_NOTE = MappingProxyType(
    {WIPED_NOTE: Wipe.noun, DESTROYED_NOTE: "destroyed node", CLOSED_PORT_NOTE: "disconnection"}
)
"""A history records these as other faults with a note."""


@dataclass(slots=True)
class FaultPeriod:
    """One fault and the time for which it was active, in nanoseconds since the start of the run.

    `kind` is the name that reports show, `target` is a node or a workload's worker process, and `note` has the details
    that were recorded with the fault.
    """

    kind: str
    target: str
    note: str
    start_ns: int
    end_ns: int
    recovered_ns: int = 0
    """When the node had caught up again, or 0 if the history does not say."""
    delay_ms: float | None = None
    joint_fault: str = ""
    """For a kill: the fault of several nodes, such as `power`, of which it is a part."""
    injected_ns: int = 0
    """When a lasting fault had taken effect, or 0 if it never did."""
    cut_links: Sequence[tuple[str, str]] = ()
    entry: int | None = None
    """The entry of the timeline that asked for it."""
    undoing_ns: int = 0
    """When the step began that ended a lasting fault, such as the restart, or 0 if none did."""
    client_zones: Sequence[str] = ()
    """The zones that were cut off together with their clients."""
    workload: str = ""
    """The workload that injected the fault into its own worker process, if the run has several."""

    @property
    def worker(self) -> int | None:
        """The number of the worker process, such as 3 for `pause-holder` of `holder-3`. None for a node's fault."""
        role, _, number = self.target.partition("-")
        return int(number) if self.kind.endswith(f"-{role}") and number.isdecimal() else None

    @property
    def step(self) -> Step:
        return step_named(self.kind)

    @property
    def is_of_holder(self) -> bool:
        return self.kind.endswith("-holder")

    @property
    def counted_noun(self) -> str:
        """Empty for a step that a report does not count as a fault, such as the wait for a repair."""
        return (
            self.noun if self.is_of_holder else NOUNS_BY_NOTE.get(self.note) or self.step.noun or self.step.summary_noun
        )

    @property
    def noun(self) -> str:
        """The one name that a report has for this fault. That of `pause-holder` is `pause`."""
        role = "holder" if self.is_of_holder else self.target.partition("-")[0]  # `worker` in `worker-3`
        named = NOUNS_BY_NOTE.get(self.note) or self.step.noun or self.step.summary_noun
        return named or self.kind.removesuffix(f"-{role}")

    @property
    def label(self) -> str:
        """A text such as `pause holder-3`."""
        return f"{self.noun} {self.target}"

    @property
    def meaning(self) -> str:
        """The explanation of the fault. A fault of a worker process, such as `kill-holder`, goes by its first word."""
        first_word, _, _ = self.kind.partition("-")
        return explain_fault(self.kind) or explain_fault(first_word, on_process=True)


def find_fault_periods(history: History) -> list[FaultPeriod]:
    """Return the faults in order. One that was never undone lasts until the end of the history."""
    periods = []
    # The faults of a timeline may overlap on one node, so a fault is identified by its node and its entry.
    lasting: dict[_Subject, FaultPeriod] = {}  # the faults that no step has begun to undo yet
    by_final_step: dict[tuple[str, _Subject], FaultPeriod] = {}  # the periods that end when this running step ends
    recovering: dict[_Subject, FaultPeriod] = {}  # the last lasting fault, until its node has caught up
    for event in history.faults:
        if event.node is None:  # an event of the whole cluster, such as `healed`
            continue
        subject = (event.node, event.entry)
        step = step_named(event.f)
        if event.f == "recovered":
            if subject in recovering:
                recovering.pop(subject).recovered_ns = event.time
            if subject in lasting:
                lasting.pop(subject).end_ns = event.time
        elif event.type != "invoke":  # A step has ended.
            if (event.f, subject) in by_final_step:
                by_final_step.pop((event.f, subject)).end_ns = event.time
            elif subject in lasting and lasting[subject].step == step:
                lasting[subject].injected_ns = event.time
        elif subject in lasting and not step.noun:  # This step is no fault itself, so it undoes the node's fault.
            lasting[subject].undoing_ns = event.time
            by_final_step[event.f, subject] = lasting.pop(subject)
        else:
            period = FaultPeriod(event.f, event.node, event.note or "", event.time, history.end_ns)
            period.joint_fault = event.joint_fault or ""
            period.entry = event.entry
            period.workload = event.workload
            period.delay_ms = event.delay_ms
            period.cut_links = event.links or ()
            period.client_zones = event.client_zones or ()
            periods.append(period)
            if step.undo_step:
                lasting[subject] = recovering[subject] = period
            else:
                by_final_step[event.f, subject] = period
    return periods


def find_reported_faults(history: History) -> list[FaultPeriod]:
    """Return the faults as the reports show them: the kills of a joint fault become one period with its name."""
    reported: list[FaultPeriod] = []
    for period in find_fault_periods(history):
        last = reported[-1] if reported else None
        if last is not None and last.kind == period.joint_fault and period.start_ns < last.end_ns:
            last.target += f", {period.target}"
        else:
            reported.append(replace(period, kind=period.joint_fault or period.kind))
    return reported
