"""The ports that this process shares with the others of its cluster, and the health check for them.

The *siblings* of a process are the other processes of its cluster on this host: nodes, and workers of the HTTP
gateway (the edge). The *peers* of a node are the other nodes of the cluster. A peer is *silent* if nothing has arrived
from it recently. In an *exchange*, two siblings send each other their listening sockets and a health report.

A starting process takes the listening sockets from its siblings and binds only those that none of them has. A node
is isolated when it does not have two-way contact with a majority of the nodes, or has withdrawn because it cannot write
to its disk. It then stops accepting at each shared address that a healthy sibling serves. Like a load balancer whose
targets are all unhealthy, it keeps accepting at the others, so that clients get an error instead of waiting in the
queue.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Collection, Sequence
from contextlib import AbstractAsyncContextManager

import structlog

from tenfold.cluster.periodic import wait_until_due
from tenfold.cluster.ring.zones import is_majority
from tenfold.cluster.scale import is_large
from tenfold.node.protocols.endpoints.listeners import Address, SharedPort
from tenfold.node.protocols.endpoints.siblings import Report, Siblings
from tenfold.proto.gen.meta_pb2 import ShardMap

CHECK_EVERY_S = 0.25
REPORT_VALID_S = 1.0
"""How long an isolated node relies on a sibling's report that it serves an address."""

log = structlog.get_logger("shared_ports")


class SharedPorts:
    """The shared ports of one process. Until `join`, it binds every port itself and passes nothing on."""

    def __init__(self) -> None:
        self.isolated = False
        self.has_withdrawn = False  # takes effect with the next `set_peers`
        self._name = ""
        self._ports: dict[Address, SharedPort] = {}
        self._siblings: Siblings | None = None
        self._reports: dict[str, Report] = {}  # the latest of each sibling, by its name
        self._peers: frozenset[str] = frozenset()
        self._silent: frozenset[str] = frozenset()
        self._shard_map: ShardMap | None = None
        self._is_exchange_scheduled = False

    def join(self, key: str, name: str) -> None:
        """Start exchanges with the processes that have the same `key` (see `siblings.cluster_key`), as `name`."""
        self._name = name
        self._siblings = Siblings(key, self)
        self._siblings.spawn(self._run_exchange_loop())

    def close(self) -> None:
        """Leave the siblings and release all sockets."""
        siblings = self._siblings
        self._siblings = None
        if siblings is not None:
            siblings.close()
        while self._ports:
            _, port = self._ports.popitem()
            port.close()

    def add(self, address: Address, further_ports: Sequence[int] = ()) -> SharedPort:
        """Register and return a new port for `address`, in place of any previous one.

        It has no sockets yet. `exchange` fetches those of the siblings, and `bind` creates one.
        """
        port = SharedPort(address, self.bind, further_ports)
        self._ports[address] = port
        return port

    async def exchange(self) -> None:
        """Exchange sockets and reports with the siblings. A paused sibling delays this by half a second.

        If a sibling does not answer, the exchange is repeated later in the background.
        """
        if self._siblings is not None:
            await self._siblings.exchange()

    def fetch_sockets(self) -> AbstractAsyncContextManager[None]:
        """Fetch the sockets of all ports from the siblings. Bind those that are still missing inside the block."""
        assert self._siblings is not None, "`join` comes first"
        return self._siblings.fetch_sockets(lambda: all(port.sockets for port in self._ports.values()))

    def bind(self, port: SharedPort) -> None:
        """Create a socket for `port` and give it to the siblings. A failure is logged."""
        try:
            port.bind()
        except OSError as error:
            log.warning("cannot listen on a shared port", port=port.address[1], error=str(error))
        else:
            self.exchange_soon()

    # -- health -------------------------------------------------------------------------------------------------------

    def set_peers(self, peers: Collection[str], silent: Collection[str], shard_map: ShardMap | None = None) -> None:
        """Record the other nodes of the cluster, and which of them are silent. `shard_map` has their zones.

        This repeats the health check, and starts an exchange if the set of silent peers has changed.
        """
        changed = self._silent != frozenset(silent)
        self._peers = frozenset(peers)
        self._silent = frozenset(silent)
        self._shard_map = shard_map
        self._check_health()
        if changed and self._siblings is not None:
            self._siblings.announce_report()

    def unresponsive_nodes(self) -> frozenset[str]:
        """Return the peers that are silent both for this node and for every sibling node that it hears.

        An isolated node returns none, because the fault may be its own.
        """
        if self.isolated:
            return frozenset()
        reports = [self._reports[peer] for peer in self._peers - self._silent if peer in self._reports]
        return self._silent.intersection(*(report.silent for report in reports))

    def has_serving_peer(self) -> bool:
        """Return whether a sibling node has just reported that it serves. Only an isolated node keeps asking."""
        oldest_s = time.monotonic() - REPORT_VALID_S
        return any(report.time_s > oldest_s and self._serves_without_us(report) for report in self._reports.values())

    def ask_for_serving_peer(self) -> bool:
        """Ask whether a sibling node serves. This blocks, and is for another thread while the event loop is frozen."""
        own_report = Report(self._name, time.monotonic(), sorted(self._silent), serving=[], wants_sockets=False)
        siblings = self._siblings
        return siblings is not None and any(map(self._serves_without_us, siblings.ask_blocking(own_report)))

    def _serves_without_us(self, report: Report) -> bool:
        """Return whether a report is from a healthy node that hears a majority besides this one."""
        heard = self._peers.difference(report.silent)
        is_healthy_node = report.name in self._peers and bool(report.serving or not self._ports)
        return is_healthy_node and is_majority(heard, [self._name, *self._peers], self._shard_map)

    def _check_health(self) -> None:
        """Decide whether this node is isolated, and which addresses a healthy sibling serves. Inform the ports."""
        cannot_hear_us = {name for name, report in self._reports.items() if self._name in report.silent}
        in_contact = self._peers - self._silent - cannot_hear_us
        has_majority = is_majority([self._name, *in_contact], [self._name, *self._peers], self._shard_map)
        isolated = self.has_withdrawn or not has_majority
        if isolated != self.isolated:
            self.isolated = isolated
            log.info("lost contact with the majority" if isolated else "regained contact with the majority")
        oldest_s = time.monotonic() - REPORT_VALID_S
        served = {
            address
            for report in self._reports.values()
            if isolated and report.time_s > oldest_s
            for address in report.serving
        }
        for address, port in self._ports.items():
            port.set_health(isolated=isolated, served_elsewhere=address in served)

    async def _run_exchange_loop(self) -> None:
        """Until cancelled, start an exchange at each check if this node is isolated or an exchange has failed.

        A healthy cluster exchanges nothing. An isolated node has to notice when the sibling it relies on fails.
        """
        while True:
            await wait_until_due(CHECK_EVERY_S)
            if self.isolated:
                self._check_health()
            if self._siblings is not None:
                self._siblings.check(polls=self.isolated)

    def exchange_soon(self) -> None:
        """Start an exchange in the background."""
        if self._siblings is not None and not self._is_exchange_scheduled:  # One serves all sockets bound until then.
            self._is_exchange_scheduled = True
            self._siblings.spawn(self._run_scheduled_exchange())

    async def _run_scheduled_exchange(self) -> None:
        self._is_exchange_scheduled = False
        await self.exchange()

    # -- called by `Siblings` during an exchange (its `LocalSide`) ----------------------------------------------------

    def sockets(self) -> list[socket.socket]:
        """Return the listening sockets of all ports."""
        return [listener for port in self._ports.values() for listener in port.sockets.values()]

    def report(self) -> Report:
        """Return this process's health report."""
        serving = [] if self.isolated else [address for address, port in self._ports.items() if port.sockets]
        return Report(self._name, time.monotonic(), sorted(self._silent), serving)

    def receive_socket(self, listener: socket.socket) -> None:
        """Adopt a sibling's listening socket, or close it if this process does not serve its address."""
        address = listener.getsockname()[:2]  # the host and the port; an IPv6 address has two more members
        port = next((port for port in self._ports.values() if address in port.addresses), None)
        if port is None:
            listener.close()
        else:
            port.adopt(listener)

    def receive_report(self, report: Report) -> None:
        """Record a sibling's report and repeat the health check, unless a newer report has already arrived."""
        previous = self._reports.get(report.name)
        if previous is None or previous.time_s < report.time_s:  # after a pause, old exchanges are still queued
            self._reports[report.name] = report
            if not is_large(len(self._peers)):  # Among many, the next periodic check serves all their reports.
                self._check_health()
