"""Explains each violated guarantee in a few lines: what went wrong, the calls that show it, and the faults before it.

One bug can break many guarantees, each many times. Only one violation of each guarantee is explained, and every service
gets its turn before any gets a second one.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import chain, zip_longest
from typing import NamedTuple

from tenfold.chaos.base.report.clock import counting_from
from tenfold.chaos.base.report.markup import shorten
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.guarantees import GuaranteeResult
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness, one_line
from tenfold.chaos.selftest.history import Operation
from tenfold.chaos.selftest.report.node_faults import (
    describe_moment,
    describe_preceding_faults,
    describe_surrounding_faults,
    of_nodes,
)
from tenfold.chaos.selftest.report.services import service_of
from tenfold.chaos.selftest.report.witnesses import describe_call

SEEN_AT = re.compile(r" \(seen at [\d.]+ s\)$|, seen at [\d.]+ s(?=\)$)")
"""The end of many violations' texts, which the sentence on the faults would repeat."""
TEXT_CHARACTERS_MAX = 600
STEP_CHARACTERS_MAX = 300
STEPS_MIN = 5
"""Fewer lines could not show the first call, a gap, and the last call with both of its replies."""
LINES_MIN = 2
"""An explanation always has its sentence and its faults."""


class Explanation(NamedTuple):
    guarantee: str
    sentence: str
    steps: Sequence[str]
    faults: str


def explain_violations(check: CheckResult) -> list[Explanation]:
    """Return an explanation for each violated guarantee. Losses of data come first."""
    by_service: dict[str, list[Explanation]] = {}
    for explanation in sorted(_explain_run(check), key=lambda entry: not entry.guarantee.endswith("-durable")):
        by_service.setdefault(service_of(explanation.guarantee), []).append(explanation)
    return list(filter(None, chain.from_iterable(zip_longest(*by_service.values()))))


def explanation_lines(explanations: Sequence[Explanation], lines_max: int) -> list[str]:
    """Fit the explanations into `lines_max` lines. A service's second one appears only if all have room for steps."""
    services = len({service_of(explanation.guarantee) for explanation in explanations})
    count = min(max(services, lines_max // (LINES_MIN + STEPS_MIN)), (lines_max - 1) // LINES_MIN)
    shown = explanations[:count]
    spare_lines = lines_max - LINES_MIN * len(shown) - (1 if len(explanations) > count else 0)
    lines = []
    for position, explanation in enumerate(shown, 1):
        reserved = sum(min(len(later.steps), STEPS_MIN) for later in shown[position:])
        steps = _abridge(explanation.steps, max(spare_lines - reserved, min(spare_lines, STEPS_MIN)))
        spare_lines -= len(steps)
        lines += [explanation.sentence, *(f"  {line}" for line in (*steps, explanation.faults))]
    if others := explanations[len(shown) :]:
        lines.append(f"Also violated: {', '.join(dict.fromkeys(other.guarantee for other in others))}.")
    return list(map(one_line, lines))


def faults_concerning(witness: Witness, faults: Sequence[FaultPeriod]) -> list[FaultPeriod]:
    """Return the faults of nodes, and those of the lock holders whose operations show the violation."""
    of_holders = [fault for fault in faults if fault.target in witness.workers]
    return sorted([*of_nodes(faults), *of_holders], key=lambda fault: fault.start_ns)


def number_steps(witness: Witness) -> list[str]:
    """Return the lines of a story. An excerpt of a program gets no numbers, so that it stays Python."""
    return [step if witness.program else f"{number}. {step}" for number, step in enumerate(witness.story, 1)]


def _abridge(steps: Sequence[str], count: int) -> Sequence[str]:
    """Keep the first call, which usually stores the data, and the last steps."""
    if len(steps) <= count:
        return steps
    if count < STEPS_MIN:
        return []
    first_call = [step for step in steps[: 2 - count] if not step.startswith("#")][:1]
    return [*first_call, "...", *steps[len(first_call) + 1 - count :]]


def _explain_run(check: CheckResult) -> Iterator[Explanation]:
    for name, group in check.groups.items():
        yield from (entry._replace(sentence=f"{entry.sentence} (group {name})") for entry in _explain_run(group))
    if check.groups or not check.violations:
        return
    by_guarantee: dict[str, list[Witness]] = {}
    with counting_from(check.zero_s):
        for witness in check.witnesses():
            by_guarantee.setdefault(witness.guarantee, []).append(witness)
        if not by_guarantee:
            violated = (row.name for row in check.guarantees if row.result is GuaranteeResult.VIOLATED)
            by_guarantee[next(violated, "")] = [Witness(check.violations[0])]
        explanations = [_explain(name, witnesses, check.faults) for name, witnesses in by_guarantee.items()]
    yield from explanations


def _explain(guarantee: str, witnesses: Sequence[Witness], all_faults: Sequence[FaultPeriod]) -> Explanation:
    witness = witnesses[0]
    service = service_of(guarantee)
    calls = sorted({call.invoked: call for call in witness.operations}.values(), key=_ended_ns)
    faults = faults_concerning(witness, all_faults)
    steps = witness.story or [f"{describe_moment(faults, _ended_ns(call))}: {describe_call(call)}" for call in calls]
    text = shorten(SEEN_AT.sub("", witness.text.removeprefix(f"{service}: ")), TEXT_CHARACTERS_MAX)
    others = " (one of several cases)" if len(witnesses) > 1 else ""
    return Explanation(
        guarantee,
        f"{guarantee or 'A guarantee'} was violated{others}: {text}",
        [shorten(step, STEP_CHARACTERS_MAX) for step in number_steps(witness._replace(story=steps))],
        _describe_faults(witness, calls, faults),
    )


def _describe_faults(witness: Witness, calls: Sequence[Operation], faults: Sequence[FaultPeriod]) -> str:
    if witness.seen_ns is None and len(calls) == 1:  # What contradicts the call, such as an expiry, may come later.
        return describe_surrounding_faults(faults, _ended_ns(calls[0]))
    since_ns = min((call.invoked_ns for call in calls), default=None) if witness.since_ns is None else witness.since_ns
    seen_ns = max(map(_ended_ns, calls), default=None) if witness.seen_ns is None else witness.seen_ns
    return describe_preceding_faults(faults, since_ns, seen_ns)


def _ended_ns(call: Operation) -> int:
    return call.completed_ns or call.invoked_ns
