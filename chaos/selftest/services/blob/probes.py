"""The guarantees of blobs, with the probes that need a staged failover. `housekeeping.py` has more."""

import asyncio
from functools import partial

from tenfold.chaos.selftest.checkers import register
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios import steps
from tenfold.chaos.selftest.scenarios.scenario import OnFailover, Scenario, expect
from tenfold.chaos.selftest.scenarios.steps import ADD_FAILOVERS, ADD_PAUSES
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.client.blob.bodies import single_block
from tenfold.cluster.formats.chunks import INLINE_BYTES_MAX

FILE_PAUSE_S = 0.3

blob_guarantee = partial(Guarantee, service="blob", advice=ADD_FAILOVERS)

DURABLE = register.DURABLE._replace(bug="commits-alone", service="blob")
LINEARIZABLE = register.LINEARIZABLE._replace(
    occasion="A read reaches a deposed leader that was paused and cut off, after its successor has changed the object.",
    advice=ADD_PAUSES,
    bug="reads-without-asking",
    faults="pause",
    service="blob",
)
LISTED = blob_guarantee(
    "listed",
    "A listing sees every write and delete that was acknowledged before it.",
    "Objects are written and deleted around a failover, and listed after each change.",
    bug="listings-are-cached",
)
WHOLE = blob_guarantee("whole", "An object appears as a whole or not at all.", "")
CONDITIONAL = blob_guarantee("conditional", "With `if_absent` or `if_etag`, only one of two writers succeeds.", "")
"""The specification covers these two. Stored histories name them."""
NOT_CHECKED = (
    "The scrub finds a damaged copy that nobody reads. `blob-repaired` reads each damaged copy.",
    "The nodes apply expiration rules by themselves. The sequences start each pass.",
)


async def _new_bucket(trial: Trial) -> str:
    bucket = trial.new_name(trial.client.blob._store.shard_of)
    await trial.client.blob.create(bucket)
    return bucket


async def write_to_doomed_leader(trial: Trial) -> None:
    blob = trial.client.blob
    bucket = await _new_bucket(trial)

    async def write_file(key: str) -> None:
        """The victim misses its copy, and must have fetched it when the files are inspected."""
        await blob.put(bucket, key, key.ljust(INLINE_BYTES_MAX + 1))
        await asyncio.sleep(FILE_PAUSE_S)

    keys = await steps.write_through_failover(trial, [lambda key: blob.put(bucket, key, key), write_file])
    await write_file(last := trial.new_name())
    keys.append(last)
    steps.require_all(keys, [key for key in keys if (await blob.get(bucket, key) or b"").rstrip() == key.encode()])


async def write_during_slow_syncs(trial: Trial) -> None:
    """The upload of a file is timed alone. As part of a put, it would hide behind the commit that follows it."""
    blob = trial.client.blob
    bucket = await _new_bucket(trial)

    async def upload(name: str) -> None:
        data = name.encode().ljust(INLINE_BYTES_MAX + 1)
        await trial.unrecorded_client.blob._store.bodies.store(blob._store.shard_of(bucket), single_block(data))

    await steps.check_waits_for_syncs(
        trial, {"put of": lambda key: blob.put(bucket, key, key), "upload of the file": upload}
    )


async def read_from_deposed_leader(trial: Trial) -> None:
    blob = trial.client.blob
    bucket = await _new_bucket(trial)
    await steps.check_deposed_read(trial, partial(blob.put, bucket, "key"), partial(blob.get, bucket, "key"))


async def list_after_changes(trial: Trial) -> None:
    blob = trial.client.blob
    bucket = await _new_bucket(trial)

    async def expect_keys(*keys: str) -> None:
        expect([entry.key for entry in await blob.list(bucket)], list(keys), f"the listing of {bucket}")

    await blob.put(bucket, "a", "a")
    await expect_keys("a")
    await blob.put(bucket, "b", "b")
    await expect_keys("a", "b")
    await trial.fail_over()
    await expect_keys("a", "b")
    await blob.delete(bucket, "a")
    await expect_keys("b")
    if trial.asks_deposed:
        await trial.ask_deposed_leader(partial(expect_keys, "b"))


PROBES = (
    Scenario(
        DURABLE,
        write_to_doomed_leader,
        "the writes to a failing leader were kept",
        OnFailover(needs_crash=True, may_ask_deposed=True),
    ),
    Scenario(LINEARIZABLE, read_from_deposed_leader, "a deposed leader refused a read", OnFailover(asks_deposed=True)),
    Scenario(LISTED, list_after_changes, "listings showed each change at once", OnFailover(may_ask_deposed=True)),
    Scenario(DURABLE, write_during_slow_syncs, steps.WAITED_FOR_SYNCS, steps.DURING_SLOW_SYNCS),
    Scenario(DURABLE, write_to_doomed_leader, steps.KEPT_WITHOUT_LEADER, steps.BEFORE_POWER_CUT),
)
