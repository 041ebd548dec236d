"""The fault schedule of a run: plain data, drawn from the seed before the run starts.

A fault names its kind and carries its own random draws. Its target is chosen only when it is due, from the state of
the cluster at that moment. Removing one fault therefore changes no other, which makes schedules shrinkable: a
failing run can be reduced to the few faults that it needs.

Each seed has a profile, which favours a few related kinds of faults (see `profiles.py`), and a mix, which is the set
of kinds that may occur at all.

The kinds in this module choose their victims from the simulator's inside view, and each handler describes its kind.
Case files store their names, so those do not change. Any other fault of `chaos/nemesis` needs no row here.
"""

import random
from collections.abc import Callable, Iterable
from types import MappingProxyType
from typing import NamedTuple

from tenfold.chaos.nemesis.catalog import NODE_FAULTS
from tenfold.chaos.nemesis.faults.clients import (
    CLOCK_OF_CLIENT,
    LATE_REQUEST_OF_CLIENT,
    KillClient,
    LoseReplyToClient,
    PartitionClient,
    PauseClient,
)
from tenfold.chaos.selftest.sim.faults import (
    basic,
    damage,
    membership,
    moves,
    planned,
    reconfiguration,
    replication,
    stopped_files,
    traps,
)
from tenfold.chaos.selftest.sim.faults.profiles import MIXED_SEEDS_PER_CYCLE, PROFILES, FaultProfile, profile_for_seed
from tenfold.chaos.selftest.sim.faults.toolkit import Fault, FaultScript, FaultToolkit


class FaultKind(NamedTuple):
    """A kind of fault, and its relative frequency."""

    name: str
    weight: float
    duration_range_s: tuple[float, float]
    """The range of how long the fault lasts, or how long a node stays down. It is (0, 0) if the handler needs none."""
    handler: Callable[[FaultToolkit, Fault], str | FaultScript] | None = None
    """None for a fault of `chaos/nemesis` that is injected just as on real processes."""


COMMON_KINDS = (
    FaultKind("kill", 3.0, (0.05, 3.0), basic.kill_node),
    FaultKind("kill-leader", 3.0, (0.05, 3.0), basic.kill_leader),
    FaultKind("power", 2.0, (0.05, 4.0), basic.cut_power),
    FaultKind("power-all", 0.5, (0.05, 1.0), basic.cut_all_power),
    FaultKind("stop", 2.0, (0.05, 1.0), basic.stop_gracefully),
    FaultKind("pause", 2.0, (0.02, 5.0), basic.pause_node),
    FaultKind("pause-leader", 2.0, (0.02, 5.0), basic.pause_leader),
    FaultKind("partition", 2.0, (0.1, 8.0), basic.partition_pair),
    FaultKind("isolate", 1.5, (0.1, 8.0), basic.isolate_leader),
    FaultKind("deafen", 1.0, (0.1, 6.0), basic.isolate_one_way),
    FaultKind("split", 1.0, (0.5, 6.0), basic.split_cluster),
    FaultKind("client-partition", 1.0, (0.1, 4.0), basic.partition_client),
    FaultKind("reset", 3.0, (0.0, 0.0), basic.reset_connections),
    FaultKind("linger", 2.0, (0.01, 2.0), basic.linger_connections),
    FaultKind("clog", 1.5, (0.3, 5.0), basic.clog_links),
    FaultKind("latency", 1.5, (0.2, 5.0), basic.slow_links),
    FaultKind("slow-disk", 1.5, (0.2, 5.0), basic.slow_disk),
    FaultKind("stall-disk", 1.5, (0.05, 4.0), basic.stall_disk),
    FaultKind("stall-state", 1.0, (0.1, 3.0), basic.stall_state),
    FaultKind("disk-full", 0.7, (0.2, 3.0), basic.fill_disk),
    FaultKind("failed-sync", 0.5, (0.05, 2.0), basic.fail_sync),
    FaultKind("unreadable", 0.5, (0.05, 2.0), basic.fail_reads),
    FaultKind("clock-jump", 0.5, (0.0, 0.0), basic.jump_wall_clock),
    FaultKind("clock-rate", 1.0, (0.0, 0.0), basic.change_clock_rate),
    FaultKind("move", 0.7, (0.05, 2.0), basic.change_address),
    FaultKind("at-election", 1.0, (0.05, 3.0), traps.attack_at_election),
    FaultKind("at-vote", 0.7, (0.05, 3.0), traps.attack_at_vote),
    FaultKind("at-commit", 0.7, (0.05, 3.0), traps.attack_at_commit),
    FaultKind("at-flush", 0.5, (0.05, 2.0), traps.attack_at_flush),
    FaultKind("at-sync", 0.7, (0.05, 1.0), traps.cut_power_during_sync),
    FaultKind("at-roll", 0.5, (0.05, 2.0), traps.attack_at_segment_roll),
    FaultKind("at-snapshot", 0.7, (0.05, 2.0), traps.attack_at_snapshot),
    FaultKind("hunt", 0.4, (1.0, 6.0), traps.attack_every_leader),
    FaultKind("seesaw", 0.4, (2.0, 8.0), traps.alternate_leaders),
    FaultKind("strand", 1.0, (0.1, 5.0), traps.strand_leader),
    FaultKind("old-leader", 0.7, (0.5, 6.0), traps.isolate_slow_leader),
    FaultKind("slow-answers", 0.7, (0.1, 4.0), traps.delay_follower_replies),
    FaultKind("rival", 0.7, (0.6, 3.0), replication.provoke_rival_candidate),
    FaultKind("old-word", 0.7, (0.0, 0.0), replication.deliver_stale_replies),
    FaultKind("client-away", 0.5, (0.0, 0.0), replication.outlast_client_sessions),
    FaultKind("laggard", 0.7, (0.3, 2.5), replication.force_snapshot),
    FaultKind("lost-answers", 0.7, (0.5, 4.0), replication.drop_follower_replies),
)
DAMAGE_KINDS = (
    FaultKind("flip", 3.0, (0.05, 2.0), damage.flip_data_bit),
    FaultKind("stale-block", 2.0, (0.05, 2.0), damage.lose_log_write),
    FaultKind("flip-sealed", 1.0, (0.05, 2.0), damage.flip_metadata_bit),
    FaultKind("wipe", 2.0, (0.05, 3.0), damage.wipe_disk),
)
"""Faults that destroy data; see `damage.py`."""
STOPPED_FILE_KINDS = (
    FaultKind("corrupt", 3.0, (1.0, 3.0), stopped_files.corrupt_file),
    FaultKind("older-folder", 1.0, (0.5, 2.0), stopped_files.restore_older_folder),
)
"""Damage to the files of a stopped node; see `stopped_files.py`."""
MEMBERSHIP_KINDS = (
    FaultKind("join", 3.0, (0.0, 0.0), membership.join_node),
    FaultKind("drain", 2.0, (0.0, 0.0), membership.drain_node),
    FaultKind("bury", 1.0, (0.0, 0.0), membership.lose_node),
)
"""Nodes that join and leave; see `membership.py`. Each operation lasts until it is done."""
REPLICAS = FaultKind("replicas", 1.0, (0.0, 0.0), membership.change_replication_factor)
"""Changes the replication factor. It is in no group, so it runs only if it is named."""
AT_CHANGE = FaultKind("at-change", 1.0, (0.8, 4.0), reconfiguration.attack_at_configuration_change)
"""Attacks a shard while its voters change, so it is useful only with membership changes; see `reconfiguration.py`."""
AT_TRANSFER = FaultKind("at-transfer", 2.0, (0.05, 2.0), planned.attack_at_transfer)
AT_INSTALL = FaultKind("at-install", 1.0, (0.5, 2.5), planned.attack_at_installation)
AT_STEP = FaultKind("at-step", 1.0, (0.05, 2.0), planned.attack_at_change_step)
"""These three attack the cluster's planned work; see `planned.py`. The last needs membership changes."""
MOVE_ALL = FaultKind("move-all", 1.0, (0.05, 1.0), basic.change_all_addresses)
"""Restarts every node at a new address. It is rare because it ends whatever other faults have built up."""
LOSE_TARGET = FaultKind("lose-target", 1.0, (0.0, 0.0), moves.lose_move_target)
HIDE_PROMOTION = FaultKind("hide-promotion", 1.0, (0.0, 0.0), moves.hide_promotion)
"""These two attack moves that they start themselves; see `moves.py`."""
RESTART_MAJORITY = FaultKind("restart-majority", 1.0, (3.0, 12.0), basic.restart_majority)
SUCCESSION = FaultKind("succession", 1.0, (0.0, 0.0), traps.depose_successive_leaders)
"""Tests what leaders keep only in memory. It is in no group, so it runs only if the user or the workload names it."""
SUCCESSION_SHARE = 1 / 3
"""`SUCCESSION` has this share of a run to itself. Other faults erase memory and keep leaders from serving."""


class RareFaults(NamedTuple):
    """Kinds of faults that are drawn from a separate random stream, at their own pace."""

    kinds: tuple[FaultKind, ...]
    latest_first_s: float
    """The latest time at which the first of these faults is due."""
    mean_pause_s: float


FIRST_FAULT_S = 1.0
FIRST_RARE_FAULT_S_MIN = 2.0
WEIGHT_FACTORS = (0.0, 0.3, 1.0, 1.0, 3.0)
"""A run multiplies the weight of each kind by one of these."""
PAUSE_EXPONENTS = (-0.4, 0.0)
"""The mean time between faults is 10 to a power in this range: 0.4 to 1 s, before the profile scales it."""

RARE_FAULTS = (
    RareFaults(MEMBERSHIP_KINDS, latest_first_s=2.0, mean_pause_s=6.0),
    RareFaults((AT_CHANGE,), latest_first_s=2.0, mean_pause_s=2.0),
    RareFaults(STOPPED_FILE_KINDS, latest_first_s=4.0, mean_pause_s=4.0),
    RareFaults((REPLICAS,), latest_first_s=2.0, mean_pause_s=4.0),
    RareFaults((MOVE_ALL,), latest_first_s=42.0, mean_pause_s=40.0),
    RareFaults((AT_TRANSFER, AT_INSTALL), latest_first_s=5.0, mean_pause_s=5.0),
    RareFaults((AT_STEP,), latest_first_s=2.0, mean_pause_s=6.0),
    RareFaults((LOSE_TARGET,), latest_first_s=5.0, mean_pause_s=90.0),
    RareFaults((HIDE_PROMOTION,), latest_first_s=30.0, mean_pause_s=60.0),
    RareFaults((RESTART_MAJORITY,), latest_first_s=30.0, mean_pause_s=60.0),
)
OWN_KINDS = (*COMMON_KINDS, *DAMAGE_KINDS, *(kind for rare in RARE_FAULTS for kind in rare.kinds), SUCCESSION)
SHARED_KINDS = tuple(
    FaultKind(name, 1.0, (0.5, 4.0)) for name in NODE_FAULTS if name not in {kind.name for kind in OWN_KINDS}
)
"""The remaining faults of `chaos/nemesis`. They are in no group, so a new one changes no seed."""
SHARED_FAULTS = tuple(RareFaults((kind,), latest_first_s=2.0, mean_pause_s=2.0) for kind in SHARED_KINDS)
PROCESS_KINDS = (
    FaultKind(KillClient.name, 1.0, (0.1, 2.0)),
    FaultKind(PauseClient.name, 2.0, (0.3, 12.0)),
    FaultKind(PartitionClient.name, 1.0, (0.3, 12.0)),
)
CLIENT_FAULTS = (
    RareFaults(PROCESS_KINDS, latest_first_s=2.0, mean_pause_s=3.0),
    RareFaults((FaultKind(LoseReplyToClient.name, 1.0, (0.0, 0.0)),), latest_first_s=8.0, mean_pause_s=20.0),
    # It arrives this long after its caller has given up. Keepalive would break a connection that stalls for longer.
    RareFaults((FaultKind(LATE_REQUEST_OF_CLIENT, 1.0, (0.005, 10.0)),), latest_first_s=16.0, mean_pause_s=30.0),
    # The clock is wrong by this much.
    RareFaults((FaultKind(CLOCK_OF_CLIENT, 1.0, (0.1, 60.0)),), latest_first_s=2.0, mean_pause_s=10.0),
)
"""The faults of a workload file's clients, which that workload injects itself."""
CLIENT_KINDS = tuple(kind for rare in CLIENT_FAULTS for kind in rare.kinds)
ALL_KINDS = MappingProxyType({kind.name: kind for kind in (*OWN_KINDS, *SHARED_KINDS, *CLIENT_KINDS)})
USUAL_KINDS = (*(kind.name for kind in COMMON_KINDS), MOVE_ALL.name)
PLANNED_KINDS = (AT_TRANSFER.name, AT_INSTALL.name, AT_STEP.name)
LOSS_KINDS = (LOSE_TARGET.name, HIDE_PROMOTION.name, RESTART_MAJORITY.name)
GROUPS = MappingProxyType(
    {
        "all": (
            *USUAL_KINDS,
            *(kind.name for kind in (*DAMAGE_KINDS, *STOPPED_FILE_KINDS, *MEMBERSHIP_KINDS, AT_CHANGE)),
            *PLANNED_KINDS,
            *LOSS_KINDS,
        ),
        "usual": USUAL_KINDS,
        "planned": PLANNED_KINDS,
        "losses": LOSS_KINDS,
        "none": (),
        "damage": tuple(kind.name for kind in (*DAMAGE_KINDS, *STOPPED_FILE_KINDS)),
        "members": (*(kind.name for kind in MEMBERSHIP_KINDS), AT_CHANGE.name),
        "prompt": (
            "kill",
            "kill-leader",
            "power",
            "power-all",
            "stop",
            "reset",
            "disk-full",
            "failed-sync",
            "unreadable",
            "clock-jump",
            "clock-rate",
            "move",
            "move-all",
            "at-sync",
            "stall-state",
        ),
    }
)
"""The groups of kinds that `--faults` accepts. "prompt" has the usual faults that delay no message."""
NON_DELAYING_KINDS = frozenset(
    {*GROUPS["prompt"], *GROUPS["damage"], *GROUPS["members"], *LOSS_KINDS} - {AT_CHANGE.name, HIDE_PROMOTION.name}
)
"""Faults that never delay a message.

The age of stale reads is checked only under these, because a replica measures it from when the leader's
message arrives, not from when it was sent.
"""
MIXES = (
    ("usual", "planned", "losses"),
    ("usual", "planned", "losses", "damage"),
    ("usual", "planned", "losses", "members"),
    ("all",),
    ("prompt", LOSE_TARGET.name, RESTART_MAJORITY.name),
)
"""The combinations of groups that seeds use in turn if `--faults` is not given."""


def kinds_for_seed(seed: int, also_usual: tuple[str, ...] = ()) -> tuple[str, ...]:
    """Return the kinds in the seed's mix. Every profile meets every mix within five cycles of the profiles.

    `also_usual` are added to a mix that has the usual kinds.
    """
    cycle, position = divmod(seed, len(PROFILES) + MIXED_SEEDS_PER_CYCLE)
    kinds = expand_groups(MIXES[(cycle + position) % len(MIXES)])
    return (*kinds, *also_usual) if set(kinds) >= set(USUAL_KINDS) else kinds


def expand_groups(names: Iterable[str]) -> tuple[str, ...]:
    """Replace each group name with its kinds. Other names are kept as they are."""
    return tuple(kind for name in names for kind in GROUPS.get(name, (name,)))


def abbreviate_kinds(kinds: tuple[str, ...]) -> str:
    """Return a short `--faults` value for these kinds; the inverse of `expand_groups`."""
    names: list[str] = []
    covered: set[str] = set()
    for name, group in GROUPS.items():
        adds_kinds = not covered.issuperset(group)
        if adds_kinds and set(group) <= set(kinds):
            names.append(name)
            covered.update(group)
    return ",".join([*names, *(kind for kind in kinds if kind not in covered)]) or "none"


def draw_schedule(
    seed: int, duration_s: float, kinds: tuple[str, ...] = USUAL_KINDS, profile: FaultProfile | None = None
) -> list[Fault]:
    """Draw the faults of a run, of the given `kinds` only, and return them in order of time.

    The intervals between faults are exponentially distributed, with a mean of roughly half a second to a second.

    The seed's profile weights the kinds, and each weight is then scaled at random, so that a run prefers some kinds and
    omits others (swarm testing). Membership changes and the other `RARE_FAULTS` are added at their own pace.
    """
    rng = random.Random(f"{seed}/faults")
    profile = profile or profile_for_seed(seed)
    weights = {
        kind: profile.weight(kind.name, kind.weight) * rng.choice(WEIGHT_FACTORS)
        for kind in (*COMMON_KINDS, *DAMAGE_KINDS)
        if kind.name in kinds
    }
    if not any(weights.values()):  # The profile and the factors have omitted every requested kind.
        weights = {kind: kind.weight for kind in weights}
    mean_pause_s = profile.pause_factor * 10 ** rng.uniform(*PAUSE_EXPONENTS)
    faults = _draw_faults(rng, weights, FIRST_FAULT_S, mean_pause_s, duration_s)
    for rare in (*RARE_FAULTS, *SHARED_FAULTS, *CLIENT_FAULTS):
        faults += _draw_rare_faults(seed, rare, kinds, duration_s)
    if SUCCESSION.name in kinds:
        faults = _open_with_succession(seed, faults, duration_s)
    return sorted(faults)


def _open_with_succession(seed: int, faults: list[Fault], duration_s: float) -> list[Fault]:
    """Replace the first part of a schedule with `SUCCESSION`. Without other faults, it lasts for the whole run."""
    rng = random.Random(f"{seed}/{SUCCESSION.name}")
    for_s = round(duration_s * SUCCESSION_SHARE, 6) if faults else duration_s
    succession = Fault(0.0, SUCCESSION.name, for_s, (rng.random(), rng.random(), rng.random()))
    return [succession, *(fault for fault in faults if fault.at_s >= for_s)]


def _draw_rare_faults(seed: int, rare: RareFaults, kinds: tuple[str, ...], duration_s: float) -> list[Fault]:
    """Draw the faults of `rare` that are among `kinds`, from a random stream that is named after its first kind."""
    weights = {kind: kind.weight for kind in rare.kinds if kind.name in kinds}
    rng = random.Random(f"{seed}/{rare.kinds[0].name}")
    first_at_s = rng.uniform(FIRST_RARE_FAULT_S_MIN, rare.latest_first_s)
    return _draw_faults(rng, weights, first_at_s, rare.mean_pause_s, duration_s)


def _draw_faults(
    rng: random.Random, weights: dict[FaultKind, float], at_s: float, mean_pause_s: float, duration_s: float
) -> list[Fault]:
    """Draw faults that are due from the time `at_s` until the end of the run, which is at `duration_s`.

    Each kind is chosen by its weight, and each fault lasts a log-uniform time within the range of its kind.
    """
    faults: list[Fault] = []
    while weights and at_s < duration_s:
        kind = rng.choices(list(weights), list(weights.values()))[0]
        low, high = kind.duration_range_s
        for_s = 0.0  # for a kind without a duration
        if low > 0:
            for_s = low * (high / low) ** rng.random()
        draws = (rng.random(), rng.random(), rng.random())
        faults.append(Fault(round(at_s, 6), kind.name, round(for_s, 6), draws))
        at_s += mean_pause_s * rng.expovariate(1.0)
    return faults
