"""Explains each violated guarantee in a few lines: what went wrong, the calls that show it, and the faults before it.

One bug can break many guarantees, each many times. Only the clearest case of each guarantee is explained, and every
service gets its turn before any gets a second one.
"""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tenfold.chaos.base.report.clock import counting_from, format_instant
from tenfold.chaos.base.report.markup import Block, Content, bullets, element, format_count, one_line, shorten
from tenfold.chaos.base.situations import Situation
from tenfold.chaos.selftest.checkers.disturbances import RECOVERIES
from tenfold.chaos.selftest.checkers.guarantees import GuaranteeResult
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.checkers.situations import occurred_ns
from tenfold.chaos.selftest.history import Event
from tenfold.chaos.selftest.report.cases import Case, by_turns, clearest_case, ended_ns
from tenfold.chaos.selftest.report.node_faults import (
    describe_moment,
    describe_preceding_faults,
    describe_surrounding_faults,
)
from tenfold.chaos.selftest.report.services import service_of
from tenfold.chaos.selftest.report.witnesses import describe_call
from tenfold.chaos.selftest.sequences.story import FAULTS_COMMENT

SEEN_AT = re.compile(r" \(seen at [\d.]+ s[a-z ]*\)$|, seen at [\d.]+ s[a-z ]*(?=\)$)")
"""The end of many violations' texts, which the sentence on the faults would repeat."""
TEXT_CHARACTERS_MAX = 700
BRIEF_CHARACTERS_MAX = 400
STEP_CHARACTERS_MAX = 300
STEPS_MIN = 4
"""Fewer lines seldom show how the data was stored, what happened to it, and the call that found it wrong."""
LINES_MIN = 2
"""An explanation always has its sentence and its faults."""
LEADER_CHANGES_MAX = 4
RECOVERIES_MAX = 3


class Explanation(NamedTuple):
    guarantee: str
    sentence: str
    steps: Sequence[str]
    faults: str

    @property
    def lines_wanted(self) -> int:
        return LINES_MIN + min(len(self.steps), STEPS_MIN)


def explain_violations(check: CheckResult) -> list[Explanation]:
    """Return an explanation for each violated guarantee. A service begins with its losses, and then its scenarios."""
    losses_first = sorted(_explain_run(check), key=lambda entry: not entry.guarantee.endswith("-durable"))
    return by_turns(losses_first, lambda explanation: explanation.guarantee)


def count_wanted_lines(explanations: Sequence[Explanation]) -> int:
    """Return how many lines it takes to explain one violation of each service, and to state each of the others."""
    firsts = explanations[: _count_services(explanations)]
    return sum(explanation.lines_wanted for explanation in firsts) + len(explanations) - len(firsts)


def fit_explanations(explanations: Sequence[Explanation], lines_max: int) -> Block | None:
    """Return a list of the explanations that takes at most `lines_max` lines.

    The lines go to each service's first explanation, then to one sentence for each of the others, then to the further
    steps of the first ones, and then to whole further explanations.
    """
    count = min(_count_services(explanations), (lines_max - 1) // LINES_MIN)
    firsts, others = explanations[:count], explanations[count:]
    lines_for_others = min(len(others), max(1, lines_max - sum(first.lines_wanted for first in firsts)))
    spare_lines = lines_max - LINES_MIN * count - lines_for_others
    step_counts = _share_lines(spare_lines, [len(first.steps) for first in firsts])
    spare_lines -= sum(step_counts)
    for other in others:
        if other.lines_wanted - 1 > spare_lines:  # It has a line for its sentence already.
            break
        step_counts.append(min(len(other.steps), spare_lines - 1))
        spare_lines -= step_counts[-1] + 1
    items: list[Content] = [
        (first.sentence, element("pre", "\n".join(map(one_line, (*_abridge(first.steps, steps), first.faults)))))
        for first, steps in zip(explanations, step_counts, strict=False)
    ]
    free_lines = lines_max - LINES_MIN * len(step_counts) - sum(step_counts)
    return bullets([*items, *_state_briefly(explanations[len(step_counts) :], free_lines)])


def _state_briefly(explanations: Sequence[Explanation], lines_max: int) -> list[str]:
    """Return the sentence of each. If that takes too many lines, the last one only names the remaining guarantees."""
    count = len(explanations) if len(explanations) <= lines_max else lines_max - 1
    lines = [shorten(explanation.sentence, BRIEF_CHARACTERS_MAX) for explanation in explanations[:count]]
    if rest := explanations[count:]:
        lines.append(f"Also violated: {', '.join(dict.fromkeys(other.guarantee for other in rest))}.")
    return lines


def number_steps(witness: Witness) -> list[str]:
    """Return the lines of a story. An excerpt of a program gets no numbers, so that it stays Python."""
    return [step if witness.program else f"{number}. {step}" for number, step in enumerate(witness.story, 1)]


def _count_services(explanations: Sequence[Explanation]) -> int:
    return len({service_of(explanation.guarantee) for explanation in explanations})


def _share_lines(lines: int, wishes: Sequence[int]) -> list[int]:
    """Hand the lines out one at a time, to each wish in turn until it is met."""
    shares = [0] * len(wishes)
    for turn in range(max(wishes, default=0)):
        for position, wish in enumerate(wishes):
            if turn < wish and sum(shares) < lines:
                shares[position] += 1
    return shares


def _abridge(steps: Sequence[str], count: int) -> list[str]:
    """Keep the last step, then the first call, which usually stores the data, then the latest calls, then comments."""
    calls = [position for position, step in enumerate(steps) if not step.startswith("#")]
    by_importance = dict.fromkeys([len(steps) - 1, *calls[:1], *reversed(calls), *reversed(range(len(steps)))])
    return [steps[position] for position in sorted(list(by_importance)[:count])]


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
        cases = {name: clearest_case(witnesses, check) for name, witnesses in by_guarantee.items()}
        ranked = sorted(cases, key=lambda name: (not cases[name].witness.is_scripted, cases[name].suspected_faults))
        explanations = [_explain(name, cases[name], len(by_guarantee[name])) for name in ranked]
    yield from explanations


def _explain(guarantee: str, case: Case, case_count: int) -> Explanation:
    witness = case.witness
    steps = [step for step in witness.story if not step.startswith(FAULTS_COMMENT)] or [
        f"{describe_moment(case.faults, ended_ns(call))}: {describe_call(call)}" for call in case.calls
    ]
    text = shorten(SEEN_AT.sub("", witness.text.removeprefix(f"{service_of(guarantee)}: ")), TEXT_CHARACTERS_MAX)
    if witness.headline and not witness.program:  # The text alone is then too technical.
        label, _, rest = text.partition(": ")
        is_redundant = label == witness.invariant or label.lower() in witness.headline.lower()
        text = f"{witness.headline}: {rest if rest and is_redundant else text}"
    others = " (one of several cases)" if case_count > 1 else ""
    return Explanation(
        guarantee,
        f"{guarantee or 'A guarantee'} was violated{others}: {text}",
        [shorten(step, STEP_CHARACTERS_MAX) for step in number_steps(witness._replace(story=steps))],
        _describe_surroundings(case),
    )


def _describe_surroundings(case: Case) -> str:
    """Return sentences on the faults, changes of leader and recoveries that touched the shards of a case."""
    if case.witness.needs_no_fault:
        return "No fault was involved: a node that had none gave the same reply."
    if case.has_open_end:
        return describe_surrounding_faults(case.faults, ended_ns(case.calls[0]))
    place = f"{'shards' if len(case.shards) > 1 else 'shard'} {', '.join(map(str, sorted(case.shards)))}"
    sentences = [
        describe_preceding_faults(
            case.faults,
            case.since_ns,
            case.seen_ns,
            place=place if case.shards else "",
            others=len(case.other_faults),
            has_fresh_data=case.witness.has_fresh_data,
        )
    ]
    if changes := case.leader_changes:
        texts = [
            f"shard {change.shard} {_describe_change(change.former, change.leader)} at {format_instant(change.time_ns)}"
            for change in changes[-LEADER_CHANGES_MAX:]
        ]
        earlier = [format_count(len(changes) - len(texts), "earlier one")] if len(changes) > len(texts) else []
        sentences.append(f"{'Changes' if len(changes) > 1 else 'Change'} of leader: {'; '.join([*earlier, *texts])}.")
    if case.recoveries:
        sentences.append(
            f"Recoveries of replicas: {'; '.join(map(_describe_recovery, case.recoveries[-RECOVERIES_MAX:]))}."
        )
    return " ".join(sentences)


def _describe_change(former: str, leader: str) -> str:
    return f"elected {leader} again" if former == leader else f"from {former} to {leader}"


def _describe_recovery(event: Event) -> str:
    place = f" of shard {event.shard}" if event.f == Situation.SNAPSHOT_INSTALLED else ""
    return f"{event.node} {RECOVERIES[event.f]}{place} at {format_instant(occurred_ns(event))}"
