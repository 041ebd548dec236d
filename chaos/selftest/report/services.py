"""Sums up a run by service.

A guarantee belongs to the service with which its name begins. The workloads of a core service's protocols, such as
`redis` and `s3`, count towards that service. Any other workload is a service of its own.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from tenfold.chaos.base.verdicts import Verdict, worst_verdict
from tenfold.chaos.selftest.checkers.cluster import CLUSTER_GUARANTEES
from tenfold.chaos.selftest.checkers.guarantees import MOST_TELLING_FIRST, Assessment, GuaranteeResult
from tenfold.chaos.selftest.checkers.result import CheckResult, Result, describe_writes
from tenfold.chaos.selftest.service import CORE_SERVICES
from tenfold.chaos.selftest.service import service_of as core_service_of
from tenfold.chaos.selftest.verdict import combine_results
from tenfold.cluster.formats.counts import join_names

CLUSTER = "cluster"
WORKLOAD_FILE = "workload"
"""The guarantees of a user's workload file begin with this word."""
NOT_EXERCISED = "not exercised"
SERVICE_COLUMNS = ("service", "result", "guarantees", "writes")


class ServiceRow(NamedTuple):
    """The cells under `SERVICE_COLUMNS`."""

    service: str
    result: str
    guarantees: str
    writes: str


def service_of(name: str) -> str:
    """Return the service of a built-in workload, or of a guarantee with this full name."""
    prefix = name.partition("-")[0]
    return CLUSTER if name in CLUSTER_GUARANTEES else core_service_of(prefix) or prefix


def group_by_service(assessments: Iterable[Assessment]) -> dict[str, list[Assessment]]:
    groups: dict[str, list[Assessment]] = {}
    for row in assessments:
        groups.setdefault(service_of(row.name), []).append(row)
    return groups


def service_rows(check: CheckResult) -> Iterator[ServiceRow]:
    blamed = {service: name for run in (check, *check.groups.values()) for service, name in run.blamed_services.items()}
    for service, rows in group_by_service(check.guarantees).items():
        results = {name: result for name, result in check.workloads.items() if service_of(name) == service}
        verdict = Verdict.VIOLATION if service in blamed else _judge(rows, results)
        blame = f"broke {blamed[service]}; " if service in blamed else ""
        yield ServiceRow(service, verdict, blame + count_results(rows), _describe_writes(results, verdict))


def describe_partial_scope(assessments: Iterable[Assessment]) -> str:
    """Return a clause that names the core services of a run that checks only some of them, and otherwise ""."""
    groups = group_by_service(assessments)
    checked = [service for service in CORE_SERVICES if service in groups]
    is_partial = 0 < len(checked) < len(CORE_SERVICES)
    return f"of the six core services, the run checked only {join_names(checked)}" if is_partial else ""


def _describe_writes(workloads: dict[str, Result], verdict: str) -> str:
    """Beside a violation, `0 lost` would mislead: a record that a reader has skipped, for example, is not counted."""
    if not workloads:
        return ""
    result = combine_results(workloads)
    if verdict == Verdict.VIOLATION and not result.acknowledged_lost:
        return f"{result.acknowledged} acknowledged; see the violation"
    return describe_writes(result, " acknowledged")


def _judge(rows: Iterable[Assessment], workloads: Mapping[str, Result]) -> str:
    """Return the worst that a service's guarantees and workloads show. It is `ok` only if some guarantee held."""
    results = {row.result for row in rows}
    verdict = worst_verdict([Verdict.OK, *(result.verdict for result in workloads.values())])
    if GuaranteeResult.VIOLATED in results or verdict is Verdict.VIOLATION:
        return Verdict.VIOLATION
    if GuaranteeResult.UNDECIDED in results or verdict is Verdict.UNKNOWN:
        return Verdict.UNKNOWN
    return Verdict.OK if GuaranteeResult.HELD in results else NOT_EXERCISED


def count_results(rows: Iterable[Assessment]) -> str:
    """Return a text such as `1 violated, 9 held`."""
    counts = Counter(row.result for row in rows)
    return ", ".join(f"{counts[result]} {result.replace('-', ' ')}" for result in MOST_TELLING_FIRST if counts[result])


def describe_lock_expiry(check: CheckResult) -> str:
    """Return whether the locks of dead holders became free on time, or "" if the run had no locks."""
    rows = {row.name: row for row in check.guarantees}
    expires, never_early = rows.get("lock-expires"), rows.get("lock-never-early")
    if expires is None:
        return ""
    for row in (expires, never_early):
        if row and row.result is GuaranteeResult.VIOLATED:
            return f"{row.name} was violated"
    if expires.result is GuaranteeResult.HELD:
        return expires.evidence
    return f"{expires.result.replace('-', ' ')}: {expires.evidence}"
