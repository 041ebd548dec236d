"""The background probe of keys. A read hides an expired key at once, so only a watch shows that it was deleted."""

import asyncio

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.failover import STEP_TIMEOUT_S
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios.recorded_calls import MARKER
from tenfold.chaos.selftest.scenarios.scenario import InBackground, NoOccasion, Scenario, expect
from tenfold.chaos.selftest.scenarios.steps import (
    SHORT_TIMER_S,
    USE_SMALL_LIMITS,
    eventually,
)
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.client.kv.results import Put
from tenfold.client.kv.watch import Change
from tenfold.cluster.errors import Compacted

SWEPT = Guarantee(
    "swept",
    "Expired keys are deleted, however many are due at once, and a watch reports each once. Other keys stay.",
    "More keys expire at once than one log entry deletes, during or after a fault.",
    USE_SMALL_LIMITS,
    bug="sweeps-stop-after-one-entry",
    service="kv",
)
KEYS = 40
"""More than the small limits let one log entry expire."""


async def sweep_keys(trial: Trial) -> None:
    kv = trial.client.kv
    tag = "{" + trial.new_name() + "}"
    doomed = [f"{tag}{number:02}" for number in range(KEYS)]
    kept, marker = f"{tag}kept", tag + MARKER
    expired: list[str] = []

    async def have_all_expired() -> bool:
        version = await kv.put(marker, "")
        async with asyncio.timeout(STEP_TIMEOUT_S):  # A silent watch is a matter of `kv-watched`.
            async for event in watch:
                if event.change is Change.EXPIRE and event.key != kept.encode():
                    expired.append(event.key.decode())
                if event.version >= version:
                    break
        return len(expired) >= KEYS

    try:
        async with kv.watch(prefix=tag) as watch:
            await kv.transaction([], [Put(key, "", ttl=SHORT_TIMER_S) for key in (kept, *doomed)])
            await kv.put(kept, "")  # This leaves a stale entry in the index of expiries.
            await asyncio.sleep(SHORT_TIMER_S)
            await eventually(have_all_expired, f"some expired keys under {tag} were not deleted")
    except Compacted:
        raise NoOccasion("the watch fell behind the change feed") from None
    expect(sorted(expired), doomed, "the list of keys whose expiry was reported")
    expect(
        [item.key.decode() async for item in kv.scan(prefix=tag)], [kept, marker], f"the list of keys left under {tag}"
    )


BACKGROUND_PROBES = (
    Scenario(SWEPT, sweep_keys, f"{KEYS} keys that expired at once were deleted", InBackground(Situation.KEY_SWEEP)),
)
