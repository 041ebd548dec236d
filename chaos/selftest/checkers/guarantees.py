"""Guarantees, the unit of a verdict.

A guarantee is one promise of the manual that a fault could break. Its occasion is the situation in which a faulty
cluster would break it, such as a read that reaches a deposed leader. A history without a violation proves nothing
unless that situation arose, so a checker counts the occasions, and a guarantee without one is never `held`.

A workload lists its guarantees in `WorkloadSpec.guarantees`. Its checker marks each `Witness` with the name of the
guarantee that it breaks, and returns one `Guarantee.assess` for each in `CheckResult.guarantees`.

Several workloads share a checker, so a guarantee is defined under a short name, such as `durable`. Users see it after
the name of the workload, as in `kv-durable`; `verdict.py` adds that prefix.
"""

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple, Protocol

import msgspec

from tenfold.chaos.base.report.markup import format_count


class GuaranteeResult(StrEnum):
    """What a history shows about a guarantee."""

    HELD = "held"
    VIOLATED = "violated"
    UNDECIDED = "undecided"
    NOT_EXERCISED = "not-exercised"


MOST_TELLING_FIRST = (
    GuaranteeResult.VIOLATED,
    GuaranteeResult.UNDECIDED,
    GuaranteeResult.HELD,
    GuaranteeResult.NOT_EXERCISED,
)


class Assessment(msgspec.Struct, frozen=True):
    """One row of the table of guarantees, as `--json` prints it."""

    name: str
    result: GuaranteeResult
    occasions: int
    evidence: str
    """What was observed, the first violation, the open question, or how to bring the occasion about."""


class _Witness(Protocol):
    """The part of a `Witness` that an assessment needs."""

    @property
    def text(self) -> str: ...

    @property
    def guarantee(self) -> str: ...


class Guarantee(NamedTuple):
    """The one definition of a guarantee, from which the manual's table is generated."""

    name: str
    """The short name, without the workload."""
    promise: str
    """The sentence that the manual promises."""
    occasion: str
    """A sentence on the situation that is counted, and on how the run brings it about."""
    advice: str = "raise --duration"
    """What to change if a run had no occasion."""
    bug: str = ""
    """A planted bug of the catalogue that breaks the guarantee on real processes."""
    faults: str = "kill"
    """A value of `--faults` with which a run of 15 s has the occasion, and catches that bug."""
    service: str = ""
    """Replaces the workload in the full name, if the guarantee is the same for all workloads of a service."""
    needs_processes: str = ""
    """Why only real processes can check it, as a sentence for the reference. It is empty if the simulator can."""
    occasions_min: int = 1
    """How many occasions it needs to hold. A faulty cluster fails only some of those that depend on a race."""

    def full_name(self, workload: str) -> str:
        return f"{self.service or workload}-{self.name}"

    def assess(
        self, occasions: int, evidence: str, violations: Iterable[_Witness] = (), undecided: Sequence[str] = ()
    ) -> Assessment:
        """Return the result of this guarantee.

        `evidence` describes the `occasions`, and is shown if the guarantee held. Only those `violations` count that
        name this guarantee. `undecided` are the questions about it that the history cannot answer.
        """
        texts = [violation.text for violation in violations if violation.guarantee == self.name]
        if texts:
            return Assessment(self.name, GuaranteeResult.VIOLATED, max(occasions, 1), _first_of(texts))
        if undecided:
            return Assessment(self.name, GuaranteeResult.UNDECIDED, occasions, _first_of(undecided))
        if occasions < self.occasions_min:
            too_few = f"only {occasions} of the {self.occasions_min} occasions that it needs; " if occasions else ""
            return Assessment(self.name, GuaranteeResult.NOT_EXERCISED, 0, too_few + self.advice)
        return Assessment(self.name, GuaranteeResult.HELD, occasions, evidence)


def merge_assessments(rows: Iterable[Assessment]) -> list[Assessment]:
    """Return one row for each guarantee of several runs. It has the most telling result, and all occasions."""
    rows_by_name: dict[str, list[Assessment]] = {}
    for row in rows:
        rows_by_name.setdefault(row.name, []).append(row)
    merged = []
    for name, same_name in rows_by_name.items():
        first = min(same_name, key=lambda row: MOST_TELLING_FIRST.index(row.result))
        others = sum(row.result is first.result for row in same_name) - 1
        is_repeated = others and first.result is not GuaranteeResult.NOT_EXERCISED
        evidence = (
            f"{first.evidence}; likewise in {format_count(others, 'other run')}" if is_repeated else first.evidence
        )
        merged.append(Assessment(name, first.result, sum(row.occasions for row in same_name), evidence))
    return merged


def _first_of(findings: Sequence[str]) -> str:
    others = f" (and {len(findings) - 1:,} more)" if len(findings) > 1 else ""
    return findings[0] + others
