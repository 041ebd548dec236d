"""Find the keys which show that unfinished work is not lost, but waits for a lock or a timeout."""

from __future__ import annotations

from collections.abc import Collection

from tenfold.chaos.programs.gating.trace import Trace
from tenfold.client.dump import Contract, Record


def awaited_keys(data: Collection[Record], trace: Trace) -> set[str]:
    """Return the keys with parked jobs, and those that the program was polling and that will expire, as a lock does."""
    expiring = {record.key for record in data if record.contract is Contract.EPHEMERAL}
    return trace.job_queues.parked_jobs(data) | (expiring & trace.polled_keys)


def describe_wait(keys: Collection[str]) -> str:
    return f"work is delayed until the timeout of the key {' and the key '.join(sorted(keys))}"
