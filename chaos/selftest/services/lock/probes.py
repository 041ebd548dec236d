"""The guarantee of locks that slow syncs exercise. The workload's checker assesses those of failovers."""

from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios import steps
from tenfold.chaos.selftest.scenarios.scenario import Scenario
from tenfold.chaos.selftest.scenarios.trial import CALL_DEADLINE_S, Trial

DURABLE = Guarantee(
    "durable",
    "A lock is granted only once a majority has the grant on disk.",
    "Locks are acquired while every majority has a node whose syncs are slow.",
    advice="add --faults slow-disk, with at least three replicas",
    bug="log-acknowledged-before-sync",
    faults="slow-disk",
    service="lock",
)


async def acquire_during_slow_syncs(trial: Trial) -> None:
    holds = []

    async def acquire(name: str) -> None:
        holds.append(await trial.client.lock.acquire(name, ttl=CALL_DEADLINE_S))

    await steps.check_waits_for_syncs(trial, {"grant of": acquire})
    for held in holds:
        await held.release()


PROBES = (
    Scenario(DURABLE, acquire_during_slow_syncs, "grants waited for a majority's slow syncs", steps.DURING_SLOW_SYNCS),
)
