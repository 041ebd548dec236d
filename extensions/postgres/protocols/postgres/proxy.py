"""What all client connections of a node share: the primary, its lease, the commit barriers and the choice of a server.

Every node runs a Postgres server, which is the primary or a standby, and a proxy that connects SQL clients to the right
server. A commit barrier is a connection to the primary that confirms that a majority of the nodes has its commits on
disk. The default role, `USER`, always exists.

Invariants of the proxy as a whole:

- No client is a superuser. It gets the role that it names if that is an ordinary one, and otherwise the default role.
- The exception is a cluster with `has_superuser_clients`. It serves only the operating-system user who runs it,
  whatever the role, because a superuser can let any role become one. The node's own role is still replaced.
- A response is forwarded only if its server was certainly the only primary when the response arrived. A session on a
  standby instead gets a setting that says how stale it may be.
- A commit is reported only when a majority has it (see extensions/postgres/engine/barrier.py).
- A client waits for a server instead of being rejected.
"""

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

import structlog

from tenfold.cluster.periodic import wait_until_due
from tenfold.cluster.protocols import USER
from tenfold.extensions.postgres.engine.barrier import Barrier, SyncDelay
from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.settings import CLIENT_CONNECTIONS_MAX, SUPERUSER
from tenfold.extensions.postgres.engine.sockets import peer_of
from tenfold.extensions.postgres.engine.superuser import ReadingSession, query
from tenfold.extensions.postgres.protocols.postgres.handoff import RemoteSession
from tenfold.extensions.postgres.protocols.postgres.row_security import RowSecurityWatch
from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.network import faultless_network
from tenfold.proto.gen.telemetry_pb2 import PostgresStatus

StartupParameters = dict[bytes, bytes]

POLL_S = 0.02
"""How often a connection that waits for a primary or for its lease checks again."""
SERVER_TIMEOUT_S = 2.0
"""A server that does not answer a lag query or a cancel request in this time is skipped."""
ISOLATION_CHECK_S = 1
"""How often the proxy checks whether this node has lost contact with a majority."""
ISOLATED_SESSION_S = 7.0
"""How long sessions outlast the lease on a node without a majority. With the lease, this makes about ten seconds."""

STANDBY_SUFFIX = b"@standby"
"""After the name of a database, this asks for a read-only session that may be stale."""
LAG_SETTING = b"tenfold.behind_ms"
"""The session setting from which a client can read how stale its standby was when it connected."""
READ_ONLY = {b"default_transaction_read_only": b"on"}
SYNCHRONOUS_COMMIT = {b"synchronous_commit": b"on"}
"""As a startup parameter, this overrides the role, the database and `options`, and is what RESET returns to."""

FIND_ORDINARY_ROLE = "select rolname from pg_roles where not rolsuper and rolname = %s"
COUNT_LOCK_WAITS = "select count(*) from pg_locks where not granted"
FIND_CLIENT_ROLE = f"select rolname from pg_roles where rolname <> '{SUPERUSER}' and rolname = %s"
STANDBY_LAG_QUERY = """
    select round(extract(epoch from clock_timestamp() - greatest(
        pg_last_xact_replay_timestamp(),
        case when pg_last_wal_replay_lsn() >= latest_end_lsn then last_msg_send_time end
    )) * 1000)::bigint
    from pg_stat_wal_receiver where status = 'streaming' and current_setting('tenfold.term', true) is not null
"""
"""Queries how many milliseconds a standby is behind the primary.

A standby is current as of its last replayed commit, or as of the primary's last message if it has replayed all WAL
that the message announced. The query returns no row until the standby has replayed a primary's first transaction, which
sets `tenfold.term`. That transaction also sets the default role's password, so clients could not log in earlier.
"""

log = structlog.get_logger("postgres")


def asks_for_standby(parameters: StartupParameters) -> bool:
    """Return whether a client's database name ends in STANDBY_SUFFIX."""
    return parameters.get(b"database", b"").endswith(STANDBY_SUFFIX)


async def _query_standby_lag_ms(server: str) -> int | None:
    """Return how far a server is behind the primary, or None unless it is a replicating standby. Raises ServerError."""
    rows = await query(server, STANDBY_LAG_QUERY)
    if not rows:
        return None
    lag_ms: int | None = rows[0][0]  # The result has at most one row, with one column.
    return lag_ms


class Route(NamedTuple):
    """The socket path of the server for a client, and the startup parameters to send there."""

    server: str
    parameters: StartupParameters
    to_standby: bool = False


class Session(Protocol):
    """A client that this node serves from the primary."""

    def dismiss(self, reason: str = ...) -> None:
        """End the session, by default because the primary has changed."""

    async def roll_back(self) -> None:
        """Undo the open transaction of an idle client without telling it, for the restore of a snapshot."""


class Proxy:
    """The state of one node's proxy. The election updates `lease_valid_until` and calls `set_primary`.

    Servers are identified by their socket paths. `list_servers` returns all of them, the nearest first.
    `local_server` is this node's own server.
    """

    def __init__(self, list_servers: Callable[[], Iterable[str]] = lambda: (), local_server: str | None = None) -> None:
        self.list_servers = list_servers
        self.hook = RequestHook("postgres")
        """Injects faults and counts requests. The endpoint replaces this default with the node's own hook."""
        self.has_superuser_clients = False
        """Whether the default role is a superuser."""
        self.row_security: RowSecurityWatch | None = None
        """Set only with `has_superuser_clients`."""
        self.server_connections = Counter[str]()
        """How many connections this node has to each server for clients, including those that are being opened."""
        self.confirms_commits = True
        """False in a disposable cluster, whose only node syncs nothing, so that a barrier has nothing to confirm."""
        self.used_databases: set[str] = set()
        """Gets the name of a session's database at each of its requests, for the restore of a snapshot."""
        self.primary: str | None = None
        self.lease_valid_until = 0.0
        """The monotonic time until which `primary` is certainly the only primary."""
        self.now: Callable[[], float] = time.monotonic
        """The monotonic clock of the election."""
        self.network = faultless_network()
        """The injected network faults between this node and the others. The endpoint replaces this default too."""
        self.sync_delay: SyncDelay = lambda: None
        """The injected slow disk of this node's server."""
        self.find_detour: Callable[[str], str | None] = lambda server: None
        """Returns the socket path that leads to a server through a third node, if the direct link is broken."""
        self.is_isolated: Callable[[], bool] = lambda: False
        """Returns whether this node has lost contact with a majority."""
        self.pending_reset: Callable[[bool], asyncio.Future[None] | None] = lambda may_write: None
        """Returns the future for which clients must wait, because a reset may delete what they write, or None."""
        self.sessions: set[Session] = set()
        """The clients that this node itself forwards to the primary. Sessions on standbys are not included."""
        self.remote_sessions: set[RemoteSession] = set()
        """The clients that this node has handed off to the primary's node."""
        self.connection_attempts: set[asyncio.Timeout] = set()
        """The timeouts of attempts to reach a server. A new primary expires them, as the old one may hang."""
        self._local_server = local_server
        self._local_tenures = 0  # how often this node's server has become the primary
        self._lookups: dict[str, ReadingSession] = {}  # by server
        self._barriers: dict[str, Barrier] = {}
        self._last_error = ""
        self._is_primary_behind_relay = False

    @property
    def has_local_primary(self) -> bool:
        """Whether this node's server is the primary."""
        return self.primary is not None and self.primary == self._local_server

    @property
    def has_valid_lease(self) -> bool:
        """Whether `primary` is certainly the only primary now."""
        return self.now() <= self.lease_valid_until

    def status(self) -> PostgresStatus:
        """Return what the dashboard needs to show a failover and the connections that it broke."""
        tenure = self._local_tenures if self.has_local_primary else 0
        return PostgresStatus(tenure=tenure, has_lease=self.has_valid_lease, connections=len(self.sessions))

    def is_full(self, server: str) -> bool:
        """Return whether another client would take one of the connections that the election needs.

        Postgres itself keeps only ordinary roles away from those.
        """
        return self.has_superuser_clients and self.server_connections[server] >= CLIENT_CONNECTIONS_MAX

    def can_reach(self, server: str) -> bool:
        """Return False if an injected network partition separates this node from a server."""
        return not self.network.route(peer_of(server)).is_cut

    def path_to(self, server: str) -> str:
        """Return the socket path at which to connect to `server`, which is another one while the link is broken.

        The sessions that were using the broken link end, so that their clients connect again instead of waiting.
        """
        detour = self.find_detour(server)
        if server == self.primary:
            was_direct = not self._is_primary_behind_relay
            self._is_primary_behind_relay = detour is not None
            if detour is not None and was_direct:
                for session in list(self.sessions):
                    session.dismiss("the link between this node and the primary has failed")
                self._interrupt_connection_attempts()
        return detour or server

    def reachable_servers(self) -> list[str]:
        """Return the socket paths at which the servers can be reached now, the nearest first."""
        return [path for path in map(self.path_to, self.list_servers()) if self.can_reach(path)]

    def end_unreachable_sessions(self) -> None:
        """Hang up on handed-off clients whose server is now partitioned from this node.

        Their sockets lead directly to the other node, so the simulated partition would not affect them otherwise.
        """
        for remote_session in list(self.remote_sessions):
            if not self.can_reach(remote_session.server):
                remote_session.hang_up()

    async def end_stranded_sessions(self) -> None:
        """Until cancelled, end the sessions when their link has broken or this node has had no majority for a while.

        An isolated primary cannot learn that it was replaced, so a commit there would wait until the partition ends.
        If other nodes serve, `ClientRelease` usually ends the sessions sooner. It leaves them if none does.
        """
        last_healthy_at = self.now()
        while True:
            await wait_until_due(ISOLATION_CHECK_S)
            if self.primary is not None:
                self.path_to(self.primary)
            if self.sessions:
                self.pending_reset(True)  # This renews the node's write lease, so that no request has to wait for that.
            if self.has_valid_lease or not self.is_isolated():
                last_healthy_at = self.now()
            elif self.now() - last_healthy_at >= ISOLATED_SESSION_S:
                for session in list(self.sessions):
                    session.dismiss("this node has lost contact with the majority")

    def set_primary(self, primary: str | None) -> None:
        """Send new clients to `primary`, end the sessions of the previous one, and interrupt connection attempts.

        None means that no primary is known, so new clients wait. Nothing happens if the primary is unchanged.
        """
        if primary == self.primary:
            return
        self.primary = primary
        if self.has_local_primary:
            self._local_tenures += 1
        for session in list(self.sessions):
            session.dismiss()
        for remote_session in list(self.remote_sessions):
            # None may only mean that this node is stopping, which does not affect the sessions on other nodes.
            if primary not in (None, remote_session.server):
                remote_session.dismiss()
        self._interrupt_connection_attempts()

    def _interrupt_connection_attempts(self) -> None:
        while self.connection_attempts:
            self.connection_attempts.pop().reschedule(0)  # a time in the past, so it expires at once

    async def roll_back_idle_sessions(self) -> None:
        """Empty the transactions that clients have left open. A session that does not answer is left as it is."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SERVER_TIMEOUT_S):
                await asyncio.gather(*(session.roll_back() for session in self.sessions))

    def get_barrier(self, server: str) -> Barrier:
        """Return the commit barrier for `server`. A closed one is replaced, and its startup error is logged."""
        previous = self._barriers.get(server)
        if previous is None or previous.closed:
            if previous is not None and previous.startup_error:
                self._warn_once("cannot open the commit barrier", previous.startup_error)
            self._barriers[server] = Barrier(server, self.network, self.sync_delay)
        return self._barriers[server]

    def close(self) -> None:
        """Close the commit barriers and the sessions that look up roles."""
        for lookups in self._lookups.values():
            lookups.close()
        while self._barriers:
            _, barrier = self._barriers.popitem()
            barrier.close()

    async def choose_route(self, parameters: StartupParameters) -> Route | None:
        """Return the route for a client with these startup parameters, or None if no server is available now."""
        try:
            if asks_for_standby(parameters):
                return await self._choose_read_only_route(parameters)
            return await self._route_to(self.primary, parameters)
        except ServerError as error:
            self._warn_once("cannot look up a client's role", str(error))
            return None

    def _warn_once(self, event: str, error: str) -> None:
        """Log an error unless it is the previous one. Every waiting client tries again many times a second."""
        if error != self._last_error:
            self._last_error = error
            log.warning(event, error=error)

    async def _choose_read_only_route(self, parameters: StartupParameters) -> Route | None:
        """Return a read-only route to the nearest standby that is replicating, or else to the primary.

        The route's parameters name the database without STANDBY_SUFFIX, and have the server's lag in LAG_SETTING.
        """
        database = parameters[b"database"].removesuffix(STANDBY_SUFFIX) or USER.encode()
        parameters = parameters | READ_ONLY | {b"database": database}
        for server in self.reachable_servers():
            with contextlib.suppress(ServerError, TimeoutError):
                async with asyncio.timeout(SERVER_TIMEOUT_S):
                    lag_ms = await _query_standby_lag_ms(server)
                    if lag_ms is not None:
                        lag = {LAG_SETTING: b"%d" % lag_ms}
                        return await self._route_to(server, parameters | lag, to_standby=True)
        return await self._route_to(self.primary, parameters | {LAG_SETTING: b"0"})

    async def _route_to(
        self, server: str | None, parameters: StartupParameters, *, to_standby: bool = False
    ) -> Route | None:
        """Return a route to `server`, with the default role in place of a forbidden or an unknown role.

        The route always turns `synchronous_commit` on. Returns None if `server` is None or cannot be reached. Raises
        ServerError if the role cannot be looked up.
        """
        if server is None:
            return None
        server = self.path_to(server)
        if not self.can_reach(server):
            return None
        role = parameters.get(b"user", b"").decode(errors="replace")
        needs_lookup = role not in (USER, SUPERUSER)
        if not (needs_lookup and await self._is_client_role(server, role)):
            role = USER
        return Route(server, parameters | SYNCHRONOUS_COMMIT | {b"user": role.encode()}, to_standby)

    async def _is_client_role(self, server: str, role: str) -> bool:
        """Return whether `role` exists on `server` now, and clients may have it. Raises ServerError."""
        find_role = FIND_CLIENT_ROLE if self.has_superuser_clients else FIND_ORDINARY_ROLE
        return bool(await self._lookup_on(server).read(find_role, [role]))

    async def count_lock_waits(self) -> int:
        """Return how many sessions of the primary are waiting for a lock, or 0 if it does not answer."""
        if self.primary is None:
            return 0
        with contextlib.suppress(ServerError, TimeoutError):
            async with asyncio.timeout(SERVER_TIMEOUT_S):
                [(count,)] = await self._lookup_on(self.path_to(self.primary)).read(COUNT_LOCK_WAITS, [])
                return int(count)
        return 0

    def _lookup_on(self, server: str) -> ReadingSession:
        if server not in self._lookups:
            self._lookups[server] = ReadingSession(server)
        return self._lookups[server]
