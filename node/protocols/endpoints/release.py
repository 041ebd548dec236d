"""Lets a node's clients go when it cannot serve them and another node can, in the same way for every protocol.

To *release* clients is to end their connections, so that their retries reach another node. There are three causes:

- The node has *withdrawn*, because its disk hangs or is full (node/placement/health.py).
- It is *cut off*: it has been isolated (shared_ports.py) at several checks in a row. If it still leads a shard, as an
  only replica does, it keeps its clients. Its subscribers are disconnected anyway, because they miss events.
- Its event loop is *frozen* (node/metrics/loop_watchdog.py). It then serves nothing, and all its connections end.

On one host, the other nodes confirm that they serve. On several hosts, a node that is cut off cannot ask, and assumes
so if they can form a majority. A client may come back, for example through a load balancer that has yet to notice, so
the release is repeated at growing intervals.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager

import structlog

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.protocols import PROTOCOLS, ProtocolSettings
from tenfold.cluster.ring.zones import is_majority
from tenfold.cluster.wire.local import checked_socket_name, socket_name
from tenfold.node.app import Node
from tenfold.node.protocols.endpoints.shared_ports import CHECK_EVERY_S, SharedPorts
from tenfold.node.transport.hang_up import Place, hang_up, listening_ports, refuse_waiting

CONFIRMING_CHECKS = 3
LATE_CHECK_S = 3 * CHECK_EVERY_S
"""After a longer gap between two checks, the node was busy or paused itself, which explains the silence."""
FIRST_REPEAT_S = 2.0

log = structlog.get_logger("endpoints")


class ClientRelease:
    """Decides when the clients of one node are released. `own_ports` has the node's own port of each protocol."""

    def __init__(
        self, shared: SharedPorts, settings: ProtocolSettings, own_ports: Mapping[str, int], *, is_local_cluster: bool
    ) -> None:
        self.is_cut_off = False
        """Whether this node is cut off while others serve."""
        self.is_replaced = False
        """Whether it also leads no shard, so that it can answer nothing but stale reads."""
        self.while_cut_off: list[Callable[[], None]] = []
        """Called at each check. They disconnect subscribers, and cancel work whose client has gone."""
        self.on_replaced: list[Callable[[], None]] = []
        """Called at a release. They give up waiting requests, which must not overwrite their clients' later ones."""
        self.handed_off: Callable[[], Collection[int]] = lambda: ()
        """Returns the descriptors of the connections that another node serves."""
        self.released = 0  # Connections, except those that ended while the loop was frozen.
        self._shared = shared
        self._settings = settings
        self._own_ports = own_ports
        self._is_local_cluster = is_local_cluster
        self._node: Node | None = None  # Known from the first check on.
        self._checked_at = 0.0
        self._failed_checks = 0
        self._release_at = 0.0
        self._repeat_after_s = FIRST_REPEAT_S
        self._waits: set[asyncio.Timeout] = set()

    def check(self, node: Node, now: float) -> None:
        """Act on the node's condition. Call this every `CHECK_EVERY_S`, after `SharedPorts.set_peers`."""
        self._node = node
        is_late = now - self._checked_at > LATE_CHECK_S
        self._checked_at = now
        is_excused = is_late and self._failed_checks < CONFIRMING_CHECKS
        has_failed = self._shared.isolated and not is_excused and self._do_others_serve(node)
        self._failed_checks = self._failed_checks + 1 if has_failed else 0
        is_confirmed = self._failed_checks >= CONFIRMING_CHECKS
        self.is_cut_off = is_confirmed and not node.health.has_withdrawn
        self.is_replaced = self.is_cut_off and not node.health.is_leading
        if self.is_cut_off:
            for disconnect_subscribers in self.while_cut_off:
                disconnect_subscribers()
        if not is_confirmed:
            self._release_at = 0.0
            self._repeat_after_s = FIRST_REPEAT_S
        elif now >= self._release_at and not node.health.is_leading:
            self._release_at = now + self._repeat_after_s
            self._repeat_after_s *= 2
            self._release(node.health.trouble or "it has no contact with a majority")

    def _do_others_serve(self, node: Node) -> bool:
        if self._is_local_cluster:
            return self._shared.has_serving_peer()
        return node.health.has_withdrawn or _are_majority(node.peers.members(), node)

    def _release(self, cause: str) -> None:
        count = hang_up(self._ports_to_release(), self.handed_off())
        self.released += count
        if count:
            log.warning("clients released", connections=count, cause=cause)
        if self.is_replaced:
            for give_up_requests in self.on_replaced:
                give_up_requests()
            while self._waits:
                self._waits.pop().reschedule(0)

    def _ports_to_release(self) -> set[int]:
        ports = set()
        for name, own_port in self._own_ports.items():
            if PROTOCOLS[name].serves_alone:
                continue
            if shared_port := self._settings.ports.get(name):
                ports |= {shared_port, *self._settings.further_ports_of(name)}
            # A node that has withdrawn still forwards requests, and its peers fetch its cache through its own port.
            is_useful = not self.is_replaced or PROTOCOLS[name].has_stale_reads
            if not (is_useful and self._is_local_cluster):
                ports.add(own_port)
        return ports

    async def wait_while_in_doubt(self) -> None:
        """Hold an error back while a majority has just fallen silent, and this node may be about to be replaced.

        Quick errors would use up a client's few retries before its connection ends.
        """
        while (node := self._node) is not None and not self.is_replaced:
            is_in_contact = _has_heard_majority(node, node.peers.liveness.thresholds.late_s)
            if is_in_contact or not _has_heard_majority(node, node.peers.liveness.thresholds.congested_s):
                return
            await asyncio.sleep(CHECK_EVERY_S)

    @asynccontextmanager
    async def until_replaced(self) -> AsyncIterator[None]:
        """Raise UNAVAILABLE instead of waiting on a replaced node. This is for streams that share the RPC port."""
        if not self.is_replaced:
            wait = asyncio.timeout(None)
            try:
                async with wait:
                    self._waits.add(wait)
                    yield
                    return
            except TimeoutError:
                if not wait.expired():
                    raise
            finally:
                self._waits.discard(wait)
        raise TenfoldError(Code.UNAVAILABLE, "this node has no contact with a majority; use another one")

    def release_frozen(self, node: Node) -> None:
        """End all connections if another node serves. The watchdog's thread repeats this while the loop is frozen.

        Native clients would otherwise wait forever, because gRPC's own threads keep answering their keepalive pings.
        """
        if self._shared.ask_for_serving_peer() if self._is_local_cluster else _are_majority(node.peers.up(), node):
            sockets = (socket_name(node.address).encode(), checked_socket_name(node.address).encode())
            own: set[Place] = {*self._own_ports.values(), *sockets}
            hang_up({*listening_ports(), *own}, self.handed_off())
            refuse_waiting(own)


def _has_heard_majority(node: Node, within_s: float) -> bool:
    heard = [peer for peer in node.peers.members() if node.peers.liveness.silent_s(peer) <= within_s]
    return _are_majority([node.config.node, *heard], node)


def _are_majority(names: Collection[str], node: Node) -> bool:
    return is_majority(names, [node.config.node, *node.peers.members()], node.map.current)
