"""The simulated network: hosts, links between them, and TCP-like connections over the links.

Within a connection, messages arrive in order or the connection breaks. They are never lost, duplicated or reordered.
The possible faults are:

* Delay, also by limited bandwidth and lost packets (see cluster/faults/shaper.py).
* A blocked direction. Messages wait and arrive when it is unblocked, unless keepalive breaks the connection first.
* A reset, which discards the messages in flight.
* A refused connection.
* A lingering connection. It is broken for the client, which reconnects, while its earlier messages reach the server
  late. There is no ordering between two connections.

A `Link` is one direction between two hosts, and is what faults block or slow down. A `Lane` is one direction of one
connection, and holds its messages in flight. All lanes from one host to another share a link.

Each link has its own random stream. A dict whose values are None is a set with a deterministic order.
"""

import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from math import log
from typing import Any, Protocol

from google.protobuf.message import Message

from tenfold.chaos.selftest.sim.runtime.loop import Process, SimHandle, SimLoop
from tenfold.chaos.selftest.sim.runtime.transcript import Transcript
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.shaper import SHAPING_KINDS, Flow, Shaper
from tenfold.cluster.limits import Limits

CONNECT_TIMEOUT_S = 0.1
"""gRPC's limit on one connection attempt, as `tenfold.cluster.wire` sets it."""
LINGER_NOTIFY_DELAY_S = 0.001
"""How long after the late messages of a lingering connection the server learns that it is broken."""
REFUSAL_DELAY_S = CONNECT_TIMEOUT_S / 10
"""How long a connection attempt takes if nobody listens at the address."""
KEEPALIVE_INTERVALS = 3
"""A silent connection breaks after this many times `Limits.keepalive_ms`."""
LATENCY_EXPONENTS = (-4.0, -2.3)
"""A run's base latency in seconds is 10 to a power in this range: 0.1 to 5 ms."""
JITTER_FACTORS = (0.1, 3.0)
"""The range of the mean jitter, as a multiple of the base latency."""


class OpenCall(Protocol):
    """A call in progress on a connection."""

    def on_connection_broken(self, at_client: bool) -> None: ...


class Link:
    """One direction between two hosts. Its latency is a base plus exponentially distributed jitter."""

    def __init__(self, seed: int, source: str, target: str, base_s: float, jitter_s: float) -> None:
        self.blocked = False
        self.block_count = 0  # how often it has been blocked, which identifies the current period of blocking
        self.partitions = 0  # how many rules keep it blocked
        self.delay_rules: list[Rule] = []
        self.shaper: Shaper | None = None  # exists once a rule on bandwidth or loss has applied
        self.slowdown = 1.0
        self.distance_s = 0.0  # half the declared round trip between the hosts' zones
        self._base_s = base_s
        self._jitter_s = jitter_s
        self._draw = random.Random(f"{seed}/link/{source}>{target}").random

    @property
    def is_sound(self) -> bool:
        """Whether no fault blocks or delays it."""
        is_shaped = self.shaper is not None and bool(self.shaper.rules)
        return not self.blocked and not self.delay_rules and self.slowdown == 1 and not is_shaped

    def delay_s(self) -> float:
        """Draw the latency of one message."""
        jitter_s = -self._jitter_s * log(1.0 - self._draw())  # like `expovariate`, but cheaper
        delay_s = self.distance_s + self.slowdown * (self._base_s + jitter_s)
        for rule in self.delay_rules:
            delay_s += rule.amount_s + rule.jitter_s * (2 * self._draw() - 1)
        return delay_s


class Lane:
    """One direction of a connection: a FIFO queue of the messages in flight."""

    __slots__ = (
        "delayed_until_s",
        "flow",
        "held_count",
        "host_numbers",
        "last_arrival_s",
        "link",
        "queue",
        "receiver",
        "receiver_notified",
        "sender",
    )

    def __init__(self, network: Network, sender: Process, receiver: Process) -> None:
        self.link = network.link(sender.host, receiver.host)
        self.host_numbers = network.host_number(sender.host), network.host_number(receiver.host)
        self.sender = sender
        self.receiver = receiver
        self.queue: deque[tuple[Callable[[bytes], None], bytes]] = deque()  # (receiver's callback, message)
        self.flow: Flow | None = None  # the messages that have not yet passed the link's shaper
        self.held_count = 0  # messages that wait for the link to be unblocked
        self.last_arrival_s = 0.0
        self.delayed_until_s = 0.0  # nothing arrives before this time
        self.receiver_notified = False  # whether the receiver knows that the connection is broken

    def stop_receiving(self) -> None:
        self.receiver_notified = True
        if self.link.shaper is not None and self.flow is not None:
            self.link.shaper.drop(self.flow)


class Connection:
    """A connection from a client process to a server process. Its `calls` are notified when it breaks."""

    def __init__(self, network: Network, client: Process, server: Process) -> None:
        self.client = client
        self.server = server
        self.open = True
        self.calls: dict[OpenCall, None] = {}
        self._network = network
        self._loop = network.loop
        self._record_message = network.transcript.record_message
        self.to_server = Lane(network, client, server)
        self.to_client = Lane(network, server, client)

    def transmit(self, lane: Lane, action: Callable[[bytes], None], data: bytes) -> None:
        """Send `data`: `action(data)` runs in the receiver after all earlier messages, unless the connection breaks."""
        if not self.open or lane.sender.dead:
            return
        lane.queue.append((action, data))
        if (shaper := lane.link.shaper) is not None and shaper.rules:
            if lane.flow is None:
                lane.flow = Flow()
            shaper.send(lane.flow, len(data), partial(self._depart, lane))
        else:
            self._depart(lane)

    def _depart(self, lane: Lane) -> None:
        if lane.link.blocked:
            lane.held_count += 1
        else:
            self._schedule_arrival(lane)

    def _schedule_arrival(self, lane: Lane) -> None:
        """Schedule the delivery of one message, no earlier than that of the message before it."""
        loop = self._loop
        due_s = loop.now + lane.link.delay_s()
        if due_s > lane.last_arrival_s:
            lane.last_arrival_s = due_s
        loop.deliver_at(lane.last_arrival_s, lane.receiver, self._deliver_next, lane)

    def _deliver_next(self, lane: Lane) -> None:
        """Deliver the lane's oldest message, or put that off while the link is blocked or the connection lingers.

        Messages that a process sent before it died still arrive, until the receiver learns of the break.
        """
        if lane.link.blocked:
            lane.held_count += 1
        elif lane.delayed_until_s > self._loop.now:
            self._loop.deliver_at(lane.delayed_until_s, lane.receiver, self._deliver_next, lane)
        elif lane.queue and not lane.receiver_notified and not lane.receiver.dead:
            action, data = lane.queue.popleft()
            source, target = lane.host_numbers
            self._record_message(source, target, data)
            action(data)

    def release_held(self, lane: Lane) -> None:
        """Schedule the delivery of the messages that waited for a blocked link."""
        held_count = lane.held_count
        lane.held_count = 0
        for _ in range(held_count):
            self._schedule_arrival(lane)

    def reset(self) -> None:
        """Break the connection now, at both ends."""
        self.open = False
        self.notify_broken(self.client)
        self.notify_broken(self.server)
        self._network.forget(self)

    def linger(self, for_s: float) -> None:
        """Break the connection now for the client only.

        The server receives the messages in flight after `for_s`, and learns of the break just after that.
        """
        loop = self._network.loop
        self.to_server.delayed_until_s = loop.now + for_s
        self.notify_broken(self.client)
        loop.schedule_at(self.to_server.delayed_until_s + LINGER_NOTIFY_DELAY_S, self.notify_broken, self.server)

    def drop_endpoint(self, dead: Process) -> None:
        """Close the connection because a process died. The other end does not know until it is notified."""
        self.open = False
        self._lane_to(dead).stop_receiving()

    def notify_broken(self, process: Process) -> None:
        """Close the connection and notify `process`, one of its two ends, which ends the calls on that side.

        A repeated notification does nothing. Once both ends know, the network stops tracking the connection.
        """
        lane = self._lane_to(process)
        if lane.receiver_notified:
            return
        lane.stop_receiving()
        self.open = False
        if not process.dead:
            self._network.loop.deliver(process, self._break_calls, process is self.client)
        if self.to_server.receiver_notified and self.to_client.receiver_notified:
            self._network.forget(self)

    def is_notified(self, process: Process) -> bool:
        """Return whether `process`, one of the two ends, knows that the connection is broken."""
        return self._lane_to(process).receiver_notified

    def _lane_to(self, process: Process) -> Lane:
        return self.to_client if process is self.client else self.to_server

    def _break_calls(self, at_client: bool) -> None:
        """End all calls for the side that has learned of the break: the client if `at_client`, else the server."""
        for call in list(self.calls):
            call.on_connection_broken(at_client)


class Network:
    """All links and connections of a run, and the faults that can be applied to them."""

    def __init__(self, loop: SimLoop, transcript: Transcript, seed: int, limits: Limits) -> None:
        self.loop = loop
        self.transcript = transcript
        self.limits = limits
        self.listening: dict[str, Any] = {}
        """The server at each address. Usually a `SimServer`, but workloads register their own types too."""
        self.names: dict[str, str] = {}
        """Simulated DNS: host names and the addresses they resolve to, looked up for every connection."""
        self.on_stream_message: Callable[[str, str, Message], None] = lambda host, method, message: None
        """Called with (host, method, message) for every message that a client sends on a stream."""
        self.round_trip_s: Callable[[str, str], float] = lambda source, target: 0.0
        """Returns the declared round trip between two hosts. It is asked when their link is first used."""
        self._rng = random.Random(f"{seed}/network")
        self._base_s = 10 ** self._rng.uniform(*LATENCY_EXPONENTS)
        self._jitter_s = self._base_s * self._rng.uniform(*JITTER_FACTORS)
        self._seed = seed
        self._links: dict[tuple[str, str], Link] = {}
        self._host_numbers: dict[str, int] = {}
        self._connections: dict[Connection, None] = {}
        self._powered_off: set[str] = set()
        self._rules: list[Rule] = []  # those on latency, bandwidth and loss

    def set_latency(self, base_s: float, jitter_s: float) -> None:
        """Replace the latency that the seed chose by a base and a mean jitter. No link may have been used yet."""
        assert not self._links
        self._base_s = base_s
        self._jitter_s = jitter_s

    def host_number(self, host: str) -> int:
        """Return the number that stands for the host when messages are hashed, assigning the next one on first use."""
        return self._host_numbers.setdefault(host, len(self._host_numbers))

    def link(self, source: str, target: str) -> Link:
        """Return the link from `source` to `target`, creating it on first use."""
        link = self._links.get((source, target))
        if link is None:
            link = Link(self._seed, source, target, self._base_s, self._jitter_s)
            link.distance_s = self.round_trip_s(source, target) / 2
            self._links[source, target] = link
        return link

    def used_link(self, source: str, target: str) -> Link | None:
        """Return a link if it has been used. Creating it could change the order of a run's events."""
        return self._links.get((source, target))

    def draw_delay_s(self, range_s: tuple[float, float]) -> float:
        return self._rng.uniform(*range_s)

    @property
    def keepalive_s(self) -> float:
        """How long a silent connection survives: the silence before a ping plus the wait for its reply."""
        return KEEPALIVE_INTERVALS * self.limits.keepalive_ms / 1000

    # -- connections ---------------------------------------------------------------------------------------------------

    def server_at(self, address: str) -> Any:
        """Return the server that listens at an address or host name, or None."""
        return self.listening.get(self.names.get(address, address))

    async def connect(
        self, client: Process, address: str, sleep: Callable[[float], Awaitable[None]]
    ) -> Connection | None:
        """Connect to the server at `address`. Return None if the connection is refused or times out.

        `sleep` waits on the client's clock for the time that the attempt takes.
        """
        server = self.server_at(address)
        if server is None:  # nobody listens, so the attempt is refused quickly
            await sleep(REFUSAL_DELAY_S)
            return None
        process: Process = server.process
        to_server = self.link(client.host, process.host)
        to_client = self.link(process.host, client.host)
        if to_server.blocked or to_client.blocked:
            await sleep(CONNECT_TIMEOUT_S)
            return None
        await sleep(min(CONNECT_TIMEOUT_S, to_server.delay_s() + to_client.delay_s()))
        # A fault may have happened during the handshake.
        if to_server.blocked or to_client.blocked or self.server_at(address) is not server or client.dead:
            return None
        connection = Connection(self, client, process)
        self._connections[connection] = None
        return connection

    def forget(self, connection: Connection) -> None:
        """Stop tracking a connection that both ends know to be broken."""
        self._connections.pop(connection, None)

    def connections_between(self, host: str, other: str) -> list[Connection]:
        """Return the connections between two hosts, whichever of them dialled."""
        hosts = {host, other}
        return [conn for conn in self._connections if {conn.client.host, conn.server.host} == hosts]

    def process_ended(self, process: Process, *, silent: bool) -> None:
        """Close the listeners and connections of a process that has ended.

        Its kernel resets the connections. If the host lost power (`silent`), peers notice only through keepalive or
        when the host returns.
        """
        if silent:
            self._powered_off.add(process.host)
        for address, server in list(self.listening.items()):
            if server.process is process:
                del self.listening[address]
        for connection in list(self._connections):
            if process not in (connection.client, connection.server):
                continue
            connection.drop_endpoint(process)
            peer = connection.server if process is connection.client else connection.client
            link = self.link(process.host, peer.host)
            reset_is_lost = silent or link.blocked
            delay_s = self.keepalive_s if reset_is_lost else link.delay_s()
            self.loop.schedule_at(self.loop.now + delay_s, connection.notify_broken, peer)

    def reset_stale_connections(self, host: str) -> None:
        """Reset the stale connections of a host that has rebooted or become reachable again.

        These are the connections of its dead processes. Each peer that the host can reach learns of the break now,
        without waiting for keepalive.
        """
        self._powered_off.discard(host)
        for connection in [conn for conn in self._connections if not conn.open]:
            for process, peer in (
                (connection.client, connection.server),
                (connection.server, connection.client),
            ):
                if process.host == host and process.dead and not self.link(host, peer.host).blocked:
                    connection.notify_broken(peer)

    # -- faults --------------------------------------------------------------------------------------------------------

    def block(self, source: str, target: str) -> None:
        """Block one direction. If it is still blocked after the keepalive time, its connections break.

        Messages in that direction wait meanwhile, and arrive after `unblock` if their connection has survived.
        """
        link = self.link(source, target)
        if link.blocked:
            return
        link.blocked = True
        link.block_count += 1
        self.loop.schedule_at(
            self.loop.now + self.keepalive_s, self._expire_keepalive, source, target, link.block_count
        )

    @contextmanager
    def partitioned(self, source: str, target: str) -> Iterator[None]:
        """Keep one direction blocked during the block, even if another fault of that link ends meanwhile."""
        link = self.link(source, target)
        link.partitions += 1
        self.block(source, target)
        yield
        link.partitions -= 1
        self.unblock(source, target)

    @contextmanager
    def slowed(self, rule: Rule, pairs: Iterable[tuple[str, str]]) -> Iterator[None]:
        """Apply a rule on latency, bandwidth or loss to the links of these sources and targets during the block."""
        links = {pair: self.link(*pair) for pair in pairs}
        delayed = [] if rule.kind in SHAPING_KINDS else [link.delay_rules for link in links.values()]
        for pair, link in links.items():
            if rule.kind in SHAPING_KINDS and link.shaper is None:
                draw = random.Random(f"{self._seed}/loss/{pair}").random
                link.shaper = Shaper(*pair, now=lambda: self.loop.now, call_later=self._call_later, draw=draw)
        for rules in (self._rules, *delayed):
            rules.append(rule)
        self._update_shapers()
        yield
        for rules in (self._rules, *delayed):
            rules.remove(rule)
        self._update_shapers()

    def _call_later(self, after_s: float, callback: Callable[[], None]) -> SimHandle:
        return self.loop.schedule_at(self.loop.now + after_s, callback)

    def _update_shapers(self) -> None:
        for link in self._links.values():
            if link.shaper is not None:
                link.shaper.update(self._rules, 2 * link.distance_s)

    def _expire_keepalive(self, source: str, target: str, block_count: int) -> None:
        """Break the connections between two hosts if their link has been blocked without interruption.

        `block_count` is the link's count from when this check was scheduled. It differs if the link was blocked again.
        """
        link = self.link(source, target)
        if link.blocked and link.block_count == block_count:
            for connection in self.connections_between(source, target):
                connection.reset()

    def unblock(self, source: str, target: str) -> None:
        """Unblock one direction, and deliver the messages that waited and the resets of stale connections."""
        link = self.link(source, target)
        if link.blocked and not link.partitions:
            link.blocked = False
            for connection in self.connections_between(source, target):
                lane = connection.to_server if connection.client.host == source else connection.to_client
                connection.release_held(lane)
            if source not in self._powered_off:  # A host without power sends no resets.
                self.reset_stale_connections(source)

    def reset(self, host: str, other: str) -> None:
        """Reset all connections between two hosts."""
        for connection in self.connections_between(host, other):
            connection.reset()

    def linger(self, host: str, other: str, for_s: float) -> None:
        """Make all open connections between two hosts linger; see `Connection.linger`."""
        for connection in self.connections_between(host, other):
            if connection.open:
                connection.linger(for_s)

    def heal(self) -> None:
        """Unblock every link and restore its normal latency."""
        for (source, target), link in list(self._links.items()):
            link.slowdown = 1.0
            self.unblock(source, target)
