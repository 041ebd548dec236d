"""Stores for the register workload: a correct one, and several with bugs that a cluster might have."""

import asyncio
import random

from tenfold.client.kv.results import KvValue
from tenfold.cluster.errors import Code, TenfoldError


class CorrectStore:
    """A linearizable store. Each operation takes effect at one moment, with random delays before and after.

    The share `unknown` of the writes end in DEADLINE_EXCEEDED, some after taking effect and some before.
    """

    def __init__(self, seed=1, unknown=0.005):
        self._random, self.unknown = random.Random(seed), unknown
        self.values = {}
        self.index = 0

    async def _delay(self):
        for _ in range(self._random.randrange(4)):
            await asyncio.sleep(0)

    async def _delay_or_time_out(self):
        await self._delay()
        if self._random.random() < self.unknown:
            raise TenfoldError(Code.DEADLINE_EXCEEDED)

    def write(self, key, value):
        self.index += self._random.randrange(1, 3)
        self.values[key] = KvValue(value.encode(), self.index)
        return self.index

    async def put(self, key, value, *, deadline_s):
        await self._delay_or_time_out()
        version = self.write(key, value)
        await self._delay_or_time_out()
        return version

    async def get(self, key, *, deadline_s):
        await self._delay()
        return self.values.get(key)

    async def compare_and_set(self, key, value, *, version, deadline_s):
        current = self.values[key].version if key in self.values else 0
        if current != version:
            await self._delay()
            raise TenfoldError(Code.VERSION_MISMATCH, expected=version, found=current)
        return await self.put_now(key, value)

    async def put_now(self, key, value):
        version = self.write(key, value)
        await self._delay_or_time_out()
        return version


class DeposedLeader(CorrectStore):
    """Now and then, until it is healed, a read is answered from a state that is no longer true."""

    share = 0.05

    def crash(self):
        self.share = 0.0

    async def get(self, key, *, deadline_s):
        current = await super().get(key, deadline_s=deadline_s)
        if current is not None:
            self.values.setdefault(f"old {key}", current)
        return self.values.get(f"old {key}") if self._random.random() < self.share else current


class ForgetsSessions(CorrectStore):
    """A put whose answer got lost is applied again when it is retried."""

    async def put(self, key, value, *, deadline_s):
        version = await super().put(key, value, deadline_s=deadline_s)
        return await self.put_now(key, value) if self._random.random() < 0.1 else version


class AcknowledgesTooEarly(CorrectStore):
    """The last writes of two keys were acknowledged and are gone after a crash."""

    def crash(self):
        for key in sorted(self.values)[-2:]:
            self.values[key] = KvValue(b"before", 1)


class Unreachable(CorrectStore):
    """After a crash no read is answered."""

    def crash(self):
        self.values.clear()
        self.get = self._refuse

    async def _refuse(self, key, *, deadline_s):
        raise TenfoldError(Code.DEADLINE_EXCEEDED)


class Buggy(CorrectStore):
    """Its clients crash."""

    async def put(self, key, value, *, deadline_s):
        raise ZeroDivisionError
