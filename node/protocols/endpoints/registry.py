"""Binds the ports of a node's protocols, and starts each protocol's server on its first connection.

Each protocol has two ports: the node's own, and one that all nodes of the host share (see shared_ports.py). They are
bound before the node announces them. A node does not depend on any protocol, so it keeps running if one fails to
start, and reports that in its status. A protocol's modules are imported on a thread, which keeps the event loop
responsive.

A *protocol* is the server for one kind of client, such as Redis or Kafka. An *engine* implements the data service
behind one or more protocols. A node's *peers* are the other nodes. A *local cluster* has all its nodes on one host; in
any other, nodes reach each other's protocols through a further port, the *peer port*.

Task names and stored settings use the older words "door" for a protocol and "resident" for an engine's
background tasks.

Protocols and engines are discovered by their files (see cluster/extensions.py):

- A protocol's `protocol.json` lists the services of a protocol and the environment variables of its clients.
- Its `endpoint.py` defines `open_endpoint(endpoints, sockets)`, which accepts connections with
  `listeners.listen`. It returns a function that stops accepting and finishes the requests in progress.
- Its `standing_hook.py` defines `create_hooks(settings)`, if a reset concerns the protocol even before it has started.
  It returns `ResetHook`s by name.
- An engine's `programs.py` defines `find`, if the protocol needs programs on the host. It raises a LookupError
  that says what to install.
- Its `background.py` defines `TASKS_CLASS`, if the engine has tasks that run from the start of the node
  (see node/engines/background.py).
"""

import asyncio
import contextlib
import importlib
import socket
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from tenfold.cluster import extensions
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.extensions import Part
from tenfold.cluster.local.cluster_file import HOST
from tenfold.cluster.local.free_ports import reserve_on_ipv6
from tenfold.cluster.node_address import find_mismatch, recipient_of
from tenfold.cluster.periodic import wait_until_due
from tenfold.cluster.ports import Channel, Spawn
from tenfold.cluster.protocols import INTERNAL_PRINCIPAL_PREFIX, PROTOCOLS, STANDARD_PORTS, ProtocolSettings
from tenfold.cluster.security.addresses import canonical_host, join_address, split_address
from tenfold.cluster.security.closed_clients import delay_closes, unix_socket_path
from tenfold.cluster.security.listening import bind_and_listen, resolve_family
from tenfold.node.app import Node
from tenfold.node.directories import cluster_directory
from tenfold.node.engines.background import BackgroundTasks
from tenfold.node.engines.host import Parts
from tenfold.node.engines.reset.hook import ResetHook
from tenfold.node.engines.two_phase_commit import recovery
from tenfold.node.faults.channels import faulty_dial
from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.node_faults import NodeFaults
from tenfold.node.late_imports import load_module
from tenfold.node.metrics.requests import RequestCounters
from tenfold.node.placement.serving import CHECK_EVERY_S
from tenfold.node.protocols.endpoints.listeners import BACKLOG, OwnSocket
from tenfold.node.protocols.endpoints.peer_port import START_PREFIX, PeerPort
from tenfold.node.protocols.endpoints.release import ClientRelease
from tenfold.node.protocols.endpoints.shared_ports import SharedPorts
from tenfold.node.protocols.endpoints.tls import EndpointTls
from tenfold.node.security.node_security import NodeSecurity
from tenfold.node.transport.detours import Detours
from tenfold.node.transport.in_process import InProcessChannel
from tenfold.node.transport.peer_streams import PEER_PORT, PeerStreams
from tenfold.node.transport.server import Server
from tenfold.proto.gen.node_pb2 import StatusReply

if TYPE_CHECKING:
    from tenfold.client.embedding import EmbeddedClient  # imported on first use, to keep the node's start fast

PRINCIPAL = f"{INTERNAL_PRINCIPAL_PREFIX}node"
CACHE_PROTOCOL = "redis"
"""Its server runs the cache, and its port carries the cache's links between nodes. Both exist when it is disabled."""
CLIENT_RETRY_S = 0.2
CONNECT_TIMEOUT_S = 1.0
FAILURE_CHARS_MAX = 300
DETOURS_MAX = 4
"""With more unreachable peers, the node seeks no detours. Its probes would burden a large cluster that is starting."""
OPEN_WITHIN_S = 5.0
"""After this, an isolated node closes the connections that wait for a protocol to start."""

log = structlog.get_logger("endpoints")


class Endpoints:
    """The protocol endpoints of one node, and the in-process client and background tasks that they share."""

    def __init__(
        self,
        host: str,
        settings: ProtocolSettings,
        previous_ports: Mapping[str, int],
        previously_used: Container[str] = (),
        on_started: Callable[[str], None] = lambda name: None,
        *,
        security: NodeSecurity | None = None,
        listen_host: str = "",
        fixed_ports: Mapping[str, int] | None = None,
        aliases: Iterable[str] = (),
    ) -> None:
        """Bind the node's own port for each enabled protocol.

        `host` is advertised, and also bound unless there is a `listen_host`. `aliases` are further host names of this
        node. `security` provides the TLS contexts. `on_started` is called with each protocol that has started.

        `previous_ports` are the ports of the node's last run, which are reused if they are free. `previously_used`
        are the protocols that had clients in that run. `fixed_ports` take precedence over `previous_ports`, and
        OSError is raised if one of them is taken.
        """
        self.host = host
        self.listen_host = listen_host or host
        self.host_names = frozenset(map(canonical_host, [host, *aliases]))
        """The names and addresses by which clients may call this node, besides those of loopback."""
        self.security = security or NodeSecurity(settings)
        self.settings = settings
        self.unavailable = {
            name: reason for name in settings.enabled_protocols if (reason := _missing_requirement(name))
        }
        """The reason why an enabled protocol cannot be served, by protocol."""
        served = {*settings.enabled_protocols, CACHE_PROTOCOL}
        self._eager = {name for name in served if name in previously_used or has_data_directory(name)}
        """The protocols that start without waiting for a connection: they had clients in the last run, or they have
        a data directory on this node, which other nodes may need."""
        self._on_started = on_started
        self.lag_checks: dict[str, Callable[[], bool]] = {}
        """For each protocol that replicates its own data: a function that returns whether this node lags behind."""
        required_ports = fixed_ports or {}

        def bind(name: str) -> OwnSocket:
            return bind_own_port(self.listen_host, previous_ports.get(name, 0), required_ports.get(name, 0))

        self._sockets = {name: bind(name) for name in settings.enabled_protocols if name not in self.unavailable}
        if CACHE_PROTOCOL not in self._sockets:  # Nodes on other hosts use the peer port instead.
            link_host = self.listen_host if self.security.is_local_cluster else HOST
            self._sockets[CACHE_PROTOCOL] = bind_own_port(link_host, port=0)
        self.ports: dict[str, int] = {name: sock.getsockname()[1] for name, sock in self._sockets.items()}
        self._peer_port: PeerPort | None = None
        self.peer_streams: PeerStreams | None = None
        """The byte streams to the nodes on other hosts, once the endpoints are open. None in a local cluster."""
        if not self.security.is_local_cluster:
            self._peer_port = PeerPort(bind(PEER_PORT), self._start_on_demand)
        self.detours = Detours(lambda peer: self.node.relay.is_in_contact(peer))
        self.is_open = False
        self._starting: dict[str, float] = {}
        """The protocols that are starting, each with the loop's time at which it began."""
        self._failures: dict[str, str] = {}
        """The error of each protocol that has failed to start."""
        self.shared = SharedPorts()
        self.release = ClientRelease(self.shared, settings, self.ports, is_local_cluster=self.security.is_local_cluster)
        self._configure_sockets()
        self._reservations: list[socket.socket] = []
        self.requests = RequestCounters()
        self.node: Node  # `open` sets this and `faults`
        self.faults: NodeFaults
        self._backgrounds: dict[str, BackgroundTasks] = {
            name: module.TASKS_CLASS() for name, module in extensions.load_each(Part.ENGINE, "background").items()
        }
        self.reset_hooks: dict[str, ResetHook] = dict(self._backgrounds)
        for module in extensions.load_each(Part.PROTOCOL, "standing_hook").values():
            self.reset_hooks |= module.create_hooks(settings)
        self.parts = Parts(self._backgrounds.values())
        self._start_ended = {name: asyncio.Event() for name in self._sockets}
        """For each protocol: set once the attempt to start it has ended, whether or not it succeeded."""
        self._client: EmbeddedClient | None = None
        self._client_lock = asyncio.Lock()
        self._stops: dict[str, Callable[[], Awaitable[None]]] = {}
        """The function that stops each running protocol."""
        self._stopping: dict[str, asyncio.Future[None]] = {}
        """The calls of those functions, once `close` has started them."""

    def _configure_sockets(self) -> None:
        """Give each protocol's socket the node's host names and its TLS setting, and delay closes where needed."""
        context = self.security.server_context()
        for name, sock in self._sockets.items():
            sock.host_names = self.host_names
            sock.release = self.release
            sock.admits_only_own_user = self.settings.admits_only_own_user
            sock.delays_closes = PROTOCOLS[name].identifies_closed_clients
            if sock.delays_closes:
                delay_closes(sock)
            if context is not None:
                sock.tls = EndpointTls(name, lambda: context, is_required=not self.security.is_local_cluster)
                if sock.delays_closes:
                    sock.tls.serve_closing_clients(self.security.server_context())

    @property
    def addresses(self) -> dict[str, str]:
        """This node's own `host:port` for each protocol that it serves."""
        enabled = self.settings.enabled_protocols
        return {name: join_address(self.host, port) for name, port in self.ports.items() if name in enabled}

    @property
    def announced_ports(self) -> dict[str, int]:
        """The ports that this node announces to the other nodes: those of the protocols, and the peer port."""
        return self.ports if self._peer_port is None else {**self.ports, PEER_PORT: self._peer_port.number}

    @property
    def handlers(self) -> list[tuple[str, object]]:
        """The RPC services that the endpoints and the engines' background tasks offer to other nodes."""
        of_engines = [handler for background in self._backgrounds.values() for handler in background.handlers]
        return [("Detour", self.detours), *of_engines]

    async def share_ports(self, cluster_key: str, node: str) -> None:
        """Take the sockets of the shared ports from the other nodes of this host, and bind those that none has.

        `cluster_key` is the name under which the cluster's processes on this host find each other, and `node` is
        this node's name. A port stays unbound for now if its protocol starts at once and a process that passed no
        socket already listens there.
        """
        fixed_ports = [port for name in self._sockets for port in self.settings.further_ports_of(name)]
        if self.settings.has_standard_ports:
            fixed_ports += [port for name, port in self.settings.ports.items() if name in STANDARD_PORTS]
        # A client of `localhost` may try ::1 first.
        self._reservations += filter(None, map(reserve_on_ipv6, fixed_ports))
        self.shared.join(cluster_key, node)
        for name, sock in self._sockets.items():
            if name in self.addresses and (port := self.settings.ports.get(name)):
                sock.shared = self.shared.add((self.host, port), self.settings.further_ports_of(name))
                sock.shared.delays_closes = sock.delays_closes
                if self.security.is_local_cluster and self.settings.asks_kernel_for_user(name):
                    sock.shared.unix_path = unix_socket_path(cluster_directory(), name)
        async with self.shared.fetch_sockets():
            self._bind_missing_shared_ports()

    def _bind_missing_shared_ports(self) -> None:
        for sock in self._sockets.values():
            if sock.shared is not None and not sock.shared.sockets:
                self.shared.bind(sock.shared)

    def open(self, node: Node, spawn: Spawn) -> None:
        """Attach the endpoints to the running `node`, open the peer port, and start all tasks with `spawn`.

        The tasks are those of the engines, the recovery of transactions, the watch over the peers, and for each
        protocol a task that starts it when it is needed.
        """
        self.node = node
        self.faults = node.faults
        self.is_open = True
        node.cache_gateway.start_engine = lambda: self._start_on_demand(CACHE_PROTOCOL)
        node.reports.counters["release"] = lambda: {"clients_released": self.release.released}
        node.reports.not_ready["protocols"] = self._protocols_not_ready
        node.reports.status["protocols"] = self._report_starting
        if self._peer_port is not None:
            self.peer_streams = self._peer_port.open(node, self.security, spawn)
        for name, sock in self._sockets.items():
            spawn(self._start_protocol(name, sock), f"protocol {name}")
        for name, background in self._backgrounds.items():
            spawn(background.run(self), f"resident {name}")
        spawn(recovery.sweep(node, self.client), "sweep transactions")
        spawn(self._watch_peers(), "watch peers")
        for name, reason in self.unavailable.items():
            log.warning("protocol not started", protocol=name, error=reason)

    async def _start_protocol(self, name: str, sock: OwnSocket) -> None:
        """Wait for the first connection if necessary, then start the protocol. A failure closes its ports."""
        try:
            if name not in self._eager:
                await wait_for_connection(sock)
            if self.node.stopping:
                return
            self._starting[name] = asyncio.get_running_loop().time()
            module_name = f"{extensions.package(Part.PROTOCOL, PROTOCOLS[name].folder)}.endpoint"
            module = await load_module(module_name)
            # `OPEN_WITHIN_S` begins after the import, which is slow on a busy host and can make the node look isolated.
            if sock.shared is not None:
                asyncio.get_running_loop().call_later(OPEN_WITHIN_S, sock.shared.mark_overdue)
            if sock.tls is not None:
                sock.tls.refusal = getattr(module, "PLAINTEXT_REFUSAL", b"")  # Some protocols have no such message.
            self._stops[name] = await module.open_endpoint(self, [sock])
            log.info("protocol started", protocol=name, port=self.ports[name])
            self._on_started(name)
        except Exception as error:
            sock.close()
            if sock.shared is not None:
                sock.shared.close()
            self._eager.discard(name)
            self._failures[name] = f"{type(error).__name__}: {error}"[:FAILURE_CHARS_MAX]
            log.error("protocol not started", protocol=name, exc_info=error)
        finally:
            self._starting.pop(name, None)
            self._start_ended[name].set()  # `start_and_wait` must also learn of a failure

    def is_in_use(self, name: str) -> bool:
        """Return whether a protocol runs on this node, or is starting because it had clients in the last run."""
        return name in self._stops or (name in self._eager and name in self._sockets)

    async def start_and_wait(self, name: str) -> None:
        """Start a protocol that another one requires, unless it runs already. Raises RuntimeError if it cannot."""
        if self._start_on_demand(name):
            await self._start_ended[name].wait()
        if name not in self._stops:
            raise RuntimeError(f"the protocol {name} is required, but does not run")

    async def _watch_peers(self) -> None:
        """Until the node stops, report silent peers, release clients if necessary, and avoid unresponsive nodes."""
        peers = self.node.peers
        while not self.node.stopping:
            await wait_until_due(CHECK_EVERY_S)
            members = peers.members()
            silent = [peer for peer in members if not peers.liveness.is_heard(peer)]
            serving_groups = self.shared.serving_groups() if self.security.is_local_cluster else None
            self.node.serving.check(self.shared.unheard_by(), serving_groups)
            self.shared.set_health(members, silent, can_serve=self.node.serving.can_serve)
            self.release.check(self.node, asyncio.get_running_loop().time())
            if self._client is not None:
                for peer in sorted(self.shared.unresponsive_nodes() - self._client.relays.keys()):
                    self._client.avoid_node(peer, 2 * CHECK_EVERY_S)  # lasts beyond the next check
                unreachable = {*silent} | ({*members} - {*peers.up()})
                # Only protocols need detours. The client's own calls seek a relay when they fail.
                if self._stops and len(unreachable) <= DETOURS_MAX:
                    for peer in sorted(unreachable):
                        self._client.seek_relay(peer)

    def serving_peers(self) -> list[str]:
        """Return the other nodes that clients may be sent to: the responsive ones, and those behind a relay.

        A node that is cut off names them all. Otherwise its clients would believe that it is the only one left.
        """
        if self.node.serving.is_cut_off:
            return sorted(self.node.peers.members())
        return sorted({*self.responsive_peers(), *self.detours.nodes()})

    def responsive_peers(self) -> list[str]:
        """Return the other nodes that this one can call directly: those that are connected and not unresponsive.

        Being connected is not enough, because a paused node's connection stays up for many seconds.
        """
        unresponsive = self.shared.unresponsive_nodes()
        return [peer for peer in self.node.peers.up() if peer not in unresponsive]

    def _report_starting(self) -> StatusReply:
        """Report the protocols that have failed, and those that are starting, also for their first client.

        A rolling restart and `up` wait for them. `up` would wait in vain for a node that is cut off, because a protocol
        needs a majority to start.
        """
        names = sorted(self._starting)
        slow_if_before = asyncio.get_running_loop().time() - OPEN_WITHIN_S
        return StatusReply(
            behind=names,
            starting=() if names and self.node.serving.is_cut_off else names,
            protocol_failures=self._failures,
            awaited_protocols=[name for name in names if name in self._eager or self._starting[name] < slow_if_before],
        )

    def _protocols_not_ready(self) -> list[str]:
        """Return the protocols in use that are still starting, or whose data has yet to catch up."""
        starting = self._eager & (self._sockets.keys() - self._stops.keys())
        lagging = {name for name, is_lagging in self.lag_checks.items() if is_lagging()}
        return sorted(starting | lagging)

    def hook(self, protocol: str) -> RequestHook:
        """Create the hook that provides a protocol's credentials, injects faults into its requests and counts them."""
        return self.node.request_hook(protocol)

    def port(self, name: str, node: str) -> int:
        """Return the port on which `node` serves the protocol `name`, or 0 if it has not announced one yet."""
        ports = self.ports if node == self.node.config.node else self.node.peers.protocol_ports.get(node, {})
        return ports.get(name, 0)

    def host_of(self, node: str) -> str:
        """Return the advertised host of this node or of a peer."""
        return self.host if node == self.node.config.node else split_address(self.node.peers.address_of(node))[0]

    def serve_peers(self, name: str, factory: Callable[[], asyncio.Protocol]) -> None:
        """Serve the streams that nodes on other hosts open to the protocol `name`. A local cluster has none."""
        if self._peer_port is not None:
            self._peer_port.offer(name, factory)

    def _start_on_demand(self, name: str) -> bool:
        """Start a protocol as its first connection would. Return False if this node does not serve it."""
        sock = self._sockets.get(name)
        if sock is None or _is_closed(sock):  # the protocol failed to start or has stopped
            return False
        sock.start_requested.set()
        return True

    async def start_on_peers(self, name: str, nodes: Iterable[str]) -> set[str]:
        """Connect to the protocol `name` on other nodes, which starts it there. Return the nodes that were reached."""

        async def try_connect(node: str) -> bool:
            """Connect to the protocol on `node`, and return whether that succeeded within the timeout."""
            with contextlib.suppress(OSError):
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    await self.faults.network.route(node).wait_until_connectable()
                    if self.peer_streams is not None:
                        await self.peer_streams.connect(node, START_PREFIX + name, asyncio.Protocol())
                    else:
                        _, writer = await asyncio.open_connection(self.host, self.port(name, node))
                        writer.close()
                return True
            return False

        nodes_with_port = [node for node in nodes if self.port(name, node)]
        outcomes = await asyncio.gather(*map(try_connect, nodes_with_port))
        return {node for node, connected in zip(nodes_with_port, outcomes, strict=True) if connected}

    async def client(self) -> EmbeddedClient:
        """Return the client that the whole process shares. The first call waits until the cluster answers.

        It is created and started on first use, and its connections are subject to this node's injected network
        faults.
        """
        if self._client is not None:
            return self._client
        async with self._client_lock:
            await asyncio.gather(*map(load_module, client_modules()))
            from tenfold.client.core.tasks import LoopClock
            from tenfold.client.embedding import EmbeddedClient

            clock = LoopClock(self.faults.clock.wall_offset_ms)
            dial = faulty_dial(self.faults.network, self._dial_for_client)
            while self._client is None:
                client = EmbeddedClient([self.node.address], principal=PRINCIPAL, dial=dial, clock=clock)
                try:
                    await client.start()
                    for background in self._backgrounds.values():
                        background.configure_client(client, self.node.config.node)
                    self._client = self.detours.client = client
                    self.release.on_replaced.append(client.give_up_requests)
                except TenfoldError:  # the cluster may need a while to answer
                    await asyncio.sleep(CLIENT_RETRY_S)
            return self._client

    def _dial_for_client(self, address: str) -> Channel:
        """Open a channel for the shared client. Its calls to this node stay inside the process."""
        channel = self.security.client_dial(address)
        server = self.node.server
        is_for_other_node = find_mismatch(recipient_of(address), self.node.config.node_address.recipient)
        if address == self.node.address and not is_for_other_node and isinstance(server, Server):
            return InProcessChannel(channel, server.multiplexed_handlers)
        return channel

    async def close(self) -> None:
        """Stop all protocols before the node stops. New clients then reach the other nodes of the host."""
        self.shared.close()
        for reservation in self._reservations:
            reservation.close()
        for name, sock in self._sockets.items():
            if name not in self._stops and not _is_closed(sock):
                asyncio.get_running_loop().remove_reader(sock)
                sock.close()
        self._stopping = {name: asyncio.ensure_future(stop()) for name, stop in self._stops.items()}
        await asyncio.gather(*self._stopping.values())

    async def wait_closed(self) -> None:
        """After the node has stopped, wait for the protocols that can finish their requests without it."""
        await asyncio.gather(*(stopping for name, stopping in self._stopping.items() if PROTOCOLS[name].outlives_node))


def has_data_directory(name: str) -> bool:
    """Return whether a protocol keeps files of its own in the node's directory, which is the working directory."""
    return Path(name).exists()


def _missing_requirement(name: str) -> str:
    """Return what must be installed before the protocol can be served, or "" if nothing is missing."""
    protocol = PROTOCOLS[name]
    for module in protocol.needs:
        if find_spec(module) is None:
            return f"{module} is not installed; pip install 'tenfold[{protocol.extra}]'"
    try:
        if programs := extensions.modules(Part.ENGINE, "programs").get(name):
            importlib.import_module(programs).find()
    except LookupError as error:
        return str(error)
    return ""


def client_modules() -> list[str]:
    """Return what the shared client would otherwise import on the event loop; see node/late_imports.py."""
    services = sorted(extensions.folders(Part.CLIENT).keys() & extensions.folders(Part.ENGINE).keys())
    packages = [extensions.package(Part.CLIENT, name) for name in services]
    return ["tenfold.client.embedding", "tenfold.client.txn", *packages]


def _is_closed(sock: socket.socket) -> bool:
    return sock.fileno() < 0


def bind_own_port(host: str, port: int, fixed_port: int = 0) -> OwnSocket:
    """Listen on `fixed_port`, or if that is 0, on `port` with any free port as the fallback.

    A `port` of 0 lets the kernel choose. Raises OSError if `fixed_port` is taken or `host` cannot be bound.
    """
    sock = OwnSocket(resolve_family(host))
    try:
        bind_and_listen(sock, host, fixed_port or port, BACKLOG)
    except OSError as error:
        if fixed_port or not port:
            raise OSError(error.errno, f"cannot listen on {join_address(host, fixed_port)}: {error.strerror}") from None
        log.warning("the port of a protocol is already in use", port=port, error=str(error))
        return bind_own_port(host, port=0)  # the kernel chooses
    return sock


async def wait_for_connection(sock: OwnSocket) -> None:
    """Return when a connection waits on the node's own or the shared port, or when `sock.start_requested` is set.

    The connection stays in the accept queue until the protocol has started.
    """
    loop = asyncio.get_running_loop()
    start_requested = sock.start_requested
    loop.add_reader(sock, start_requested.set)
    if sock.shared is not None:
        sock.shared.watch(start_requested.set)
    try:
        await start_requested.wait()
    finally:
        # The connection is still queued, so a reader that stayed would be called in every iteration of the loop.
        if sock.shared is not None:
            sock.shared.watch(None)
        if not _is_closed(sock):  # a stopping node has already removed the reader and closed the socket
            loop.remove_reader(sock)
