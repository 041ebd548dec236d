"""Checks the lock of a watcher: holds do not overlap, tokens increase, and a dead holder's lease runs out.

The lock workload's checker needs the change feed and a census of a whole shard, which has the user's locks too. This
one needs only what the holders know. A *hold* begins when a worker learns of its grant. Its `until_ns` is when it began
to release the lock, or else the time up to which its lease was certain to last. A *poll* asks who holds the lock.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise

from tenfold.chaos.base.report.markup import format_count, format_duration
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.entry import KILL_HOLDER
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_fault_periods
from tenfold.chaos.selftest.checkers.guarantees import Assessment
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import History, Operation
from tenfold.chaos.selftest.services.lock.guarantees import EXCLUSIVE, EXPIRES, NEVER_EARLY
from tenfold.chaos.watch.totals import HOLD, KILLED

POLL = "check"
POLLS_OF_DEAD_HOLDER_MAX = 120
"""Polls are at least a quarter of a second apart, so this many answered ones take ten times as long as the lease."""
NO_DEAD_HOLDER = "watch until a holder has been killed, and its lease has run out"


def find_conflict(earlier: Operation, later: Operation, history: History) -> Witness | None:
    """Return the violation that two holds show, if any. `history` supplies the faults."""
    first, second = earlier.lock_reply, later.lock_reply
    if later.invoked_ns < first.until_ns and not _has_wrong_clock(history, earlier.invoked_ns, later.invoked_ns):
        early = format_duration((first.until_ns - later.invoked_ns) / 1e9)
        text = f"{later.value} got the lock {early} before the lease of {earlier.value} could have ended"
        guarantee = NEVER_EARLY if earlier.error == KILLED else EXCLUSIVE
        return Witness(text, (earlier, later), "A lock was taken from its holder", guarantee=guarantee.name)
    if second.token <= first.token:
        text = f"{later.value} got the token {second.token}, after {earlier.value} had the token {first.token}"
        return Witness(text, (earlier, later), "A fencing token went backwards", guarantee=EXCLUSIVE.name)
    return None


def _has_wrong_clock(history: History, first_ns: int, last_ns: int) -> bool:
    """Leases assume that the nodes' clocks run at about the right rate."""
    return any(
        fault.step.effects & Effect.SKEWS_CLOCK and fault.start_ns <= last_ns and first_ns <= fault.end_ns
        for fault in find_fault_periods(history)
    )


def _holds(history: History) -> list[Operation]:
    return [operation for operation in history.operations if operation.f == HOLD and operation.type == "ok"]


def find_killed_holders(history: History) -> list[FaultPeriod]:
    killed = (hold for hold in _holds(history) if hold.error == KILLED)
    return [FaultPeriod(KILL_HOLDER, str(hold.value), "", hold.done_ns, hold.done_ns) for hold in killed]


def find_conflicts(history: History) -> list[Witness]:
    """Return a violation for each grant that the cluster has lost."""
    return list(filter(None, (find_conflict(*pair, history) for pair in pairwise(_holds(history)))))


def find_endless_leases(history: History) -> Iterator[Witness]:
    polls_by_token = defaultdict[int, list[Operation]](list)
    for poll in history.operations:
        if poll.f == POLL and poll.type == "ok":
            polls_by_token[poll.lock_reply.token].append(poll)
    for hold in _holds(history):
        polls = [poll for poll in polls_by_token[hold.lock_reply.token] if poll.invoked_ns > hold.done_ns]
        is_endless = hold.error == KILLED and len(polls) > POLLS_OF_DEAD_HOLDER_MAX
        if is_endless and not _has_wrong_clock(history, hold.invoked_ns, polls[-1].done_ns):
            age = format_duration((polls[-1].invoked_ns - hold.done_ns) / 1e9)
            text = f"{hold.value} still held the lock {age} after it was killed"
            yield Witness(text, (hold, polls[-1]), "A dead holder's lease did not end", guarantee=EXPIRES.name)


def assess_lock(history: History, violations: Sequence[Witness], earlier_kills: int = 0) -> list[Assessment]:
    """`earlier_kills` counts the killed holders that the history no longer has. It keeps all that show a violation."""
    handovers = list(pairwise(_holds(history)))
    delays_s = [(later.invoked_ns - dead.done_ns) / 1e9 for dead, later in handovers if dead.error == KILLED]
    slowest = f", at most {format_duration(max(delays_s, default=0))} after the holder was killed"
    expiries = len(delays_s) + earlier_kills
    leases = format_count(expiries, "lease")
    return [
        EXCLUSIVE.assess(len(handovers), f"{format_count(len(handovers), 'handover')} without an overlap", violations),
        EXPIRES._replace(advice=NO_DEAD_HOLDER).assess(
            expiries, f"{leases} ran out{'' if earlier_kills else slowest}", violations
        ),
        NEVER_EARLY._replace(advice=NO_DEAD_HOLDER).assess(
            expiries, f"{leases} lasted as long as promised after the holder was killed", violations
        ),
    ]
