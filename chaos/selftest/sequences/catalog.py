"""The guarantees of fault transparency, and the tables of operations that each workload brings."""

from __future__ import annotations

from collections.abc import Iterable
from types import MappingProxyType
from typing import TYPE_CHECKING

from tenfold.chaos.selftest.checkers.guarantees import SERVICE_BY_WORKLOAD, Guarantee
from tenfold.chaos.selftest.workloads.registry import load_modules

if TYPE_CHECKING:
    from tenfold.chaos.selftest.sequences.table import Table

TRANSPARENT = "transparent"
"""In `--require`, the guarantees of fault transparency."""
PROTOCOLS_WITH_TABLES = ("s3", "sqs", "kafka")


def _transparency(service: str, data: str, bug: str) -> Guarantee:
    return Guarantee(
        "fault-transparent",
        f"A client that retries cannot tell from its {data} that a fault happened.",
        "After random operations and a fault, the contents are compared with those of a twin that had no fault.",
        advice="add faults of nodes, or raise --duration",
        bug=bug,
        service=service,
    )


TRANSPARENCY = MappingProxyType(
    {
        guarantee.full_name(""): guarantee
        for guarantee in (
            _transparency("kv", "keys", "applies-twice"),
            _transparency("lock", "locks", "applies-twice"),
            _transparency("queue", "queues", "queues-keep-ids-in-memory"),
            _transparency("stream", "topics", "applies-twice"),
            _transparency("blob", "buckets", "applies-twice"),
            _transparency("cache", "Redis keys, apart from the documented losses,", "cache-misses-the-store"),
        )
    }
)
"""The guarantees by their full names."""


def services_of(workloads: Iterable[str]) -> list[str]:
    """Return the core services that these workloads use."""
    return list(dict.fromkeys(SERVICE_BY_WORKLOAD[name] for name in workloads if name in SERVICE_BY_WORKLOAD))


def transparency_of(workloads: Iterable[str]) -> dict[str, Guarantee]:
    services = services_of(workloads)
    return {name: guarantee for name, guarantee in TRANSPARENCY.items() if guarantee.service in services}


def load_tables(workloads: Iterable[str]) -> list[type[Table]]:
    """Import the tables of these workloads' services, and those of their protocols."""
    workloads = list(workloads)
    modules = [*services_of(workloads), *(name for name in workloads if name in PROTOCOLS_WITH_TABLES)]
    return [table for name in modules for table in load_modules("operations")[name].TABLES]
