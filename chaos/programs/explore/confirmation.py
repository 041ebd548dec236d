"""`tenfold chaos test --against`: decide whether a finding also occurs on the user's own server.

The plan runs on Tenfold first. That shows what the failure is, and whether it needs something that only Tenfold can do.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from tenfold.chaos.programs.against.servers import PROTOCOLS, RealServer
from tenfold.chaos.programs.explore import vocabulary
from tenfold.chaos.programs.explore.exploration import Exploration
from tenfold.chaos.programs.explore.judge import Assessment
from tenfold.chaos.programs.explore.runs import Result
from tenfold.chaos.programs.explore.sentences import describe_failure, describe_shape
from tenfold.chaos.programs.gating.plan import GateFault, Plan, Shape
from tenfold.chaos.programs.gating.trace import IncidentKind
from tenfold.chaos.programs.runtime.experiment import Experiment
from tenfold.client.cli.output import Exit
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.kinds import Kind

PROXY_FAULTS = frozenset({Kind.ERROR, Kind.THROTTLE, Kind.LOSE_REPLY, Kind.CUT_REPLY, Kind.HANG, Kind.SLOW, *GateFault})
"""These only hold, refuse or drop a message. The others change what the server does, so a proxy would imitate it."""
NEVER_EMPTIED = "Tenfold never empties a server, so the setup must delete what an earlier run has left"


class Answer(StrEnum):
    CONFIRMED = "confirmed"
    NOT_REPRODUCED = "not reproduced"
    CANNOT_INJECT = "cannot be injected"
    UNKNOWN = "unknown"


class Confirmation(NamedTuple):
    answer: Answer
    text: str

    @property
    def exit_code(self) -> Exit:
        return {Answer.CONFIRMED: Exit.FAILED, Answer.NOT_REPRODUCED: Exit.OK}.get(self.answer, Exit.UNKNOWN)


def require_confirmable(experiment: Experiment) -> None:
    """Raise InvalidArgument unless a run on another server can be judged, and its program can be led there."""
    if experiment.check is None and experiment.invariant is None and not experiment.explore.strict:
        raise invalid("against", "needs --check or --invariant, because Tenfold cannot compare another server's data")
    if experiment.standard_ports or experiment.isolation.further_ports:
        raise invalid("against", "cannot be combined with standard ports or --port; the program must use the variables")


def find_obstacle(
    plan: Plan, on_tenfold: Assessment | None, exploration: Exploration, names: Mapping[RealServer, str]
) -> Confirmation | None:
    """Return why the plan, given its result on Tenfold, is not to be run on the servers."""
    if on_tenfold is None or exploration.unknown_reason:
        return Confirmation(Answer.UNKNOWN, f"nothing to confirm: {exploration.reason}")
    if on_tenfold.result is not Result.VIOLATION:
        return Confirmation(Answer.UNKNOWN, "nothing to confirm: with this plan, no check fails on Tenfold")
    used = {shape.protocol for shape in on_tenfold.run.trace.shapes}
    for server, name in names.items():
        if used.isdisjoint(PROTOCOLS[server.kind]):
            return Confirmation(Answer.UNKNOWN, f"nothing to confirm: the program has no requests for {name}")
        for fault in plan:
            if fault.point.shape.protocol in PROTOCOLS[server.kind] and fault.action.kind not in PROXY_FAULTS:
                reason = "a proxy cannot change what the server does"
                return Confirmation(Answer.CANNOT_INJECT, f"{fault.action} cannot be injected on {name}: {reason}")
        held = (
            request for request in on_tenfold.run.trace.requests if request.message.protocol in PROTOCOLS[server.kind]
        )
        expiries = on_tenfold.run.trace.incidents(IncidentKind.EXPIRY)
        for holding in (holding for request in held for holding in request.holdings):
            if any(holding in expiry.text for expiry in expiries):
                reason = f"it lets {holding} expire early, which a proxy cannot do"
                return Confirmation(Answer.CANNOT_INJECT, f"this fault cannot be injected on {name}: {reason}")
    return None


def conclude(
    on_tenfold: Assessment, real: Assessment | None, exploration: Exploration, names: Mapping[RealServer, str]
) -> Confirmation:
    """Compare the result of a plan on Tenfold with that on the servers, whose search is `exploration`."""
    servers = " and ".join(names.values())
    if exploration.failed_clean_run is not None:
        return Confirmation(Answer.UNKNOWN, f"unknown on {servers}: {exploration.unknown_reason}. {NEVER_EMPTIED}")
    if real is None or exploration.unknown_reason or not real.is_judged:
        return Confirmation(Answer.UNKNOWN, f"unknown on {servers}: {exploration.reason}")
    if real.result is not Result.VIOLATION and (shape := _find_shifted_point(on_tenfold, real)):
        problem = f"the program had sent other requests before {describe_shape(shape)}, so the fault hit another call"
        return Confirmation(Answer.UNKNOWN, f"unknown on {servers}: {problem}. {NEVER_EMPTIED}")
    if real.result is not Result.VIOLATION:
        return Confirmation(Answer.NOT_REPRODUCED, f"not reproduced on {servers}")
    assert on_tenfold.run.failure is not None and real.run.failure is not None
    if on_tenfold.run.failure.run.name != real.run.failure.run.name:
        return Confirmation(Answer.UNKNOWN, f"another failure on {servers}: {describe_failure(real.run.failure)}")
    imitated = _imitated_protocols(real, list(names))
    remark = f", with Tenfold's own {', '.join(imitated)}" if imitated else ""
    return Confirmation(Answer.CONFIRMED, f"confirmed on {servers}{remark}")


def _find_shifted_point(on_tenfold: Assessment, real: Assessment) -> Shape | None:
    """Return the shape of the first fault if a sequential program has come to it on another way than on Tenfold."""
    if on_tenfold.run.trace.is_concurrent:
        return None
    first, second = (
        [request.point.shape for request in trace.requests_before(next(iter(trace.hits.values())))]
        for trace in (on_tenfold.run.trace, real.run.trace)
    )
    return None if first == second else next(iter(on_tenfold.run.trace.hits)).point.shape


def _imitated_protocols(assessment: Assessment, servers: Sequence[RealServer]) -> list[str]:
    real = {"postgres", *(protocol for server in servers for protocol in PROTOCOLS[server.kind])}
    used = {shape.protocol for shape in assessment.run.trace.shapes}
    return sorted(name for name in used - real if not vocabulary.is_dependency(name))
