"""Executes the requests to a durable database on the leader of its shard, and commits their writes.

A durable database is a Redis database whose keys are all in one shard (a Raft group), and whose writes are committed
before they are acknowledged. A request is a pipeline, a transaction, a WATCH or one blocking command.

Requests run one at a time, in memory. Their writes collect in the open batch while the previous batch is being
committed, so all connections that are waiting share a log entry (group commit). A batch always holds whole requests,
which makes a transaction or a script atomic across a crash. A response is sent when everything that its request wrote
or read is committed. The batch that it must wait for is called its dependency.

A session is one client connection. The client's node repeats a request if it gets no response. The session's receipt,
which is the stored response to its latest request, answers such a repetition (see `receipts.py`). A waiter is a
blocking request that is queued until one of its keys has something to take.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import structlog
from msgspec.structs import replace

from tenfold.cluster.limits import MIB
from tenfold.node.engines.cache.change_feed import UNKNOWN_AUTHOR, wait_for_deliveries
from tenfold.node.engines.cache.commands.table import TABLE
from tenfold.node.engines.cache.durable import listing
from tenfold.node.engines.cache.durable.execution import Executor
from tenfold.node.engines.cache.durable.group_commit import GroupCommit
from tenfold.node.engines.cache.durable.journal import Journal, LeadershipLost
from tenfold.node.engines.cache.durable.keyspace import Batch, DurableKeyspace
from tenfold.node.engines.cache.durable.messages import Kind, Publication, Request, Response
from tenfold.node.engines.cache.durable.persistence import Encoder
from tenfold.node.engines.cache.durable.receipts import Receipt, Receipts
from tenfold.node.engines.cache.durable.waiters import Outcome, Waiter
from tenfold.node.engines.cache.environment import Environment
from tenfold.node.engines.cache.errors import RedisError, error
from tenfold.node.engines.cache.reply_limit import TransactionBudget
from tenfold.node.engines.cache.resp import NULL_ARRAY, OK_REPLY, RESP2, encode
from tenfold.node.engines.cache.scripting.runner import ScriptAborted, ScriptRunner
from tenfold.node.engines.cache.sharding.leases import Leases
from tenfold.node.engines.cache.sharding.shard_state import ShardState
from tenfold.node.engines.cache.transactions import atomic

PIPELINE_REPLY_BYTES = MIB
"""A pipeline stops once its replies are longer than this. The client's node sends the rest as a new request."""
PLAIN_SET = (b"SET", b"set")
"""The spellings of SET that take the fast path. Any other, such as `Set`, takes the general one."""

log = structlog.get_logger("redis")


class RolledBack(Exception):
    """The batch was discarded before it was proposed, so its requests can run again."""


class Database:
    """One durable database on the leader of its shard, for one term. It executes one request at a time.

    - `db` is the database's number.
    - `env` provides the clock and the memory limit, and runs background tasks.
    - `leases` says whether this node may still serve the shard.
    - `scripts` runs Lua scripts.
    - `state` is the shard's state for this term, which is used to check the leader lease.
    - `journal` commits the database's records.
    - `log_index` is the index of an entry that this leader has committed, from which unique ids are derived.
    - `count_subscribers` returns the number of subscribers of a channel.

    The constructor starts the commit task, which runs until `close`.
    """

    def __init__(
        self,
        db: int,
        env: Environment,
        leases: Leases,
        scripts: ScriptRunner,
        state: ShardState,
        journal: Journal,
        log_index: int,
        count_subscribers: Callable[[bytes], Awaitable[int]],
    ) -> None:
        self._state = state
        self.shard = state.replica.shard
        self._env = env
        self._leases = leases
        self._scripts = scripts
        self._journal = journal
        self._executor = Executor(
            lambda on_change: DurableKeyspace(db, journal.view, log_index, env.memory, on_change),
            count_subscribers,
            env.steady_clock,
            env.tokens,
            env.changes,
            env.slices,
        )
        self.space = self._executor.space
        self.waiters = self._executor.waiters
        self.receipts = Receipts(journal.view, self.space.names, self._env.monotonic)
        self.closed = False
        self._exclusive = asyncio.Lock()
        """Held while a request runs or a batch is encoded."""
        self._commit_wanted = asyncio.Event()
        """Wakes the commit task."""
        self._group_commit = GroupCommit(env.monotonic)
        self._has_garbage = True
        """Whether the shard's state may hold records that nothing refers to."""
        self._garbage_due = False
        """Set once per tick, which limits the rate of garbage collection."""
        self._commit_task = env.spawn(self._write_batches())

    @property
    def current(self) -> bool:
        """Whether the database is not closed, and this node still leads in the term in which it was opened."""
        return not self.closed and self._journal.leading

    def tick(self) -> None:
        """Remove old receipts, and wake the commit task if receipts, expired keys or garbage need a write."""
        self.receipts.remove_expired()
        self._garbage_due = self._has_garbage
        expiry_ms = self._executor.next_expiry_ms
        has_expired_keys = expiry_ms is not None and expiry_ms <= self._env.clock()
        if self._garbage_due or self.receipts.changed_sessions or has_expired_keys:
            self._commit_wanted.set()

    def close(self) -> None:
        """Stop committing, end the waits of blocked clients, and free the memory in the background.

        Requests that wait for a commit fail with LeadershipLost. Their nodes repeat them at the next leader.
        """
        if self.closed:
            return
        self.closed = True
        self._commit_task.cancel()
        self.waiters.dismiss_all()
        if (batch := self.space.committing) is not None:
            batch.end(LeadershipLost)
            if batch.notifications:  # The next leader may commit the batch, but does not know its events.
                self.space.notifier.report_lost(batch.notifications)
        self.space.open_batch.end(LeadershipLost)
        self._env.spawn(self._release_memory())

    async def _release_memory(self) -> None:
        """Free the keys once no request is running any more."""
        async with self._exclusive:
            self.space.close()

    # Requests

    async def execute(self, request: Request, proto: int, is_disconnected: Callable[[], bool]) -> Response:
        """Execute a request and return its response. While its receipt is kept, a repeated write takes effect once.

        `proto` is the RESP version of the replies. `is_disconnected` returns whether the client has gone, in which case
        nothing is popped for it.

        Raises TRYAGAIN if it was not executed because another node leads, EXECABORT if a transaction was rolled back,
        and ConnectionError if its outcome is unknown.
        """
        while True:
            async with self._exclusive:
                await self._confirm_leadership()
                receipt = self.receipts.find(request)
                result: Outcome | Waiter
                if receipt is None:
                    result = await self._run_with_rollback(request, proto, is_disconnected)
                else:
                    result = self._answer_repetition(request, receipt)
            outcome = (await result.outcome) if isinstance(result, Waiter) else result
            try:
                if outcome.dependency is not None:
                    await self._wait_for_commit(outcome.dependency)
            except RolledBack:  # Another request in the same batch failed, so this one must run again.
                continue
            return outcome.response

    def space_to_read(self, keys: list[bytes]) -> DurableKeyspace | None:
        """Return the keyspace if a caller with the leader lease may read these keys without waiting for anything."""
        space = self.space
        if not self.current or self._exclusive.locked():
            return None
        for batch in (space.open_batch, space.committing):
            if batch is not None and (batch.flushed_generations or not batch.keys.keys().isdisjoint(keys)):
                return None
        self._executor.update_clock()
        return space

    @asynccontextmanager
    async def all_keys(self) -> AsyncIterator[list[bytes]]:
        """List the keys, and hold back all requests while the caller reads them from `space`."""
        async with self._exclusive:
            await self._confirm_leadership()
            if self.space.committing is not None:
                await self.space.committing.wait_for_commit()
            self._executor.begin_request()
            yield await listing.keys(self.space, b"*")

    def confirm_delivery(self, session: bytes) -> None:
        """Record that a session's client has received its popped elements. The next batch commits this."""
        self.receipts.confirm(session)
        self._commit_wanted.set()

    async def put_back(self, session: bytes, is_due: Callable[[], bool]) -> None:
        """Undo the pop whose reply has not reached a session's client, if `is_due` still holds.

        `is_due` is called once no other request is running. The receipt is deleted, and the elements go to any client
        that is blocked on their key.
        """
        async with self._exclusive:
            receipt = self.receipts.unconfirmed(session)
            if self.closed or receipt is None or receipt.undo is None or not is_due():
                return
            self.receipts.remove(session)
            self._executor.begin_request()
            await self._executor.call(receipt.undo, proto=RESP2)
            await self._serve_waiters()
            self._commit_wanted.set()

    async def _confirm_leadership(self) -> None:
        """Wait for the leader lease. Raises TRYAGAIN if the term in which the database was opened is over."""
        if not self.closed:
            shard = self._state.replica.shard
            state = self._leases.leased_state(shard) or await self._leases.wait_for_lease(shard, during_reset=True)
            if state is self._state and not self.closed:  # It may have been closed during the wait.
                return
        raise RedisError("TRYAGAIN the shard has a new leader")

    async def _wait_for_commit(self, batch: Batch) -> None:
        """Wait for a batch's commit, and request it if the batch is still open. Raises RolledBack or LeadershipLost."""
        if batch is self.space.open_batch:
            self._commit_wanted.set()
            self._group_commit.add_writer(batch)
        await batch.wait_for_commit()

    def _answer_repetition(self, request: Request, receipt: Receipt) -> Outcome:
        """Return the stored response to a request that already ran. Raises ConnectionError if it is not stored."""
        if receipt.sequence != request.sequence or receipt.response is None:
            raise ConnectionError  # The request may have run, but its response is no longer stored.
        # The receipt is in the open batch, or else it is committed once the batch in flight is, if there is one.
        uncommitted = request.session in self.receipts.changed_sessions
        return Outcome(receipt.response, self.space.open_batch if uncommitted else self.space.committing)

    async def _run_with_rollback(
        self, request: Request, proto: int, is_disconnected: Callable[[], bool]
    ) -> Outcome | Waiter:
        """Run a request. Return its outcome, or its waiter if it is a blocking request that has nothing to take yet.

        If a script is aborted or a command has a bug, the open batch is rolled back, so that nothing is half applied.
        A pipeline then runs again up to the failed command, or returns the error if that command was its first. Any
        other request raises EXECABORT. Cancellation or a ConnectionError during the run closes the database.
        """
        while True:
            replies: list[bytes] = []
            try:
                return await self._run_request(request, proto, is_disconnected, replies)
            except ConnectionError, asyncio.CancelledError:
                self.close()  # Memory may hold half a request, which must never be committed.
                raise
            except ScriptAborted as aborted:
                failure: RedisError = aborted
            except Exception as bug:
                log.exception("a command failed and was rolled back", db=self.space.db)
                failure = error(f"internal error, nothing was changed: {bug!r}")
            await self._roll_back()
            if request.kind is not Kind.PIPELINE:
                raise RedisError(f"EXECABORT Transaction rolled back: {failure}")
            if not replies:
                return Outcome(Response([encode(failure, proto)]))
            # Run the commands before the failed one again. The client's node then sends the rest as a new request.
            request = replace(request, commands=request.commands[: len(replies)])

    async def _run_request(
        self, request: Request, proto: int, is_disconnected: Callable[[], bool], replies: list[bytes]
    ) -> Outcome | Waiter:
        """Run a request, and record a receipt if it wrote or is a repetition.

        The replies are appended to `replies`, so that the caller knows how far the request got if it raises. After a
        pipeline or a transaction, keys are evicted from memory if the node is over its memory limit.
        """
        executor = self._executor
        writes_before = self.space.write_count
        executor.begin_request(request.session)
        if request.kind is Kind.BLOCKING:
            return await self._run_blocking(request, proto, is_disconnected)
        if request.kind is Kind.WATCH:  # `commands[0]` is the list of keys, and each reply is a key's watch token.
            return Outcome(Response([b"%d" % executor.watch(key) for key in request.commands[0]]))
        if request.kind is Kind.PIPELINE:
            await self._run_pipeline(request, proto, replies)
            response = Response(replies, executor.publications)
        elif all(executor.is_unchanged(key, token) for key, token in request.watched):  # Kind.TRANSACTION
            await self._run_transaction(request, proto, replies)
            response = Response(replies, executor.publications)
        else:  # A transaction does not run if a watched key has changed.
            response = Response(None)
        # A repeated request gets a receipt even if it wrote nothing, so that a delayed earlier attempt has no effect.
        if self.space.write_count != writes_before or request.repeated:
            if request.session:  # A read without a session also writes, if it finds an expired key.
                self.receipts.record(request, response)
            self.space.dependency = self.space.open_batch
        if self._env.memory.over_limit:
            self._env.memory.evict()
        return Outcome(response, self.space.dependency)

    async def _run_pipeline(self, request: Request, proto: int, replies: list[bytes]) -> None:
        """Run independent commands in order and append to `replies`, until those exceed PIPELINE_REPLY_BYTES.

        Blocked clients are served after each command.
        """
        executor = self._executor
        size = 0
        for args in request.commands:
            # The fast path is for `SET key value`. Its short reply is not counted in `size`.
            if len(args) == 3 and args[0] in PLAIN_SET and executor.try_plain_set(args[1], args[2]):
                replies.append(OK_REPLY)
                continue
            executor.update_clock()
            # `atomic.run` runs one command, which may be a script, and returns its encoded reply.
            replies.append(await atomic.run(executor, self._scripts, args, proto))
            if self.waiters.ready_keys:
                await self._serve_waiters()
            size += len(replies[-1])
            if size > PIPELINE_REPLY_BYTES:
                break

    async def _run_transaction(self, request: Request, proto: int, replies: list[bytes]) -> None:
        """Run the commands between MULTI and EXEC and append to `replies`. Blocked clients are served at the end."""
        budget = TransactionBudget()
        for args in request.commands:
            if args[0].upper() == b"PUBLISH":  # The client's node publishes after the commit and fills in the reply.
                publication = Publication(channel=args[1], message=args[2], reply_index=len(replies))
                self._executor.publications.append(publication)
                replies.append(b"")
            else:
                replies.append(budget.admit(args, await atomic.run(self._executor, self._scripts, args, proto)))
        await self._serve_waiters()

    async def _roll_back(self) -> None:
        """Discard the open batch, which holds a part of a request. The other requests in it run again.

        This first waits for the batch that is being committed, and then resets memory to the committed state. Raises
        LeadershipLost if the database has been closed.
        """
        if self.space.committing is not None:
            await self.space.committing.wait_for_commit()
        if self.closed:
            raise LeadershipLost
        self.space.open_batch.end(RolledBack)
        self.space.roll_back()
        self.receipts = Receipts(self._journal.view, self.space.names, self._env.monotonic)
        self._executor.next_expiry_ms = 0  # Keys that were deleted as expired are back, so check all expiry times.
        self.waiters.dismiss_all()  # An element that was popped may be back.

    # Blocking commands

    async def _run_blocking(
        self, request: Request, proto: int, is_disconnected: Callable[[], bool]
    ) -> Outcome | Waiter:
        """Try a blocking command once. If there is nothing to take yet, queue its waiter and return that waiter.

        Any earlier wait of the session ends. If the client has disconnected or the database is closed, the command
        does not run, and the response has no replies.
        """
        args = request.commands[0]  # A blocking request has only this command.
        command = TABLE[args[0].upper()]
        assert command.blocking is not None
        waiter = Waiter(request, proto, command, command.blocking, is_disconnected)
        await self._executor.preload(command, waiter.args)
        self.waiters.dismiss_session(request.session)
        if self.closed or is_disconnected():
            return Outcome(Response(None))
        response = self._try_blocking_command(waiter)
        if response is None:
            self.waiters.add(waiter)
            return waiter
        await self._serve_waiters()
        return Outcome(response, self.space.dependency)

    def _try_blocking_command(self, waiter: Waiter) -> Response | None:
        """Run a blocking command once. Returns None if it has to wait.

        An error is returned as the response. A command that writes gets a receipt, which holds the command that would
        put its elements back, if it has one.
        """
        try:
            value = self._executor.run(waiter.command, waiter.args)
        except RedisError as failure:
            return Response([encode(failure, waiter.proto)])
        if value is None or value is NULL_ARRAY:
            return None
        undo = None if waiter.blocking.undo is None else waiter.blocking.undo(waiter.args, value)
        response = Response([encode(value, waiter.proto)], needs_confirmation=undo is not None)
        if waiter.command.write:
            self.receipts.record(waiter.request, response, undo)
            self.space.dependency = self.space.open_batch
        return response

    async def _serve_waiters(self) -> None:
        """Retry the commands that are blocked on keys that were just written, longest-waiting client first."""
        waiters = self.waiters
        space = self.space
        session, self._executor.session = self._executor.session, UNKNOWN_AUTHOR  # These writes are other clients'.
        while waiters.ready_keys:  # Serving a client, as with BLMOVE, can make further keys ready.
            key = next(iter(waiters.ready_keys))
            del waiters.ready_keys[key]
            drained_groups: set[bytes] = set()
            for waiter in waiters.waiting_for(key):
                if waiter.group in drained_groups:
                    continue
                await self._env.slices.turn()
                value = space.find(key)
                if value is None:  # Nothing is left for the remaining waiters.
                    break
                await self._executor.preload(waiter.command, waiter.args)
                if waiter.is_disconnected():
                    waiters.dismiss(waiter)
                elif waiters.is_waiting(waiter) and type(value) is waiter.blocking.kind:
                    response = self._try_blocking_command(waiter)
                    if response is not None:
                        waiters.finish(waiter, Outcome(response, space.open_batch))
                    elif waiter.group is not None:
                        drained_groups.add(waiter.group)
        self._executor.session = session

    # Commit

    async def _write_batches(self) -> None:
        """Run the commit task: commit batches and collect garbage. Loss of leadership or a bug closes the database."""
        try:
            while True:
                await self._commit_wanted.wait()
                await self._group_commit.wait_for_writers(self.space.open_batch)
                await self._write_batch()
                if self._garbage_due:
                    self._garbage_due = False
                    self._has_garbage = await self._journal.collect_garbage()
        except LeadershipLost:
            pass
        except Exception:
            log.exception("a durable database failed and will be opened again", db=self.space.db)
        finally:
            self.close()  # Without this task nothing is committed, so the waiting requests must fail.

    async def _write_batch(self) -> None:
        """Replace the open batch with a new one, encode it as records while no request runs, and commit those.

        Keys that have expired are first deleted in the same batch. Once the batch is committed and its invalidations
        are delivered, the requests that wait for it are woken, and its keyspace notifications are published.
        """
        space = self.space
        executor = self._executor
        async with self._exclusive:
            self._commit_wanted.clear()
            executor.begin_request()
            await executor.delete_expired()
            batch = space.open_batch
            space.committing = batch
            space.open_batch = Batch()
            encoder = Encoder(space, self._env.slices)
            await encoder.encode(batch)
            self.receipts.move_changes_to(encoder.atomic)
            expiries = [ms for ms in (executor.next_expiry_ms, encoder.earliest_expiry_ms) if ms is not None]
            executor.next_expiry_ms = min(expiries, default=None)
        started_s = self._env.monotonic()
        deliveries = self._env.changes.pending_deliveries()
        # `atomic` holds the writes that take effect together. `unreferenced` holds new rows that only those refer to.
        if encoder.atomic:
            await self._journal.commit(encoder.unreferenced, encoder.atomic)
        self._has_garbage |= encoder.made_garbage
        self._group_commit.record_commit(batch, space.open_batch, self._env.monotonic() - started_s)
        if deliveries:
            await wait_for_deliveries(deliveries)
        space.committing = None
        batch.end()
        if batch.notifications:
            space.notifier.publish(batch.notifications)
