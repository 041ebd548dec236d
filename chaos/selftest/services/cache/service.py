"""How the harness checks the cache."""

from tenfold.chaos.selftest.sequences.guarantee import conformance, transparency
from tenfold.chaos.selftest.service import Service
from tenfold.chaos.selftest.services.cache.journeys import JOURNEYS
from tenfold.chaos.selftest.services.cache.native_probes import NATIVE_PROBES
from tenfold.chaos.selftest.services.cache.probes import EXPIRES, INVALIDATED, LOAD_CURRENT, PROBES

SERVICE = Service(
    "cache",
    other_workloads=("redis",),
    scenarios=(*PROBES, *NATIVE_PROBES, *JOURNEYS),
    transparency=transparency("cache", "Redis keys, apart from the documented losses,", bug="cache-misses-the-store"),
    conformance=conformance("cache", bug="cache-keeps-load-leases"),
    sidecars=("cache",),
    overlaps={
        "durable": "linearizable current retry-safe",
        "linearizable": "current applied-once retry-safe",
        "current": "invalidated load-current retry-safe",
        "coherent": "invalidated writes-back",
    },
    replaced_probes={
        EXPIRES: "keys expired, and none early",
        INVALIDATED: "the cache followed each write to the store",
        LOAD_CURRENT: "no load stored its value over a delete",
    },
    needs_true_clocks=True,
)
