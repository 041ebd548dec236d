"""The clients of the racing writers, which reach the same keys through the native protocol and through that of Redis.

A *lane* has a few keys of one database and shard. In each *round* it reads a key, writes it twice at once, and reads it
again. In a bound database, one of the writes often goes straight to the key-value store, and the reads alternate
between the cache and the store. A third caller reads such a key from the cache while the writes are in flight, when a
miss could load a value that is about to be replaced. Every value is unique.

A short run has few rounds, so chance does not choose their writes. A lane goes through all its `Pair`s in a random
order, and on real nodes does so once at full speed before it adopts the run's pace.

Each writer draws its protocol for a round. A Redis write is never repeated. `client.cache` retries as it does for any
program, so the history also shows whether a retry has undone another write.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import count, cycle, islice
from random import Random
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.history import CLUSTER, EventFields
from tenfold.chaos.selftest.services.cache.races.databases import (
    CACHE_DELETE,
    CACHE_GET,
    CACHE_PUT,
    CACHE_READS,
    DELETES,
    IN_TRANSACTION,
    NATIVE_DELETE,
    NATIVE_FORMS,
    NATIVE_GET,
    NATIVE_PUT,
    PUTS,
    READS,
    STORE_DELETE,
    STORE_GET,
    STORE_PUT,
    STORE_WRITES,
    WRITE_BACK_S_MAX,
    Database,
)
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, LogicalProcess, run_together
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, WorkloadContext
from tenfold.chaos.selftest.workloads.generic.redis_pool import redis_pool
from tenfold.chaos.selftest.workloads.generic.register import keys_in_shard
from tenfold.client.cache import NodeStats
from tenfold.client.cache.connection import Connection, RedisCommand, RedisReply
from tenfold.client.cache.settings import durable_key_prefix
from tenfold.client.client import Client
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ring.ring import shard_of

KEYS_PER_LANE = 6
VALUE_BYTES = 400
OPERATIONS_PER_ROUND = 6
"""The reads during the writes are not counted, because their number depends on the cluster's speed."""
READS_DURING_WRITES_MAX = 20
"""They usually last as long as the writes, except in an outage."""
READ_PAUSES_S = (0.0, 0.001, 0.004)
"""One of them precedes each of those reads, so that they meet every stage of a write."""
HANDOVER_ROUNDS_PER_S = 20
"""The rate of the write-back lanes together while leaders hand over, so that they always have a write to lose."""
OPENING_KEYS = 2
"""The first rounds keep to so few keys that these have a value to replace."""
NATIVE_SHARE = 0.5
"""The share of rounds in which a writer uses the native protocol."""
RECONNECT_SHARE = 0.1
"""The share of rounds that take new connections, which may lead to other nodes."""
HEAD_STARTS_S = (0.0, 0.0, 0.001, 0.003)
"""The first writer of a round begins this much earlier than the second."""
DEADLINE_S = 8.0
SIMULATED_DEADLINE_S = 1.0
"""Simulated faults follow each other quickly. A patient caller would miss whole terms."""
POLL_S = 0.1
STATISTICS_EVERY_S = 1.0
FINAL_ATTEMPTS = 3


class Pair(NamedTuple):
    """The writes of a round. Without a `first`, no write of the cache covers up what the second has left behind."""

    first: str | None
    second: str
    in_transaction: bool = False
    """A transaction reaches the log by another way."""


CACHE_PAIRS = (Pair(CACHE_PUT, CACHE_PUT),) * 3 + (Pair(CACHE_DELETE, CACHE_PUT), Pair(None, CACHE_DELETE))
STORE_PAIRS = tuple(
    Pair(first, second, in_transaction)
    for in_transaction in (False, True)
    for first, second in (
        *[(CACHE_PUT, STORE_PUT), (None, STORE_PUT)] * 2,
        (CACHE_DELETE, STORE_PUT),
        (CACHE_PUT, STORE_DELETE),
        (None, STORE_DELETE),
    )
)


class RacingWriters(BaseWorkload):
    """Runs a lane for each database and shard. `owner` is the workload that counts the operations, if not this one."""

    def __init__(
        self, context: WorkloadContext, databases: Sequence[Database], owner: BaseWorkload | None = None
    ) -> None:
        super().__init__(context.recorder)
        self._owner = owner or self
        self._databases = databases
        self._slot = context.slots[0]
        slots = cycle(context.slots)
        self._lanes = [
            _Lane(self._owner, context, next(slots), database, shard)
            for database in databases
            for shard in ([None] if database.write == "durable" else range(1, context.shards + 1))
        ]
        self._mean_pause_s = len(self._lanes) * OPERATIONS_PER_ROUND / context.rate_per_s
        self._handover_pause_s = min(self._mean_pause_s, context.shards / HANDOVER_ROUNDS_PER_S)
        self._set_pace(expects_handovers=False)

    def _set_pace(self, *, expects_handovers: bool) -> None:
        for lane in self._lanes:
            hurries = expects_handovers and lane.database.write == "back"
            lane.set_mean_pause(self._handover_pause_s if hurries else self._mean_pause_s)

    async def before_rounds(self, effects: Effect) -> None:
        self._set_pace(expects_handovers=bool(effects & (Effect.STOPS_CLEANLY | Effect.MOVES_REPLICAS)))

    async def open(self) -> None:
        await self._slot.start(self._configure(self._slot.client), "configure the cache")

    async def _configure(self, client: Client) -> None:
        """Configure the databases, and wait until the nodes know. They discard what was written before that."""
        for number, write, store, max_memory, *_ in self._databases:
            await client.cache.configure(number, write=write, store=store, max_memory=max_memory)
        while True:  # A node reports a database once it has its settings.
            nodes = msgspec.json.decode(await _read_statistics(client), type=list[NodeStats])
            if all(database.number in node.databases for node in nodes for database in self._databases):
                return
            await asyncio.sleep(POLL_S)

    async def run(self) -> None:
        lanes = [lane.slot.start(lane.run(), "racing writers") for lane in self._lanes]
        await self._owner.run_clients([*lanes, self._slot.start(self._record_evictions(), "cache statistics")])

    async def _record_evictions(self) -> None:
        """Record each rise of a database's count of evicted keys. A restart lowers that count."""
        counts = {database.number: 0 for database in self._databases}
        while not await self._owner.wait_for_stop(STATISTICS_EVERY_S):
            if self._owner.quiet:
                continue
            with suppress(TenfoldError):
                for stats in await self._slot.client.cache.stats(deadline_s=STATISTICS_EVERY_S):
                    if stats.db in counts:
                        if (evicted := stats.lost["room"] - counts[stats.db]) > 0:
                            note = f"database {stats.db} evicted {evicted} of its keys"
                            self.recorder.record(CLUSTER, "info", Situation.CACHE_EVICTION, note=note)
                        counts[stats.db] = stats.lost["room"]

    async def read_back(self) -> None:
        await run_together(lane.slot.start(lane.read_back(), "read back") for lane in self._lanes)

    async def close(self) -> None:
        for lane in self._lanes:
            lane.disconnect()


async def _read_statistics(client: Client) -> bytes:
    (reply,) = await redis_pool(client).execute(0, (b"CACHE", b"STATS"))
    return bytes(reply)


class _Lane:
    """Three callers on the keys of one database and shard. A durable database chooses its shard, so that is None."""

    def __init__(
        self, owner: BaseWorkload, context: WorkloadContext, slot: ClientSlot, database: Database, shard: int | None
    ) -> None:
        self.slot = slot
        self._owner = owner
        self.database = database
        self._shard = shard
        self._rng = Random(f"{context.seed}/races/{database.number}/{shard}")
        run = context.seed if context.processes is None else f"{context.processes.start_ns % 16**6:x}"
        self._new_keys = keys_in_shard(shard or 1, context.shards, f"{database.write}/{database.label}{run}")
        self._keys = list(islice(self._new_keys, KEYS_PER_LANE))
        self._values = (f"v{number}" for number in count(1))
        deadline_s = SIMULATED_DEADLINE_S if context.processes is None else DEADLINE_S
        shard = shard or shard_of(durable_key_prefix(database.number), context.shards)
        self._first = _Caller(owner, slot.client, database, shard, deadline_s)
        self._second = _Caller(owner, slot.client, database, shard, deadline_s)
        self._reader = _Caller(owner, slot.client, database, shard, deadline_s)
        self._mean_pause_s = 0.0
        self._has_opening = bool(database.store) and context.processes is not None
        self._unseen_in_store: set[str] = set()
        """The values that were written to the cache, and have not been read from the store."""

    def set_mean_pause(self, seconds: float) -> None:
        self._mean_pause_s = seconds / self.database.pace

    async def run(self) -> None:
        pairs = [*CACHE_PAIRS, *(STORE_PAIRS if self.database.store else ())]
        is_opening = self._has_opening
        while True:
            for pair in self._rng.sample(pairs, len(pairs)):
                pause_s = 0.0 if is_opening else self._rng.uniform(0, 2 * self._mean_pause_s)
                if not await self._wait_for_turn(pause_s):
                    return
                await self._run_round(self._rng.choice(self._keys[: OPENING_KEYS if is_opening else None]), pair)
            is_opening = False

    async def _wait_for_turn(self, pause_s: float) -> bool:
        """Pause, and then wait while the workloads rest. Return False once they stop."""
        while not await self._owner.wait_for_stop(pause_s):
            if not self._owner.quiet:
                return True
            pause_s = POLL_S
        return False

    async def _run_round(self, key: str, pair: Pair) -> None:
        rng = self._rng
        if rng.random() < RECONNECT_SHARE:
            self.disconnect()
        for caller in (self._first, self._second, self._reader):
            caller.is_native = rng.random() < NATIVE_SHARE
        uses_store = pair.second in STORE_WRITES
        # A read finds each writer a working connection.
        await asyncio.gather(self._first.call(CACHE_GET, key), self._read(STORE_GET if uses_store else CACHE_GET, key))
        self._second.uses_transaction = pair.in_transaction
        has_written = asyncio.Event()

        async def write_twice() -> None:
            first = [self._write(self._first, pair.first, key)] if pair.first else []
            await run_together([*first, self._write(self._second, pair.second, key, rng.choice(HEAD_STARTS_S))])
            has_written.set()

        await run_together([write_twice(), self._read_until(has_written, key)])
        await self._first.call(CACHE_GET, key)
        if uses_store:
            await self._read(STORE_GET, key)

    async def _read_until(self, has_written: asyncio.Event, key: str) -> None:
        for _ in range(READS_DURING_WRITES_MAX if self.database.store else 0):
            await asyncio.sleep(self._rng.choice(READ_PAUSES_S))
            if has_written.is_set() or await self._reader.call(CACHE_GET, key) is None:
                return

    async def _write(self, caller: _Caller, f: str, key: str, delay_s: float = 0.0) -> None:
        if delay_s:
            await asyncio.sleep(delay_s)
        value = next(self._values) if f in PUTS else ""
        if f == CACHE_PUT and self.database.write == "back":
            self._unseen_in_store.add(value)
        if await caller.call(f, key, value) is None and f in DELETES and key in self._keys:
            self._keys[self._keys.index(key)] = next(self._new_keys)  # That delete would excuse every later miss.

    async def _read(self, f: str, key: str, *, final: bool = False) -> EventFields | None:
        reply = await self._second.call(f, key, final=final)
        if f == STORE_GET and reply and reply["value"] in self._unseen_in_store:
            self._unseen_in_store.remove(reply["value"])
            note = f"{key} was written back"
            self._owner.recorder.record(CLUSTER, "info", Situation.CACHE_WRITE_BACK, shard=self._shard, note=note)
        return reply

    async def read_back(self) -> None:
        self._second.is_native = False  # These reads name their protocol.
        for key in self._keys:
            for f in READS if self.database.store else CACHE_READS:
                for _ in range(FINAL_ATTEMPTS):
                    if await self._read(f, key, final=True) is not None:
                        break
                else:
                    return  # The shard has not recovered, which the cluster's own checks report.
        if self.database.write == "back":
            await self._wait_for_write_back(next(self._new_keys))

    async def _wait_for_write_back(self, key: str) -> None:
        """Write a new key, and read the store until it has the key. Finally, see whether the cache still has it."""
        value = next(self._values)
        self._unseen_in_store.add(value)
        await self._second.call(CACHE_PUT, key, value, final=True)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + WRITE_BACK_S_MAX + 1
        while value in self._unseen_in_store and loop.time() < deadline:
            await asyncio.sleep(POLL_S)
            await self._read(STORE_GET, key, final=True)
        await self._read(CACHE_GET, key, final=True)

    def disconnect(self) -> None:
        self._first.disconnect()
        self._second.disconnect()
        self._reader.disconnect()


class _Caller:
    """One client of the history, with a connection of its own."""

    def __init__(self, owner: BaseWorkload, client: Client, database: Database, shard: int, deadline_s: float) -> None:
        self.is_native = False
        """Whether it replaces each Redis operation with the native one."""
        self.uses_transaction = False
        """Whether it writes to the store in a transaction."""
        self._deadline_s = deadline_s
        self._process = LogicalProcess(owner)
        self._client = client
        self._database = database
        self._shard = shard
        self._connection: Connection | None = None

    async def call(self, f: str, key: str, value: str = "", *, final: bool = False) -> EventFields | None:
        """Run and record an operation. Return the fields of its completion, or None unless it has succeeded."""
        if self.is_native:
            f = NATIVE_FORMS.get(f, f)
        work = self._execute(f, "{" + key + "}", value.encode().ljust(VALUE_BYTES))
        argument = IN_TRANSACTION if f in STORE_WRITES and self.uses_transaction else None
        completion = await self._process.call(
            f, key, work, value=value or None, argument=argument, shard=self._shard, final=final
        )
        return completion.fields if completion.type == "ok" else None

    async def _execute(self, f: str, key: str, value: bytes) -> EventFields:
        kv = self._client.kv
        cache = self._client.cache
        db = self._database.number
        stored_key = self._database.store + key
        found = None
        if f == CACHE_GET:
            found = await self._send((b"GET", key.encode()), is_write=False)
        elif f == CACHE_PUT:
            await self._send((b"SET", key.encode(), value), is_write=True)
        elif f == CACHE_DELETE:
            await self._send((b"DEL", key.encode()), is_write=True)
        elif f == NATIVE_GET:
            found = await cache.get(key, db=db, deadline_s=self._deadline_s)
        elif f == NATIVE_PUT:
            await cache.put(key, value, db=db, deadline_s=self._deadline_s)
        elif f == NATIVE_DELETE:
            await cache.delete(key, db=db, deadline_s=self._deadline_s)
        elif f in STORE_WRITES and self.uses_transaction:
            async with self._client.transaction(deadline_s=self._deadline_s) as transaction:
                await (transaction.put(stored_key, value) if f == STORE_PUT else transaction.delete(stored_key))
        elif f == STORE_PUT:
            await kv.put(stored_key, value, deadline_s=self._deadline_s)
        elif f == STORE_DELETE:
            await kv.delete(stored_key, deadline_s=self._deadline_s)
        elif entry := await kv.get(stored_key, deadline_s=self._deadline_s):
            found = entry.value
        return {"value": None if found is None else found.decode(errors="replace").rstrip()}

    async def _send(self, command: RedisCommand, *, is_write: bool) -> RedisReply:
        """Return a command's reply. Connecting and reading are retried. Raises TenfoldError."""
        may_have_written = False
        with suppress(TimeoutError):
            async with asyncio.timeout(self._deadline_s):
                while not may_have_written:
                    try:
                        connection = await self._connect()
                        may_have_written = is_write
                        return (await connection.execute(command))[0]
                    except OSError, TenfoldError:
                        self.disconnect()
                        await asyncio.sleep(POLL_S)
        self.disconnect()
        raise TenfoldError(Code.UNKNOWN_OUTCOME if may_have_written else Code.UNREACHABLE, "the cache did not answer")

    async def _connect(self) -> Connection:
        if self._connection is None or self._connection.reader.at_eof():
            self.disconnect()
            self._connection = await redis_pool(self._client).connect(self._database.number)
        return self._connection

    def disconnect(self) -> None:
        if self._connection is not None:
            self._connection.writer.close()
            self._connection = None
