"""The leader's side of durable databases: it opens them, and resolves what became of popped elements.

A durable database is a Redis database whose commands all run on the Raft leader of one shard. To open it is to create
the `Database` that executes them for one term. A session is one client connection, which numbers its requests in
sequence, and a receipt is the stored response to a session's latest write (see `receipts.py`).

A blocking pop commits before its reply travels to the client, and the client's node may die in between. The leader
therefore keeps the popped elements until that node reports the delivery. Without a report it puts them back, so a
job queue loses no job. The report goes to every node, because the leader may die before it commits the report.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import NamedTuple

from msgspec import msgpack

from tenfold.client.cache import DATABASES
from tenfold.node.engines.cache.durable.database import Database
from tenfold.node.engines.cache.durable.journal import Journal, LeadershipLost
from tenfold.node.engines.cache.durable.layout import RecordNames
from tenfold.node.engines.cache.durable.messages import DELIVERY_QUERY, RECEIPT_LIFETIME_S, decode_request
from tenfold.node.engines.cache.environment import Environment
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.resp import OK_REPLY, RESP2, encode
from tenfold.node.engines.cache.scripting.runner import ScriptRunner
from tenfold.node.engines.cache.sharding.broadcast import broadcast, count_subscribers
from tenfold.node.engines.cache.sharding.leader_table import LeaderTable
from tenfold.node.engines.cache.sharding.leases import Leases
from tenfold.node.engines.cache.sharding.links import Links

YES = encode(1, RESP2)
NO = encode(0, RESP2)
"""The two encoded answers to a DELIVERY_QUERY."""


class Delivery(NamedTuple):
    """What became of a session's latest blocking request: its reply was delivered, or its client disconnected."""

    sequence: int
    delivered: bool
    reported_at: float

    def confirms(self, sequence: int) -> bool:
        """Return whether the reply to a request was delivered. A later request of the session proves that too."""
        return self.sequence > sequence or (self.sequence == sequence and self.delivered)


class DurableService:
    """The durable databases whose shard this node leads, and the deliveries that it has heard of."""

    def __init__(
        self, env: Environment, links: Links, leaders: LeaderTable, leases: Leases, scripts: ScriptRunner
    ) -> None:
        self._env = env
        self._links = links
        self._leaders = leaders
        self._leases = leases
        self._scripts = scripts
        self.databases: dict[int, Database] = {}
        self._opening = asyncio.Lock()
        self._deliveries: OrderedDict[bytes, Delivery] = OrderedDict()
        """The latest report about each session, oldest first."""
        self._resolving: set[bytes] = set()
        """The sessions for which `_put_back_or_confirm` is running."""

    async def handle(self, context: Context, payload: bytes, is_sender_disconnected: Callable[[], bool]) -> bytes:
        """Execute a request that this node or another has sent, and return the encoded response.

        `payload` is the encoded `Request`, and `context` names its database, which is opened first if necessary.
        `is_sender_disconnected` returns whether the request's sender is gone.
        """
        request = decode_request(payload)

        def is_disconnected() -> bool:
            # After a report about this request, no client waits for its reply any more.
            delivery = self._deliveries.get(request.session)
            return is_sender_disconnected() or (delivery is not None and delivery.sequence >= request.sequence)

        database = self.databases.get(context.db)
        if database is None or not database.current:
            database = await self.open(context.db)
        return msgpack.encode(await database.execute(request, context.proto, is_disconnected))

    async def open(self, db: int) -> Database:
        """Return an open database, after opening it if necessary, once this node holds its shard's lease.

        Raises TRYAGAIN if another node leads, the database is not durable here, or the clock is not checked yet.
        """
        async with self._opening:
            self._close_stale()
            if db in self.databases:
                return self.databases[db]
            if not self._env.is_durable(db):
                raise RedisError(f"TRYAGAIN database {db} is not durable on the leader of its shard")
            # All keys of a durable database are in one shard, so the empty key finds that shard too.
            state = await self._leases.wait_for_lease(self._env.shard_of_key(db, b""), during_reset=True)
            self._env.synchronize_clock()
            if self._env.steady_clock.awaits_witness:
                raise RedisError("TRYAGAIN no other node has confirmed the leader's clock yet")
            journal = Journal(state.replica, state.term, RecordNames(db))
            try:
                log_index = await journal.recover()
            except LeadershipLost:
                raise RedisError("TRYAGAIN the shard has a new leader") from None
            self.databases[db] = Database(
                db,
                self._env,
                self._leases,
                self._scripts,
                state,
                journal,
                log_index,
                partial(count_subscribers, self._links),
            )
            return self.databases[db]

    def _leads_unopened(self, db: int) -> bool:
        """Return whether a database is durable, led by this node, and not open yet."""
        return (
            self._env.is_durable(db)
            and db not in self.databases
            and self._leaders.leader(self._env.shard_of_key(db, b"")) == self._env.node_id
        )

    async def _open_without_request(self, db: int) -> None:
        """Open a database although no client has asked for it. A failure is ignored: a later tick tries again.

        Only an open database resolves recent deliveries, which must happen before the nodes forget their reports. It
        must also be open to report the keys that expire.
        """
        with suppress(RedisError, TimeoutError):
            await self.open(db)

    def _close_stale(self) -> None:
        """Close the databases that this node no longer leads, or that are no longer durable."""
        for db, database in list(self.databases.items()):
            if not database.current or not self._env.is_durable(db):
                self.databases.pop(db).close()

    @asynccontextmanager
    async def keep_closed(self, shard: int) -> AsyncIterator[None]:
        """Close the databases of a shard, and open none within the block. Their requests wait and are then repeated.

        If the shard has a durable database, the databases of other shards cannot be opened within the block either.
        """
        dbs = [db for db in range(DATABASES) if self._env.shard_of_key(db, b"") == shard]
        if not any(self._env.is_durable(db) for db in dbs):
            yield
            return
        async with self._opening:
            for db in self.databases.keys() & dbs:
                self.databases.pop(db).close()
            yield

    def close(self) -> None:
        """Close all open databases."""
        while self.databases:
            _, database = self.databases.popitem()
            database.close()

    def tick(self) -> None:
        """Close stale databases, maintain the open ones, resolve deliveries, and forget old reports.

        While there are recent reports, keyspace notifications or tracking clients, this also opens every durable
        database that this node leads. `_open_without_request` explains why.
        """
        self._close_stale()
        must_report_expiry = self._env.memory.notifier.enabled or self._env.changes.followers
        if (self._deliveries or must_report_expiry) and not self._opening.locked():
            for db in filter(self._leads_unopened, range(DATABASES)):
                self._env.spawn(self._open_without_request(db))
        for database in self.databases.values():
            for session in database.receipts.unconfirmed_sessions():
                self._check_delivery(database, session)
            database.tick()
        self._forget_old_reports()

    def _forget_old_reports(self) -> None:
        """Drop the delivery reports that are older than RECEIPT_LIFETIME_S."""
        cutoff = self._env.monotonic() - RECEIPT_LIFETIME_S
        while self._deliveries and next(iter(self._deliveries.values())).reported_at < cutoff:
            self._deliveries.popitem(last=False)

    async def report_delivery(self, context: Context, session: bytes, sequence: bytes, delivered: bytes) -> bytes:
        """Handle a node's report on the blocking request of a session with this sequence number.

        `delivered` is `1` if the reply was written to the client, and `0` if the client has disconnected.
        """
        was_delivered = delivered == b"1"
        self._deliveries[session] = Delivery(int(sequence), was_delivered, self._env.monotonic())
        self._deliveries.move_to_end(session)
        if (database := self.databases.get(context.db)) is not None:
            if not was_delivered:
                database.waiters.dismiss_session(session)
            self._check_delivery(database, session)
        return OK_REPLY

    async def was_delivered(self, context: Context, session: bytes, sequence: bytes) -> bytes:
        """Handle a leader's query whether this node knows that a request's reply was delivered."""
        delivery = self._deliveries.get(session)
        return YES if delivery is not None and delivery.confirms(int(sequence)) else NO

    def _check_delivery(self, database: Database, session: bytes) -> None:
        """Confirm a session's popped elements if they were delivered. Nothing happens if it has no unconfirmed ones.

        If its client has disconnected or the confirmation is overdue, this spawns `_put_back_or_confirm` instead.
        """
        receipt = database.receipts.unconfirmed(session)
        delivery = self._deliveries.get(session)
        if receipt is None:
            return
        if delivery is not None and delivery.confirms(receipt.sequence):
            database.confirm_delivery(session)
            return
        abandoned = delivery is not None and delivery.sequence == receipt.sequence  # The client has disconnected.
        if (abandoned or database.receipts.is_overdue(session)) and session not in self._resolving:
            self._resolving.add(session)
            task = self._env.spawn(self._put_back_or_confirm(database, session, abandoned=abandoned))
            task.add_done_callback(lambda _: self._resolving.discard(session))

    async def _put_back_or_confirm(self, database: Database, session: bytes, *, abandoned: bool) -> None:
        """Put unconfirmed elements back, or confirm their delivery if some node knows that they were delivered.

        If the request is `abandoned`, its client is known to have disconnected, so no node needs to be asked.
        """
        receipt = database.receipts.unconfirmed(session)
        if receipt is None:
            return

        def is_pending() -> bool:
            return database.receipts.unconfirmed(session) is receipt

        def must_put_back() -> bool:
            return is_pending() and (abandoned or database.receipts.is_overdue(session))

        query = [DELIVERY_QUERY, session, b"%d" % receipt.sequence]
        if abandoned or YES not in await broadcast(self._links, Context(), query):
            await database.put_back(session, must_put_back)
        elif is_pending():
            database.confirm_delivery(session)
