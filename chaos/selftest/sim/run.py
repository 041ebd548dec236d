"""Runs one simulation of a cluster, from drawing its parameters from a random seed to its verdict.

A run has two phases. While faults are injected, safety and service are checked. Then a random minimal
quorum is healed and must converge while the other nodes stay down, and after that all nodes must converge. Finally
every key is read once more and the history is checked.

The workload is the traffic of the simulated clients, and the history is the record of their operations, which checkers
examine. Oracles check invariants on the internal state of the nodes. The nemesis injects the faults. The transcript is
the log of a run's events, and the trace hash is a digest of the run, which is equal only if two runs behaved
identically. The limits are the cluster's tunable sizes and timeouts. All times are simulated, except for `wall_s`.
"""

import asyncio
import dataclasses
import random
import time
import traceback
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from enum import StrEnum
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.recovery_progress import RecoveryProgress
from tenfold.chaos.base.verdicts import Verdict, worst_verdict
from tenfold.chaos.designs.search.coverage import Coverage
from tenfold.chaos.designs.search.light import LIGHT_LIMITS, LIGHT_PATCHES, ExpiryTimer
from tenfold.chaos.designs.search.pace import Pace
from tenfold.chaos.designs.workload.evidence import Evidence
from tenfold.chaos.designs.workload.modules import share_refused_modules
from tenfold.chaos.nemesis.catalog import has_effect
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.faults.clients import FAULTS_OF_CLIENTS
from tenfold.chaos.nemesis.schedules.timeline import Timeline
from tenfold.chaos.selftest.bugs.patch import patched
from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.node_exceptions import Causes, parse_tracebacks
from tenfold.chaos.selftest.checkers.replicas import find_disagreements
from tenfold.chaos.selftest.checkers.timeline import TimedFault, find_timed_faults
from tenfold.chaos.selftest.checkers.zones import ZoneFigures
from tenfold.chaos.selftest.overlaps import withdraw_overlapping
from tenfold.chaos.selftest.recovery.limits import BACKGROUND_WORK
from tenfold.chaos.selftest.scenarios.scenario import InBackground
from tenfold.chaos.selftest.sequences.dice import Conditions
from tenfold.chaos.selftest.sequences.runner import Plan
from tenfold.chaos.selftest.sequences.steps import Script
from tenfold.chaos.selftest.service import CORE_SERVICES, load_tables, scenarios_of, services_of
from tenfold.chaos.selftest.sim.cluster import SimCluster, Termination
from tenfold.chaos.selftest.sim.convergence import (
    choose_minimal_quorum,
    collect_fingerprints,
    describe_unapplied,
    describe_unconverged,
    replica_statuses,
)
from tenfold.chaos.selftest.sim.faults.nemesis import Nemesis
from tenfold.chaos.selftest.sim.faults.profiles import CALM, MIXED, profile_for_seed
from tenfold.chaos.selftest.sim.faults.schedule import (
    NON_DELAYING_KINDS,
    RESTART_MAJORITY,
    SUCCESSION,
    USUAL_KINDS,
    draw_schedule,
)
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tenfold.chaos.selftest.sim.guarantees import (
    assess_cluster,
    assess_exceptions,
    assess_invariants,
    merge_rows,
    without_advice_on_replicas,
)
from tenfold.chaos.selftest.sim.knobs import CLIENTS, draw_limits
from tenfold.chaos.selftest.sim.oracles.failures import Failure, FailureKind, deciding_kind
from tenfold.chaos.selftest.sim.oracles.placement import describe_pending_placement
from tenfold.chaos.selftest.sim.progress import Progress
from tenfold.chaos.selftest.sim.runtime.loop import PROCESS, SimLoop, run
from tenfold.chaos.selftest.sim.runtime.sandbox import simulated_host
from tenfold.chaos.selftest.sim.runtime.transcript import Transcript
from tenfold.chaos.selftest.sim.runtime.watchdog import Interrupted, Standstill, Watchdog
from tenfold.chaos.selftest.sim.service_oracle import ServiceOracle
from tenfold.chaos.selftest.sim.stores import omit_unused_stores
from tenfold.chaos.selftest.sim.triggers import describe_snapshots
from tenfold.chaos.selftest.sim.workloads.base import (
    NO_PROBES,
    NOT_PASSED,
    SCENARIOS_DURATION_S_MIN,
    SimulatedWorkload,
    find_workload_class,
)
from tenfold.chaos.selftest.sim.workloads.combined import CombinedWorkload, load_workload
from tenfold.chaos.selftest.sim.workloads.sequences import INTENSITY, SimulatedSequences, limits_for_sequences
from tenfold.chaos.selftest.sim.zones import SimulatedZoneWriters
from tenfold.chaos.selftest.workloads.registry import is_workload_file
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology
from tenfold.node.engines.database.vfs import closing_new_connections
from tenfold.proto.gen.explain_pb2 import StateFingerprint

CHECK_INTERVAL_S = 0.1
THOROUGH_CHECK_EVERY = 20
"""One in this many oracle checks also compares digests and runs `check_invariants`."""
FILE_CHECK_INTERVAL_S = 1.0
"""A workload file tests a design and not the nodes, and may be idle for minutes."""
LIGHT_CHECK_SHARE = 0.05
"""A light seed may last for days, so its checks are this share of the time so far apart."""
HISTORY_CHECK_INTERVAL_S = 4.0
CONVERGE_TIMEOUT_S = 60.0
"""How long a recovery may make no progress. With a drawn rate limit, one snapshot can take longer than this."""
SETTLE_POLL_S = 0.02
NODE_COUNTS = (3, 3, 5)
"""A seed draws one of these. Repeated entries are more likely."""
SHARD_COUNTS = (1, 2, 3)
REPLICATION_FACTOR = 3
SHUFFLED_CALLBACKS_SHARE = 0.85
"""The share of seeds that run callbacks in random order. The others keep asyncio's order."""
SEQUENCES_DURATION_S_MAX = 30.0
"""Sequences are short-lived, so they get only the first of a seed's random faults."""
SCENARIOS_DURATION_S_MAX = 15.0
SCENARIOS_SHARDS_MIN = 2
"""Some scenarios check what happens between two shards."""


class Further(StrEnum):
    """Whether a run simulates the scenarios, or the generated sequences, of its workloads' services."""

    NONE = "none"
    AFTERWARDS = "afterwards"
    """In a simulation of their own, if the earlier ones have passed."""
    ONLY = "only"


class Options(msgspec.Struct, frozen=True):
    """The parameters of a run, as stored in the case files that save a run.

    Faults are injected for `duration_s`. `kinds` are the kinds of faults that may be drawn. `schedule`, if set,
    replaces the faults drawn from the seed.
    """

    seed: int
    duration_s: float = 60.0
    nodes: int = 0  # 0: drawn from the seed
    shards: int = 0  # 0: drawn from the seed
    clients: int = CLIENTS
    rate_per_s: int = 0  # 0: the workload's default
    kinds: tuple[str, ...] = USUAL_KINDS
    schedule: tuple[Fault, ...] | None = None
    shipped_limits: bool = False  # use the production defaults instead of drawing limits
    workload: str = "kv"
    replicas: int = REPLICATION_FACTOR
    timeline: tuple[Entry, ...] = ()
    assesses_guarantees: bool = False
    zones: tuple[str, ...] = ()
    topology: Topology = DEFAULT_TOPOLOGY
    sequences: Further = Further.NONE
    script: Script | None = None  # replaces the generated sequences
    is_light: bool = False  # see `designs/search/light.py`
    pace: Pace | None = None  # set if a search has planned the seed
    keeps_history: bool = False  # also for built-in workloads
    scenarios: Further = Further.NONE
    failovers: tuple[str, ...] = ()  # the faults that are staged for the scenarios
    guarantee: str = ""  # only its scenarios run

    @property
    def services(self) -> list[str]:
        """The core services of the workloads."""
        if self.workload == "all":
            return [service for service in CORE_SERVICES if find_workload_class(service)]
        return services_of(name.strip() for name in self.workload.split(","))

    def for_sequences(self) -> Options:
        """Return the options of the simulation of the sequences."""
        duration_s = self.duration_s if self.timeline else min(self.duration_s, SEQUENCES_DURATION_S_MAX)
        # A succession would displace most of the other faults from so short a run.
        kinds = tuple(kind for kind in self.kinds if kind != SUCCESSION.name) or self.kinds
        faults = msgspec.structs.replace(self, kinds=kinds).faults()
        schedule = tuple(fault for fault in faults if fault.at_s < duration_s)
        return msgspec.structs.replace(
            self, sequences=Further.ONLY, scenarios=Further.NONE, duration_s=duration_s, schedule=schedule
        )

    def for_scenarios(self) -> Options:
        """Return the options of the simulation of the scenarios. It has the first faults after any succession."""
        duration_s = self.duration_s if self.timeline else min(self.duration_s, SCENARIOS_DURATION_S_MAX)
        faults = [fault for fault in self.faults() if fault.kind != SUCCESSION.name]
        skipped_s = max((fault.for_s for fault in self.faults() if fault.kind == SUCCESSION.name), default=0.0)
        shifted = (fault._replace(at_s=round(fault.at_s - skipped_s, 6)) for fault in faults)
        schedule = tuple(fault for fault in shifted if fault.at_s < duration_s)
        return msgspec.structs.replace(
            self, scenarios=Further.ONLY, sequences=Further.NONE, duration_s=duration_s, schedule=schedule
        )

    @property
    def part(self) -> str:
        """What runs in place of the workloads: "scenarios", "sequences" or nothing."""
        return "scenarios" if self.scenarios is Further.ONLY else "sequences" if self.sequences is Further.ONLY else ""

    def faults(self) -> tuple[Fault, ...]:
        """Return `schedule`, or else the faults that the seed draws."""
        if self.schedule is not None:
            return self.schedule
        profile = CALM if is_workload_file(self.workload) else None
        return tuple(draw_schedule(self.seed, self.duration_s, self.kinds, profile))


class SeedResult(msgspec.Struct):
    """The outcome of a run.

    `unknown` counts the operations whose outcome is unknown, and `applied` the log entries applied by all replicas
    together. `tail` holds the last lines of the transcript if the run failed. `faults` counts the injected faults, and
    `fault_kinds` lists their kinds. `reasons` describes the failures, and `failure_kind` is the kind of the first.
    """

    seed: int
    verdict: Verdict
    trace_hash: str
    operations: int
    faults: int
    virtual_s: float
    wall_s: float
    unknown: int = 0
    applied: int = 0
    elections: int = 0
    reasons: list[str] = []
    triggers: str = ""
    """What preceded a violation, and may have brought it about."""
    tail: list[str] = []
    fault_kinds: list[str] = []
    guarantees: list[Assessment] = []
    timeline: list[TimedFault] = []
    zones: dict[str, ZoneFigures] = {}
    failure_kind: FailureKind | None = None
    failure_line: str = ""
    """The line of a workload file at which the first failure occurred, if it has one."""
    history: bytes = b""
    """The history of a workload file. With `keeps_history`, those of built-in workloads, one after another."""
    evidence: Evidence | None = None
    coverage: Coverage | None = None
    is_of_sequences: bool = False
    script: Script | None = None
    """The sequence that differed from its twin."""
    is_of_scenarios: bool = False
    failed_guarantee: str = ""
    """That of the scenario which found the first failure, if one did."""


class _Assessment(NamedTuple):
    """A verdict as in `SeedResult`, its failures, and the number of operations whose outcome is unknown."""

    verdict: Verdict
    failures: list[Failure]
    unknown_operations: int = 0


def _crash(error: Exception) -> Failure:
    return Failure(FailureKind.INVARIANT, "".join(traceback.format_exception(error)))


class NeverConverged(Exception):
    """The healed nodes stopped making progress before they had converged."""


class ViolationFound(Exception):
    """Ends a run early because an oracle or a checker has found a violation."""


class WorkloadFailed(Exception):
    """Ends a run early because a workload file has failed an assertion or raised an exception."""


class Run:
    """One simulation. The constructor draws its parameters, and `execute` runs it."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.rng = random.Random(f"{options.seed}/knobs")
        # A profile may keep the clients idle, which would leave a guarantee without its occasions.
        profile = MIXED if options.assesses_guarantees else profile_for_seed(options.seed)
        workload_class = load_workload(options.workload)
        nodes = options.nodes or max(
            options.replicas, workload_class.nodes or profile.nodes or self.rng.choice(NODE_COUNTS)
        )
        shards = options.shards or workload_class.shards or profile.shards or self.rng.choice(SHARD_COUNTS)
        if options.part == "scenarios" and not options.shards:
            shards = max(shards, SCENARIOS_SHARDS_MIN)
        self.limits = LIGHT_LIMITS if options.is_light else DEFAULT
        if not options.shipped_limits:
            ranges = MappingProxyType({**profile.ranges, **workload_class.ranges})
            self.limits = draw_limits(self.rng, ranges=ranges)
            if options.part or workload_class.is_staged:
                self.limits = limits_for_sequences(self.limits)
            if options.part == "scenarios":
                self.limits = dataclasses.replace(self.limits, **BACKGROUND_WORK)
        self.loop = SimLoop(options.seed, permute=self.rng.random() < SHUFFLED_CALLBACKS_SHARE)
        self.transcript = Transcript(lambda: self.loop.now)
        self.cluster = SimCluster(
            self.loop,
            self.transcript,
            options.seed,
            self.limits,
            nodes=nodes,
            shards=shards,
            replicas=options.replicas,
            zones=options.zones,
            topology=options.topology,
        )
        self.cluster.has_drawn_limits &= not options.is_light
        self.schedule: Sequence[Fault] = options.faults()
        self.workload: SimulatedWorkload | CombinedWorkload
        if options.part:
            self.workload = self._create_sequences() if options.part == "sequences" else self._create_scenarios()
        else:
            self.workload = workload_class(
                self.cluster,
                options.seed,
                profile,
                clients=options.clients,
                rate_per_s=options.rate_per_s or workload_class.rate_per_s,
                duration_s=options.duration_s,
            )
        self.workload.parts[0].pace = options.pace
        if options.is_light:
            self.cluster.sidecar_factories.append(ExpiryTimer)
        recorders = [part.recorder for part in self.workload.parts]
        has_scenarios = options.part == "scenarios" or self.workload.is_staged
        self.nemesis = Nemesis(self.cluster, recorders, counts_occasions=options.assesses_guarantees or has_scenarios)
        self._service = ServiceOracle(self.cluster, self.nemesis.target.failover_unit_s)
        self._zone_writers = SimulatedZoneWriters(self.cluster, self.nemesis.target.failover_unit_s, recorders[0])
        self._final_reads_started = False
        self._check_interval_s = FILE_CHECK_INTERVAL_S if is_workload_file(options.workload) else CHECK_INTERVAL_S
        self._exceptions: dict[tuple[str, str], Failure] = {}  # by their type and line
        self.transcript.on_exception = self._note_exception
        self._watchdog = Watchdog(self.loop, self._end_at_standstill)
        self._main_task: asyncio.Task[object] | None = None
        self._at_standstill: _Assessment | None = None
        self.loop.periodic_callbacks.append(Progress(self._describe_progress).print_if_due)

    def _describe_progress(self) -> str:
        part = f"the {self.options.part} of " if self.options.part else ""
        state = f"{self.loop.now:.0f} virtual s (faults for {self.options.duration_s:g} s)"
        counts = f"{self.workload.operations} operations, {format_count(self._count_faults(), 'fault')}"
        return f"running {part}seed {self.options.seed}: {state}, {counts}"

    def _end_at_standstill(self, standstill: Standstill) -> None:
        """Fix the verdict, and cancel the run. Whatever fails from now on is a consequence of that."""
        if self._at_standstill is None:
            if self.workload.parts[0].record_standstill(standstill):
                self._at_standstill = self._with_violations(Verdict.UNKNOWN, [])
            else:
                is_in_node = standstill.process is not None and standstill.process.host in self.cluster.hosts
                failure = Failure(FailureKind.STANDSTILL, str(standstill))
                self._at_standstill = self._with_violations(
                    Verdict.VIOLATION if is_in_node else Verdict.CRASH, [failure]
                )
            self.transcript.on_exception = lambda *_: None
        if self._main_task is not None:
            self._main_task.cancel()

    def _note_exception(self, node: str, event: str, error: BaseException) -> None:
        """Keep an unexpected exception that a node has logged. The run goes on, to show its consequences."""
        host = self.cluster.hosts.get(node)
        if host is None or host.process is not PROCESS.get():  # A killed process only unwinds its tasks.
            return
        # The simulator does not record when its own kinds of fault end, so any time counts as that of a fault.
        damaged = {name for name, other in self.cluster.hosts.items() if other.damaged_incarnation is not None}
        causes = Causes(
            has_node_fault=True, has_client_fault=True, damaged_nodes=damaged, has_unrepaired_damage=bool(damaged)
        )
        code = error.code.name if isinstance(error, TenfoldError) else None
        for raised in parse_tracebacks("".join(traceback.format_exception(error)), code):
            if not raised.is_expected(node, causes):
                text = f"{raised.describe(node, event)} (first seen at {self.loop.now:.2f} s)"
                self._exceptions.setdefault((raised.type, raised.location), Failure(FailureKind.NODE_EXCEPTION, text))

    def _until_next_check_s(self) -> float:
        return max(self._check_interval_s, LIGHT_CHECK_SHARE * self.loop.now if self.options.is_light else 0.0)

    def _has_clock_faults(self, *own_kinds: str) -> bool:
        kinds = [fault.kind for fault in self.schedule] + [entry.kind for entry in self.options.timeline]
        return any(kind in own_kinds or has_effect(kind, Effect.SKEWS_CLOCK) for kind in kinds)

    def _create_scenarios(self) -> SimulatedWorkload:
        # It imports the engines of blobs and of the cache, which other runs do not need.
        from tenfold.chaos.selftest.sim.workloads.scenarios import Programme, SimulatedScenarios

        options = self.options
        scenarios = [
            scenario
            for scenario in scenarios_of(options.services)
            if options.guarantee in ("", scenario.name)
            and not (options.shipped_limits and isinstance(scenario.trigger, InBackground))
        ]
        has_clock_faults = self._has_clock_faults("clock-jump", "clock-rate", "old-leader")
        programme = Programme(scenarios, options.failovers, options.seed, has_clock_faults)
        return SimulatedScenarios(self.cluster, programme, options.duration_s)

    def _create_sequences(self) -> SimulatedSequences:
        options = self.options
        conditions = Conditions(is_simulated=True, has_clock_faults=self._has_clock_faults("clock-jump"))
        intensity = INTENSITY * min(1.0, options.duration_s / SEQUENCES_DURATION_S_MAX)
        plan = Plan(load_tables(options.services), options.seed, conditions, intensity, options.script)
        if options.duration_s >= SEQUENCES_DURATION_S_MAX and options.seed % 2:
            plan = plan._replace(lull_at_s=options.duration_s / 3)
        return SimulatedSequences(self.cluster, plan, options.duration_s, self._count_faults)

    def _count_faults(self) -> int:
        return self.nemesis.injected + self.nemesis.shared.injected.total()

    def execute(self) -> SeedResult:
        """Run the simulation and check its history. An exception in either gives the verdict "crash"."""
        started = time.perf_counter()
        simulation = self._simulate()
        try:
            final = self._check_history(simulation.verdict)
        except Exception as error:
            final = _Assessment(Verdict.CRASH, [_crash(error)])
        exceptions = list(self._exceptions.values())
        if exceptions and final.verdict in (Verdict.OK, Verdict.UNKNOWN):
            final = final._replace(verdict=Verdict.VIOLATION)
        failures = simulation.failures + final.failures + exceptions
        keeps_history = self.options.keeps_history or is_workload_file(self.options.workload)
        result = SeedResult(
            seed=self.options.seed,
            verdict=final.verdict,
            trace_hash=self.transcript.hash(),
            operations=self.workload.operations,
            faults=self._count_faults(),
            virtual_s=round(self.loop.now, 3),
            wall_s=round(time.perf_counter() - started, 3),
            unknown=final.unknown_operations,
            applied=self.cluster.oracles.applied_count,
            elections=self.cluster.oracles.election_count,
            reasons=[failure.text for failure in failures],
            failure_kind=deciding_kind(failures),
            failure_line=failures[0].line if failures else "",
            failed_guarantee=failures[0].guarantee if failures else "",
            is_of_scenarios=self.options.part == "scenarios",
            is_of_sequences=self.options.part == "sequences",
            history=self.workload.file.getvalue() if keeps_history else b"",
            evidence=self.workload.parts[0].evidence,
            coverage=self.workload.parts[0].coverage if self.options.pace else None,
            tail=list(self.transcript.tail) if final.verdict != Verdict.OK else [],
            fault_kinds=sorted(self.nemesis.injected_kinds),
        )
        if isinstance(self.workload, SimulatedSequences):
            result.script = next(iter(self.workload.findings().scripts), None)
        elif self.options.assesses_guarantees and result.verdict != Verdict.CRASH:
            history = self.workload.parts[0].history()
            result.timeline = find_timed_faults(history, self.options.timeline)
            result.zones = self._zone_writers.measure(history)
        result.guarantees = self._assess_guarantees(simulation, failures, result)
        violated = [row for row in result.guarantees if row.result is GuaranteeResult.VIOLATED]
        if violated and result.verdict in (Verdict.OK, Verdict.UNKNOWN):  # Only the rows know all steps of the faults.
            result.verdict, result.failure_kind = Verdict.VIOLATION, FailureKind.INVARIANT
            result.reasons[:0] = [f"{row.name}: {row.evidence}" for row in violated]
        if result.verdict is Verdict.VIOLATION and result.reasons:
            result.triggers = describe_snapshots(self.transcript.installations, result.reasons[0])
        return result

    def _assess_guarantees(
        self, simulation: _Assessment, failures: list[Failure], result: SeedResult
    ) -> list[Assessment]:
        """Return the table of guarantees. `failures` are those of the simulation and of the history."""
        has_finished = simulation.verdict == Verdict.OK
        rows = assess_cluster(
            [*simulation.failures, *FailureKind.STATE_MISMATCH.failures(self.cluster.oracles.broken_states)],
            self._service,
            restarts=sum(max(0, host.incarnation - 1) for host in self.cluster.hosts.values()),
            has_finished=has_finished,
        )
        exceptions = list(self._exceptions.values())
        rows.append(assess_exceptions(exceptions, len(self.cluster.hosts), has_finished=has_finished))
        if (parts := self._assessed_parts()) and result.verdict != Verdict.CRASH:
            rows[:0] = [row for part in parts for row in part.assess_guarantees(self.nemesis.unrecorded_steps)]
            is_explained = any(row.result is GuaranteeResult.VIOLATED for row in rows)
            own_failures = [*simulation.failures, *self.workload.violations()] if is_explained else failures
            rows.append(assess_invariants(own_failures, result.applied))
        if result.verdict is not Verdict.OK:  # No other option would have let the scenarios run.
            rows = [
                msgspec.structs.replace(row, evidence=NOT_PASSED) if row.evidence == NO_PROBES else row for row in rows
            ]
        return [without_advice_on_replicas(row) for row in withdraw_overlapping(rows)]

    def _assessed_parts(self) -> list[SimulatedWorkload]:
        """Return the workloads whose guarantees the result lists."""
        if self.options.assesses_guarantees or self.options.part or self.workload.is_staged:
            return self.workload.parts
        has_scenarios = self.options.scenarios is Further.AFTERWARDS
        return [part for part in self.workload.parts if has_scenarios and part.adapter.guarantees]

    def _simulate(self) -> _Assessment:
        """Run the event loop to the end, and return the verdict so far with its failures."""
        verdict = Verdict.OK
        failures: list[Failure] = []
        restore_logging = self.transcript.capture_logs()
        host = simulated_host() if is_workload_file(self.options.workload) else nullcontext()
        try:
            patches = [*self.workload.patches, *(LIGHT_PATCHES if self.options.is_light else ())]
            patches.append(omit_unused_stores(self.options.workload))
            with self._watchdog.watching(), host, patched(patches):
                run(self.loop, self._main())
        except asyncio.CancelledError, Interrupted:
            if self._at_standstill is None:
                raise
        except ViolationFound:
            verdict = Verdict.VIOLATION
        except WorkloadFailed:
            verdict = Verdict.UNKNOWN  # The history says whether it is a violation.
        except NeverConverged as error:
            verdict = Verdict.NEVER_CONVERGED
            failures.append(Failure(FailureKind.NO_CONVERGENCE, str(error)))
        except Exception as error:
            verdict = Verdict.CRASH
            failures.append(_crash(error))
        finally:
            restore_logging()
        return self._at_standstill or self._with_violations(verdict, failures)

    def _with_violations(self, verdict: Verdict, failures: list[Failure]) -> _Assessment:
        """Add what the oracles and the event loop have seen so far."""
        violations = self.cluster.oracles.violations
        of_harness = self.loop.harness_problems
        problems = [problem for problem in self.loop.problems if problem not in of_harness]
        if violations or problems:
            verdict = Verdict.VIOLATION
        elif of_harness:
            verdict = Verdict.CRASH
        failures = [*failures, *FailureKind.INVARIANT.failures(problems), *FailureKind.HARNESS.failures(of_harness)]
        return _Assessment(verdict, [*violations, *failures])

    def _check_history(self, verdict: Verdict) -> _Assessment:
        """Check what the clients observed, and add it to the trace hash. Return the final verdict.

        `verdict` is the verdict of the simulation. A violation in the history outweighs it. Any other verdict of the
        history counts only if the simulation passed.
        """
        history_verdict, unknown, failures = self.workload.check_history(complete=verdict == Verdict.OK)
        self.transcript.record_history(self.workload.file.getvalue())
        # The age that a stale read reports is reliable only if no fault has delayed a message.
        no_delays = NON_DELAYING_KINDS.issuperset(fault.kind for fault in self.schedule)
        no_delays &= all(has_effect(entry.kind, Effect.KILLS) for entry in self.options.timeline)
        stale_reads = self.workload.check_stale() if no_delays else []
        if history_verdict is Verdict.VIOLATION or stale_reads:
            return _Assessment(Verdict.VIOLATION, failures + stale_reads, unknown)
        if verdict in (Verdict.OK, Verdict.UNKNOWN):
            return _Assessment(worst_verdict([verdict, history_verdict]), failures, unknown)
        # The run ended early, so the history's open questions, such as missing final reads, mean nothing.
        return _Assessment(verdict, [], unknown)

    # -- the first phase: safety under faults --------------------------------------------------------------------------

    async def _main(self) -> None:
        """Boot the cluster, run the workload under faults, and then check recovery."""
        self._main_task = asyncio.current_task()
        for name in self.cluster.hosts:
            self.cluster.boot(name)
        try:
            clients = await self._with_timeout(self.workload.start(), "the workload has not started")
            self.cluster.shard_map()  # remember a map, in case no node is serving when one is needed
            monitor = self.loop.create_task(self._monitor(), name="oracles")
            monitor.add_done_callback(lambda _: clients.cancel())  # a violation stops the clients at once
            try:
                if self.options.part == "scenarios" or (self.workload.is_staged and "kill" in self.options.kinds):
                    await self._stage_failovers(monitor)
                self._schedule_faults()
                await self._wait_for_end_of_faults(monitor)
                await self._check_recovery(clients, monitor)
            finally:  # Both tasks use the cluster, so they must end before it is closed.
                await self.nemesis.shared.stop()
                await self._service.close()
                await self._zone_writers.close()
                monitor.cancel()
                clients.cancel()
                await asyncio.gather(clients, monitor, return_exceptions=True)
        finally:  # Also after a failure, so that no task of a client or a node is left on the loop.
            await self.workload.close()
            await self.cluster.close()

    async def _stage_failovers(self, monitor: asyncio.Task[None]) -> None:
        failovers = self.workload.parts[0].stage_failovers(self.nemesis.shared)
        task = self.nemesis.shared.start_task(
            self._with_timeout(failovers, "a staged failover has not ended"), "staged"
        )
        while not task.done():
            await self._sleep_until(self.loop.now + CHECK_INTERVAL_S, monitor)
        task.result()

    async def _wait_for_end_of_faults(self, monitor: asyncio.Task[None]) -> None:
        end_s = self.loop.now + self.options.duration_s
        if self.options.pace is None:
            await self._sleep_until(end_s, monitor)
            return
        while (remaining_s := self.workload.parts[0].remaining_s(end_s)) > 0:
            await self._sleep_until(self.loop.now + min(remaining_s, self._until_next_check_s()), monitor)

    def _schedule_faults(self) -> None:
        self.nemesis.run([fault for fault in self.schedule if fault.kind not in FAULTS_OF_CLIENTS])
        for fault in self.schedule:
            if fault.kind in FAULTS_OF_CLIENTS:
                self.loop.schedule_at(self.loop.now + fault.at_s, self.workload.parts[0].inject, fault, self.nemesis)
        if entries := self.options.timeline:
            shared, options = self.nemesis.shared, self.options
            if not options.part:
                self._zone_writers.start()
            probes = self.workload.parts[0].timeline_probes(shared)
            self.nemesis.start_shared(Timeline(shared, entries, options.duration_s, options.seed, probes).run())

    async def _monitor(self) -> None:
        """Run the periodic checks until one raises ViolationFound.

        The history is not checked during the final reads, because a checker takes what they have not yet returned as
        lost. `execute` checks the complete history.
        """
        checks = 0
        history_check_every = round(HISTORY_CHECK_INTERVAL_S / self._check_interval_s)
        while True:
            await asyncio.sleep(self._until_next_check_s())
            checks += 1
            if self.options.is_light:  # No node fails, and the history is too short to be worth checking early.
                self._check_oracles(thorough=False)
                continue
            self._service.check()
            self._check_oracles(thorough=checks % THOROUGH_CHECK_EVERY == 0)
            is_history_check_due = checks % history_check_every == 0 and not self._final_reads_started
            with self._watchdog.suspended():
                if is_history_check_due and self.workload.check_partial_history():
                    raise ViolationFound

    def _check_oracles(self, *, thorough: bool) -> None:
        """Raise ViolationFound if an oracle, the event loop or the workload has seen a problem."""
        self.cluster.oracles.check_all(thorough=thorough)
        if self.cluster.oracles.violations or self.loop.problems or self.workload.violations():
            raise ViolationFound
        if self.workload.parts[0].has_failed:
            raise WorkloadFailed

    async def _with_timeout[T](self, work: Awaitable[T], problem: str) -> T:
        """Await a step of the workload. Raises NeverConverged, describing `problem`, if it takes too long."""
        timeout_s = self.workload.parts[0].timeout_s
        try:
            async with asyncio.timeout(timeout_s) as timeout:
                return await work
        except TimeoutError:
            if not timeout.expired():
                raise
            raise NeverConverged(f"{problem} after {timeout_s:g} s") from None

    async def _sleep_until(self, when: float, monitor: asyncio.Task[None]) -> None:
        """Sleep until the virtual time `when`, but raise the monitor's exception if it fails first."""
        while self.loop.now < when:
            await asyncio.sleep(min(self._until_next_check_s(), when - self.loop.now))
            if monitor.done():
                monitor.result()

    # -- the second phase: liveness ------------------------------------------------------------------------------------

    async def _check_recovery(self, clients: asyncio.Task[None], monitor: asyncio.Task[None]) -> None:
        """Heal a minimal quorum and then all nodes, wait for each to converge, and make the final reads.

        `clients` is the task that runs the workload, and `monitor` is the task that runs the periodic checks.
        """
        await self._service.close()
        await self._zone_writers.close()
        await self.nemesis.heal()
        self.workload.parts[0].on_faults_ended()
        if not is_workload_file(self.options.workload):  # A user's steps get only the faults that were asked for.
            quorum = self._reduce_to_minimal_quorum()
            await self._converge(str(quorum), lambda: describe_unconverged(self.cluster, quorum), monitor)
        self.workload.stop()
        for name in self.cluster.hosts:
            if name not in self.cluster.running_nodes():
                self.cluster.boot(name)
        await self._converge("all", self._describe_unfinished, monitor)
        await self._with_timeout(asyncio.gather(clients, return_exceptions=True), "the workload has not stopped")
        if monitor.done():  # it found a violation, and that is what stopped the clients
            monitor.result()
        clients.result()
        self.workload.recorder.record("nemesis", "ok", "healed")
        self._final_reads_started = True
        await self._with_timeout(self.workload.read_back(), "the final reads have not finished")
        await self._settle()
        if monitor.done():  # it failed during the final reads or while the replicas settled
            monitor.result()
        self._check_oracles(thorough=True)

    def _reduce_to_minimal_quorum(self) -> list[str]:
        """Boot the nodes of a random minimal quorum, kill all others, and return the quorum."""
        quorum = choose_minimal_quorum(self.cluster, self.rng)
        for name, host in self.cluster.hosts.items():
            if name not in quorum or RESTART_MAJORITY.name in self.options.kinds:
                self.cluster.terminate(name, Termination.KILL)
            if name in quorum and host.process is None:
                self.cluster.boot(name)
        self.transcript.note("run", f"healed: {sorted(quorum)}")
        return sorted(quorum)

    async def _converge(self, healed: str, describe_problem: Callable[[], str], monitor: asyncio.Task[None]) -> None:
        """Wait until the nodes that were healed have recovered. Raises NeverConverged if that stalls.

        `describe_problem` returns what is still wrong, or "" once nothing is. `healed` names those nodes in the error
        message. If the task `monitor` fails during the wait, its exception is raised.
        """
        timeout_s = CONVERGE_TIMEOUT_S
        if self.cluster.lost_nodes:  # their replicas are rebuilt only after they are declared down
            timeout_s += self.limits.down_after_ms / 1000
        progress = RecoveryProgress(timeout_s, self.loop.now)
        while True:
            await self._sleep_until(self.loop.now + CHECK_INTERVAL_S, monitor)
            problem = describe_problem()
            if not problem:
                return
            if self._has_stalled(progress):
                raise NeverConverged(f"no progress for {timeout_s:g} s after healing {healed}: {problem}")

    def _has_stalled(self, progress: RecoveryProgress) -> bool:
        progress.observe(replica_statuses(self.cluster), self.loop.now)
        return self.loop.now > progress.stalls_at_s

    def _describe_unfinished(self) -> str:
        """Describe what keeps the whole cluster from being at rest, or return ""."""
        if problem := describe_unconverged(self.cluster, list(self.cluster.hosts)):
            return problem
        if problem := describe_pending_placement(self.cluster.shard_map()):
            return problem
        if operations := self.nemesis.membership_operations:
            return f"membership changes are still in progress: {operations}"
        return ""

    async def _settle(self) -> None:
        """Cancel the background writers, wait until each replica has applied its leader's log, and compare the states.

        Raises NeverConverged if a replica does not catch up, and ViolationFound if the states of a shard differ.
        """
        for task in self.cluster.background_writers:
            if task is not None:
                task.cancel()
        for shard in range(self.cluster.shards + 1):
            progress = RecoveryProgress(CONVERGE_TIMEOUT_S, self.loop.now)
            while not (fingerprints := await collect_fingerprints(self.cluster, shard)):
                if self._has_stalled(progress):
                    problem = describe_unapplied(self.cluster, shard)
                    raise NeverConverged(
                        f"no progress for {CONVERGE_TIMEOUT_S:g} s after healing all, with no clients: {problem}"
                    )
                await asyncio.sleep(SETTLE_POLL_S)
            self._compare_final_states(shard, fingerprints)

    def _compare_final_states(self, shard: int, fingerprints: dict[str, StateFingerprint]) -> None:
        """Raise ViolationFound unless all replicas of a settled shard have the same state."""
        index = next(iter(fingerprints.values())).index
        if disagreement := next(find_disagreements(shard, index, fingerprints), None):
            self.cluster.oracles.report_violation(FailureKind.STATE_MISMATCH, disagreement)
            raise ViolationFound


def _run_and_release(options: Options) -> SeedResult:
    """Execute one run, and then close the databases of its nodes.

    A simulated node is killed or abandoned, so it never closes them itself. They would keep the whole run in memory.
    """
    with closing_new_connections():
        return Run(options).execute()


def run_seed(options: Options) -> SeedResult:
    """Run one seed, leaving no global state behind except for the modules that a workload file shares."""
    result = _run_and_release(options)
    while is_workload_file(options.workload) and share_refused_modules(Path(options.workload)):
        result = _run_and_release(options)
    if result.verdict is not Verdict.OK or not options.services or not result.faults:
        return result
    has_scenarios = options.scenarios is Further.AFTERWARDS and options.duration_s >= SCENARIOS_DURATION_S_MIN
    further = [options.for_scenarios()] if has_scenarios else []
    further += [options.for_sequences()] if options.sequences is Further.AFTERWARDS else []
    deciding, rows, wall_s = result, result.guarantees, result.wall_s
    for later in map(_run_and_release, further):
        wall_s = round(wall_s + later.wall_s, 3)
        rows = merge_rows(rows, later.guarantees)
        if worst_verdict([deciding.verdict, later.verdict]) is not deciding.verdict:
            deciding = later
        if later.verdict not in (Verdict.OK, Verdict.UNKNOWN):
            break
    return msgspec.structs.replace(
        deciding, guarantees=withdraw_overlapping(rows), timeline=result.timeline, zones=result.zones, wall_s=wall_s
    )
