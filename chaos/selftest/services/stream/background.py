"""The background probes of streams: retention by age and by size, and compaction."""

import asyncio
from functools import partial
from random import Random

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios.scenario import InBackground, Scenario, Violated
from tenfold.chaos.selftest.scenarios.steps import (
    ENDLESS_S,
    SHORT_TIMER_S,
    USE_SMALL_LIMITS,
    eventually,
    observe_timer,
)
from tenfold.chaos.selftest.scenarios.trial import Trial

stream_guarantee = partial(Guarantee, service="stream", advice=USE_SMALL_LIMITS)

RETENTION = stream_guarantee(
    "retention",
    "Retention deletes the records beyond a topic's age or size, and no others.",
    "Records exceed the age of one topic and the size of another, during or after a fault.",
    bug="retention-halves-its-limits",
)
COMPACTED = stream_guarantee(
    "compacted",
    "Compaction deletes superseded records, and keeps the newest record or tombstone of each key at its offset.",
    "Keys of a compacted topic are overwritten and deleted, and a pass runs during or after a fault.",
    bug="compaction-drops-tombstones",
)
RECORD_BYTES = 1000
RECORDS = 6
RETAINED_RECORDS = 3
BATCHES = (
    (("overwritten", b"1"), ("kept", b"2"), ("deleted", b"3")),
    (("overwritten", b"4"),),
    (("deleted", None), ("overwritten", b"5")),
    (("last", b"6"),),
)
"""Keys and values. Compaction rewrites the first batch, deletes the second, and must leave the others alone."""

Contents = dict[int, bytes | None]
"""Values by offset."""


def _new_name(trial: Trial) -> str:
    return trial.new_name(lambda name: trial.client.stream._topics.shard_of(name, 0))


async def _produce(trial: Trial, topic: str, value: bytes | None, key: str | None = None) -> int:
    return (await trial.client.stream.produce(topic, value, key=key)).offset


async def _has_only(trial: Trial, topic: str, required: Contents) -> bool:
    """Return whether all other records are gone. Raises Violated if a required one is. One page holds them all."""
    stored = {record.offset: record.value for record in await trial.client.stream.read(topic, 0, 0)}
    if lost := [offset for offset, value in required.items() if (offset, value) not in stored.items()]:
        raise Violated(f"lost: the records at the offsets {lost} of {topic}, which its settings keep", lost=len(lost))
    return stored == required


async def exceed_retention(trial: Trial) -> None:
    stream = trial.client.stream
    by_age, by_size = _new_name(trial), _new_name(trial)
    await stream.create(by_size, retention=ENDLESS_S, retention_bytes=RETAINED_RECORDS * RECORD_BYTES)
    values = [Random(number).randbytes(RECORD_BYTES) for number in range(RECORDS)]
    records = [(await _produce(trial, by_size, value), value) for value in values]
    await stream.create(by_age, retention=SHORT_TIMER_S)
    produced_at = trial.now_s()
    await _produce(trial, by_age, b"old")
    has_aged = partial(_has_only, trial, by_age, {})
    await observe_timer(
        trial, f"the retention of {SHORT_TIMER_S:g} s in {by_age}", SHORT_TIMER_S, produced_at, has_aged
    )
    await eventually(
        partial(_has_only, trial, by_size, dict(records[-RETAINED_RECORDS:])), f"{by_size} still exceeded its size"
    )
    await stream.drop(by_age)
    await stream.drop(by_size)


async def supersede_records(trial: Trial) -> None:
    topic = _new_name(trial)
    await trial.client.stream.create(topic, compacted=True)
    newest: dict[str, tuple[int, bytes | None]] = {}
    for batch in BATCHES:
        offsets = await asyncio.gather(*(_produce(trial, topic, value, key) for key, value in batch))
        newest |= {key: (offset, value) for (key, value), offset in zip(batch, offsets, strict=True)}
    await eventually(partial(_has_only, trial, topic, dict(newest.values())), f"{topic} still had superseded records")
    await trial.client.stream.drop(topic)


BACKGROUND_PROBES = (
    Scenario(
        RETENTION,
        exceed_retention,
        "only records beyond the age or the size were deleted",
        InBackground(Situation.STREAM_RETENTION),
    ),
    Scenario(
        COMPACTED, supersede_records, "only superseded records were deleted", InBackground(Situation.STREAM_COMPACTION)
    ),
)
