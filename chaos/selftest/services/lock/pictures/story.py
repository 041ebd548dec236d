"""Tell a violation of a lock as a story of two holders, A and B.

The checker proves a violation with log indexes and lease IDs. If the proof involves a hold and the next one of the same
lock, this module retells it: A gets the lock, something happens to A, B gets the lock, and A still acts as its holder.
Every step is an event of the history.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import Event, Operation
from tenfold.chaos.selftest.services.lock.checks.evidence import Evidence
from tenfold.chaos.selftest.services.lock.checks.killed_holders import holder_process_of
from tenfold.chaos.selftest.services.lock.guarantees import GUARANTEE_OF
from tenfold.chaos.selftest.services.lock.holds import SAME_SHARD_FENCES, Hold, Invariant

FAULT_CLAUSES = {"pause-holder": "was paused", "cut-holder": "was partitioned from the cluster"}


def explain(violation: Witness, evidence: Evidence, faults: Sequence[Event]) -> Witness:
    """Complete a violation for the reports. A stale write or an overlap gets a story. `faults` are the history's."""
    invariant, proof = Invariant(violation.invariant), violation.operations
    witness = violation._replace(
        guarantee=GUARANTEE_OF[invariant].name,
        workers=frozenset(holder_process_of(call) for call in proof if call.lock_request.lease),
    )
    if invariant is Invariant.FENCE and proof and proof[-1].f == "put" and proof[-1].type == "ok":
        return _tell_stale_write(witness, evidence, faults)
    if invariant is Invariant.OVERLAP:
        return _tell_overlap(witness, evidence.holds.get(violation.subject, []), faults)
    return witness


def _tell_stale_write(witness: Witness, evidence: Evidence, faults: Sequence[Event]) -> Witness:
    """Tell how a write was accepted from A although it no longer had the lock, which B had or which was free."""
    stale_write = witness.operations[-1]
    name, token = stale_write.lock_request.name, stale_write.lock_request.token
    holds = {hold.token: hold for hold in evidence.holds.get(name, [])}
    first = holds.get(token)
    if first is None or not first.is_exclusive:
        return witness
    newer_writes = [write for write in witness.operations[:-1] if write.f == "put"]
    if stale_write.lock_request.fence in SAME_SHARD_FENCES:  # The write's version is an index of the lock's own log.
        # The feed also has the grants of which a killed or partitioned holder never learned.
        version = stale_write.version or 0
        changes = [change for change in evidence.feed.get(name, []) if first.grant_index < change.log_index < version]
        events = {change.token: change.as_operation(name) for change in changes if change.token != token}
        events |= {hold.token: hold.call for hold in holds.values() if first.grant_index < hold.grant_index < version}
        newer_writes = []
    else:  # In another shard, only a write with a higher token shows the order.
        tokens = {write.lock_request.token for write in newer_writes}
        events = {hold.token: hold.call for hold in holds.values() if hold.token in tokens}
    if not events:
        return witness
    next_token = min(filter(None, events), default=0)  # The feed reports a free lock with the token 0.
    handover = events[next_token]
    story = [
        *_tell_beginning(first, handover.done_ns, faults),
        f"The lock passed to holder B, with token {next_token}."
        if next_token
        else "A lost the lock, which was then free.",
        *(f"B wrote {write.value!r} to {write.key}." for write in newer_writes),
        f"A's write of {stale_write.value!r} to {stale_write.key} took effect after that, although its token {token} "
        "was out of date. Fencing would have refused it.",
    ]
    ending = "had passed to another holder" if next_token else "had become free"
    return witness._replace(
        headline=f"A former holder's write was accepted after its lock {ending}",
        operations=[first.call, handover, *newer_writes, stale_write],
        story=story,
        senders=_name_senders([first.call, stale_write], [handover, *newer_writes] if next_token else []),
    )


def _tell_overlap(witness: Witness, holds: Sequence[Hold], faults: Sequence[Event]) -> Witness:
    """Tell how B was granted a lock that A still had. The overlap of a semaphore may have more holders than two."""
    involved = [hold for hold in holds if any(hold.call is operation for operation in witness.operations)]
    if len(involved) != 2 or not any(hold.is_exclusive for hold in involved):
        return witness
    first, second = involved
    story = [
        *_tell_beginning(first, second.granted_by_ns, faults),
        f"Holder B was granted the same lock, with token {second.token}.",
        "A had not released the lock by then, and was still entitled to it. Both could act as its holder.",
    ]
    by_first = [call for call in witness.operations if call.lock_request.lease == first.request.lease]
    return witness._replace(
        headline="Two holders had the same lock at the same time",
        story=story,
        senders=_name_senders(by_first, [second.call]),
    )


def _tell_beginning(first: Hold, until_ns: int, faults: Sequence[Event]) -> Iterator[str]:
    """Yield A's grant, and the faults that A's process got between its request and `until_ns`."""
    yield f"Holder A was granted the lock {first.name}, with fencing token {first.token}."
    clauses = (
        FAULT_CLAUSES[fault.f]
        for fault in faults
        if fault.type == "invoke"
        and fault.f in FAULT_CLAUSES
        and fault.node == holder_process_of(first.call)
        and first.call.invoked_ns <= fault.time <= until_ns
    )
    for clause in dict.fromkeys(clauses):
        yield f"A's process {clause}."


def _name_senders(by_first: Sequence[Operation], by_second: Sequence[Operation]) -> dict[int, str]:
    return {call.process: "holder A" for call in by_first} | {call.process: "holder B" for call in by_second}
