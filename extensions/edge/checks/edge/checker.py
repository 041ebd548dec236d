"""Checks the edge's guarantees against a history, which is the record of a run of the edge workload.

The edge is Tenfold's HTTP gateway, which runs on every node. A route tells it to which services (backend processes) it
forwards the requests for a path. The guarantees are:

- A GET fails only if no node runs, and its client has to repeat it only if a node was affected by a fault.
- A successful POST reached a service, and no POST reached services twice.
- A WebSocket ends only with its node or its service.
- A service that has left the route gets no new requests.

Except for a GET, a failure is excused by a fault that can cause it and that was active when it began.

The operations of the history:

get, post  a client's request, with its ID as the key; the value is the service that answered
serve      a service received the POST with this ID
socket     one WebSocket connection, with the node as the key and the service as the value
route      a change of the main route; the value lists its services
beside     a change of a second route, which must not disturb the main one
"""

from bisect import bisect
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from pathlib import Path

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.excuses import (
    SECOND_NS,
    Excuses,
    blame_machine,
)
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.leaders import was_starved
from tenfold.chaos.selftest.checkers.occasions import ADD_KILLS, NodeFaults
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness, breaking, build_result
from tenfold.chaos.selftest.history import NEVER_NS, History, Operation

ANSWER_NS = 3 * SECOND_NS
"""How long a healthy edge may take to answer. A fault that begins later does not explain a missing answer."""
HANG_NS = 15 * SECOND_NS
"""No fault of a service explains a wait this long: a pause is shorter, and a kill closes its connections."""
PROPAGATION_NS = 2 * SECOND_NS
"""How long a healthy node may take to apply a route change."""

ANY_SERVICE = "service-*"
NODE_STOPS = Effect.STOPS | Effect.STOPS_CLEANLY

AVAILABLE = Guarantee(
    "available",
    "A request that can be repeated does not fail while a node runs, and a WebSocket ends only with its node or "
    "service.",
    "A GET is answered during or after a fault.",
    ADD_KILLS,
)
SERVED_ONCE = Guarantee(
    "served-once",
    "A successful POST reaches a service exactly once.",
    "A POST succeeds during or after a fault.",
    ADD_KILLS,
)
ROUTED = Guarantee(
    "routed", "A service that was removed from a route gets no further requests.", "A route changes under load."
)
GUARANTEES = (AVAILABLE, SERVED_ONCE, ROUTED)


def check_history(history: History, path: Path) -> CheckResult:
    """Check the guarantees, and add the workload's own figures to the result. Raises HistoryError.

    `path` is the file that the history was read from.
    """
    faults = Excuses(history)
    by_kind: dict[str, list[Operation]] = defaultdict(list)
    for operation in history.operations:
        by_kind[operation.f].append(operation)

    client_operations = [operation for operation in history.operations if operation.f != "serve"]
    violations = []
    undecided = []
    for operation in client_operations:
        if _is_acceptable(operation, faults):
            continue
        text = _describe_failure(operation, by_kind["route"])
        start_ns = operation.unanswered_ns or operation.invoked_ns
        may_have_timed_out = operation.done_ns - start_ns > ANSWER_NS
        timed_out_in_lag = may_have_timed_out and was_starved(history, start_ns, operation.done_ns)
        if timed_out_in_lag or _is_acceptable(operation, faults.with_all_lag):
            undecided.append(blame_machine(text))
        else:
            violations.append(Witness(text, [operation], guarantee=AVAILABLE.name))
    # An unknown outcome that a fault explains says nothing about the edge, so it must not lower the confidence.
    counted_operations = [operation for operation in client_operations if not _is_excused_unknown(operation, faults)]

    served = {serve.key for serve in by_kind["serve"]}
    acknowledged = [post for post in by_kind["post"] if post.type == "ok"]
    lost = [post for post in acknowledged if post.key not in served]
    losses = [Witness(f"POST {post.key} succeeded, but no service received it", [post]) for post in lost]
    violations += breaking(SERVED_ONCE, losses, _find_repeated_posts(by_kind["post"], by_kind["serve"]))
    undecided_routes = []
    for get, witness in _find_stale_routing(by_kind["get"], by_kind["route"]):
        span_ns = (get.invoked_ns - PROPAGATION_NS, get.done_ns)
        if not faults.with_all_lag.has_node_fault(Effect.DISRUPTS, *span_ns):
            violations += breaking(ROUTED, [witness])
        elif not faults.has_node_fault(Effect.DISRUPTS, *span_ns):
            undecided_routes.append(blame_machine(witness.text))

    if by_kind["socket"] and not any(socket.value for socket in by_kind["socket"]):
        undecided.append("no WebSocket received a message")

    gets, posts = (NodeFaults(history).count_after(by_kind[kind]) for kind in ("get", "post"))
    changes = sum(change.type == "ok" for change in by_kind["route"])
    result = build_result(
        History(history.header, counted_operations, history.faults, history.end_ns),
        path,
        "no client saw an avoidable error during route changes, restarts and kills",
        acknowledged=len(acknowledged),
        lost=len(lost),
        keys=1,  # the main route
        violations=violations,
        undecided=[*undecided, *undecided_routes],
        guarantees=[
            AVAILABLE.assess(gets, f"{gets:,} GETs were answered during and after faults", violations, undecided),
            SERVED_ONCE.assess(posts, f"{posts:,} POSTs during and after faults were served once", violations),
            ROUTED.assess(
                changes, f"requests followed {changes:,} changes of their route", violations, undecided_routes
            ),
        ],
    )
    return replace(result, figures=[*result.figures, *_figures(history, by_kind)])


def _figures(history: History, by_kind: dict[str, list[Operation]]) -> list[tuple[str, int | str]]:
    """Return the labelled numbers that the report shows for this workload."""
    longest_ns = max((get.done_ns - get.invoked_ns for get in by_kind["get"] if get.type == "ok"), default=0)
    return [
        ("route changes", sum(change.type == "ok" for change in by_kind["route"] + by_kind["beside"])),
        ("services killed", sum((fault.f, fault.type) == ("kill-service", "ok") for fault in history.faults)),
        ("GETs retried by clients", sum(get.tries > 1 for get in by_kind["get"])),
        ("POSTs without a reply", sum(post.type == "info" for post in by_kind["post"])),
        ("WebSockets closed", sum(socket.type == "info" and socket.value is not None for socket in by_kind["socket"])),
        ("longest GET", f"{longest_ns / 1e6:.0f} ms"),
    ]


def _is_acceptable(operation: Operation, faults: Excuses) -> bool:
    """Return whether the outcome of a client's operation is consistent with the guarantees.

    A GET must succeed while any node runs, and only a fault of a node excuses a retry. Any other operation may also
    be unfinished at the end of the run, or fail during a fault. For a WebSocket, that must be a fault of its own node
    or service.
    """
    start_ns = operation.invoked_ns
    end_ns = operation.done_ns
    if operation.f == "get":
        if operation.type != "ok":
            return operation.type == "fail" and faults.were_all_nodes_killed(end_ns)
        return operation.tries == 1 or faults.has_node_fault(NODE_STOPS | Effect.PARTITIONS, start_ns, end_ns)
    if operation.type == "ok" or end_ns == NEVER_NS:
        return True
    if operation.f not in ("socket", "post"):  # A route change is a write to the cluster, and involves no service.
        return faults.has_node_fault(Effect.DISRUPTS, start_ns, end_ns)
    node = None
    if operation.f == "socket":
        node = operation.key
        start_ns = end_ns if operation.open_at_ns is None else operation.open_at_ns
    sent_ns = operation.unanswered_ns or start_ns
    due_ns = min(end_ns, faults.deadline_ns(sent_ns, ANSWER_NS))
    # A request that has not reached a service needs a current route, which a partitioned node may lack.
    effects = NODE_STOPS if operation.value else NODE_STOPS | Effect.PARTITIONS
    if faults.has_node_fault(effects, start_ns, due_ns, node):
        return True
    return end_ns - sent_ns < HANG_NS and faults.has_worker_fault(operation.value or ANY_SERVICE, start_ns, due_ns)


def _is_excused_unknown(operation: Operation, faults: Excuses) -> bool:
    """Return whether an operation has an unknown outcome that the guarantees allow."""
    return operation.type == "info" and _is_acceptable(operation, faults)


def _describe_failure(operation: Operation, route_changes: list[Operation]) -> str:
    """Return a line that says which request failed, when, and how long after the last route change."""
    changes_before = bisect([change.done_ns for change in route_changes], operation.done_ns)
    if changes_before:
        elapsed_ns = operation.done_ns - route_changes[changes_before - 1].done_ns
        timing = f"{elapsed_ns / 1e6:.0f} ms after change {changes_before}"
    else:
        timing = "before any change"
    outcome = f"was sent {operation.tries} times" if operation.type == "ok" else f"failed: {operation.error}"
    service = f" at {operation.value}" if operation.value else ""
    if operation.type == "fail":
        remark = ""
    elif operation.f == "get" and operation.type == "info":
        remark = "; a GET must succeed even during a fault"
    else:
        remark = ", although no fault of its node or service explains it"
    return f"{format_instant(operation.done_ns, 2)}: {operation.f} {operation.key}{service} {outcome}; {timing}{remark}"


def _find_repeated_posts(posts: list[Operation], serves: list[Operation]) -> Iterator[Witness]:
    """Report each POST that reached services more than once."""
    post_by_key = {post.key: post for post in posts}
    serves_by_key: dict[str, list[Operation]] = defaultdict(list)
    for serve in serves:
        serves_by_key[serve.key].append(serve)
    for key, repeated in serves_by_key.items():
        if len(repeated) > 1:
            evidence = [post_by_key[key], *repeated] if key in post_by_key else repeated
            yield Witness(f"POST {key} was served {len(repeated)} times", evidence)


def _find_stale_routing(gets: list[Operation], route_changes: list[Operation]) -> Iterator[tuple[Operation, Witness]]:
    """Yield each GET that was answered by a service which no recent version of the route lists.

    A version is recent if it may have been current at any time from PROPAGATION_NS before the GET until its end. Only
    a change that succeeded replaces the earlier ones. Two that overlap may take effect in either order.
    """
    changes = [change for change in route_changes if change.type != "fail"]
    successes = sorted((change for change in changes if change.type == "ok"), key=lambda change: change.done_ns)
    success_times_ns = [change.done_ns for change in successes]

    @cache
    def changes_not_replaced(success_count: int) -> list[Operation]:
        """Return the changes that may be current, or become so, once this many have succeeded."""
        if success_count == 0:
            return changes
        last_start_ns = max(change.invoked_ns for change in successes[:success_count])
        return [
            change
            for change in changes
            if change.invoked_ns >= last_start_ns or (change.type == "ok" and change.done_ns > last_start_ns)
        ]

    for get in gets:
        if get.type != "ok" or get.value is None:
            continue
        propagated_ns = get.invoked_ns - PROPAGATION_NS
        candidates = changes_not_replaced(bisect(success_times_ns, propagated_ns))
        recent = [change for change in candidates if change.invoked_ns < get.done_ns]
        listed_services = {service for change in recent for service in str(change.value).split()}
        if get.value not in listed_services:
            oldest_candidate = candidates[:1]  # empty if there was no change
            text = (
                f"{format_instant(get.done_ns, 2)}: get {get.key} was answered by {get.value}, which had left the route"
            )
            yield get, Witness(text, [*oldest_candidate, get])
