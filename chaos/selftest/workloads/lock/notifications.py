"""Checks that clients learn of a committed change in time: a waiter of its grant, and the observer through the feed.

An expiry in the log helps nobody until the next holder knows of it. The limits here count from the first proof that a
change was committed. As in `killed_holders.py`, they leave out the time in which the shard had no leader that could
serve or the client lagged. The simulator records neither, so its histories are not checked.

A client cannot rely on a reply that has used up most of its lease, so it sends the acquire again within the same call.
The history records that as a *resend*. A call may therefore last much longer than the cluster takes to answer it. What
is limited is each *silence*: the time after a grant in which the waiter gets no answer.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache, partial
from itertools import pairwise
from typing import NamedTuple

from tenfold.chaos.selftest.checkers.excuses import SECOND_NS, Excuses
from tenfold.chaos.selftest.checkers.leaders import FEED_DELAY_MS_MAX, ShardOutages, lag_intervals
from tenfold.chaos.selftest.history import History, Operation
from tenfold.chaos.selftest.workloads.lock.evidence import Evidence
from tenfold.chaos.selftest.workloads.lock.holds import RESEND, Invariant
from tenfold.chaos.selftest.workloads.lock.killed_holders import holder_process_of
from tenfold.client.lock.lease import USABLE_TTL_FRACTION_MIN

GRANT_DELAY_MS_MAX = 1500.0
RECONNECT_NS = 2 * SECOND_NS
"""How long a holder process may take to reach the nodes again after a fault of its own."""


class Grant(NamedTuple):
    """The acquire `call` was granted at `log_index`, and the first proof of that came at the time `proved_ns`."""

    call: Operation
    log_index: int
    proved_ns: int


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

    for grant in _find_grants(evidence):
        call = grant.call
        # The call for a group returns only with its last grant.
        if call.completed is None or evidence.is_part_of_group(call):
            continue
        holder = holder_process_of(call)
        for start_ns, end_ns in _silences(evidence, grant):
            if not is_late(call.shard or 0, start_ns, end_ns, GRANT_DELAY_MS_MAX, holder):
                continue
            delay_ms = (end_ns - start_ns) / 1e6
            text = f"lease {call.lock_request.lease:x} kept waiting for {delay_ms:.0f} ms after it was granted the lock"
            if not excuses.with_all_lag.has_worker_fault(holder, start_ns, call.done_ns):
                evidence.report(Invariant.LATE, call.key, text, call)
            elif not excuses.has_worker_fault(holder, start_ns, call.done_ns):
                evidence.report_undecided(f"{call.key}: {text}")

    for event in history.feed:
        if event.f == "gap" or event.lock is None:
            continue
        committed_ns = evidence.committed_by_ns(event.shard or 0, event.lock.index)
        if is_late(event.shard or 0, committed_ns, event.time, FEED_DELAY_MS_MAX):
            text = f"the change feed reported index {event.lock.index} {(event.time - committed_ns) / 1e6:.0f} ms late"
            evidence.report(Invariant.LATE, event.key or "", text)


def _silences(evidence: Evidence, grant: Grant) -> list[tuple[int, int]]:
    """Return the start and the end of each silence, until the waiter knows of the grant or that it has expired."""
    resends = [resend for resend in _resends_of(evidence, grant.call) if resend.done_ns >= grant.proved_ns]
    expiry_reports_ns = [resend.done_ns for resend in resends if resend.error == "UNKNOWN_LEASE"]
    informed_ns = min([grant.call.done_ns, *expiry_reports_ns])
    # A reply that the client could rely on must end the call, so only a slow one starts a new silence.
    slow_replies_ns = [
        resend.done_ns
        for resend in resends
        if _was_answered_after(resend, grant.log_index) and _was_too_slow_to_rely_on(evidence, resend)
    ]
    answers_ns = sorted(reply_ns for reply_ns in slow_replies_ns if reply_ns < informed_ns)
    return list(pairwise([grant.proved_ns, *answers_ns, informed_ns]))


def _resends_of(evidence: Evidence, call: Operation) -> list[Operation]:
    request = call.lock_request
    renewals = (renewal.call for renewal in evidence.renewals[request.lease, call.shard or 0])
    return [resend for resend in renewals if resend.f == RESEND and resend.lock_request.attempt == request.attempt]


def _was_answered_after(resend: Operation, log_index: int) -> bool:
    """Return whether the shard answered a resend from a state that includes the entry at `log_index`."""
    return resend.type == "ok" and resend.lock_reply.index >= log_index


def _was_too_slow_to_rely_on(evidence: Evidence, resend: Operation) -> bool:
    """Return whether a reply left so little of the lease that `Lease.is_recent_enough` makes the client ask again."""
    ttl_ms = resend.lock_request.ttl_ms
    left_ns = resend.invoked_ns + evidence.shortest_real_ns(ttl_ms) - resend.done_ns
    return left_ns <= ttl_ms * 1e6 * USABLE_TTL_FRACTION_MIN


def _find_grants(evidence: Evidence) -> Iterator[Grant]:
    """Yield the grant of each acquire, even if only the feed shows it."""
    for name, attempts in evidence.acquires.items():
        newest_first = reversed(evidence.feed.get(name, []))
        grants = {(change.lease, change.attempt): (change.log_index, change.ns) for change in newest_first}
        for hold in evidence.holds[name]:
            grants[hold.request.lease, hold.request.attempt] = (hold.grant_index, hold.granted_by_ns)
        for attempt, (call, *_) in attempts.items():
            if attempt in grants:
                log_index, seen_ns = grants[attempt]
                committed_ns = min(seen_ns, evidence.committed_by_ns(call.shard or 0, log_index))
                yield Grant(call, log_index, max(call.invoked_ns, committed_ns))
