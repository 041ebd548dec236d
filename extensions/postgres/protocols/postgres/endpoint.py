"""Creates and connects the parts of a node's Postgres service, and stops them again.

- `Server` is the node's own Postgres process, which is the primary or a standby.
- `Member` takes part in electing the primary. The primary's lease is the time during which it is the only one.
- `Proxy` connects SQL clients to the right server. `HandoffListener` takes over clients' sockets from other nodes.
- `Relay` carries the replication stream, and `Tunnels` make the servers on other hosts reachable by Unix sockets.
- `Configurator` applies the users' Postgres settings to the server.

The service starts on demand. The first node that gets a client makes the others start too, by connecting to their
endpoints.
"""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from pathlib import Path

from tenfold.extensions.postgres.engine.configurator import Configurator
from tenfold.extensions.postgres.engine.member import Member
from tenfold.extensions.postgres.engine.ports import Ports
from tenfold.extensions.postgres.engine.processes import stop_inherited_server
from tenfold.extensions.postgres.engine.relay import Relay
from tenfold.extensions.postgres.engine.server import Server
from tenfold.extensions.postgres.engine.sockets import DETOURS_FOLDER, peer_of
from tenfold.extensions.postgres.engine.tunnels import SERVICE, Tunnels, connect_to_own_server
from tenfold.extensions.postgres.protocols.postgres.client_connection import ClientConnection
from tenfold.extensions.postgres.protocols.postgres.dump import DumpSessions
from tenfold.extensions.postgres.protocols.postgres.errors import INVALID_AUTHORIZATION, PostgresError
from tenfold.extensions.postgres.protocols.postgres.handoff import HandoffListener
from tenfold.extensions.postgres.protocols.postgres.proxy import POLL_S, Proxy
from tenfold.extensions.postgres.protocols.postgres.reset import PostgresReset
from tenfold.extensions.postgres.protocols.postgres.row_security import RowSecurityWatch
from tenfold.node.engines.reset.background import ResetTasks
from tenfold.node.engines.reset.write_lease import WriteLease
from tenfold.node.faults.connections import with_network_faults
from tenfold.node.protocols.endpoints.listeners import Listener, listen
from tenfold.node.protocols.endpoints.registry import Endpoints
from tenfold.node.protocols.endpoints.tls import REQUIRES_TLS
from tenfold.proto.gen.node_pb2 import StatusReply
from tenfold.proto.gen.telemetry_pb2 import TelemetryReply

PLAINTEXT_REFUSAL = PostgresError(INVALID_AUTHORIZATION, REQUIRES_TLS.decode()).encode()
LEAVE_TO_PEERS_S = 10.0
"""How long a restarted node leaves new clients to the other nodes while it does not know the primary."""


async def open_endpoint(endpoints: Endpoints, sockets: Sequence[socket.socket]) -> Callable[[], Awaitable[None]]:
    """Serve SQL clients on `sockets`, and return the function that stops the proxy and the server."""
    node = endpoints.node
    await stop_inherited_server()  # A node that has restarted itself with execve still has its old server.
    tunnels = None if endpoints.peer_streams is None else Tunnels(endpoints.peer_streams)
    settings = endpoints.settings
    server = Server(
        node.config.node,
        settings.secret,
        node.faults,
        tunnels,
        has_superuser_clients=settings.has_sql_superuser,
        is_disposable=settings.is_disposable,
    )
    endpoints.serve_peers(SERVICE, partial(connect_to_own_server, server.socket_path))
    proxy = _create_proxy(endpoints, server)
    detours = _set_up_detours(endpoints, server, proxy)
    relay = Relay(node.faults.network)
    relay_listener = await relay.listen(server.relay_path)
    make_connection = partial(ClientConnection, proxy)
    handoff_listener = HandoffListener(server.handoff_path, lambda: proxy.has_local_primary, make_connection)
    listeners: list[Listener] = []

    async def accept_clients() -> None:
        """Start to listen. A restarted node first waits, up to a limit, until it knows the primary."""
        # If this node has data then so do the others. They serve the port that all nodes share in the meantime.
        await _wait_for_primary(proxy, LEAVE_TO_PEERS_S if server.has_data else 0)
        for sock in sockets:
            listeners.append(await listen(sock, make_connection))

    async def wake_peers(nodes: Collection[str]) -> set[str]:
        """Make other nodes start their Postgres service, and return those that were reached."""
        return await endpoints.start_on_peers("postgres", nodes)

    if not server.has_data:  # The service may be new in the whole cluster, and an election needs the other nodes.
        await wake_peers(set(node.map.addresses()) - {node.config.node})
    client = await endpoints.client()
    ports = Ports(
        client,
        server,
        relay,
        proxy,
        node.ports.clock,
        node.map.staying_members,
        wake_peers,
        node.map.zones,
        node.health,
    )
    member = Member(ports, endpoints.settings.secret)
    _register_callbacks(endpoints, member, proxy, server)
    configurator = Configurator(client, server, lambda: proxy.has_local_primary)
    tasks = [
        asyncio.create_task(work)
        for work in (member.run(), configurator.run(), accept_clients(), proxy.end_stranded_sessions())
    ]

    async def stop() -> None:
        """Stop accepting clients, end the background tasks and the server, and close the remaining sockets."""
        for listener in listeners or sockets:  # the bare sockets, if `accept_clients` has not started to listen
            listener.close()
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await member.stop()
        proxy.close()
        relay_listener.close()
        handoff_listener.close()
        server.remove_sockets()
        detours.close()

    return stop


def _create_proxy(endpoints: Endpoints, server: Server) -> Proxy:
    """Return a proxy that uses the node's clock, its view of the other nodes, and its injected faults."""
    node = endpoints.node
    proxy = Proxy(partial(_list_servers, endpoints, server), server.socket_path)
    proxy.has_superuser_clients = server.has_superuser_clients
    if server.has_superuser_clients:
        proxy.row_security = RowSecurityWatch(Path.cwd())  # A node runs in its own directory.
    proxy.confirms_commits = not server.is_disposable
    proxy.used_databases = server.used_databases
    proxy.is_isolated = lambda: not endpoints.node.serving.can_serve
    proxy.pending_reset = WriteLease(node, endpoints.parts[ResetTasks].barrier, endpoints.client).pending
    endpoints.release.handed_off = lambda: {session.client_fd for session in proxy.remote_sessions}
    proxy.hook = endpoints.hook("postgres")
    proxy.hook.tracer.count_lock_waits = proxy.count_lock_waits
    proxy.now = node.ports.clock.monotonic
    proxy.network = node.faults.network
    proxy.sync_delay = server.injected_sync_delay
    node.faults.on_change.append(proxy.end_unreachable_sessions)
    node.reports.telemetry["postgres"] = lambda: TelemetryReply(postgres=proxy.status())
    return proxy


def _set_up_detours(endpoints: Endpoints, server: Server, proxy: Proxy) -> Tunnels:
    """Let clients reach a server behind a broken link through a third node, and be that node for others."""
    tunnels = Tunnels(endpoints.detours, DETOURS_FOLDER)

    def find_detour(path: str) -> str | None:
        peer = peer_of(path)
        return tunnels.socket_of(peer) if endpoints.detours.relay_to(peer) else None

    async def connect_directly(peer: str, protocol: asyncio.Protocol) -> None:
        route = proxy.network.route(peer)
        await route.wait_until_connectable()
        connection = with_network_faults(route, protocol)
        await asyncio.get_running_loop().create_unix_connection(lambda: connection, server.socket_of(peer))

    proxy.find_detour = find_detour
    endpoints.detours.offer(SERVICE, connect_directly)
    return tunnels


def _register_callbacks(endpoints: Endpoints, member: Member, proxy: Proxy, server: Server) -> None:
    """Make the service take part in the node's rotations of the secret, its readiness checks and its resets."""
    endpoints.security.on_secret_changed.append(lambda: member.change_secret(endpoints.settings.secret))
    # The node does not report itself as ready while its server is catching up.
    endpoints.lag_checks["postgres"] = lambda: member.is_catching_up
    endpoints.node.reports.status["postgres"] = lambda: StatusReply(postgres_trouble=member.trouble)
    endpoints.parts.add(proxy)
    endpoints.parts.add(server)
    endpoints.parts.add(DumpSessions(server))
    endpoints.reset_hooks["postgres"] = PostgresReset(proxy, endpoints.settings, server)


def _list_servers(endpoints: Endpoints, local_server: Server) -> list[str]:
    """Return the socket paths of the servers, this node's first.

    Nodes that do not respond, such as paused ones, are omitted because they would make a client wait.
    """
    unresponsive = endpoints.shared.unresponsive_nodes() - {*endpoints.detours.nodes()}
    peers = endpoints.node.map.addresses().keys() - unresponsive - {local_server.node}
    return [local_server.socket_path, *map(local_server.socket_of, sorted(peers))]


async def _wait_for_primary(proxy: Proxy, timeout_s: float) -> None:
    """Return when the proxy knows a primary with a valid lease, or after `timeout_s`."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while proxy.primary is None or not proxy.has_valid_lease:
                await asyncio.sleep(POLL_S)
