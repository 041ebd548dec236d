"""The guarantees of the cluster itself, which every run reports whatever its workloads.

They rest on these events of the process `CLUSTER`, each of which has a sentence in its `note`:

compared       `ok` if replicas agreed, `fail` if not, and `info` if those of a healed shard could not be compared;
               `node` is the replica that differs from the others, if that is known
converged      `ok` if the cluster was healthy in the end, and `fail` if it was still unhealthy after a step timed out;
               there is then an event for each `shard` that had not recovered, if the problem is one of shards
lost-for-good  some shards can never have a leader again
quarantined    a node has taken one of its replicas out of service
crashed        a node has stopped by itself

`availability.py` and `stability.py` check the guarantees that apply while the faults last, and
`node_exceptions.py` what the nodes have logged.
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import replace

import msgspec

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.nemesis.catalog import has_effect, step_named
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.availability import AVAILABLE, check_availability
from tenfold.chaos.selftest.checkers.coverage import recovery_problems
from tenfold.chaos.selftest.checkers.excuses import SECOND_NS
from tenfold.chaos.selftest.checkers.fault_periods import find_fault_periods
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.leaders import Interval, was_starved
from tenfold.chaos.selftest.checkers.node_exceptions import NODES_CLEAN, check_exceptions
from tenfold.chaos.selftest.checkers.node_exceptions import QUARANTINED as QUARANTINED
from tenfold.chaos.selftest.checkers.node_health import NodeHealth
from tenfold.chaos.selftest.checkers.occasions import ADD_KILLS, NodeFaults
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.checkers.situations import count_situations, situation_figures
from tenfold.chaos.selftest.checkers.stability import STABLE, check_stability
from tenfold.chaos.selftest.history import Event, History

COMPARED = "compared"
CONVERGED = "converged"
LOST_FOR_GOOD = "lost-for-good"
CRASHED = "crashed"

SERVICE_OF_DIFFERENCE = re.compile(r"in the service (kv|lock|stream)\b")
"""The other core services share their state machines."""

HEALING_NS = 60 * SECOND_NS
"""A cluster that the host has starved for most of this time is not blamed for being late."""

RECOVERS = Guarantee(
    "cluster-recovers",
    "After healing, every replica catches up. No node crashes by itself, and no replica is quarantined unless it was "
    "damaged.",
    "A node is stopped or cut off, and returns.",
    advice=ADD_KILLS,
    bug="torn-tail-is-fatal",
    faults="power",
)
REPLICAS_AGREE = Guarantee(
    "replicas-agree",
    "Replicas have the same state at the same index, and that state passes its own consistency checks.",
    "Replicas are compared after a fault: once the cluster has healed, and under load after a restart or a snapshot.",
    advice=f"use several replicas, and {ADD_KILLS}",
    bug="snapshot-without-sessions",
)
CLUSTER_GUARANTEES = {
    guarantee.name: guarantee for guarantee in (AVAILABLE, STABLE, RECOVERS, REPLICAS_AGREE, NODES_CLEAN)
}


def add_cluster_findings(check: CheckResult, history: History, service_of: Callable[[str], str]) -> CheckResult:
    """Return the result of the workloads with the guarantees of the cluster, and the situations that arose."""
    faults = NodeFaults(history, has_metadata=True)
    comparisons = [event for event in history.cluster_events if event.f == COMPARED]
    violations = [_disagreement(event) for event in comparisons if event.type == "fail"]
    health = NodeHealth(history)
    violations += _failed_recoveries(history, health)
    not_compared = [event.note or "" for event in comparisons if event.type == "info"]
    agreements = sum(event.type == "ok" and event.time > faults.first_ns(event.shard) for event in comparisons)
    has_converged = any((event.f, event.type) == (CONVERGED, "ok") for event in history.cluster_events)
    ended_early = recovery_problems(history)
    available, silences = check_availability(history, health)
    stable, depositions = check_stability(history, health)
    clean, exceptions = check_exceptions(history, service_of)
    violations += [*silences, *depositions, *exceptions]
    rows = [
        available,
        stable,
        RECOVERS.assess(
            len(faults) if has_converged else 0, f"every replica caught up after {faults}", violations, ended_early
        ),
        REPLICAS_AGREE.assess(
            agreements,
            f"no key differed in {format_count(agreements, 'comparison')} of a shard's replicas",
            violations,
            [*not_compared, *ended_early],
        ),
    ]
    if not history.cluster_events and not ended_early:
        rows = [msgspec.structs.replace(row, evidence="the history has no observations of the nodes") for row in rows]
    if violations or not_compared:
        check = check.with_findings(violations, not_compared, lost=0)
    situations = {name: count + check.situations.get(name, 0) for name, count in count_situations(history).items()}
    return replace(
        check,
        guarantees=[*check.guarantees, *rows, *clean],
        blamed_services={witness.service: witness.guarantee for witness in violations if witness.service},
        figures=[*check.figures, *situation_figures(situations)],
        situations=situations,
    )


def _witness(guarantee: Guarantee, event: Event) -> Witness:
    return Witness(
        f"{event.note} (seen at {format_instant(event.time, 2)})", guarantee=guarantee.name, seen_ns=event.time
    )


def _disagreement(event: Event) -> Witness:
    match = SERVICE_OF_DIFFERENCE.search(event.note or "")
    shards = frozenset([event.shard] if event.shard is not None else [])
    return _witness(REPLICAS_AGREE, event)._replace(
        service=match[1] if match else "", shards=shards, node=event.node or ""
    )


def _failed_recoveries(history: History, health: NodeHealth) -> Iterator[Witness]:
    """Yield the violations of `RECOVERS`. A crash comes first, because it explains the others."""
    events = history.cluster_events
    for event in events:
        if event.f == CRASHED:  # The event's own time is when the log was read.
            yield Witness(event.note or "", guarantee=RECOVERS.name, seen_ns=event.occurred_ns or None)
    for event in events:
        if event.f == QUARANTINED and not _was_damaged(history, event):
            yield _witness(RECOVERS, event).with_prefix("no fault had damaged its log or state")
        elif event.f == LOST_FOR_GOOD:
            yield _witness(RECOVERS, event)
    for event in events:
        if (event.f, event.type) == (CONVERGED, "fail") and _had_time_to_recover(history, health, event):
            place = "" if event.shard is None else f" in shard {event.shard}"
            yield _witness(RECOVERS, event).with_prefix(f"the cluster did not recover{place}")
            return


def _was_damaged(history: History, quarantine: Event) -> bool:
    """Return whether a fault had damaged the node's log or state by then.

    Such a fault begins with a kill, and may record its damage only after the restart. Damage to a running node hits
    only the files of blobs, for which no replica is quarantined.
    """
    killed_ns = 0
    for event in history.faults:
        if event.node != quarantine.node or not has_effect(event.f, Effect.KILLS):
            continue
        if event.type == "invoke" and step_named(event.f).noun:
            killed_ns = event.time
        if has_effect(event.f, Effect.DAMAGES_FILES):
            return killed_ns <= quarantine.time
    return False


def _had_time_to_recover(history: History, health: NodeHealth, failure: Event) -> bool:
    """Return False if the host starved the nodes that the recovery needed, or the run did not try to undo a fault."""
    until_ns = failure.time
    failed_steps = {event.f for event in history.faults if event.type == "fail"}
    has_active_fault = any(
        period.end_ns >= until_ns and period.step.undo_step not in failed_steps
        for period in find_fault_periods(history)
    )
    healing = Interval(max(0, until_ns - HEALING_NS), until_ns)
    nodes = failure.needed_nodes or history.header.cluster.get("replicas", {}).get(str(failure.shard))
    were_running = health.were_mostly_running(nodes, healing) if nodes else health.were_all_mostly_running(healing)
    return not has_active_fault and not was_starved(history, *healing) and were_running
