"""The definition of a scenario, and the ways in which one ends.

A scenario returns if its guarantee held, and raises `Violated` if a reply contradicts it. No verdict depends on the
host's speed: a time is only used as a lower bound, and patience is counted in answered requests.
"""

import re
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NamedTuple

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.failover import Moment
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.cluster.errors import Code, TenfoldError

REDIS_OUTAGE = re.compile(r"\b(CLUSTERDOWN|TRYAGAIN|LOADING)\b")
"""The client reports every error reply of Redis with the same code, so only the text shows an outage."""


class OnFailover(NamedTuple):
    """Starts a trial before each staged failover that suits it."""

    asks_deposed: bool = False
    """Whether it needs a paused leader. Only its trials then count as occasions, whatever a checker has seen."""
    may_ask_deposed: bool = False
    """Whether it asks the deposed leader if the fault is a pause, and otherwise does without."""
    needs_crash: bool = False
    """Whether a clean restart is no occasion, because the leader then finishes its writes."""
    needs_unconfirmed_writes: bool = False
    """Whether the followers must get entries whose commit the old leader never learns of."""
    routing_key: bytes | None = None
    """Selects the shard, if the probe's data cannot be placed in any shard."""
    moment: Moment | None = None
    """The moment that it needs in place of an ordinary failover.

    If its guarantee has another scenario, its successful trials add to the evidence, but are no occasions."""


class InBackground(NamedTuple):
    """Starts one trial after another. The nodes need small limits, or their background work would take too long."""

    situation: Situation
    """The background work that a successful trial has seen."""


class WholeRun(NamedTuple):
    """Starts one journey before the first fault. It ends after the cluster has healed."""


class Scenario(NamedTuple):
    """A guarantee, which must name its `service`, and a function that exercises it."""

    guarantee: Guarantee
    function: Callable[[Any], Awaitable[None]]
    """Takes a `Journey` if the trigger is `WholeRun`, and otherwise a `Trial`."""
    observation: str = ""
    """What a successful trial shows. The evidence adds the number of trials."""
    trigger: OnFailover | InBackground | WholeRun = OnFailover()
    needs_processes: str = ""
    """Why the simulator cannot run this scenario, if it cannot."""
    workloads: tuple[str, ...] = ()
    """The workloads that bring it, if not all of its service do."""

    @property
    def name(self) -> str:
        return self.guarantee.full_name(workload="")

    @property
    def is_journey(self) -> bool:
        return isinstance(self.trigger, WholeRun)

    @property
    def asks_deposed(self) -> bool:
        return isinstance(self.trigger, OnFailover) and self.trigger.asks_deposed

    @property
    def moment(self) -> Moment | None:
        return self.trigger.moment if isinstance(self.trigger, OnFailover) else None


def main_scenarios(scenarios: Iterable[Scenario]) -> list[Scenario]:
    """Return one scenario for each guarantee. The probe of a moment stands for one only if it has no other."""
    by_name: dict[str, Scenario] = {}
    for scenario in scenarios:
        if scenario.moment is None or scenario.name not in by_name:
            by_name[scenario.name] = scenario
    return list(by_name.values())


def journeys(guarantee: Guarantee, *functions: Callable[[Any], Awaitable[None]]) -> tuple[Scenario, ...]:
    """Return a scenario for each function. Each prepares its data, awaits `begin`, and returns once the run is over."""
    return tuple(Scenario(guarantee, function, trigger=WholeRun()) for function in functions)


def long_calls(service: str, promise: str, *, bug: str) -> Guarantee:
    """Return the guarantee that the journeys of a service check."""
    return Guarantee(
        "long-calls",
        f"{promise} A read returns its complete result, or retries until its deadline and raises.",
        "Programs like the manual's examples stay in their calls while nodes fail and their connections break.",
        advice="use --faults kill on a temporary cluster with at least three replicas, without --no-sync",
        bug=bug,
        service=service,
    )


class Violated(Exception):
    """A reply contradicts the guarantee.

    `lost` counts the acknowledged writes that are gone. A journey gives `since_ns`, when all was last right.
    """

    def __init__(self, text: str, lost: int = 0, since_ns: int = 0) -> None:
        super().__init__(text)
        self.lost = lost
        self.since_ns = since_ns


class NoOccasion(Exception):
    """The situation that the scenario needs did not arise. The message says why."""


class Unfinished(Exception):
    """The scenario did not end in time, and no reply shows why. Its guarantee is undecided."""


def expect(actual: object, expected: object, subject: str) -> None:
    """Raise Violated unless the two are equal."""
    if actual != expected:
        raise Violated(f"{subject} was {actual!r} instead of {expected!r}")


def is_outage(error: TenfoldError) -> bool:
    """Return whether a fault or a busy host can explain an error. Any other leaves the guarantee undecided."""
    is_unavailable = Code.NOT_LEADER <= error.code < Code.INTERNAL or error.code is Code.TRANSACTION_ABORTED
    return is_unavailable or REDIS_OUTAGE.search(error.message) is not None
