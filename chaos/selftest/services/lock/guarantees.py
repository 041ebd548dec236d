"""The guarantees of locks: what each promises, which invariants make it up, and how its occasions are counted."""

from collections.abc import Iterator, Sequence
from itertools import pairwise

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.history import NEVER_NS, Operation
from tenfold.chaos.selftest.services.lock.checks.census_safety import find_successor
from tenfold.chaos.selftest.services.lock.checks.evidence import Evidence
from tenfold.chaos.selftest.services.lock.checks.expiry import find_end_ns
from tenfold.chaos.selftest.services.lock.checks.findings import Findings
from tenfold.chaos.selftest.services.lock.holds import SAME_SHARD_FENCES, Invariant
from tenfold.chaos.selftest.services.lock.pictures.report import DelayQuantiles

EXCLUSIVE = Guarantee(
    "exclusive",
    "A holder gives up before anyone else is granted the lock, and a semaphore never exceeds its capacity.",
    "A request has to wait for a lock that is taken.",
    bug="semaphores-admit-one-more",
)
EXPIRES = Guarantee(
    "expires",
    "The lock of a dead holder becomes free when its lease expires.",
    "A holder of an exclusive lock, a shared lock or a semaphore is killed, or abandons its lease.",
    bug="leases-never-expire",
)
NEVER_EARLY = Guarantee(
    "never-early",
    "A lease does not end before its TTL has passed.",
    "A lease is left to expire.",
    bug="leases-end-a-little-early",
)
FENCED = Guarantee(
    "fenced",
    "Tokens increase, and a former holder's write is refused once a later one has written. No fenced write is lost.",
    "A former holder writes after the next one has, in the lock's shard and in another.",
    bug="fences-keep-the-first-token",
)
RENEWED = Guarantee(
    "renewed",
    "A holder that renews its lease in time keeps its lock.",
    "A holder keeps a lock for longer than its TTL.",
    bug="renewals-give-half-the-ttl",
)
FAIR = Guarantee(
    "fair",
    "Waiters are served in the order of their requests, and nobody waits for a lock that is available.",
    "A request is queued behind another waiter.",
    bug="last-come-first-served",
)
DELAYED = Guarantee(
    "delay",
    "A lock with a delay stays unavailable for that long after its holder is lost.",
    "A holder with a delay abandons its lease, and another is granted the lock.",
    bug="forgets-delays",
)
DEADLOCK = Guarantee(
    "deadlock",
    "A cycle of waiters is broken, also across shards, and a reported deadlock is real.",
    "Two sessions take two locks in opposite orders.",
    bug="deadlocks-across-shards-are-missed",
)
FAILOVER = Guarantee(
    "failover",
    "Holders, waiters and the remaining lease time survive a failover.",
    "A shard changes its leader while it has holders and waiters.",
    advice="add --faults kill",
    bug="new-leaders-restart-leases",
)
RELEASED = Guarantee(
    "released",
    "A release, a confirm or a forced release ends exactly the hold that it names, and watchers see that.",
    "A holder or an operator releases a lock.",
    bug="releases-anothers",
)
NO_LEFTOVER = Guarantee(
    "no-leftover",
    "An acquire that is cancelled or has an unknown outcome leaves nothing held.",
    "A session cancels an acquire that the shard has accepted.",
    bug="waiters-cannot-withdraw",
)
INVARIANTS_BY_GUARANTEE = {
    EXCLUSIVE: (Invariant.OVERLAP, Invariant.TRUST),
    EXPIRES: (Invariant.LATE,),
    NEVER_EARLY: (Invariant.EARLY,),
    FENCED: (Invariant.FENCE, Invariant.TOKEN),
    RENEWED: (Invariant.RENEWAL, Invariant.RESTART),
    FAIR: (Invariant.QUEUE, Invariant.NOTICE),
    DELAYED: (Invariant.DELAY,),
    DEADLOCK: (Invariant.DEADLOCK,),
    FAILOVER: (Invariant.FAILOVER,),
    RELEASED: (Invariant.RELEASE, Invariant.LOG),
    NO_LEFTOVER: (Invariant.LEFTOVER,),
}
GUARANTEES = tuple(INVARIANTS_BY_GUARANTEE)
GUARANTEE_OF = {invariant: guarantee for guarantee in GUARANTEES for invariant in INVARIANTS_BY_GUARANTEE[guarantee]}
NOT_CHECKED = (
    "`tenfold lock run` ends its command when the lock is lost.",
    "A shard remembers a token for 7 days, and fences batches and deletes as it does puts.",
    "A deadlock of more than two waiters is detected.",
)


def count_occasions(findings: Findings) -> dict[Guarantee, tuple[int, str]]:
    """Return the number of each guarantee's occasions, and the sentence that describes them if it held."""
    evidence = findings.evidence
    expiries = findings.expiries
    holds = list(evidence.all_holds())
    acquires = [call for call in evidence.operations if call.f == "acquire"]
    refused = [call for call in evidence.operations if call.f == "put" and call.error == "STALE_TOKEN"]
    remote = sum(write.lock_request.fence not in SAME_SHARD_FENCES for write in refused)
    released = [hold for hold in holds if hold.given_up_ns <= find_end_ns(evidence, hold) < NEVER_NS]
    renewed = sum(
        renewals[-1].invoked_ns - hold.granted_by_ns > hold.request.ttl_ms * 1e6
        for hold in holds
        if (renewals := evidence.acknowledged_renewals(hold.request.lease, hold.shard))
    )
    delayed = sum(any(end.invariant == Invariant.DELAY for end in hold.upper_bounds) for hold in holds)
    deadlocks = sum(call.error == "DEADLOCK" for call in acquires)
    cancelled = sum(call.error == "LEFT" and call.lock_reply.queued > 0 for call in acquires if evidence.censuses)
    survivors = list(_survivors_by_failover(evidence))
    changes = format_count(len(survivors), "change")
    return {
        EXCLUSIVE: _tally(
            findings.waiters_checked, "request", f"had to wait, and none of {len(holds):,} grants conflicted"
        ),
        EXPIRES: _count_expiries(findings),
        NEVER_EARLY: _tally(len(expiries), "expired lease", "had lasted for the whole TTL"),
        FENCED: _tally(len(refused), "write", f"with an old token got refused, {remote:,} of them in another shard"),
        RENEWED: _tally(renewed, "holder", "kept a lock beyond its TTL by renewing it"),
        FAIR: _tally(_count_queued_behind_others(acquires), "waiter", "queued behind another, and kept that order"),
        DELAYED: _tally(delayed, "lock", "stayed unavailable for the requested delay"),
        DEADLOCK: _tally(deadlocks, "reported deadlock", "really existed"),
        FAILOVER: (sum(survivors), f"holders and waiters outlived {changes} of leader, {sum(survivors):,} in all"),
        RELEASED: _tally(len(released), "hold", "ended by a release, a confirm or force"),
        NO_LEFTOVER: _tally(cancelled, "cancelled acquire", "left nothing held"),
    }


def _tally(count: int, noun: str, predicate: str) -> tuple[int, str]:
    return count, f"{format_count(count, noun)} {predicate}"


def _count_expiries(findings: Findings) -> tuple[int, str]:
    if not findings.evidence.censuses:  # Only these are checked in a history of 0.6.0 or earlier.
        return _tally(len(findings.orphaned_locks), "lock", "of killed holders became free")
    shared = sum(not expiry.hold.is_exclusive for expiry in findings.expiries)
    text = f"ended ({shared:,} shared)"
    if delay := DelayQuantiles.from_samples(findings.expiry_delays_ms):
        text += f", a median of {delay.p50:.0f} ms and at most {delay.max:.0f} ms after the TTL"
        if round(findings.expiry_delays[-1].leaderless_ms):
            text += "; the slowest one's shard had lost its leader"
    return _tally(len(findings.expiries), "abandoned lease", text)


def _survivors_by_failover(evidence: Evidence) -> Iterator[int]:
    for censuses in evidence.censuses.values():
        for before, after in pairwise(censuses):
            if before.leader != after.leader:
                yield sum(find_successor(claim, after) is not None for claim in before.claims)


def _count_queued_behind_others(acquires: Sequence[Operation]) -> int:
    served = [call for call in acquires if call.type == "ok" and call.lock_reply.queued]
    served.sort(key=lambda call: (call.key, call.lock_reply.queued))
    return sum(
        ahead.key == behind.key and behind.lock_reply.queued < (ahead.lock_reply.index or ahead.lock_reply.token)
        for ahead, behind in pairwise(served)
    )
