"""Injects partitions, latency, limited bandwidth and packet loss between this node and its peers.

A *rule* in the node's fault table describes one such fault, and each message that it affects counts as a *hit*.
The declared distance between two zones delays messages in the same way, but is no rule, so healing leaves it.

The node that opens a connection applies the rules to both of its directions, so the accepting side needs no code. A
partition behaves like a cut cable under TCP: what is sent is held without an error, and arrives in order if the
partition ends before the connection is given up.

`channels.py` applies this to RPCs, and `connections.py` to byte streams.
"""

import asyncio
import random
import time
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial

from tenfold.cluster.faults.kinds import NETWORK_KINDS, Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.shaper import TIMER_ERROR_S, Flow, Shaper
from tenfold.node.faults.table import FaultTable

CONNECT_TIMEOUT_S = 0.4
"""How long an attempt to connect waits for a partition to end."""
HEAD_START_MAX_S = 0.005
"""The most by which a message is released early to make up for a busy event loop."""
HEAD_START_GAIN = 0.125
"""The share of one message's lateness that is added to the head start."""


def _call_later(after_s: float, callback: Callable[[], None]) -> asyncio.TimerHandle:
    return asyncio.get_running_loop().call_later(after_s, callback)


def _network_rules(table: FaultTable) -> list[Rule]:
    return [rule for kind in NETWORK_KINDS for rule in table.rules(kind)]


class Path:
    """The traffic from one node to another, and the rules that now apply to it.

    With `follows_disk`, each message reports something that the source has just synced, as in Postgres replication. The
    source's disk faults then delay or stop it too.

    A busy event loop runs a timer late, and later still the task that the timer wakes. Messages are therefore released
    `head_start_s` before they are due. Each arrival corrects that time, so that the mean delay stays exact under load.

    `blocking` are the rules that hold messages, and `delaying` those that add latency. `waiting_lines` are the delay
    lines that have messages in flight on this path. `shaper` applies the rules on bandwidth and loss.
    """

    def __init__(self, table: FaultTable, source: str, destination: str, *, follows_disk: bool) -> None:
        self._table = table
        self._source = source
        self._destination = destination
        self._follows_disk = follows_disk
        self.blocking: list[Rule] = []
        self.delaying: list[Rule] = []
        self.has_delay = False
        self.is_faulty = False
        self.waiting_lines: set[DelayLine] = set()
        self.head_start_s = 0.0
        self.distance_s = 0.0  # half the declared round trip
        self.shaper = Shaper(source, destination, now=time.monotonic, call_later=_call_later, draw=random.random)
        self.update()

    def update(self) -> None:
        """Read the rules from the table, and let held messages move on."""
        self.blocking = self._link_rules(Kind.PARTITION) + self._disk_rules(Kind.DISK_FULL)
        self.delaying = self._link_rules(Kind.LATENCY) + self._disk_rules(Kind.SLOW_DISK)
        self.has_delay = bool(self.delaying or self.distance_s)
        self.shaper.update(_network_rules(self._table), 2 * self.distance_s)
        self.is_faulty = bool(self.blocking or self.shaper.rules) or self.has_delay
        self.head_start_s = 0.0
        for line in self.waiting_lines:
            asyncio.get_running_loop().call_soon(line.deliver_due)

    def _link_rules(self, kind: Kind) -> list[Rule]:
        """Return the rules of one kind that affect the traffic in this direction."""
        return [rule for rule in self._table.rules(kind) if rule.affects_link(self._source, self._destination)]

    def _disk_rules(self, kind: Kind) -> list[Rule]:
        """Return the rules of one kind for the source's disk, or none unless this path has `follows_disk`."""
        if not self._follows_disk:
            return []
        return [rule for rule in self._table.rules(kind) if self._source in rule.nodes]

    def draw_delay_s(self) -> float:
        """Count a hit of each rule, and return the delay of one message."""
        for rule in (*self.blocking, *self.delaying, *self.shaper.rules):
            self._table.count_hit(rule)
        return self.distance_s + sum(rule.delay_s() for rule in self.delaying)

    def record_arrival(self, due_at: float) -> None:
        """Adjust the head start, because a message that was due at `due_at` has reached its receiver just now."""
        lateness_s = min(time.monotonic() - due_at, HEAD_START_MAX_S)  # One long stall says little about the next.
        self.head_start_s = min(max(self.head_start_s + HEAD_START_GAIN * lateness_s, 0.0), HEAD_START_MAX_S)


class DelayLine:
    """The messages of one connection that are in flight on a path. They arrive in the order in which they were sent.

    A message is the function that delivers it. `on_stalled` is called if a partition holds one for `stall_limit_s`.
    `wakes_task` means that delivering only wakes a task, which gets the message in the loop's next iteration.
    """

    def __init__(
        self,
        path: Path,
        stall_limit_s: float = 0.0,
        on_stalled: Callable[[], None] | None = None,
        *,
        wakes_task: bool = False,
    ) -> None:
        self._path = path
        self._wakes_task = wakes_task
        self._stall_limit_s = stall_limit_s
        self._on_stalled = on_stalled
        self._flow = Flow()  # the messages that have not yet passed the path's shaper
        self._in_flight = deque[tuple[float, Callable[[], object]]]()  # each message with the time at which it is due
        self._timer: asyncio.TimerHandle | None = None
        self._last_due_at = 0.0

    @property
    def is_clear(self) -> bool:
        """Whether a message may skip the line, because no rule applies and it would overtake nothing."""
        return not (self._path.is_faulty or self._in_flight or self._flow)

    def send(self, deliver: Callable[[], object], size_bytes: int = 0) -> None:
        """Call `deliver` when the message arrives, which may be at once."""
        if self._path.shaper.rules or self._flow:
            self._path.shaper.send(self._flow, size_bytes, partial(self._delay, deliver))
        else:
            self._delay(deliver)

    def _delay(self, deliver: Callable[[], object]) -> None:
        self._in_flight.append((time.monotonic() + self._path.draw_delay_s(), deliver))
        if len(self._in_flight) == 1:  # Otherwise it follows the earlier messages when they are delivered.
            self._path.waiting_lines.add(self)
            self.deliver_due()

    async def cross(self) -> None:
        """Wait for as long as a message that is sent now takes to arrive."""
        arrived = asyncio.Event()
        self.send(arrived.set)
        await arrived.wait()

    def deliver_due(self) -> None:
        """Deliver the messages whose time has come, and set the timer for the next.

        During a partition nothing is delivered, and the timer is set for `on_stalled` instead. Once no rule delays the
        path any more, all messages are delivered at once.
        """
        while self._in_flight:
            due_at, deliver = self._in_flight[0]
            wait_s = due_at - self._path.head_start_s - time.monotonic()
            if self._path.blocking:
                if self._on_stalled is None:
                    self._cancel_timer()
                else:
                    self._set_timer(wait_s + self._stall_limit_s, self._on_stalled)
                return
            if wait_s > TIMER_ERROR_S and self._path.has_delay:
                self._set_timer(wait_s, self.deliver_due)
                return
            self._in_flight.popleft()
            deliver()
            self._report_arrival(due_at)
        self._stop_waiting()

    def _report_arrival(self, due_at: float) -> None:
        """Let the path measure how late a delivered message reaches its receiver, if only latency has delayed it."""
        is_behind_another = due_at < self._last_due_at  # With jitter, it was late only to keep the order.
        self._last_due_at = max(due_at, self._last_due_at)
        if is_behind_another or not self._path.has_delay:
            return
        if self._wakes_task:  # The woken task is already scheduled, so this callback runs right after it.
            asyncio.get_running_loop().call_soon(self._path.record_arrival, due_at)
        else:
            self._path.record_arrival(due_at)

    def _set_timer(self, after_s: float, callback: Callable[[], None]) -> None:
        """Replace the timer by one that calls `callback` in `after_s` seconds."""
        self._cancel_timer()
        self._timer = _call_later(after_s, callback)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def clear(self) -> None:
        """Drop the messages in flight."""
        self._path.shaper.drop(self._flow)
        self._in_flight.clear()
        self._stop_waiting()

    def _stop_waiting(self) -> None:
        self._path.waiting_lines.discard(self)
        self._cancel_timer()


class Route:
    """Both directions between this node and one peer. `leaves_node` is false if the peer is this node itself."""

    def __init__(self, table: FaultTable, peer: str, *, follows_disk: bool = False) -> None:
        self.outbound = Path(table, table.node, peer, follows_disk=follows_disk)
        self.inbound = Path(table, peer, table.node, follows_disk=follows_disk)
        self.leaves_node = peer != table.node
        self._peer = peer

    def update(self, round_trip_s: float) -> None:
        """Apply the declared round trip and the current rules to both directions."""
        for path in (self.outbound, self.inbound):
            path.distance_s = round_trip_s / 2
            path.update()

    @property
    def is_cut(self) -> bool:
        """Whether either direction is partitioned, so that no new connection can be made."""
        return bool(self.outbound.blocking or self.inbound.blocking)

    async def wait_until_connectable(self) -> None:
        """Return once a connection can be made.

        Raises TimeoutError, which is an OSError, if the route stays partitioned for `CONNECT_TIMEOUT_S`.
        """
        give_up_at = time.monotonic() + CONNECT_TIMEOUT_S
        for path in (self.outbound, self.inbound):
            if path.blocking:
                line = DelayLine(path)
                try:
                    await asyncio.wait_for(line.cross(), give_up_at - time.monotonic())
                except TimeoutError:
                    raise TimeoutError(f"{self._peer} cannot be reached") from None
                finally:
                    line.clear()  # After a timeout or a cancellation, the line would otherwise stay on the path.


class Network:
    """The routes from this node to its peers."""

    def __init__(self, table: FaultTable) -> None:
        self.has_rules = False
        """Whether any rule of the network or any distance exists. Hot paths test this before anything else."""
        self.node_at: Callable[[str], str] = lambda address: ""
        """Returns the node that has an RPC address, or "" if none is known. The node replaces this default."""
        self._table = table
        self._routes: dict[tuple[str, bool], Route] = {}
        self._round_trips: Mapping[str, float] = {}  # the declared ones, by peer
        table.on_change.append(self._on_rules_changed)
        self._on_rules_changed()

    def route(self, peer: str, *, follows_disk: bool = False) -> Route:
        """Return the route to `peer`. No rule affects the route to this node itself, or to "" (no known node).

        With `follows_disk`, a slow or full disk on the sending node also delays or holds the messages.
        """
        peer = peer or self._table.node
        key = (peer, follows_disk)
        if key not in self._routes:
            route = self._routes[key] = Route(self._table, peer, follows_disk=follows_disk)
            if follows_disk:  # Both routes share the bandwidth.
                plain = self.route(peer)
                route.outbound.shaper, route.inbound.shaper = plain.outbound.shaper, plain.inbound.shaper
            route.update(self._round_trips.get(peer, 0.0))
        return self._routes[key]

    def set_round_trips(self, round_trips: Mapping[str, float]) -> None:
        """Set the declared round trip to each distant peer, in seconds."""
        if round_trips != self._round_trips:
            self._round_trips = round_trips
            self._on_rules_changed()

    def _on_rules_changed(self) -> None:
        """Recompute `has_rules`, and update every path."""
        self.has_rules = bool(_network_rules(self._table) or self._round_trips)
        for (peer, _), route in self._routes.items():
            route.update(self._round_trips.get(peer, 0.0))


def faultless_network() -> Network:
    """Return a network that never gets a rule, for code that runs outside a node."""
    return Network(FaultTable(""))
