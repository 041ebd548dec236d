"""The Raft state machine of a shard database.

Unlike the other state machines, it does not replay commands. The leader runs them in SQLite before it proposes the log
entry. The entry carries their results and the changed pages, and every replica applies only those pages.

The changed pages of one entry are a *delta*. The *application* is the code that runs over an SQLite connection. It
consists of *stores*, one for each service, such as queues. A *long poll* is a query that waits until its store has
something for it. *Shard time* (`now_ms`) is the shard's replicated clock. `view` is this machine's part of the shard's
applied state, in which the pages are stored.

Invariant: an exception in an operation or a query is reported to its caller and affects no other.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import structlog

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.ports import Clock, Random, ReadView, View
from tenfold.node.engines.database.connection import Application, ApplicationFactory, Connection
from tenfold.node.engines.database.deltas import PAGE_BYTES
from tenfold.node.engines.database.errors import TIME_LIMIT_S, error_for_caller
from tenfold.node.engines.database.leader import Batch, LeaderDatabase
from tenfold.node.engines.database.pages import HEADER_KEY, AppliedPages, PageStore, ReaderPageStore
from tenfold.node.engines.database.vfs import connect
from tenfold.node.replication.long_polls import LongPollLimit, LongPolls, PollKey
from tenfold.node.replication.state_machine.interface import Stamp
from tenfold.proto.gen.entry_pb2 import Ran
from tenfold.proto.gen.reset_pb2 import ShardWipe
from tenfold.proto.gen.txn_pb2 import TxnAnswer, TxnCommand, TxnQuery

log = structlog.get_logger("database")

DEFAULT_LONG_POLLS_MAX = 1000
REPORTED_PROBLEMS_MAX = 3
"""How many rows of a failed integrity check are quoted in the assertion."""


class DatabaseMachine:
    """One replica of a shard database. It implements `LeaderExecutedMachine`, which dictates most method names.

    `clock` and `random` default to those of the system. `long_poll_limit` is shared by all shards of a node.
    """

    def __init__(
        self,
        name: str,
        create_application: ApplicationFactory,
        clock: Clock | None = None,
        random: Random | None = None,
        long_poll_limit: LongPollLimit | None = None,
    ) -> None:
        self.name = name
        self.on_applied: list[Callable[[], None]] = []
        """Listeners that are called whenever the applied state may have changed."""
        self.query_hook: Callable[[TxnQuery], object] = lambda query: None
        """Sees each query first. It answers with a future, or returns None to leave the query to the database."""
        self.puts: list[tuple[str, bytes, bytes]] = []
        """Commands of the last batch for other state machines. They are applied after its delta."""
        self.view_of: Callable[[str], ReadView]
        """Returns the applied state of one of those state machines. The replica's executor sets this."""
        self._create_application = create_application
        self._clock = clock
        self._random = random
        self._now = clock.monotonic if clock is not None else time.monotonic
        self._applied: AppliedPages | None = None
        self._leader: LeaderDatabase | None = None
        self._reader: Connection | None = None
        """The read-only connection for queries, which is opened on first use."""
        self._reader_pages: ReaderPageStore
        """The pages of `_reader`. This is set whenever that connection is opened."""
        self._long_polls = LongPolls(long_poll_limit or LongPollLimit(DEFAULT_LONG_POLLS_MAX))
        self.end_waits = self._long_polls.end
        """Ends all waiting long polls."""
        self._pending_wakeups: deque[set[PollKey]] = deque()
        """For each delta that is not applied yet, the keys whose long polls it may satisfy."""
        self._next_timer: tuple[int, int | None] = 0, None
        """The result of `next_timer_ms`, after the commit with that number. An unused database has no timers."""
        self._last_shard_time_ms = 0
        self._last_shard_time_at = 0.0
        """The monotonic time at which `_last_shard_time_ms` was recorded."""

    def _connect(self, pages: PageStore) -> Connection:
        connection = Connection(self._create_application, pages, self._clock, self._random)
        connection.application.view_of = lambda service: self.view_of(service)
        return connection

    def _applied_pages(self, view: ReadView) -> AppliedPages:
        """Return the pages of the applied state. The object is created on first use and then cached."""
        if self._applied is None:
            self._applied = AppliedPages(view)
        return self._applied

    @property
    def _leader_connection(self) -> Connection | None:
        """The writable connection, or None if this replica has none open."""
        return self._leader.connection if self._leader is not None else None

    @property
    def unusable(self) -> str:
        """The stores that cannot be used, with the reasons. Empty until a connection has been opened."""
        connection = self._leader_connection or self._reader
        return connection.application.unusable if connection is not None else ""

    # -- running commands, on the leader -------------------------------------------------------------------------------

    def run(
        self,
        commands: Sequence[TxnCommand],
        view: View,
        now_ms: int,
        until: float = math.inf,
        bytes_max: float = math.inf,
    ) -> tuple[list[Ran], bytes | None]:
        """Run commands until the monotonic time `until`, and return their outcomes and the delta.

        At least one operation is run. The outcomes and the delta together have at most `bytes_max` bytes. The commands
        see all earlier ones, whether those are applied yet or not.

        `now_ms` is the shard time of the log entry. The delta is None if nothing was written. Afterwards `puts` holds
        what the commands want written to the shard's other state machines.
        """
        if self._leader is None:
            self._leader = LeaderDatabase(self.name, PageStore(self._applied_pages(view)), self._connect, self._now)
        leader = self._leader
        self._record_shard_time(now_ms)
        outcomes, delta = leader.run(Batch(commands, now_ms, until, bytes_max))
        self.puts = leader.puts
        if delta is not None:
            self._pending_wakeups.append(leader.changed_keys)
        for key in leader.consumed_keys:
            self._long_polls.note_consumed(key)
        return outcomes, delta

    def reset(self) -> None:
        """Discard everything that was run but not applied, because after a change of leader it may never commit."""
        if self._leader is not None:
            self._leader.close()
        self._leader = None
        self._pending_wakeups.clear()
        self._close_reader()

    @property
    def pending_bytes(self) -> int:
        """The size of the pages that were written but are not applied yet."""
        return len(self._leader.pages.pending) * PAGE_BYTES if self._leader is not None else 0

    # -- applying the log, on every replica ----------------------------------------------------------------------------

    def take(self, delta: bytes, view: View) -> None:
        """Apply a committed delta, and wake the long polls that it may satisfy."""
        leader_pages = self._leader.pages if self._leader is not None else None
        self._applied_pages(view).apply(delta, view, leader_pages)
        self._notify_listeners()
        if self._pending_wakeups:  # Only on the leader. Deltas are applied in the order in which `run` built them.
            self._long_polls.notify(self._pending_wakeups.popleft())

    def load(self, view: View) -> None:
        """Drop everything that is cached, because the state was replaced, for example by a snapshot."""
        self.reset()
        self._applied = None
        self._next_timer = 0, None
        self._notify_listeners()

    def _notify_listeners(self) -> None:
        """Call the listeners in `on_applied`. An exception in one is logged, and the others are still called."""
        for listener in self.on_applied:
            try:
                listener()
            except Exception as error:  # A listener is not part of the replicated state, so it must not stop applying.
                log.error("a state listener failed", exc_info=error)

    def parse(self, body: bytes) -> None:
        """Do nothing: log entries carry the results of this machine's commands, not the commands."""

    def apply(self, command: object, stamp: Stamp, view: View) -> None:
        """Fail, because commands are never replayed."""
        raise AssertionError("database commands are never replayed; the session table answers a repeated one")

    def due_ms(self) -> None:
        """Return None: a pulse expires nothing here. The stores compare their timers with the time when they run."""

    def pulse(self, stamp: Stamp, view: View) -> None:
        """Do nothing. The pulse has committed the time, which is all that the stores' timers need."""

    def next_timer_ms(self, view: ReadView, after_ms: int) -> int | None:
        """Implement `TimedMachine`. The stores are asked again only after a commit, or once that timer has ended."""
        commit, end_ms = self._next_timer
        if commit != self.last_commit(view) or (end_ms is not None and end_ms <= after_ms):
            end_ms = None
            with suppress(TenfoldError):  # `read` has logged it. A broken store must not stop the shard.
                end_ms = self.read(view, lambda application: application.next_timer_ms(after_ms))
            self._next_timer = self.last_commit(view), end_ms
        return end_ms

    def wipe(self, command: ShardWipe, stamp: Stamp, view: View) -> bool:
        """Return True, which means that no user data is left to delete.

        Before a shard's state machines are wiped, the leader has already emptied the database with WIPE operations.
        """
        return True

    def last_commit(self, view: ReadView) -> int:
        """Return the number of the last commit that is applied."""
        return self._applied_pages(view).last_commit

    def used(self, view: ReadView) -> bool:
        """Return whether anything was ever written to the database."""
        return view.get(HEADER_KEY) is not None

    def check_invariants(self, view: ReadView) -> None:
        """Assert that the applied pages pass SQLite's integrity check."""
        if self.used(view):
            connection = connect(PageStore(AppliedPages(view)))
            report = connection.execute("PRAGMA integrity_check").fetchall()
            connection.close(force=True)
            first_problems = report[:REPORTED_PROBLEMS_MAX]
            assert report == [("ok",)], f"{self.name}: SQLite finds its pages damaged: {first_problems}"

    # -- queries -------------------------------------------------------------------------------------------------------

    def query(self, request: TxnQuery, view: ReadView, now_ms: int) -> Any:
        """Answer a query from the applied state. Return a TxnAnswer, or a future for a long poll or a hooked query."""
        answer = self._guard_read(lambda: self.query_hook(request))
        if answer is not None:
            return answer
        if request.wait_ms:
            return self._start_long_poll(request, view, now_ms)
        return self.read(view, lambda application: application.query(request, now_ms))

    def _start_long_poll(self, request: TxnQuery, view: ReadView, now_ms: int) -> asyncio.Future[TxnAnswer]:
        """Queue a query until its store has something for it, or its waiting time is over.

        The future then gets the query's answer as of that moment. Raises OVERLOADED if the node has too many long
        polls.
        """
        if now_ms > self._estimate_shard_time_ms():  # This leader has not run a command yet.
            self._record_shard_time(now_ms)

        def count_available(waiter_count: int) -> tuple[int, int]:
            return self._count_available(view, request, waiter_count)

        def answer() -> TxnAnswer:
            return self.read(view, lambda application: application.query(request, self._estimate_shard_time_ms()))

        key = request.op.layer, request.op.key
        return self._long_polls.join(key, request.wait_ms / 1000, count_available, answer, request.op.body)

    def _count_available(self, view: ReadView, request: TxnQuery, waiter_count: int) -> tuple[int, int]:
        """Return how many of `waiter_count` long polls can be served, and the milliseconds until another may be.

        The second value is 0 if the passing of time alone will serve none.

        On the leader the count includes unapplied commits, because a receive would see those too.
        """

        def count(application: Application) -> tuple[int, int]:
            return application.count_available(request, self._estimate_shard_time_ms(), waiter_count)

        leader = self._leader
        if leader is None or leader.connection is None:
            return self.read(view, count)
        try:
            leader.connection.limit_time(TIME_LIMIT_S)
            return count(leader.connection.application)
        except BaseException as error:
            leader.close()
            raise error_for_caller(self.name, error) from error

    def _record_shard_time(self, now_ms: int) -> None:
        """Remember the latest shard time and when it was seen, for `_estimate_shard_time_ms`."""
        self._last_shard_time_ms = now_ms
        self._last_shard_time_at = self._now()

    def _estimate_shard_time_ms(self) -> int:
        """Return roughly the timestamp that the next log entry would get."""
        return self._last_shard_time_ms + int((self._now() - self._last_shard_time_at) * 1000)

    def read[T](self, view: ReadView, read: Callable[[Application], T]) -> T:
        """Call `read` on the applied state. It returns before the next delta is applied, so it needs no snapshot."""
        return self._guard_read(lambda: read(self.reader(view)))

    def _guard_read[T](self, read: Callable[[], T]) -> T:
        """Call `read`, and convert any exception to a TenfoldError. An unexpected one also closes the connection."""
        try:
            return read()
        except BaseException as error:
            if not isinstance(error, TenfoldError):
                self._close_reader()
            raise error_for_caller(self.name, error) from error

    def reader(self, view: ReadView) -> Any:
        """Return the read-only application over the applied state. It is valid until the next delta is applied.

        The result has the type that `create_application` returns. Tables that no leader has created yet exist in this
        connection only, and are empty.
        """
        if self._reader is not None and self._reader_pages.catch_up():
            self._reader.limit_time(TIME_LIMIT_S)
            # `catch_up` has discarded the reader's private tables. The real ones exist by now.
            if self._reader.has_created_tables or not self._reader.restart_read_transaction():
                self._close_reader()
        if self._reader is None:
            self._reader_pages = ReaderPageStore(self._applied_pages(view))
            self._reader = self._connect(self._reader_pages)
        self._reader.limit_time(TIME_LIMIT_S)
        return self._reader.application

    def _close_reader(self) -> None:
        """Close the read-only connection, if it is open. The next query opens a new one."""
        connection, self._reader = self._reader, None
        if connection is not None:
            connection.close()
