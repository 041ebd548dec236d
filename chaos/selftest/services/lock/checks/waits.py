"""Measures how long the next client waited for each lock of a holder that was hit on purpose, and splits that wait.

The wait lasts from the fault until the next holder's acquire returned. Its parts add up to that time:

election    from the failure of the shard's leader until the next one was seen to serve; leases do not age meanwhile
TTL         what the last renewal had left of the lease, but only until the lease was seen to be over
lock-delay  what the holder had asked for, but only as far as the wait lasted
other       the rest, such as the commit of the grant and its way to the next holder

An election is seen through polls, which make it look longer on a busy host. It therefore never takes the place of the
TTL that an acknowledged renewal had certainly left.

This module judges nothing. `killed_holders.py` and `expiry.py` apply the limits.
"""

from collections.abc import Iterator, Sequence

import msgspec

from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.faults.holders import TIMED_HOLDER_FAULTS
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_fault_periods
from tenfold.chaos.selftest.checkers.leaders import Interval, clip_intervals, covered_ms
from tenfold.chaos.selftest.checkers.timeline import LockWait, WaitOutcome, WaitParts, entries_of, timeline_start_ns
from tenfold.chaos.selftest.history import Event, History, Operation
from tenfold.chaos.selftest.services.lock.checks.evidence import Evidence
from tenfold.chaos.selftest.services.lock.checks.expiry import find_end_ns, last_renewal_ns
from tenfold.chaos.selftest.services.lock.checks.killed_holders import holder_process_of
from tenfold.chaos.selftest.services.lock.holds import HOLDER_FAULTS, Hold


def measure_waits(evidence: Evidence, history: History) -> tuple[list[LockWait], list[str]]:
    """Return the waits in the order of the faults, and a line for each entry whose holder never had a lock to lose.

    An optional entry gets no line. Its holder only shares the loss of a zone, as in the rounds of the fault `zone`.
    """
    faults = [
        event
        for event in history.faults
        if event.f in HOLDER_FAULTS and event.type == "invoke" and (event.entry is not None or event.zone)
    ]
    if not faults:
        return [], []
    meter = _WaitMeter(evidence, history)
    waits = [wait for fault in faults for wait in meter.measure(fault)]
    effective = {wait.entry for wait in waits}
    optional = {position for position, entry in enumerate(entries_of(history)) if entry.optional}
    ineffective = {
        fault.entry: f"{fault.f} at {meter.on_timeline_s(fault.time):.1f} s had no effect: {fault.node} had no lock"
        for fault in reversed(faults)
        if fault.entry is not None and fault.entry not in effective | optional
    }
    return waits, list(ineffective.values())


class _WaitMeter:
    def __init__(self, evidence: Evidence, history: History) -> None:
        self._evidence = evidence
        self._zero_ns = timeline_start_ns(history)
        self._periods = find_fault_periods(history)
        self._changes = [event for event in history.watch if event.f == "leads" and event.predecessor is not None]

    def on_timeline_s(self, time_ns: int) -> float:
        return round((time_ns - self._zero_ns) / 1e9, 3)

    def measure(self, fault: Event) -> Iterator[LockWait]:
        """Yield a wait for each lock that the holder had when the fault began."""
        holds = (hold for hold in self._evidence.all_holds() if holder_process_of(hold.call) == fault.node)
        for hold in sorted(holds, key=lambda hold: hold.shard):
            end_ns = find_end_ns(self._evidence, hold)
            if hold.granted_by_ns <= fault.time < min(end_ns, hold.given_up_ns):
                yield self._measure_hold(fault, hold, end_ns)

    def _measure_hold(self, fault: Event, hold: Hold, end_ns: int) -> LockWait:
        wait = LockWait(
            entry=fault.entry,
            fault=fault.f,
            at_s=self.on_timeline_s(fault.time),
            holder=fault.node or "",
            lock=hold.name,
            shard=hold.shard,
            lease_ms=hold.request.ttl_ms,
            outcome=WaitOutcome.NOT_SEEN,
            zone=fault.zone or "",
        )
        successor = next((later for later in self._evidence.holds[hold.name] if later.token > hold.token), None)
        if successor is not None:  # The observer of the feed may have been cut off, and have seen the end much later.
            end_ns = min(end_ns, successor.granted_by_ns)
        if self._was_kept(hold, fault, end_ns):
            return msgspec.structs.replace(wait, outcome=WaitOutcome.KEPT)
        if successor is None or successor.call.type != "ok":
            return wait
        granted_ns = max(fault.time, successor.call.done_ns)
        changes = [change for change in self._changes if change.shard == hold.shard]
        elections = list(map(self._election_of, changes))
        writes = self._evidence.same_shard_writes[hold.name, hold.token]
        return msgspec.structs.replace(
            wait,
            outcome=WaitOutcome.PASSED_ON,
            wait_ms=round((granted_ns - fault.time) / 1e6),
            parts=self._split(hold, Interval(fault.time, granted_ns), min(end_ns, granted_ns), elections),
            elections=[
                f"{change.predecessor} to {change.node}"
                for change, election in zip(changes, elections, strict=True)
                if clip_intervals([election], fault.time, granted_ns)
            ],
            late_write_refused=any(write.error == "STALE_TOKEN" for write in writes),
        )

    def _election_of(self, change: Event) -> Interval:
        """Return the time without a leader before a change. Faults and censuses narrow down what the polls saw."""
        halted_ns = [
            period.start_ns
            for period in self._periods
            if period.target == change.predecessor and period.step.effects & Effect.TAKES_DOWN
            if period.start_ns < change.time and change.predecessor_seen_ns < period.end_ns
        ]
        start_ns, end_ns = min(halted_ns, default=change.predecessor_seen_ns), change.time
        if change.node == change.predecessor:  # A census does not say in which term it was served.
            return Interval(start_ns, end_ns)
        for census in self._evidence.censuses_between(change.shard or 0, start_ns, end_ns + 1):
            if census.leader == change.predecessor:
                start_ns = census.started_ns
            elif census.leader == change.node:
                return Interval(start_ns, census.written_ns)
        return Interval(start_ns, end_ns)

    def _was_kept(self, hold: Hold, fault: Event, end_ns: int) -> bool:
        """Return whether a paused holder resumed in time to renew its lease, or to release the lock itself."""
        renewals = self._evidence.acknowledged_renewals(hold.request.lease, hold.shard)
        resumed_ns = next(period.end_ns for period in self._periods if _is_period_of(period, fault))
        has_renewed = any(resumed_ns <= renewal.invoked_ns < end_ns for renewal in renewals)
        # A holder that is cut off gives its lease up when it runs out, but that request does not arrive.
        could_release = fault.f in TIMED_HOLDER_FAULTS or resumed_ns <= hold.given_up_ns
        return has_renewed or (could_release and hold.given_up_ns < end_ns)

    def _split(self, hold: Hold, wait: Interval, end_ns: int, elections: Sequence[Interval]) -> WaitParts:
        def served_ms(start_ns: int, until_ns: int) -> float:
            return (until_ns - start_ns) / 1e6 - covered_ms(clip_intervals(elections, start_ns, until_ns))

        # A renewal that was on its way at the fault has probably arrived, although its holder never saw the reply.
        renewals = self._evidence.renewals[hold.request.lease, hold.shard]
        sent_ns = (renewal.call.invoked_ns for renewal in renewals if _may_have_started_ttl(renewal.call))
        renewed_ns = max([hold.granted_by_ns, *(time_ns for time_ns in sent_ns if time_ns <= wait.start_ns)])
        ttl_left_ms = hold.request.ttl_ms - served_ms(renewed_ns, wait.start_ns)
        earliest_expiry_ns = last_renewal_ns(self._evidence, hold, wait.start_ns) + hold.request.ttl_ms * 1_000_000
        certain_ttl_ms = (min(earliest_expiry_ns, end_ns) - wait.start_ns) / 1e6
        ttl_ms = int(max(0.0, certain_ttl_ms, min(ttl_left_ms, served_ms(wait.start_ns, end_ns))))
        rest_ms = round((wait.end_ns - wait.start_ns) / 1e6) - ttl_ms
        election_ms = min(rest_ms, int(covered_ms(clip_intervals(elections, *wait))))
        delay_ms = min(hold.request.delay_ms, rest_ms - election_ms)
        return WaitParts(ttl_ms, election_ms, delay_ms, other_ms=rest_ms - election_ms - delay_ms)


def _may_have_started_ttl(call: Operation) -> bool:
    return call.f == "renew" and call.type != "fail"


def _is_period_of(period: FaultPeriod, fault: Event) -> bool:
    return (period.target, period.start_ns) == (fault.node, fault.time)
