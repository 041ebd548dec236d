"""The guarantees that journeys check, and the journeys of each service."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING

from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.sequences.catalog import services_of
from tenfold.chaos.selftest.workloads.registry import load_modules

if TYPE_CHECKING:
    from tenfold.chaos.selftest.journeys.journey import Program


def _long_calls(service: str, promise: str, bug: str) -> Guarantee:
    return Guarantee(
        "long-calls",
        f"{promise} A read returns its complete result, or retries until its deadline and raises.",
        "Programs like the manual's examples stay in their calls while nodes fail and their connections break.",
        advice="use --faults kill on a temporary cluster with at least three replicas, without --no-sync",
        bug=bug,
        service=service,
        is_in_all=False,
    )


LONG_CALLS = MappingProxyType(
    {
        guarantee.service: guarantee
        for guarantee in (
            _long_calls("kv", "A watch or a scan continues exactly where it was interrupted.", "scans-end-at-errors"),
            _long_calls(
                "lock",
                "A waiter outlasts an outage, and a holder keeps renewing or learns of its loss.",
                "waiters-give-up",
            ),
            _long_calls(
                "queue",
                "`consume` outlasts an outage, gets every message, and keeps hiding the one in progress.",
                "consumers-end-in-outages",
            ),
            _long_calls(
                "stream",
                "`follow`, `consume` and the aggregations outlast an outage, and skip no record.",
                "failed-polls-skip-records",
            ),
            _long_calls(
                "blob", "An interrupted transfer or listing neither skips nor repeats data.", "downloads-end-at-errors"
            ),
            _long_calls("cache", "A loader that runs through a fault undoes no write.", "outages-read-as-misses"),
        )
    }
)
"""The guarantees by service."""


def long_calls_of(workloads: Iterable[str]) -> dict[str, Guarantee]:
    """Return the guarantees of these workloads' services, by their full names."""
    return {LONG_CALLS[service].full_name(""): LONG_CALLS[service] for service in services_of(workloads)}


def load_journeys(service: str) -> Sequence[Program]:
    programs: Sequence[Program] = load_modules("journeys")[service].JOURNEYS
    return programs
