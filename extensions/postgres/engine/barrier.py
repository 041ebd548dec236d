"""The commit barrier: confirms that everything a primary has committed so far is on the disks of a majority.

Postgres normally waits for that itself. But any session can turn `synchronous_commit` off, also from inside a function,
and can cancel the wait and hide the warning with `client_min_messages`. Neither shows in the protocol. So the proxy
passes on the report of a commit only after a barrier, which uses a superuser session that no client can change.

The *proxy* is the part of a node that forwards SQL clients to the primary. The *quorum* is the number of standbys that
form a majority together with the primary, as set in `synchronous_standby_names`.

One *round* of queries serves all sessions that wait. It stops at the first of these steps that proves replication:

1. No transaction has ended since the last round, by the server's snapshot. Reads need only this step.
2. The quorum of standbys has flushed the whole WAL. This is the case after a single client's ordinary commit.
3. The barrier commits an empty WAL message synchronously. Every earlier commit precedes it in the WAL.

Only step 3 has a timeout, because only it waits for the standbys. If the server itself hangs, the election replaces it,
which ends the waiting sessions.

This module speaks the wire protocol itself instead of using psycopg, because it is on the path of every commit and of
every read outside a transaction block. A round writes constant bytes and continues in the socket's callback, with no
task, future or cursor. psycopg needs almost three times the CPU for the same round trip. Step 1 is a FunctionCall
message, for which the server needs no plan, portal or executor.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple, cast

import structlog

from tenfold.extensions.postgres.engine import wire_messages as messages
from tenfold.extensions.postgres.engine.sockets import peer_of
from tenfold.extensions.postgres.engine.superuser import encode_startup_message
from tenfold.node.faults.connections import with_network_faults
from tenfold.node.faults.network import Network, faultless_network

REPLICATE_WITHIN_S = 30.0
"""How long sessions wait for the standbys before they get an error. A client cannot cancel this wait itself."""
RUNNING_MAX = 1000
"""Limits the transaction ids that `Snapshot.with_ended` adds to `running`, and so its cost."""
SNAPSHOT_FUNCTION_OID = 5061
"""That of `pg_current_snapshot`. Postgres never changes the OID of a built-in function once it is released."""
REPLY_KINDS = frozenset({messages.DATA_ROW, messages.FUNCTION_RESULT, messages.ERROR, messages.NOTICE, messages.READY})

STATEMENTS = {
    b"flushed": b"""select pg_current_snapshot(), pg_current_wal_flush_lsn() >= wal_end
            and (select count(*) from pg_stat_get_wal_senders() where sync_state = 'quorum' and flush_lsn >= wal_end)
                >= ('0' || split_part(current_setting('synchronous_standby_names'), ' ', 2))::int
        from pg_current_wal_insert_lsn() as wal_end""",
    b"commit": b"select pg_current_snapshot(), pg_current_xact_id(), pg_logical_emit_message(true, 'tenfold', '')",
}
"""The prepared statements for steps 2 and 3, by name.

`synchronous_standby_names` is "ANY n (...)" or empty. The first statement extracts n, and its leading '0' makes that 0
if the setting is empty. A statement's snapshot is older than the WAL positions that it reads, so those positions cover
every transaction that has ended in the snapshot.
"""


def _encode_parse(name: bytes, statement: bytes) -> bytes:
    """Return the message that prepares a statement without parameters."""
    # Two NUL-terminated strings, and a 16-bit count of zero parameters.
    return messages.encode(messages.PARSE, b"%b\0%b\0\0\0" % (name, statement))


def _encode_execution(name: bytes) -> bytes:
    """Return the messages that run a prepared statement in the unnamed portal, with all rows in text format."""
    no_parameters_or_formats = bytes(6)  # three counts of 16 bits
    unnamed_portal_without_row_limit = bytes(5)  # an empty string and a limit of 32 bits
    bind = messages.encode(messages.BIND, b"\0%b\0" % name + no_parameters_or_formats)
    execute = messages.encode(messages.EXECUTE, unnamed_portal_without_row_limit)
    return bind + execute + SYNC


def _encode_function_call(oid: int) -> bytes:
    """Return the message that calls a function without arguments. It needs no Sync."""
    no_arguments_and_text_result = bytes(6)  # two counts and a format code, of 16 bits each
    return messages.encode(messages.FUNCTION_CALL, oid.to_bytes(4) + no_arguments_and_text_result)


SYNC = messages.encode(messages.SYNC)
PREPARE = b"".join(_encode_parse(name, statement) for name, statement in STATEMENTS.items()) + SYNC
SNAPSHOT = _encode_function_call(SNAPSHOT_FUNCTION_OID)
FLUSHED = _encode_execution(b"flushed")
COMMIT = _encode_execution(b"commit")

Callback = Callable[[bool], None]
"""Receives whether the commits were confirmed."""
SyncDelay = Callable[[], Awaitable[object] | None]
"""Returns what new commits must wait for because of an injected slow disk, or None."""

log = structlog.get_logger("postgres")


class Snapshot(NamedTuple):
    """The transactions that have ended: those with an id below `next_id` that are not `running`."""

    next_id: int
    running: frozenset[int]

    @classmethod
    def parse(cls, text: str) -> Snapshot:
        """Parse the text form of `pg_snapshot`, such as `10:20:10,14`."""
        _, next_id, running = text.split(":")
        return cls(int(next_id), frozenset(map(int, running.split(","))) if running else frozenset())

    def includes(self, other: Snapshot) -> bool:
        """Return whether every transaction that has ended in `other` has ended in this snapshot."""
        if other.next_id > self.next_id:
            return False
        return all(xid in other.running or xid >= other.next_id for xid in self.running)

    def with_ended(self, xid: int) -> Snapshot:
        """Return a snapshot in which the later transaction `xid` has ended too.

        The transactions in between count as running. If they are too many, this snapshot is returned unchanged, which
        is safe: `xid` then merely does not count as ended yet.
        """
        if xid - self.next_id > RUNNING_MAX:
            return self
        return Snapshot(xid + 1, self.running.union(range(self.next_id, xid)))


class Barrier(asyncio.Protocol):
    """Confirms commits over one connection to the server at the Unix socket `path`. It starts to connect at once.

    It never reconnects, because a server that crashed may have lost commits. `network` applies injected faults, such
    as partitions, to the connection. `sync_delay` applies a slow disk.
    """

    def __init__(self, path: str, network: Network | None = None, sync_delay: SyncDelay = lambda: None) -> None:
        self._sync_delay = sync_delay
        self._slow_sync: asyncio.Future[object] | None = None
        self._route = (network or faultless_network()).route(peer_of(path))
        self.closed = False
        self.startup_error = ""
        """Why the server has rejected the session or its prepared statements, if it has."""
        self._transport: asyncio.Transport | None = None
        self._splitter = messages.Splitter(REPLY_KINDS | {messages.PARAMETER_STATUS})
        self._startup_finished = asyncio.Event()
        self._on_result: Callable[[list[str]], None] | None = self._prepare
        """Handles the answer to the request in flight. None while the barrier is idle."""
        self._row: list[str] = []
        """The last row that the server has sent. The result of a function counts as a row with one column."""
        self._error = ""
        """The error of the request in flight, or "" if it has had none."""
        self._round: list[Callback] = []
        """The sessions whose commits the request in flight covers."""
        self._next_round: list[Callback] = []
        """The sessions that began to wait after that request was sent."""
        self._replicated = Snapshot(0, frozenset())
        """The transactions that a majority is known to have."""
        self._replicated_text: str | None = None
        """The last snapshot that step 1 has confirmed. The server repeats it until another transaction ends."""
        self._writes_expected = False
        """Whether the last round saw new commits. The next one then skips step 1."""
        self._timer: asyncio.TimerHandle | None = None
        self._connect_task = asyncio.ensure_future(self._connect(path))

    async def wait_until_open(self) -> bool:
        """Wait until the server has accepted or refused the connection, and return whether it is usable."""
        await self._startup_finished.wait()
        return not self.closed

    def confirm(self, callback: Callback) -> None:
        """Call back with True once a majority has all commits so far, or with False if that stays unknown."""
        if self.closed:
            asyncio.get_running_loop().call_soon(callback, False)
            return
        self._next_round.append(callback)
        is_idle = self._on_result is None  # otherwise `_end_round` starts the next round
        is_first_to_wait = len(self._next_round) == 1  # otherwise the round is already scheduled
        if is_idle and is_first_to_wait:
            self._begin_round()  # at once: the sessions that arrive during this round share the next one

    def close(self) -> None:
        """Close the connection and report False to all waiting sessions."""
        self.closed = True
        self._connect_task.cancel()
        if self._slow_sync is not None:
            self._slow_sync.cancel()
        self._startup_finished.set()
        if self._transport is not None:
            self._transport.abort()
        self._stop_timer()
        self._fail_all()

    # -- the connection -----------------------------------------------------------------------------------------------

    async def _connect(self, path: str) -> None:
        """Open the connection, subject to any injected network fault. Close the barrier if that fails."""
        try:
            await self._route.wait_until_connectable()
            await asyncio.get_running_loop().create_unix_connection(
                lambda: with_network_faults(self._route, self), path
            )
        except OSError:
            self.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start a superuser session. `_prepare` continues once the server is ready."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.write(encode_startup_message(application_name="tenfold commit barrier"))

    def connection_lost(self, error: Exception | None) -> None:
        """Close the barrier permanently, which fails all waiting sessions."""
        self.close()

    def data_received(self, data: bytes) -> None:
        """Collect the row and any error of the request in flight, and finish it when the server is ready again.

        A notice that a commit has stopped waiting for the standbys counts as an error. A standby is refused, so that
        clients wait for the next primary. Their own sessions would show the role only after the login, when it is too
        late to give them another server.
        """
        for kind, body in self._splitter.feed(data):
            if kind == messages.FUNCTION_RESULT:
                self._row = [body[messages.LENGTH_BYTES :].decode()]
            elif kind == messages.DATA_ROW:
                self._row = cast("list[str]", messages.parse_row(body))
            elif kind == messages.READY:
                self._finish_request()
            elif kind == messages.PARAMETER_STATUS:
                if body == messages.IS_STANDBY:
                    self.close()
                    return
            elif kind == messages.ERROR or messages.is_cancelled_replication_wait(body):
                self._error = messages.parse_fields(body).get(messages.MESSAGE_FIELD, "unknown error")
                if self._startup_finished.is_set():
                    log.warning("cannot confirm commits", error=self._error)
                else:
                    self.startup_error = self._error

    def _request(self, request: bytes, on_result: Callable[[list[str]], None]) -> None:
        """Send a request. `on_result` gets its row if it succeeds."""
        assert self._transport is not None
        self._on_result = on_result
        self._transport.write(request)

    def _finish_request(self) -> None:
        """Pass a request's result to its handler. An error fails the round, or closes a barrier that is starting."""
        assert self._on_result is not None, "the server answers only what was requested"
        error = self._error
        self._error = ""
        if not error:
            self._on_result(self._row)
        elif self._startup_finished.is_set():
            self._end_round(confirmed=False)
        else:
            self.close()

    def _prepare(self, row: list[str]) -> None:
        """Prepare the statements, once the server has accepted the session. The startup has no `row`."""
        self._request(PREPARE, self._on_prepared)

    def _on_prepared(self, row: list[str]) -> None:
        """Finish the startup, once the server has prepared the statements."""
        self._startup_finished.set()
        self._end_round(confirmed=False)  # the round is empty; this starts the next one if sessions wait

    # -- a round ------------------------------------------------------------------------------------------------------

    def _begin_round(self) -> None:
        """Start a round for the waiting sessions. Step 1 is skipped if new commits are expected."""
        if self.closed:
            return
        self._round = self._next_round
        self._next_round = []
        if self._writes_expected:
            self._request(FLUSHED, self._check_flushed)
        else:
            self._request(SNAPSHOT, self._check_snapshot)

    def _check_snapshot(self, row: list[str]) -> None:
        """Step 1: confirm the round if no transaction has ended since the last proof."""
        snapshot_text = row[0]  # the only column
        if snapshot_text == self._replicated_text or self._replicated.includes(Snapshot.parse(snapshot_text)):
            self._replicated_text = snapshot_text
            self._end_round(confirmed=True)
        else:
            self._join_round()
            self._request(FLUSHED, self._check_flushed)

    def _check_flushed(self, row: list[str]) -> None:
        """Step 2: confirm the round if nothing is new, or if the quorum has flushed the whole WAL."""
        snapshot_text, quorum_has_flushed = row
        snapshot = Snapshot.parse(snapshot_text)
        self._writes_expected = not self._replicated.includes(snapshot)
        if not self._writes_expected:
            self._end_round(confirmed=True)
        elif quorum_has_flushed == "t":  # true, in the text format of Postgres
            self._replicated = snapshot
            self._confirm_new_commits()
        else:
            self._join_round()
            self._start_timer()
            self._request(COMMIT, self._on_committed)

    def _on_committed(self, row: list[str]) -> None:
        """Step 3: confirm the round, since the barrier's own synchronous commit has returned."""
        snapshot_text, xid, _ = row
        self._replicated = Snapshot.parse(snapshot_text).with_ended(int(xid))
        self._confirm_new_commits()

    def _confirm_new_commits(self) -> None:
        """End a round that has proved new commits, after the delay of an injected slow disk if there is one."""
        if (delay := self._sync_delay()) is None:
            self._end_round(confirmed=True)
            return
        self._stop_timer()
        self._slow_sync = asyncio.ensure_future(delay)
        self._slow_sync.add_done_callback(lambda _: self._end_round(confirmed=True))  # `close` has emptied the round.

    def _join_round(self) -> None:
        """Add the sessions that began to wait since the last request, because the next request covers them too."""
        self._round += self._next_round
        self._next_round.clear()

    def _end_round(self, *, confirmed: bool) -> None:
        """Report the result to the sessions of this round, and schedule the next round if others wait."""
        self._stop_timer()
        callbacks = self._round
        self._round = []
        self._on_result = None
        if self._next_round:
            asyncio.get_running_loop().call_soon(self._begin_round)
        for callback in callbacks:
            callback(confirmed)

    def _start_timer(self) -> None:
        """Limit the wait for the standbys in step 3 to `REPLICATE_WITHIN_S` from now."""
        self._timer = asyncio.get_running_loop().call_later(REPLICATE_WITHIN_S, self._on_timeout)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timeout(self) -> None:
        """Fail the waiting sessions. The commit stays in flight, so the timer restarts for those that come later."""
        log.warning("cannot confirm commits", error=f"no quorum of standbys for {REPLICATE_WITHIN_S:g} s")
        self._start_timer()
        self._fail_all()

    def _fail_all(self) -> None:
        """Report False to the sessions of this round and of the next."""
        callbacks = self._round + self._next_round
        self._round = []
        self._next_round = []
        for callback in callbacks:
            callback(False)
