"""Test doubles that run shard databases in memory, without a Raft log or a network."""

import asyncio
import random
import time
from types import SimpleNamespace

from tenfold.client.core.context import ClientContext
from tenfold.client.core.renewals import Renewals
from tenfold.client.core.tasks import Tasks
from tenfold.client.txn import Transactions
from tenfold.client.txn.requests import LEASE_QUERY, LINEARIZABLE_QUERY, STALE_QUERY, SharedTransaction
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.proto.gen.node_pb2 import SubReply
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp, TxnQuery, TxnResult, TxnResults


class MemoryView(dict):
    """A shard's state in a dict."""

    put = dict.__setitem__

    def put_all(self, prefix, keys, values):
        self.update(zip((prefix + key for key in keys), values, strict=True))

    def delete(self, key):
        self.pop(key, None)


class UnhurriedClock:
    """The real date, and a monotonic time that stands still, so that no operation reaches its time limit."""

    def monotonic(self):
        return 0.0

    def wall_ms(self):
        return int(time.time() * 1000)


class StoreWorld:
    """One shard database on a leader and a follower, which must always agree. `now_ms` is shard time."""

    def __init__(self, store_name):
        self.store_name = store_name
        self.now_ms = 1_000_000
        self.clock = UnhurriedClock()
        self.leader = DatabaseMachine("txn", Participant, self.clock)
        self.follower = DatabaseMachine("txn", Participant, self.clock)
        self.leader.view_of = lambda service: MemoryView()
        self.leader_view = MemoryView()
        self.follower_view = MemoryView()

    def txn(self, txn: Txn) -> TxnResult:
        """Run one step on the leader and apply its delta on both replicas."""
        (ran,), delta = self.leader.run([TxnCommand(ops=[txn])], self.leader_view, self.now_ms)
        if delta is not None:
            self.leader.take(delta, self.leader_view)
            self.follower.take(delta, self.follower_view)
        assert self.leader_view == self.follower_view
        return TxnResults.FromString(ran.body).ops[0]

    def run(self, *bodies, key=b"k", token=b"") -> TxnResult:
        """Run the operations in one transaction."""
        ops = [TxnOp(layer=self.store_name, key=key, body=body.SerializeToString()) for body in bodies]
        return self.txn(Txn(ops=ops, token=token))

    def ask(self, body, key=b"k") -> bytes:
        """Return the follower's answer to a query."""
        query = TxnQuery(op=TxnOp(layer=self.store_name, key=key, body=body.SerializeToString()))
        return self.follower.query(query, self.follower_view, self.now_ms).body

    def unfinished_work(self):
        """Return the outbox entries, intents and expired decisions."""
        return self.follower.query(TxnQuery(kind=TxnQuery.LEFT), self.follower_view, self.now_ms)


class OneShard:
    """Stands in for `client.txn` in a cluster of one shard. Queries use the shard time of the last write."""

    shards = 1

    def __init__(self, store_name):
        self.world = StoreWorld(store_name)
        self.tasks = Tasks()
        self.context = ClientContext(None, None, self.tasks, time, random.Random(1), DEFAULT, 10, random.Random(2))
        self.renewals = Renewals(router=None, tasks=self.tasks, group=None, principal=str)  # No request is ever late.
        self._applied_ms = 0

    def shard_of(self, key):
        return 1

    async def run(self, *ops, shard=0, token=b"", fences=(), deadline_s=None):
        result = self.world.txn(Txn(ops=ops, token=token))
        self._applied_ms = self.world.now_ms
        if result.code:
            raise TenfoldError(Code(result.code), result.message, failed=result.failed, wait_ms=result.wait_ms)
        return result.results

    async def run_one(self, op, deadline_s=None, undo=None):
        return (await self.run(op))[0]

    def deadline(self, deadline_s):
        return 0

    def seconds_until(self, deadline):
        return 10

    def join_batch(self, *request):
        """Never batch: there are no other callers."""

    def start_outbox_delivery(self, *shards):
        """Leave the outbox undelivered."""

    async def propagate_outbox(self, *shards):
        """Leave the outbox undelivered."""

    async def find_results(self, key, token, deadline_s=None):
        query = TxnQuery(kind=TxnQuery.STATE, op=TxnOp(key=token))
        decisions = self.world.follower.query(query, self.world.follower_view, self._applied_ms).decisions
        return TxnResult.FromString(decisions[0].result).results if decisions else None

    async def long_poll(self, query, wait_s):
        """Poll after a short sleep instead of waiting for a change."""
        await asyncio.sleep(min(wait_s, 0.01))
        return await self.ask(query)

    async def ask(self, query, shard=0, stale=False, deadline_s=None):
        return self.world.follower.query(TxnQuery(op=query), self.world.follower_view, self._applied_ms).body


class ReplaceableContext(ClientContext):
    """Unlike its base class, it has no slots, so a test can replace its methods."""


class Shards(Transactions):
    """The real `client.txn` over several in-memory shards, each of which answers at once."""

    def __init__(self, store_name, shards):
        self.worlds = {shard: StoreWorld(store_name) for shard in range(1, shards + 1)}
        router = SimpleNamespace(shards=shards, shard_of=lambda key: shard_of(key, shards))
        context = ReplaceableContext(router, None, Tasks(), time, random.Random(1), DEFAULT, 10, random.Random(2))
        context.send = self._answer_at_once
        super().__init__(context)

    def _answer_at_once(self, shard, kind, payload, size, deadline, **options):
        """Stand in for `ClientContext.send`."""
        world = self.worlds[shard]
        future = asyncio.get_running_loop().create_future()
        requests = [SimpleNamespace(payload=payload)]
        ops = kind.build_ops(requests) if isinstance(kind, SharedTransaction) else getattr(payload, "ops", ())
        assert all(self.shard_of(op.key) == shard for op in ops if op.key), "a node would reject a key of another shard"
        if kind in (LINEARIZABLE_QUERY, LEASE_QUERY, STALE_QUERY):
            answer = world.follower.query(TxnQuery.FromString(payload), world.follower_view, world.now_ms)
            future.set_result(SubReply(body=answer.SerializeToString()))
        elif isinstance(kind, SharedTransaction):
            result = world.txn(Txn(ops=ops))
            future.set_result(None if result.code else kind.split_results(requests, result.results)[0])
        else:
            future.set_result(world.txn(payload))
        return SimpleNamespace(future=future)

    async def long_poll(self, query, wait_s):
        await asyncio.sleep(min(wait_s, 0.01))
        return await self.ask(query)
