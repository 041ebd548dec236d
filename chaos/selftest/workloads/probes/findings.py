"""Turns the events of the process `PROBE` into the results of guarantees.

A trial's calls (`calls.py`) are followed by its result, whose `f` is the full name of a guarantee. Its type is
what was observed:

ok     one occasion, in which the guarantee held
fail   a violation, which `note` describes; `lost_writes` counts the acknowledged writes that were lost
info   nothing, for the reason in `note`; with an `error`, no fault explains that, and the guarantee is undecided
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import msgspec

from tenfold.chaos.base.report.clock import shown_s
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.occasions import NodeFaults
from tenfold.chaos.selftest.checkers.register import LINEARIZABLE
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.history import Event, History
from tenfold.chaos.selftest.workloads.probes.calls import calls_before
from tenfold.chaos.selftest.workloads.probes.trial import Probe

_WITHOUT_FINDING = (GuaranteeResult.HELD, GuaranteeResult.NOT_EXERCISED)
_PRECEDENCE = (GuaranteeResult.VIOLATED, GuaranteeResult.UNDECIDED, *_WITHOUT_FINDING)


def add_probe_findings(check: CheckResult, history: History, probes: Sequence[Probe]) -> CheckResult:
    """Return a workload's result with the findings of its probes. Its guarantees must have their full names."""
    rows = {row.name: row for row in check.guarantees}
    violations: list[Witness] = []
    undecided: list[str] = []
    lost = 0
    first_fault_ns = NodeFaults(history).first_ns
    for probe in probes:
        events = [event for event in history.probes if event.f == probe.name]
        if probe.background:
            events = [event for event in events if event.type != "ok" or event.time > first_fault_ns]
        failures = [event for event in events if event.type == "fail"]
        questions = [event.note or "" for event in events if event.error]
        violations += [
            Witness(_describe(event), calls_before(event, history.probes), guarantee=probe.name, seen_ns=event.time)
            for event in failures
        ]
        undecided += [f"{probe.name}: {question}" for question in questions]
        lost += sum(event.lost_writes for event in failures)
        rows[probe.name] = _merge(probe, _assess(probe, events, violations, questions), rows.get(probe.name))
    if violations or undecided:
        # A probe's writes are no operations of the history, so those that were lost have not been counted yet.
        result = msgspec.structs.replace(check.result, acknowledged=check.result.acknowledged + lost)
        read_guarantees = {probe.name for probe in probes if probe.guarantee.name == LINEARIZABLE.name}
        if any(violation.guarantee in read_guarantees for violation in violations):
            result.linearizable = False
        check = replace(check, result=result).with_findings(violations, undecided, lost=lost)
    return replace(check, guarantees=list(rows.values()))


def _describe(failure: Event) -> str:
    return f"{failure.note} (seen at {shown_s(failure.time):.2f} s)"


def _assess(
    probe: Probe, events: Sequence[Event], violations: Sequence[Witness], questions: Sequence[str]
) -> Assessment:
    trials = sum(event.type == "ok" for event in events)
    obstacles = [event.note or "" for event in events if event.type == "info"]
    advice = obstacles[-1] if obstacles else probe.guarantee.advice
    noun = "trial" if probe.background else "failover"
    evidence = f"{probe.observation}, in {format_count(trials, noun)}"
    return probe.guarantee._replace(name=probe.name, advice=advice).assess(trials, evidence, violations, questions)


def _merge(probe: Probe, probed: Assessment, checked: Assessment | None) -> Assessment:
    """Return the one row of a guarantee that the workload's checker may have assessed too."""
    if checked is None or (probe.asks_deposed and checked.result in _WITHOUT_FINDING):
        return probed
    return min(checked, probed, key=lambda row: _PRECEDENCE.index(row.result))
