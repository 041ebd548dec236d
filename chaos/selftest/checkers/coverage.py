"""Check that an experiment did what was requested: every kind of fault ran, and the cluster was healed.

An experiment runs client workloads against a cluster while it injects faults. At the end it heals the cluster: it
undoes all faults and waits for the nodes to recover. A checker that finds no violation says nothing about a fault that
was never injected, so the findings of this module turn a pass into the verdict `unknown`.

The input is the history, the record of the experiment. Its header holds the options, among them `faults` (the requested
kinds), `loads` (the workloads) and `skipped` (the kinds that could not be injected, each with the reason). In an event,
`f` is the name of a fault or another step, and `type` is `ok` if the step succeeded and `fail` if it did not.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import takewhile

from tenfold.chaos.nemesis.catalog import FAULTS
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.fault import Fault
from tenfold.chaos.nemesis.faults.clock import Clock
from tenfold.chaos.selftest.checkers.excuses import SECOND_NS, Excuses
from tenfold.chaos.selftest.checkers.leaders import was_starved
from tenfold.chaos.selftest.checkers.result import SERVICE_ERRORS
from tenfold.chaos.selftest.checkers.steady_shards import SteadyShards
from tenfold.chaos.selftest.history import INTERRUPTED, NEVER_NS, Event, History, Operation
from tenfold.cluster.errors import Code
from tenfold.cluster.types import META_SHARD

BUSY_HINT = "; this machine was too busy for most of the run"
SETTLED_AFTER_NS = 5 * SECOND_NS
"""How long after a node's recovery every service should work again."""
UNEXPLAINED_ERRORS_MIN = 10
CHANGES_ROUTES = Effect.CUTS_CLIENTS | Effect.MOVES_REPLICAS
"""These can affect a client's way to any shard."""
LATE_ERRORS = frozenset(code.name for code in (Code.DEADLINE_EXCEEDED, Code.DEADLINE_PASSED, Code.NOT_LEADER))
"""The errors of a request that has run out of time. The last is that of a client that has asked only followers."""


def faults_not_run(history: History) -> dict[str, str]:
    """Return the requested kinds of faults that were never injected, each with the reason.

    There is one exception, for histories written by version 0.2.0, which skipped the clock fault on some machines.
    A skipped clock fault is not reported if `lock` was the only workload, so that those histories keep their verdict.
    """
    options = history.header.options
    events = [event for event in history.faults if event.entry is None]  # A timeline is checked by itself.
    injected = {event.f for event in events if event.type == "ok"}
    if options.get("lying_clocks"):  # the nodes started with skewed clocks
        injected.update(Clock.evidence())
    ended_early = bool(recovery_problems(history))
    skipped = options.get("skipped", {})
    not_run = {}
    for kind in options.get("faults", ()):
        fault = FAULTS.get(kind, Fault)  # A later version may have written the history.
        has_run = not injected.isdisjoint(fault.evidence() or [kind])
        was_cut_short = ended_early and _has_begun_round(fault, events)
        is_exempt = fault is Clock and kind in skipped and options.get("loads") == ["lock"]
        if not (has_run or was_cut_short or is_exempt):
            advice = "the run ended before a round was complete" if fault.rounds else fault.advice
            not_run[kind] = skipped.get(kind) or ("the run ended before its turn" if ended_early else advice)
    return not_run


def _has_begun_round(fault: type[Fault], events: Iterable[Event]) -> bool:
    rounds = fault.rounds
    return rounds is not None and any(rounds.has_begun_with(event.f, event.note, event.joint_fault) for event in events)


def recovery_problems(history: History) -> list[str]:
    """Return why an experiment did not end with a healthy cluster, or an empty list if it did.

    The list is also empty for a history that no experiment wrote.
    """
    if "faults" not in history.header.options:  # not written by an experiment
        return []
    if any(event.f == INTERRUPTED for event in history.faults):
        return ["the run was interrupted"]
    if failures := [event for event in history.faults if event.type == "fail"]:
        return [f"the cluster was not healed: {failures[0].error}{_busy_hint(history)}"]
    if not any(event.f == "healed" for event in history.faults):
        return ["the history ends before the cluster was healed"]
    return []


def unexplained_errors(history: History, is_direct: Callable[[Operation], bool] = lambda operation: False) -> list[str]:
    """Return a line for each kind of request that mostly failed, or stopped working, although no fault explains that.

    A request that fails breaks no safety guarantee, so a service that refused nearly everything would pass its checker.

    A request `is_direct` if the client sends it to its shard's leader, which needs no other data shard. Any other may
    pass through any node, or need its files or its shards, so a fault of any node excuses it.
    """
    excuses = Excuses(history, SETTLED_AFTER_NS)
    steady = SteadyShards(history, SETTLED_AFTER_NS)
    requests: dict[str, list[Operation]] = defaultdict(list)
    judged_during_faults: set[str] = set()
    for operation in history.operations:
        is_during_fault = excuses.has_node_fault(Effect.DISRUPTS, operation.invoked_ns, operation.done_ns)
        if is_during_fault and not (is_direct(operation) and _was_spared(operation, excuses, steady)):
            continue
        shard = f" to shard {operation.shard}" if operation.shard else ""
        kind = f"{operation.workload} {operation.f} requests{shard}".strip()
        requests[kind].append(operation)
        if is_during_fault:
            judged_during_faults.add(kind)
    lines = []
    for kind, operations in requests.items():
        count = sum(map(_is_service_error, operations)) - _count_hurried_renewals(operations)
        is_mostly_errors = count >= UNEXPLAINED_ERRORS_MIN and 2 * count > len(operations)
        if is_mostly_errors or _ends_in_outage(operations, excuses):
            count = sum(map(_is_service_error, operations))
            when = "that shard had a healthy leader" if kind in judged_during_faults else "no node had a fault"
            lines.append(f"{count} of {len(operations)} {kind} ended in an error while {when}")
    return [line + _busy_hint(history) for line in lines]


def _was_spared(request: Operation, excuses: Excuses, steady: SteadyShards) -> bool:
    """Return whether the faults of its time were off the path of a direct request, which includes the shard map."""
    span_ns = (request.invoked_ns, request.done_ns)
    if request.shard is None or excuses.has_node_fault(CHANGES_ROUTES, *span_ns):
        return False
    return steady.was_steady(request.shard, *span_ns) and steady.was_steady(META_SHARD, *span_ns)


def _busy_hint(history: History) -> str:
    """Return a clause on the likely cause of timeouts if the observer lagged for most of the run, or else nothing."""
    return BUSY_HINT if was_starved(history, 0, history.end_ns) else ""


def _is_service_error(operation: Operation) -> bool:
    may_be_contention = operation.lock_request.wait_ms > 0  # A wait for a lock may run into its deadline.
    return operation.error in SERVICE_ERRORS and not may_be_contention


def _count_hurried_renewals(operations: list[Operation]) -> int:
    """Count the renewals that gave up within a second, while others of `operations` succeeded at about that time.

    A renewal's deadline is a part of its short TTL, and a late one is also sent to a follower, which refuses it. A
    service that is merely slow therefore fails several of them for each lease.
    """
    successes_ns = sorted(operation.done_ns for operation in operations if operation.type == "ok")

    def is_near_success(time_ns: int) -> bool:
        first = bisect_left(successes_ns, time_ns - SETTLED_AFTER_NS)
        return first < len(successes_ns) and successes_ns[first] <= time_ns + SETTLED_AFTER_NS

    return sum(
        operation.error in LATE_ERRORS
        and operation.lock_request.ttl_ms > 0
        and operation.done_ns - operation.invoked_ns < SECOND_NS
        and is_near_success(operation.done_ns)
        for operation in operations
        if _is_service_error(operation)
    )


def _ends_in_outage(operations: list[Operation], excuses: Excuses) -> bool:
    """Return whether the last requests all failed. Timeouts are slow, so earlier successes easily outnumber them."""
    newest_first = (operation for operation in reversed(operations) if operation.done_ns != NEVER_NS)
    errors = list(takewhile(_is_service_error, newest_first))
    if len(errors) < UNEXPLAINED_ERRORS_MIN:
        return False
    return errors[0].invoked_ns > excuses.deadline_ns(errors[-1].invoked_ns, SETTLED_AFTER_NS)
