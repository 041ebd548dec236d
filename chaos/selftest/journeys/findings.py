"""Turns the results of journeys into the results of guarantees.

Each journey begins with an `invoke` event of the process `PROBE`, whose `f` is the guarantee and whose `key` names the
journey. Unless the run is cut short, the journey ends with one of these:

ok     every call kept its promise; `result` is a `Tally`
fail   a violation, which `note` describes; all was right at `occurred_ns`, and `result` lists the disconnections since
info   the journey came to no result, for the reason in `note`
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import NamedTuple, TypeVar

import msgspec

from tenfold.chaos.base.report.clock import shown_s
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.checkers.guarantees import Assessment
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.history import Event, History, HistoryError, line_of_event
from tenfold.chaos.selftest.journeys.catalog import LONG_CALLS

R = TypeVar("R")


class Tally(msgspec.Struct):
    checked: dict[str, int]
    """The correct results since the first fault, by method."""
    failed_calls: int
    """The calls that raised the error of an outage."""


class Findings(NamedTuple):
    row: Assessment
    violations: list[Witness]
    undecided: list[str]


def add_journey_findings(check: CheckResult, history: History, service: str) -> CheckResult:
    """Return a workload's result with the findings of a service's journeys, if they ran or were required."""
    row, violations, undecided = check_journeys(history, service)
    if violations or undecided:
        check = check.with_findings(violations, [f"{row.name}: {question}" for question in undecided], lost=0)
    has_run = any(event.f == row.name for event in history.probes)
    is_shown = has_run or row.name in history.header.options.get("require", ())
    return replace(check, guarantees=[*check.guarantees, row]) if is_shown else check


def check_journeys(history: History, service: str) -> Findings:
    """Assess the guarantee of one service. Raises HistoryError."""
    guarantee = LONG_CALLS[service]._replace(name=LONG_CALLS[service].full_name(""))
    events = [event for event in history.probes if event.f == guarantee.name]
    violations = [_witness(event) for event in events if event.type == "fail"]
    undecided = [event.note or "" for event in events if event.type == "info"]
    tallies = [_result_of(event, Tally) for event in events if event.type == "ok"]
    checked = sum((Counter(tally.checked) for tally in tallies), Counter[str]())
    evidence = (
        f"{format_count(len(checked), 'method')} gave {format_count(checked.total(), 'correct result')}, "
        f"and {format_count(sum(tally.failed_calls for tally in tallies), 'call')} reported an outage"
    )
    # Whatever has cut the run short decides the verdict, so these affect only the row.
    begun = Counter(event.key for event in events if event.type == "invoke")
    ended = Counter(event.key for event in events if event.type != "invoke")
    unfinished = [f"the run ended before the program {name} had checked its results" for name in begun - ended]
    row = guarantee.assess(checked.total(), evidence, violations, undecided + unfinished)
    return Findings(row, violations, undecided)


def _witness(failure: Event) -> Witness:
    text = failure.note or ""
    if cuts_ns := _result_of(failure, list[int]):
        later = f" and {format_count(len(cuts_ns) - 1, 'time')} later" if len(cuts_ns) > 1 else ""
        text += f"; the experiment broke this client's connections at {shown_s(cuts_ns[0]):.1f} s{later}"
    return Witness(text, guarantee=failure.f, since_ns=failure.occurred_ns or 0, seen_ns=failure.time)


def _result_of(event: Event, kind: type[R]) -> R:
    try:
        return msgspec.convert(event.result, kind)
    except msgspec.ValidationError as error:
        raise HistoryError(line_of_event(event.index), f"not the result of a journey: {error}") from None
