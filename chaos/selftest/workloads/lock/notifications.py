"""Checks that clients learn of a committed change in time: a waiter of its grant, and the observer through the feed.

An expiry in the log helps nobody until the next holder knows of it. The limits here count from the first proof that a
change was committed. As in `killed_holders.py`, they leave out the time in which the shard had no leader that could
serve or the client lagged. The simulator records neither, so its histories are not checked.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache, partial

from tenfold.chaos.selftest.checkers.excuses import SECOND_NS, Excuses
from tenfold.chaos.selftest.checkers.leaders import FEED_DELAY_MS_MAX, ShardOutages, lag_intervals
from tenfold.chaos.selftest.history import NEVER_NS, History, Operation
from tenfold.chaos.selftest.workloads.lock.evidence import Evidence
from tenfold.chaos.selftest.workloads.lock.holds import RESEND, Invariant
from tenfold.chaos.selftest.workloads.lock.killed_holders import holder_process_of

GRANT_DELAY_MS_MAX = 1500.0
RECONNECT_NS = 2 * SECOND_NS
"""How long a holder process may take to reach the nodes again after a fault of its own."""


def check_notifications(evidence: Evidence, history: History) -> None:
    """Report grants and feed events that reached a healthy client late."""
    if not any(event.f == "leads" for event in history.watch):
        return
    outages = ShardOutages(history)
    lags_of = cache(partial(lag_intervals, history))
    excuses = Excuses(history, RECONNECT_NS)

    def is_late(shard: int, committed_ns: int, received_ns: int, limit_ms: float, holder: str | None = None) -> bool:
        excess_ms = (received_ns - committed_ns) / 1e6 - limit_ms
        if excess_ms <= 0:
            return False
        return excess_ms > outages.explained_ms(shard, committed_ns, received_ns, [*lags_of(None), *lags_of(holder)])

    for call, granted_ns in _find_grants(evidence):
        # The call for a group returns only with its last grant.
        if call.completed is None or evidence.is_part_of_group(call):
            continue
        holder = holder_process_of(call)
        informed_ns = _informed_ns(evidence, call, granted_ns)
        if not is_late(call.shard or 0, granted_ns, informed_ns, GRANT_DELAY_MS_MAX, holder):
            continue
        delay_ms = (informed_ns - granted_ns) / 1e6
        text = f"lease {call.lock_request.lease:x} kept waiting for {delay_ms:.0f} ms after it was granted the lock"
        if not excuses.with_all_lag.has_worker_fault(holder, granted_ns, call.done_ns):
            evidence.report(Invariant.LATE, call.key, text, call)
        elif not excuses.has_worker_fault(holder, granted_ns, call.done_ns):
            evidence.report_undecided(f"{call.key}: {text}")

    for event in history.feed:
        if event.f == "gap" or event.lock is None:
            continue
        committed_ns = evidence.committed_by_ns(event.shard or 0, event.lock.index)
        if is_late(event.shard or 0, committed_ns, event.time, FEED_DELAY_MS_MAX):
            text = f"the change feed reported index {event.lock.index} {(event.time - committed_ns) / 1e6:.0f} ms late"
            evidence.report(Invariant.LATE, event.key or "", text)


def _informed_ns(evidence: Evidence, call: Operation, granted_ns: int) -> int:
    """Return when a waiter learned of its grant, or that the grant had expired.

    A client cannot trust a reply that took longer than its lease lasts, so it sends the request again. If the lease is
    gone by then, it queues anew within the same call.
    """
    request = call.lock_request
    renewals = (renewal.call for renewal in evidence.renewals[request.lease, call.shard or 0])
    refusals_ns = (
        resend.done_ns
        for resend in renewals
        if resend.f == RESEND and resend.lock_request.attempt == request.attempt and resend.error == "UNKNOWN_LEASE"
    )
    return min(call.done_ns, *(done_ns for done_ns in refusals_ns if done_ns >= granted_ns), NEVER_NS)


def _find_grants(evidence: Evidence) -> Iterator[tuple[Operation, int]]:
    """Yield each acquire that was granted, even if only the feed says so, with the time of the first proof."""
    for name, attempts in evidence.acquires.items():
        newest_first = reversed(evidence.feed.get(name, []))
        grants = {(change.lease, change.attempt): (change.log_index, change.ns) for change in newest_first}
        for hold in evidence.holds[name]:
            grants[hold.request.lease, hold.request.attempt] = (hold.grant_index, hold.granted_by_ns)
        for attempt, (call, *_) in attempts.items():
            if attempt in grants:
                log_index, seen_ns = grants[attempt]
                yield call, max(call.invoked_ns, min(seen_ns, evidence.committed_by_ns(call.shard or 0, log_index)))
