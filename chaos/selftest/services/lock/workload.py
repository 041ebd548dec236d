"""The lock workload: no lock has more holders than it allows, and every hold ends in time.

The simulator runs the clients directly. Against a real cluster they run in holder processes, which are killed, paused
and partitioned like the nodes. `clients/` contains the clients. Each repeats a turn, in which it acquires locks,
writes under them and gives them up. A lane is a sequence of locks that a group of clients competes for, one at a time.
"""

import random
from types import MappingProxyType

from tenfold.chaos.selftest.services.lock.checker import check_history
from tenfold.chaos.selftest.services.lock.clients.holders import HolderProcesses
from tenfold.chaos.selftest.services.lock.clients.observer import Observer
from tenfold.chaos.selftest.services.lock.clients.turns import Options
from tenfold.chaos.selftest.services.lock.guarantees import GUARANTEES, NOT_CHECKED
from tenfold.chaos.selftest.services.lock.holds import missed_short_deadline
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext, WorkloadSpec

SIMULATED_CLIENTS_MAX = 3
"""Kept low, because every lease that waits or holds opens an event stream."""
CALLS_PER_TURN = 3
"""A typical turn acquires, writes and releases."""

# A simulated run draws one value from each of these. `clients.Options` describes the options.
TTL_MS_MIN_CHOICES = (150, 300, 600)
CLIENTS_PER_LANE_CHOICES = (3, 4, 6)
ROTATE_S_CHOICES = (10.0, 20.0, 40.0)
HOLD_S_CHOICES = (0.05, 0.15, 0.3)
DEADLINE_S_CHOICES = (1.5, 3.0, 8.0)
SIMULATED_WAIT_MS_MAX = 3000
TTL_SPREAD = 6
"""The longest TTL of a simulated run, as a multiple of the shortest."""


def create_clients(context: WorkloadContext) -> BaseWorkload:
    """Return the holder processes for a real cluster, or simulated clients with options drawn from the seed."""
    if context.processes is not None:
        return HolderProcesses(context)
    rng = random.Random(f"{context.seed}/lock load")
    ttl_ms_min = rng.choice(TTL_MS_MIN_CHOICES)
    options = Options(
        clients_per_lane=rng.choice(CLIENTS_PER_LANE_CHOICES),
        rotate_s=rng.choice(ROTATE_S_CHOICES),
        turns_per_s=max(1.0, context.rate_per_s / CALLS_PER_TURN),
        ttl_ms=(ttl_ms_min, ttl_ms_min * TTL_SPREAD),
        wait_ms_max=SIMULATED_WAIT_MS_MAX,
        hold_s=rng.choice(HOLD_S_CHOICES),
        deadline_s=rng.choice(DEADLINE_S_CHOICES),
    )
    return Observer(context._replace(slots=context.slots[:SIMULATED_CLIENTS_MAX]), options)


LIMIT_RANGES = MappingProxyType(
    {
        "locks_max": (16, 44),
        "lock_leases_max": (36, 116),
        "lease_attempts_max": (3, 8),
        "lock_waiters_max": (3, 12),
        "fence_names_max": (16, 100),
        "feed_records_max": (8, 256),
        "feed_bytes_max": (1024, 65_536),
    }
)
"""The ranges from which the simulator draws the cluster's limits, by the name of the field in `Limits`.

They are chosen so that some requests hit a limit, but not most of them.
"""

WORKLOAD = WorkloadSpec(
    create_clients,
    check_history,
    LIMIT_RANGES,
    rate_per_s=50,
    guarantees=GUARANTEES,
    not_checked=NOT_CHECKED,
    missed_short_deadline=missed_short_deadline,
    is_direct=lambda operation: True,
    oracle="laws of locks",
    is_heavy=True,
    default_faults="kill,pause,partition,clock",
    has_timing_checks=True,
)
