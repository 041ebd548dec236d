"""Serializable transactions on one graph, by optimistic concurrency control (Kung and Robinson, 1981).

A transaction runs its queries on a worker's copy of one state of the graph, its *base*, and collects their changes. It
commits them only if the graph is still in that state. Otherwise it *replays* its queries on the newer state. If they
return what the client has already seen, the transaction might as well have started there, and it goes on.

A *worker* is a process that runs Cypher (see worker_pool.py). To make conflicts rare, a transaction that writes first
waits for its *turn*, an advisory lock on the graph (see write_turns.py).
"""

import asyncio
import math
from typing import NamedTuple

from tenfold.extensions.graph.engine import limits
from tenfold.extensions.graph.engine.entities import DEFAULT_GRAPH, Changes, Position
from tenfold.extensions.graph.engine.errors import GraphError, Status
from tenfold.extensions.graph.engine.messages import Result, Run
from tenfold.extensions.graph.engine.storage import GraphStorage
from tenfold.extensions.graph.engine.worker_pool import Worker, WorkerPool
from tenfold.extensions.graph.engine.write_turns import WriterQueue, WriteTurns

THINK_S_MAX = 0.25
"""A transaction loses its turn if the client's think time, the pause before its next request, is longer."""
COMMIT_ATTEMPTS_MAX = 8
QUERY_OVERHEAD_BYTES = 512
"""Each query counts this much extra against TRANSACTION_QUERY_BYTES_MAX, which also limits their number."""
PERMANENT_GRAPHS = (DEFAULT_GRAPH, "system")
"""Every Neo4j server has these, so they can be read before their first write."""
CONFLICT = "a concurrent transaction has changed what this one read; nothing was committed, so run it again"


class Graphs(NamedTuple):
    """What the transactions of one node share."""

    storage: GraphStorage
    workers: WorkerPool
    turns: WriteTurns


class Query(NamedTuple):
    """A Cypher query with its parameters, which are a MessagePack map."""

    text: str
    parameters: bytes
    may_write: bool


class Transaction:
    """One transaction. After any exception, and after its commit, only `close` may be called."""

    def __init__(self, graphs: Graphs, graph: str, timeout_s: float = math.inf) -> None:
        self.graph = graph
        self.has_written = False
        """Whether it has run a query that may write."""
        self._graphs = graphs
        self._loop = asyncio.get_running_loop()
        self._timeout_s = timeout_s
        self._deadline = self._loop.time() + timeout_s
        self._base: Position | None = None
        self._history: list[tuple[Query, bytes]] = []
        """The queries so far, with the digests of their results."""
        self._history_bytes = 0
        self._changes: Changes = {}
        self._change_bytes = 0
        self._step = object()
        """A token that is replaced whenever the base or the changes are.

        A worker remembers the token of its last query. If that is still this one, it need not get the changes again.
        """
        self._turn: WriterQueue | None = None
        """The queue in which this transaction has the turn, or None while it has none."""
        self._think_timer: asyncio.TimerHandle | None = None

    async def run(self, query: Query) -> Result:
        """Run a query without committing. Raises GraphError."""
        self._stop_think_timer()
        self._history_bytes += len(query.text) + len(query.parameters) + QUERY_OVERHEAD_BYTES
        if self._history_bytes > limits.TRANSACTION_QUERY_BYTES_MAX:
            raise limits.transaction_too_large()
        is_first_write = query.may_write and not self.has_written
        if is_first_write:
            self.has_written = True
            await self._take_turn()
        async with self._graphs.workers.borrow(self._remaining_s()) as worker:
            # The first write catches up too, because other writers may have committed before this one got its turn.
            if self._base is None or is_first_write or worker.position(self.graph) != self._base:
                await self._move_to_current_state(worker)
            if not query.may_write:
                self._require_graph()
            result = await self._execute(worker, query)
        self._history.append((query, result.digest))
        if self._turn is not None:
            self._think_timer = self._loop.call_later(THINK_S_MAX, self._end_turn)
        return result

    async def commit(self) -> None:
        """Commit the changes, if there are any. After a conflict, replay the queries and try again.

        Raises GraphError, with the status OUTDATED if a replay has other results or the attempts are used up. Raises
        UnknownCommitOutcome if the commit may still take effect.
        """
        self._stop_think_timer()
        for _ in range(COMMIT_ATTEMPTS_MAX):
            if await self._try_commit():
                return
            async with self._graphs.workers.borrow(self._remaining_s()) as worker:
                await self._move_to_current_state(worker)
        raise GraphError(Status.OUTDATED, CONFLICT)

    async def run_and_commit(self, query: Query) -> Result:
        """Run a transaction of one query. The client sees nothing before the commit, so a conflict just repeats it.

        Raises GraphError, with the status OUTDATED after COMMIT_ATTEMPTS_MAX conflicts. Raises UnknownCommitOutcome if
        the commit may still take effect.
        """
        for _ in range(COMMIT_ATTEMPTS_MAX):
            self._start_over(None)
            self._history = []
            self._history_bytes = 0
            result = await self.run(query)
            self._stop_think_timer()
            if await self._try_commit():
                return result
        raise GraphError(Status.OUTDATED, CONFLICT)

    def close(self) -> None:
        """End the transaction. Changes that are not committed are dropped."""
        self._stop_think_timer()
        self._end_turn()

    async def _try_commit(self) -> bool:
        """Commit and return True. If the graph is no longer at the base, wait for a new turn and return False."""
        self._remaining_s()  # A transaction that has timed out must not commit.
        self._require_graph()
        if self._base is None or not self._changes:
            return True  # It takes effect at the moment at which it read its base.
        committed = await self._graphs.storage.commit(self.graph, self._base, self._changes)
        self._graphs.turns.queue_of(self.graph).record_commit(self._base, committed)
        if committed is None:
            self._end_turn()
            await self._take_turn()
        return committed is not None

    def _require_graph(self) -> None:
        """Raise GraphError if the graph does not exist, and the changes so far would not create it."""
        if self._base == Position() and not self._changes and self.graph not in PERMANENT_GRAPHS:
            raise GraphError(
                Status.DATABASE_NOT_FOUND, f"there is no graph {self.graph!r}; its first change creates it"
            )

    async def _move_to_current_state(self, worker: Worker) -> None:
        """Update the worker's copy. If its state then differs from the base, make it the base and replay the queries.

        Raises GraphError if a query no longer returns what the client has seen.
        """
        position = await worker.catch_up(self.graph, self._graphs.storage)
        if position == self._base:
            return
        self._start_over(position)
        for query, digest in self._history:
            if (await self._execute(worker, query)).digest != digest:
                raise GraphError(Status.OUTDATED, CONFLICT)

    def _start_over(self, base: Position | None) -> None:
        """Discard the changes and set a new base, or None to let the next query choose it. The history stays."""
        self._base = base
        self._changes = {}
        self._change_bytes = 0
        self._step = object()

    async def _execute(self, worker: Worker, query: Query) -> Result:
        """Run a query on top of the changes so far, and add its own."""
        request = Run(self.graph, query.text, query.parameters, self._changes)
        previous_step, self._step = self._step, object()
        result = await worker.run(request, previous_step, self._step, min(limits.QUERY_S_MAX, self._remaining_s()))
        assert query.may_write or not result.changes, "a query that was authorized as a read has written"
        for key, data in result.changes.items():
            self._change_bytes += len(data) - len(self._changes.get(key, b""))
            self._changes[key] = data
        if len(self._changes) > limits.TRANSACTION_ENTITIES_MAX:
            raise limits.transaction_too_large()
        if self._change_bytes > limits.TRANSACTION_CHANGE_BYTES_MAX:
            raise limits.transaction_too_large()
        return result

    def _remaining_s(self) -> float:
        """Return the time until the client's timeout. Raises GraphError if that has passed."""
        remaining_s = self._deadline - self._loop.time()
        if remaining_s <= 0:
            raise GraphError(Status.TIMED_OUT, f"the transaction has exceeded its timeout of {self._timeout_s:g} s")
        return remaining_s

    async def _take_turn(self) -> None:
        """Wait for the turn to write. If the wait times out, the transaction continues without one."""
        queue = self._graphs.turns.queue_of(self.graph)
        if await queue.take_turn():
            self._turn = queue

    def _end_turn(self) -> None:
        turn, self._turn = self._turn, None
        if turn is not None:
            turn.end_turn()

    def _stop_think_timer(self) -> None:
        if self._think_timer is not None:
            self._think_timer.cancel()
