"""The options of an experiment, and the settings that follow from them."""

import secrets

import msgspec

from tenfold.chaos.nemesis.catalog import fault_named, has_effect
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.failover import Moment
from tenfold.chaos.selftest.history import Json
from tenfold.chaos.selftest.workloads.registry import DEFAULT_WORKLOAD
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology

DESTROYING_FAULTS = frozenset({"members", "lose-target"})
REPAIR_AFTER_S = 3.0
"""With those faults, how long a node may be away before its replicas are rebuilt elsewhere."""
REPAIR_AFTER_S_WITH_OTHER_FAULTS = 20.0
"""The same delay if other faults run too. It is longer, so that a temporary fault does not start a repair."""
RATE_PER_S = 800.0
"""Operations per second of all workloads together."""
VARIANT_SHARD_RATE_PER_S = 6.0
VARIANT_RATE_PER_S_MAX = 120.0
"""A comparison asks each shard often enough to time an outage, and is still cheap to simulate."""
CROWDED_WORKLOADS_MIN = 10
"""So many workloads saturate two cores."""
FULL_RATE_WORKLOADS_MAX = 4
REDUCED_INTENSITY = 0.1
"""With more workloads, each runs at this share of its rate, so that they do not overload a small host."""
SELF_PACED_INTENSITY = 0.4
"""With `--rate`, only those that keep their own pace are slowed down, and less, unless sequences need the host."""
REPLICAS_MIN = 3
FULL_DURATION_S = 15.0
"""A shorter run has fewer sequences, so that their last round does not dominate its time."""


class Options(msgspec.Struct, frozen=True):
    """The options of `chaos run`, as stored in `options.json` and in the header of the history."""

    nodes: int = 5
    replicas: int = 3
    shards: int = 12
    duration_s: float = 60.0
    seed: int = 0
    """The seed fixes the workloads and the fault schedule. How they interleave depends on the machine."""
    rounds: int = 0
    """The number of rounds of each fault that has rounds. 0 runs as many as start within its share of the time."""
    fencing: bool = True
    """Whether writes under a lock carry its fencing token."""
    lock_ttl_ms: int | None = None
    """The TTL of the leases of lock holders. By default, each turn draws one."""
    strict_timing: bool = False
    """Whether the limits on the speed of locks count for the verdict."""
    faults: tuple[str, ...] = ("kill",)
    workloads: tuple[str, ...] = msgspec.field(default=(DEFAULT_WORKLOAD,), name="loads")
    zones: tuple[str, ...] = ()
    """Assigned to the nodes in turn."""
    topology: Topology = DEFAULT_TOPOLOGY
    require: tuple[str, ...] = ()
    """The guarantees that must have been exercised for the verdict to be ok, or `all`."""
    bug: str = ""
    """The planted bug with which the nodes and the clients of this process run."""
    sync: bool = True
    """Whether the nodes sync their logs before they acknowledge a write."""
    small_limits: bool = False
    """Whether a temporary cluster gets the limits of `recovery/limits.py`. Checks that must reach a limit need it."""
    aims_faults: bool = False
    """Whether some faults wait for a sync, a flush or a snapshot. That needs a temporary cluster."""
    compares_under_load: bool = False
    """Whether replicas are also compared soon after each recovery, which blocks their nodes for a moment."""
    is_brief: bool = False
    """Whether the run leaves out the probes, the sequences and the waits around a power cut, to show a result soon."""
    is_quick: bool = False
    """Whether the run leaves out what takes long and seldom finds a bug, such as the repeats of missed failovers."""
    is_variant: bool = False
    """Whether the run is compared with others. It then has a light load over many keys, and no probes."""
    fixed_faults: tuple[str, ...] = ()
    """The faults that a comparison has turned into entries of the timeline."""
    simulated_sync_ms: float = 0.0
    """The mean time of a sync if the run is simulated, and 0 on real processes."""
    command: str = ""
    """The command that repeats a run of a comparison."""
    fails_fast: bool = False
    """Whether the faults end as soon as the running process knows of a violation."""
    rate: int | None = None
    """Replaces `RATE_PER_S`."""
    file: str = ""
    """The experiment file, if there is one."""
    has_faults_of_file: bool = False
    """Whether the random faults are the file's, because no `--faults` has replaced them."""
    timeline: tuple[Entry, ...] = ()

    @property
    def all_faults(self) -> list[str]:
        """The names of the random faults and of those in the timeline."""
        return [*self.faults, *(entry.kind for entry in self.timeline)]

    def has_effect(self, effects: Effect) -> bool:
        """Return whether a requested fault of nodes has any of these effects."""
        return any(has_effect(name, effects) for name in self.all_faults)

    @property
    def has_schedule(self) -> bool:
        """Whether some faults do not run in rounds. Without any fault, an empty schedule takes the time."""
        return not self.faults or bool(self.timeline) or self.has_random_faults

    @property
    def has_random_faults(self) -> bool:
        return not all(fault_named(name).rounds for name in self.faults)

    def for_header(self) -> dict[str, Json]:
        """Return the options in the header of the history."""
        return {**msgspec.to_builtins(self), "lying_clocks": self.has_effect(Effect.SKEWS_CLOCK)}

    @property
    def share_s(self) -> float:
        """The part of the duration for a phase of weight 1. The schedule has that weight, and rounds have their own."""
        weights = [fault.rounds.weight for fault in map(fault_named, self.faults) if fault.rounds]
        return self.duration_s / (sum(weights) + (1 if self.has_schedule else 0))

    @property
    def schedule_s(self) -> float:
        return self.duration_s if self.timeline else self.share_s

    @property
    def has_many_workloads(self) -> bool:
        return len(self.workloads) > FULL_RATE_WORKLOADS_MAX

    @property
    def is_crowded(self) -> bool:
        return len(self.workloads) >= CROWDED_WORKLOADS_MIN

    @property
    def favours_sequences(self) -> bool:
        """Whether the sequences get most of the host. Many workloads would leave each service only a few steps."""
        is_long_enough = self.is_quick or self.duration_s >= FULL_DURATION_S
        return self.has_many_workloads and is_long_enough and not self.obstacle_to_probes

    @property
    def has_tour(self) -> bool:
        """Whether the scheduled faults begin with one of each kind; see `tour.py`."""
        return self.has_random_faults and not self.timeline and (self.is_quick or self.favours_sequences)

    @property
    def keeps_data(self) -> bool:
        """Whether the cluster is meant to lose nothing with a node, or in a power cut."""
        return self.sync and min(self.nodes, self.replicas) >= REPLICAS_MIN

    @property
    def moments(self) -> list[Moment]:
        """The moments to stage. A tour of many services under kills has two that `faults` does not name."""
        if not self.keeps_data or self.timeline:
            return []
        faults = {fault_named(name).name for name in self.faults}
        tours_services = self.has_tour and self.has_many_workloads and self.aims_faults and "kill" in faults
        is_wanted = {
            Moment.SLOW_SYNCS: tours_services or "slow-disk" in faults,
            Moment.TRANSFER: tours_services and not self.is_quick,
            Moment.PENDING_SYNCS: "power" in faults,
        }
        return [moment for moment in Moment if is_wanted[moment]]

    @property
    def measures_zones(self) -> bool:
        """Whether the run is light, because its result is the latency of each zone, which a busy host would distort."""
        return self.all_faults == ["zone"] and self.rate is None and not self.require and not self.has_many_workloads

    @property
    def obstacle_to_probes(self) -> str:
        """What must change for the run to get probes and sequences, or ""."""
        if self.is_crowded:  # On a saturated host, most probes miss their occasion.
            return f"run fewer than {CROWDED_WORKLOADS_MIN} workloads at once"
        if self.is_variant:  # A staged failover would move a fault.
            return "run `tenfold chaos run` without a comparison"
        if self.measures_zones:
            return "pass --rate, without which the fault zone runs only a light load"
        return "run `tenfold chaos run`" if self.is_brief else ""

    @property
    def intensity(self) -> float:
        """The share of its usual rate at which a workload runs, unless `rate` sets its pace."""
        if not self.has_many_workloads:
            return REDUCED_INTENSITY if self.measures_zones or self.is_variant else 1.0
        is_reduced = self.rate is None or self.is_variant or self.is_crowded or self.favours_sequences
        return REDUCED_INTENSITY if is_reduced else SELF_PACED_INTENSITY

    @property
    def storage_scale(self) -> int:
        """Many workloads store megabytes. In the smallest chunks, their snapshot would take a minute on a busy host."""
        return len(self.workloads) if self.has_many_workloads else 1

    @property
    def workload_rate_per_s(self) -> float:
        """The operations per second of each workload."""
        variant_per_s = min(VARIANT_SHARD_RATE_PER_S * self.shards, VARIANT_RATE_PER_S_MAX)
        usual_per_s = variant_per_s if self.is_variant else self.intensity * RATE_PER_S
        return (self.rate or usual_per_s) / len(self.workloads)

    @property
    def repair_after_s(self) -> float | None:
        """How long a node may be away before its replicas are rebuilt elsewhere, or None to use the default."""
        if DESTROYING_FAULTS.isdisjoint(self.faults):
            return None
        is_only_destruction = DESTROYING_FAULTS.issuperset(self.all_faults)
        repair_after_s = REPAIR_AFTER_S if is_only_destruction else REPAIR_AFTER_S_WITH_OTHER_FAULTS
        later_suspicion_ms = self.topology.limits(DEFAULT).suspect_after_ms - DEFAULT.suspect_after_ms
        return repair_after_s + later_suspicion_ms / 1000


def draw_seed() -> int:
    """Return a random seed that is short enough to type."""
    return secrets.randbelow(1_000_000)
