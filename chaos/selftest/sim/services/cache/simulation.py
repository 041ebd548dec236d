"""The `cache` workload of the simulator: racing writers on every kind of database."""

from functools import partial
from types import MappingProxyType

from tenfold.chaos.selftest.services.cache.races.checker import GUARANTEES, check_races
from tenfold.chaos.selftest.services.cache.races.clients import VALUE_BYTES, RacingWriters
from tenfold.chaos.selftest.services.cache.races.databases import DATABASES, Database
from tenfold.chaos.selftest.sim.services.cache.sidecar import CACHE_PATCHES, SMALL_PAGES, ForgetfulCacheSidecar
from tenfold.chaos.selftest.sim.workloads.base import DATABASE_RANGES, SimulatedWorkload
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadSpec

LARGE_DATABASE = Database(14, "none", max_memory=1 << 20, label="large-", pace=6)
"""A small database usually evicts a stale value before anyone reads it. At this pace, even a leader of two seconds
replaces or deletes most keys, so that any older copy of them is wrong."""


class SimulatedCacheWorkload(SimulatedWorkload):
    """The racing writers, with a CacheSidecar on every node."""

    name = "cache"
    adapter = WorkloadSpec(
        partial(RacingWriters, databases=(*DATABASES, LARGE_DATABASE)), check_races, guarantees=GUARANTEES
    )
    extra_fault_kinds = ("succession",)
    rate_per_s = 100
    ranges = MappingProxyType({**DATABASE_RANGES, "value_bytes_max": (VALUE_BYTES, 1 << 20)})
    scale_down_patches = (*CACHE_PATCHES, SMALL_PAGES)
    sidecar_factories = (ForgetfulCacheSidecar,)


SIMULATED_WORKLOAD = SimulatedCacheWorkload
