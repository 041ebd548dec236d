"""Turns the results of scenarios, which are events of the process `PROBE`, into the results of guarantees.

The `f` of a result is the full name of a guarantee, and its type is what was observed:

ok     the guarantee held
fail   a violation, which `note` describes; `lost_writes` counts the acknowledged writes that were lost
info   nothing, for the reason in `note`

A trial's result follows its calls (`recorded_calls.py`). Each `ok` is one occasion. An `info` leaves the guarantee
undecided if it has an `error`, which no fault explains. The result of a moment's probe names the moment in `key`, and
its `ok` has the observation in `note`.

A journey begins with an `invoke`, and its events name it in `key`. The `result` of its `ok` is a `Tally`, and that of
its `fail` lists the disconnections since `occurred_ns`, when all was right. Its `info` always leaves it undecided.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.checkers.guarantees import MOST_TELLING_FIRST, Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.occasions import ANY_EFFECT, faults_of_service
from tenfold.chaos.selftest.checkers.register import LINEARIZABLE
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.history import NEVER_NS, Event, History, HistoryError, line_of_event
from tenfold.chaos.selftest.scenarios.recorded_calls import calls_before
from tenfold.chaos.selftest.scenarios.scenario import InBackground, Scenario, main_scenarios

_WITHOUT_FINDING = (GuaranteeResult.HELD, GuaranteeResult.NOT_EXERCISED)


class Tally(msgspec.Struct):
    checked: dict[str, int]
    """The correct results since the first fault, by method."""
    failed_calls: int
    """The calls that raised the error of an outage."""


class Findings(NamedTuple):
    """What the scenarios of one guarantee have shown."""

    row: Assessment
    violations: list[Witness]
    undecided: list[str]
    lost: int


def add_scenario_findings(check: CheckResult, history: History, scenarios: Iterable[Scenario]) -> CheckResult:
    """Return a workload's result with the findings of its scenarios. Its guarantees must have their full names.

    A guarantee of journeys or of a moment alone gets a row only if they ran or it was required. Raises HistoryError.
    """
    rows = {row.name: row for row in check.guarantees}
    shown = {event.f for event in history.probes}.union(history.header.options.get("require", ()))
    for scenario in main_scenarios(scenarios):
        name = scenario.name
        if (scenario.is_journey or scenario.moment) and name not in shown:
            continue
        row, violations, undecided, lost = check_scenario(history, scenario)
        rows[name] = _merge(scenario, row, _with_moments(rows[name], history) if name in rows else None)
        if violations or undecided:
            # A probe's writes are no operations of the history, so those that were lost have not been counted yet.
            result = msgspec.structs.replace(check.result, acknowledged=check.result.acknowledged + lost)
            if violations and scenario.guarantee.name == LINEARIZABLE.name:
                result.linearizable = False
            questions = [f"{name}: {question}" for question in undecided]
            check = replace(check, result=result).with_findings(violations, questions, lost=lost)
    return replace(check, guarantees=list(rows.values()))


def check_scenario(history: History, scenario: Scenario) -> Findings:
    """Assess a scenario's guarantee, by the results of all scenarios that share it. Raises HistoryError."""
    return (_check_journeys if scenario.is_journey else _check_trials)(history, scenario)


def _merge(scenario: Scenario, probed: Assessment, checked: Assessment | None) -> Assessment:
    """Return the one row of a guarantee that the workload's checker may have assessed too."""
    if checked is None or (scenario.asks_deposed and checked.result in _WITHOUT_FINDING):
        return probed
    return min(checked, probed, key=lambda row: MOST_TELLING_FIRST.index(row.result))


def _with_moments(row: Assessment, history: History) -> Assessment:
    """Return the row with what the probes of moments have observed, if the guarantee held."""
    if row.result is not GuaranteeResult.HELD:
        return row
    notes = (event.note for event in history.probes if (event.f, event.type) == (row.name, "ok") and event.key)
    return msgspec.structs.replace(row, evidence="; ".join([row.evidence, *filter(None, dict.fromkeys(notes))]))


def _check_trials(history: History, probe: Scenario) -> Findings:
    events = [event for event in history.probes if event.f == probe.name]
    is_background = isinstance(probe.trigger, InBackground)
    own_events = [event for event in events if event.key in (None, probe.moment)]
    passed = [event for event in own_events if event.type == "ok"]
    if is_background:  # Any other trial has had a failover of its own shard.
        faults = faults_of_service(history, probe.guarantee.service)
        passed = [event for event in passed if event.time > faults.first_ns(event.shard)]
    trials = len(passed)
    failures = [event for event in events if event.type == "fail"]
    violations = [_trial_witness(event, history) for event in failures]
    undecided = [event.note or "" for event in events if event.error]
    obstacles = [event.note or "" for event in own_events if event.type == "info"]
    guarantee = probe.guarantee._replace(name=probe.name, advice=obstacles[-1] if obstacles else probe.guarantee.advice)
    evidence = (
        f"{probe.observation}, in {format_count(trials, 'trial' if is_background or probe.moment else 'failover')}"
    )
    row = guarantee.assess(trials, evidence, violations, undecided)
    if probe.moment is None:
        row = _with_moments(row, history)
    return Findings(row, violations, undecided, lost=sum(event.lost_writes for event in failures))


def _trial_witness(failure: Event, history: History) -> Witness:
    text = f"{failure.note} (seen at {format_instant(failure.time, 2)})"
    shards = frozenset([failure.shard] if failure.shard else [])
    return Witness(
        text,
        calls_before(failure, history.probes),
        guarantee=failure.f,
        seen_ns=failure.time,
        shards=shards,
        is_scripted=True,
        has_fresh_data=True,
    )


def _check_journeys(history: History, scenario: Scenario) -> Findings:
    guarantee = scenario.guarantee._replace(name=scenario.name)
    events = [event for event in history.probes if event.f == guarantee.name]
    violations = [_journey_witness(event) for event in events if event.type == "fail"]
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
    is_spared = faults_of_service(history, guarantee.service, ANY_EFFECT).have_spared_data(0, NEVER_NS)
    row = guarantee.assess(0 if is_spared else checked.total(), evidence, violations, undecided + unfinished)
    return Findings(row, violations, undecided, lost=0)


def _journey_witness(failure: Event) -> Witness:
    text = failure.note or ""
    if cuts_ns := _result_of(failure, list[int]):
        later = f" and {format_count(len(cuts_ns) - 1, 'time')} later" if len(cuts_ns) > 1 else ""
        text += f"; the experiment broke this client's connections at {format_instant(cuts_ns[0])}{later}"
    return Witness(text, guarantee=failure.f, since_ns=failure.occurred_ns or 0, seen_ns=failure.time, is_scripted=True)


def _result_of[R](event: Event, kind: type[R]) -> R:
    try:
        return msgspec.convert(event.result, kind)
    except msgspec.ValidationError as error:
        raise HistoryError(line_of_event(event.index), f"not the result of a journey: {error}") from None
