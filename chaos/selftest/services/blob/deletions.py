"""The clients of the blob workload that delete objects, and send conditions against what is gone.

The other registers take their versions from a versioned bucket, where a deleted key keeps a marker for a while and then
counts its writes from 1 again. These objects are in a plain bucket, and each key has only one life:

1. The object is created with `if_absent`.
2. A put and a delete race with the same `if_etag`. If the put wins, another delete follows.
3. A put and a delete carry the ETag of the deleted object, and the key is read.

Every write is conditional, so it knows its version in advance, and a put stores that as its data. The operations are
those of a register, and the same checker reads them.
"""

import asyncio
from contextlib import suppress
from itertools import count
from random import Random

from tenfold.chaos.selftest.checkers.register_model import ABSENT_VERSION
from tenfold.chaos.selftest.history import EventFields
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, Completion, LogicalProcess
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot
from tenfold.chaos.selftest.workloads.generic.register import FINAL_ATTEMPTS
from tenfold.client.blob.state import s3_error_name
from tenfold.cluster.errors import Code, TenfoldError

REFUSALS = ("PreconditionFailed", "NoSuchKey")
"""S3's errors for a condition that does not hold."""
OPERATIONS_PER_LIFE = 7
HEAD_STARTS_S = (0.0, 0.0, 0.001, 0.005)
"""The delete of a race begins this much earlier than the put."""


def recorded_error(error: TenfoldError) -> TenfoldError:
    """Return the error to record for a conditional write.

    An upload that took too long has the same code as a refusal, but says nothing about the condition.
    """
    return error if s3_error_name(error) in ("", *REFUSALS) else TenfoldError(Code.TRANSACTION_ABORTED, error.message)


class DeletingClient:
    """Takes one key of a shard after another through its life. `owner` records the operations."""

    def __init__(self, owner: BaseWorkload, slot: ClientSlot, shard: int, seed: int) -> None:
        self.slot = slot
        self._owner = owner
        self._blob = slot.client.blob
        self._shard = shard
        self._rng = Random(f"{seed}/deletions/{shard}")
        self._new_keys = (f"deleted/{seed}/{shard}.{number}" for number in count(1))
        self._used_keys: list[str] = []
        self._bucket = ""
        self._etags: dict[int, str] = {}  # of the current key, by version
        self._putter, self._deleter = LogicalProcess(owner), LogicalProcess(owner)

    async def run(self, mean_pause_s: float) -> None:
        pause_s = 0.0
        while not await self._owner.wait_for_stop(pause_s):
            pause_s = self._rng.uniform(0, 2 * mean_pause_s)
            if not self._owner.quiet and await self._has_bucket():
                self._used_keys.append(next(self._new_keys))
                await self._run_life(self._used_keys[-1])

    async def _has_bucket(self) -> bool:
        if not self._bucket:
            names = (f"chaos-plain-{number}" for number in count())
            name = next(name for name in names if self._blob._store.shard_of(name) == self._shard)
            with suppress(TenfoldError):
                await self._blob.create(name, exist_ok=True)
                self._bucket = name
        return bool(self._bucket)

    async def _run_life(self, key: str) -> None:
        """A life ends early if the client cannot know the key's version."""
        if (await self._put(key, ABSENT_VERSION, version=1)).type != "ok":
            return
        head_start_s = self._rng.choice(HEAD_STARTS_S)
        deletion, put = await asyncio.gather(self._delete(key, 1, version=2), self._put(key, 1, 2, head_start_s))
        last_version = 1
        if put.type == "ok":
            last_version = 2
            deletion = await self._delete(key, last_version, version=3)
        if deletion.type == "ok":
            await self._put(key, last_version, version=4)
            await self._delete(key, last_version, version=5)
            await self._putter.call("get", key, self._read(key), shard=self._shard)

    async def _put(self, key: str, expected: int, version: int, delay_s: float = 0.0) -> Completion:
        async def put() -> EventFields:
            is_creation = expected == ABSENT_VERSION
            if_etag = "" if is_creation else self._etags[expected]
            try:
                stored = await self._blob.put(self._bucket, key, str(version), if_absent=is_creation, if_etag=if_etag)
            except TenfoldError as error:
                raise recorded_error(error) from None
            self._etags[version] = stored.etag
            return {"version": version}

        await asyncio.sleep(delay_s)
        return await self._putter.call("cas", key, put(), shard=self._shard, value=str(version), expected=expected)

    async def _delete(self, key: str, expected: int, version: int) -> Completion:
        async def delete() -> EventFields:
            await self._blob.delete(self._bucket, key, if_etag=self._etags[expected])
            return {"version": version}

        return await self._deleter.call("delete", key, delete(), shard=self._shard)

    async def _read(self, key: str) -> EventFields:
        data = await self._blob.get(self._bucket, key)
        if data is None:
            return {"version": ABSENT_VERSION}
        # The checker refuses any value that was not written, whatever its version.
        return {"value": data.decode("latin-1"), "version": int(data) if data.isdigit() else 1}

    async def read_back(self) -> None:
        for key in self._used_keys:
            for _ in range(FINAL_ATTEMPTS):
                if (await self._putter.call("get", key, self._read(key), shard=self._shard, final=True)).type == "ok":
                    break
