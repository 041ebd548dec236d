"""The guarantees of streams, with the probes that need a staged failover."""

import asyncio
from collections.abc import Iterable
from functools import partial

from tenfold.chaos.selftest.checkers import delivery
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios import steps
from tenfold.chaos.selftest.scenarios.scenario import OnFailover, Scenario, expect
from tenfold.chaos.selftest.scenarios.steps import ADD_FAILOVERS
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.services.stream.background import BACKGROUND_PROBES

stream_guarantee = partial(Guarantee, service="stream", advice=ADD_FAILOVERS)

DURABLE = delivery.DURABLE._replace(bug="commits-alone", service="stream")
PRODUCED_ONCE = stream_guarantee(
    "produced-once",
    "A partition stores the records of one client once, in the order of its `produce` calls.",
    "The reply to a batch is dropped, and the client retries it at the next leader while further records wait.",
    bug="applies-twice",
)
CONDITIONAL = stream_guarantee("conditional", "With `expected`, only one of two writers of an aggregate succeeds.", "")
OFFSETS = stream_guarantee("offsets", "A consumer group stores its offsets, and its next member continues there.", "")
AT_LEAST_ONCE = stream_guarantee("at-least-once", "`consume` delivers a record again unless it was processed.", "")
WINDOWS = stream_guarantee("windows", "Windows of time and of records count each record exactly once.", "")
"""The specification covers these four. Stored histories name them."""
NOT_CHECKED = ("A takeover from a silent member repeats at most its last half second of records.",)
RECORDS = 6


async def _new_topic(trial: Trial) -> str:
    """Create a topic whose one partition is in the trial's shard, and whose records are their own offsets."""
    topic = trial.new_name(lambda name: trial.client.stream._topics.shard_of(name, 0))
    await trial.client.stream.create(topic)
    await _produce(trial, topic, range(RECORDS))
    return topic


async def _produce(trial: Trial, topic: str, numbers: Iterable[int]) -> None:
    positions = []
    for number in numbers:
        positions.append(asyncio.ensure_future(trial.client.stream.produce(topic, str(number), key="key")))
        await asyncio.sleep(0.005)  # so that the records form several batches
    await asyncio.gather(*positions)


async def _read_all(trial: Trial, topic: str) -> list[str]:
    values: list[str] = []
    offset = 0
    while records := await trial.client.stream.read(topic, 0, offset):
        values += [(record.value or b"").decode() for record in records]
        offset = max(record.offset for record in records) + 1
    return values


async def produce_to_doomed_leader(trial: Trial) -> None:
    topic = await _new_topic(trial)
    produce = partial(trial.client.stream.produce, topic)
    accepted = await steps.write_through_failover(trial, [produce])
    steps.require_all(accepted, set(await _read_all(trial, topic)))


async def write_during_slow_syncs(trial: Trial) -> None:
    await steps.check_waits_for_syncs(trial, {"record": partial(trial.client.stream.produce, await _new_topic(trial))})


async def retry_batch(trial: Trial) -> None:
    topic = await _new_topic(trial)
    await trial.lose_reply_in_failover(_produce(trial, topic, range(RECORDS, 2 * RECORDS)))
    numbers = list(map(int, await _read_all(trial, topic)))
    expect(numbers, list(range(2 * RECORDS)), f"the content of {topic}")


PROBES = (
    Scenario(
        DURABLE,
        produce_to_doomed_leader,
        "the records that a failing leader accepted were kept",
        OnFailover(needs_crash=True, may_ask_deposed=True),
    ),
    Scenario(PRODUCED_ONCE, retry_batch, "a batch whose reply was lost was stored once and in order"),
    Scenario(DURABLE, write_during_slow_syncs, steps.WAITED_FOR_SYNCS, steps.DURING_SLOW_SYNCS),
    Scenario(DURABLE, produce_to_doomed_leader, steps.KEPT_WITHOUT_LEADER, steps.BEFORE_POWER_CUT),
    *BACKGROUND_PROBES,
)
