"""The results of the failover benchmark: their targets, their tables and their JSON."""

from dataclasses import dataclass, field
from statistics import median
from typing import NamedTuple

from tenfold.bench.harness.report import Document
from tenfold.bench.harness.targets import Target
from tenfold.bench.studies.failover.scenarios import Scenario
from tenfold.bench.studies.failover.systems import DEFAULT_SETUP, ETCD, TENFOLD, Setup
from tenfold.chaos.base.report.markup import Table, format_duration, table
from tenfold.chaos.base.statistics import quantiles
from tenfold.cluster.limits import DEFAULT

DEFAULT_TIMEOUT_MS = DEFAULT.tick_ms * DEFAULT.election_ticks_min
"""The targets apply to this election timeout."""
KILL_GAP_MS_MAX = 1500.0
WAIT_MS_MAX = 3000.0
FULL_SPEED_S_MAX = 10
BEHIND_ETCD_MS_MAX = 100.0
"""Two waits that differ by less count as equal."""


class Round(NamedTuple):
    """One injection of a fault. `waits.py` defines the figures."""

    wait_s: float
    gap_s: float
    full_speed_after_s: int | None
    has_recovered: bool
    """False if a put waited until the fault was undone, so that `wait_s` is only a lower bound."""
    timeline: list[tuple[float, float]]
    meaning: str
    """What the fault did, in words."""


@dataclass(frozen=True, slots=True)
class FaultResult:
    """All rounds of one fault in one system."""

    scenario: Scenario
    system: str
    election_timeout_ms: int
    planned_length_s: float
    rounds: list[Round] = field(default_factory=list)

    @property
    def worst(self) -> Round:
        return max(self.rounds, key=lambda measured: measured.wait_s)

    @property
    def median_wait_s(self) -> float:
        return median(measured.wait_s for measured in self.rounds)

    @property
    def median_gap_s(self) -> float:
        return median(measured.gap_s for measured in self.rounds)

    @property
    def has_recovered(self) -> bool:
        return all(measured.has_recovered for measured in self.rounds)

    @property
    def full_speed_after_s(self) -> int | None:
        """The worst round's time, or None if one never reached full speed."""
        times = [measured.full_speed_after_s for measured in self.rounds if measured.full_speed_after_s is not None]
        return max(times) if len(times) == len(self.rounds) else None

    @property
    def wait_text(self) -> str:
        return f"{'' if self.has_recovered else 'over '}{format_duration(self.worst.wait_s)}"

    def to_document(self) -> Document:
        return {
            "fault": self.scenario.name,
            "name": self.system,
            "election_timeout_ms": self.election_timeout_ms,
            "seconds": self.planned_length_s,
            "longest_wait_ms": self.worst.wait_s * 1000,
            "waits_ms": [measured.wait_s * 1000 for measured in self.rounds],
            "gaps_ms": [measured.gap_s * 1000 for measured in self.rounds],
            "full_speed_after_s": self.full_speed_after_s,
            "recovered": self.has_recovered,
        }


class JitterResult(NamedTuple):
    """What jitter did to a system in which no node failed."""

    system: str
    election_timeout_ms: int
    jitter_ms: float
    length_s: float
    elections_per_shard: float
    wait_s: float

    @property
    def elections_per_minute(self) -> float:
        return self.elections_per_shard * 60 / self.length_s

    def to_document(self) -> Document:
        return {
            "name": self.system,
            "election_timeout_ms": self.election_timeout_ms,
            "jitter_ms": self.jitter_ms,
            "seconds": self.length_s,
            "elections_per_shard_per_minute": self.elections_per_minute,
            "longest_wait_ms": self.wait_s * 1000,
        }


@dataclass(slots=True)
class Results:
    """`missing_etcd` says why etcd was left out, or is ""."""

    rounds: int
    missing_etcd: str
    faults: list[FaultResult] = field(default_factory=list)
    jitter: list[JitterResult] = field(default_factory=list)
    setup: Setup = DEFAULT_SETUP
    has_targets: bool = True

    @property
    def election_timeouts_ms(self) -> list[int]:
        return sorted({result.election_timeout_ms for result in self.faults})

    @property
    def main_timeout_ms(self) -> int:
        """The measured election timeout that is nearest to the default."""
        return min(self.election_timeouts_ms, key=lambda timeout_ms: abs(timeout_ms - DEFAULT_TIMEOUT_MS))

    def at(self, election_timeout_ms: int) -> list[FaultResult]:
        return [result for result in self.faults if result.election_timeout_ms == election_timeout_ms]

    def kill_gaps_ms(self) -> dict[str, list[float]]:
        """Return the gap after each kill by system, at the main election timeout."""
        kills = [result for result in self.at(self.main_timeout_ms) if result.scenario.name == "kill"]
        return {result.system: [measured.gap_s * 1000 for measured in result.rounds] for result in kills}

    def targets(self) -> list[Target]:
        """Return the targets. There are none unless they are wanted, and the default election timeout was measured."""
        if not self.has_targets:
            return []
        results = {(result.scenario.name, result.system): result for result in self.at(DEFAULT_TIMEOUT_MS)}
        targets = []
        if ("kill", TENFOLD) in results:
            name = f"without a leader, p99 of {self.rounds} kills"
            p99_ms = quantiles(self.kill_gaps_ms()[TENFOLD])["p99"]
            targets.append(Target(name, "ms", KILL_GAP_MS_MAX, at_least=False, figure=p99_ms))
        for (fault, system), result in results.items():
            if system == TENFOLD:
                targets += _fault_targets(result, results.get((fault, ETCD)))
        return targets

    def to_document(self) -> Document:
        gaps_ms = self.kill_gaps_ms()
        return {
            "kills": self.rounds if gaps_ms else 0,
            "gaps_ms": gaps_ms,
            "summary_ms": {system: quantiles(gaps) for system, gaps in gaps_ms.items()},
            "faults": [result.to_document() for result in self.faults],
            "jitter": [result.to_document() for result in self.jitter],
        }

    def fault_table(self) -> Table:
        """Return a row for each fault and system. The election timeout has a column unless it is the default."""
        columns = ["timeout", "fault", "system", "longest wait", "median", "median gap", "full speed after"]
        rows = [
            [
                format_duration(result.election_timeout_ms / 1000),
                result.scenario.name,
                result.system,
                result.wait_text,
                format_duration(result.median_wait_s),
                format_duration(result.median_gap_s),
                "not reached" if result.full_speed_after_s is None else f"{result.full_speed_after_s} s",
            ]
            for result in self.faults
        ]
        first = 1 if self.election_timeouts_ms == [DEFAULT_TIMEOUT_MS] else 0
        return table(columns[first:], [row[first:] for row in rows], ["timeout", *columns[3:]])

    def jitter_table(self) -> Table:
        rows = [
            [
                format_duration(result.election_timeout_ms / 1000),
                result.system,
                f"0 to {result.jitter_ms:g} ms",
                f"{result.elections_per_minute:.1f}",
                format_duration(result.wait_s),
            ]
            for result in self.jitter
        ]
        columns = ["timeout", "system", "jitter", "needless elections per shard and minute", "longest wait"]
        return table(columns, rows, ["timeout", *columns[2:]])


def _fault_targets(result: FaultResult, etcd_result: FaultResult | None) -> list[Target]:
    fault = result.scenario.name
    targets = [Target(f"{fault}: longest wait", "ms", WAIT_MS_MAX, at_least=False, figure=result.worst.wait_s * 1000)]
    if result.scenario.slows_leader:
        targets.append(_full_speed_target(result))
    if etcd_result is not None:
        behind_ms = (result.median_wait_s - etcd_result.median_wait_s) * 1000
        name = f"{fault}: median wait beyond etcd's"
        targets.append(Target(name, "ms", BEHIND_ETCD_MS_MAX, at_least=False, figure=behind_ms))
    return targets


def _full_speed_target(result: FaultResult) -> Target:
    """If full speed was never reached, the fault's length is a lower bound. A short fault then proves nothing."""
    name = f"{result.scenario.name}: time to full speed"
    if result.full_speed_after_s is not None:
        return Target(name, "s", FULL_SPEED_S_MAX, at_least=False, figure=result.full_speed_after_s)
    if result.planned_length_s > FULL_SPEED_S_MAX:
        return Target(name, "s", FULL_SPEED_S_MAX, at_least=False, figure=result.planned_length_s)
    return Target(name, "s", FULL_SPEED_S_MAX, at_least=False, skip_reason=f"needs --seconds above {FULL_SPEED_S_MAX}")
