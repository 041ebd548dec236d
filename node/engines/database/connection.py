"""An SQLite connection with a time limit, and the interface of the application that runs on it.

Each shard has an SQLite database, whose Raft state machine is `DatabaseMachine`. The leader runs operations on a
writable connection, and replicates the pages that they change as a *delta*. Every replica answers queries on a
read-only connection. `now_ms` is the shard's replicated clock.
"""

import math
import time
from collections.abc import Callable
from typing import Protocol

import apsw

from tenfold.cluster.ports import Clock, Random, ReadView
from tenfold.node.engines.database.pages import PageStore, ReaderPageStore
from tenfold.node.engines.database.vfs import connect
from tenfold.proto.gen.txn_pb2 import Txn, TxnAnswer, TxnQuery, TxnResult

STEPS_PER_CLOCK_CHECK = 50_000
"""SQLite virtual machine instructions between two checks of the time limit: a few milliseconds."""


class Application(Protocol):
    """The code that `DatabaseMachine` runs over its database. On a node this is `two_phase_commit.Participant`.

    Invariant: its methods change nothing but their database, so a transaction that failed can be run again. Only the
    leader runs operations and nothing is replayed, so they may use time and randomness.

    `view_of` is set once. The leader sets the other attributes before each transaction, and operations add to the last
    four.
    """

    view_of: Callable[[str], ReadView]
    """Returns the applied state of another state machine of the shard."""
    batch_number: int
    """Identifies the current batch. Unlike `commit`, it also grows after a batch that wrote nothing."""
    commit: int
    """The number of the commit that is being built."""
    changed_keys: set[tuple[str, bytes]]
    """The (service, key) pairs whose long polls may have something to receive now."""
    consumed_keys: list[tuple[str, bytes]]
    """The (service, key) pairs from which a caller has taken what was available."""
    puts: list[tuple[str, bytes, bytes]]
    """Commands for the shard's other state machines, as (service, key, body). They go into the same log entry."""
    on_rollback: list[Callable[[], None]]
    """Functions that discard what the stores have cached of the current transaction's writes."""

    def note_rollback(self) -> None:
        """Call the functions of `on_rollback`, after the transaction or a part of it has been rolled back."""

    @property
    def unusable(self) -> str:
        """A message that names the services that cannot be used, with the reasons. Empty if there are none."""

    def advance_migrations(self) -> None:
        """Run a batch of the migrations that are too large for one commit, if there are any."""

    def run(self, txn: Txn, now_ms: int) -> TxnResult:
        """Run one operation of a command. A TenfoldError is a definite rejection, and its writes are rolled back."""

    def query(self, query: TxnQuery, now_ms: int) -> TxnAnswer:
        """Answer a query."""

    def next_timer_ms(self, after_ms: int) -> int | None:
        """Return the first shard time after `after_ms` at which a timer may end, or None if none is running."""

    def count_available(self, query: TxnQuery, now_ms: int, waiter_count: int) -> tuple[int, int]:
        """Return how many waiting long polls can be served, and the milliseconds until more may be (0: never)."""


ApplicationFactory = Callable[[apsw.Connection], Application]
"""Creates the application and its missing tables. On the leader, those tables become part of the next delta."""


class Connection:
    """An SQLite connection and the application over it. It is discarded after any unexpected exception."""

    def __init__(
        self, create_application: ApplicationFactory, pages: PageStore, clock: Clock | None, random: Random | None
    ) -> None:
        """Open a connection over `pages`, which is read-only if they are a `ReaderPageStore`.

        `clock` and `random` are the sources of time and randomness for SQL. None selects those of the system.
        """
        self._now = clock.monotonic if clock is not None else time.monotonic
        self._deadline = math.inf
        self.sqlite = connect(pages, clock, random)
        is_reader = isinstance(pages, ReaderPageStore)
        if not is_reader:
            # In this mode SQLite neither checks for other writers nor updates the change counter in the first page.
            # Readers derive that counter themselves; see `ReaderPageStore`.
            self.sqlite.execute("PRAGMA locking_mode=EXCLUSIVE")
        self.application = create_application(self.sqlite)
        if is_reader:
            self.sqlite.execute("PRAGMA query_only=ON; BEGIN")  # See `restart_read_transaction`.
        self.has_created_tables = bool(pages.overlay)
        """Whether opening the application has created tables. So far only this connection sees their pages."""
        self.sqlite.set_progress_handler(self._is_past_deadline, STEPS_PER_CLOCK_CHECK)

    def _is_past_deadline(self) -> bool:
        return self._now() > self._deadline

    def limit_time(self, seconds: float) -> None:
        """Make SQLite raise InterruptError in any statement that is still running `seconds` from now."""
        self._deadline = self._now() + seconds

    def restart_read_transaction(self) -> bool:
        """Let a read-only connection see the newest commit. Return False if an open cursor keeps it at the old one.

        All queries between two commits share one transaction. Otherwise SQLite would lock the file and validate its
        cache for each statement, with seven calls of the VFS.
        """
        if self.sqlite.in_transaction:  # SQLite ends it after some errors.
            self.sqlite.execute("COMMIT")
        if self.sqlite.txn_state():
            return False
        self.sqlite.execute("BEGIN")
        return True

    def close(self) -> None:
        """Close the connection, even if a statement or a transaction is still open."""
        self.sqlite.close(force=True)
