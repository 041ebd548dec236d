"""What the faults `bandwidth` and `loss` do to the messages on a link, on real nodes and in the simulator.

A `Shaper` is one direction between two nodes, and a `Flow` is one TCP connection across it. Messages are never lost or
reordered within a flow. They are only delayed, as by Linux's TCP:

* The flows that have data share the bandwidth equally (processor sharing), so a snapshot does not hold up heartbeats.
* A lost packet holds up its flow until it is sent again. If a later packet gets through, that takes a round trip (fast
  retransmit). Otherwise it takes a retransmission timeout, which doubles with each further loss (RFC 6298).
* Losses keep the congestion window at sqrt(3 / 2p) packets for a loss rate p (Mathis et al., 1997).
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import ceil, inf, log, log1p, prod, sqrt
from typing import Protocol

from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule

SHAPING_KINDS = (Kind.BANDWIDTH, Kind.LOSS)
PACKET_BYTES = 1448
HEADER_BYTES = 66
"""The payload of a full packet, and the headers of Ethernet, IP and TCP, which count towards the limit."""
WINDOW_BYTES = 4 * 1024 * 1024
"""How much a connection may have in flight in one direction before its sender waits, like a TCP window."""
TIMEOUT_S_MIN = 0.2
"""Linux's retransmission timeout is this plus the round trip."""
TIMEOUTS_MAX = 6
"""After this many in a row, a keepalive would have replaced the connection."""
RARE_SHARE = 0.001
LOCAL_ROUND_TRIP_S = 0.0002
TIMER_ERROR_S = 0.0005
"""A message that is due within this time is delivered at once.

The event loop rounds timers up to milliseconds. With this margin, messages are early as often as they are late, so the
mean delay stays exact.
"""
UNLIMITED_BYTES_PER_S = 1e15


class Timer(Protocol):
    def cancel(self) -> None: ...


def longest_delay_s(rule: Rule) -> float:
    """Return how long a rule can delay one message: behind a full window, or by all but the rarest series of losses."""
    if rule.kind is Kind.BANDWIDTH:
        return WINDOW_BYTES / rule.bytes_per_s
    timeouts = min(ceil(log(RARE_SHARE) / log(rule.percent / 100)), TIMEOUTS_MAX)
    return TIMEOUT_S_MIN * ((1 << timeouts) - 1)


@dataclass(slots=True)
class _Message:
    packets: int
    unsent_bytes: float
    deliver: Callable[[], object]
    due_at: float = 0.0


class Flow:
    """The messages of one connection in one direction."""

    def __init__(self) -> None:
        self.unsent = deque[_Message]()
        self.sent = deque[_Message]()
        self.unnoticed: list[_Message] = []
        """The sent messages whose last packet was lost, and after which no packet has got through."""
        self.stalled_until = 0.0
        """When the losses within all sent messages will have been repaired."""

    def __bool__(self) -> bool:
        return bool(self.unsent or self.sent)


class Shaper:
    """The link from `source` to `destination`. `draw` returns a random number in [0, 1).

    `rules` are the bandwidth and loss rules that apply to it.
    """

    def __init__(
        self,
        source: str,
        destination: str,
        *,
        now: Callable[[], float],
        call_later: Callable[[float, Callable[[], None]], Timer],
        draw: Callable[[], float],
    ) -> None:
        self.rules: list[Rule] = []
        self._link = (source, destination)
        self._now = now
        self._call_later = call_later
        self._draw = draw
        self._bytes_per_s = UNLIMITED_BYTES_PER_S
        self._loss = 0.0
        self._round_trip_loss = 0.0  # the probability that a packet or its acknowledgement is lost
        self._round_trip_s = LOCAL_ROUND_TRIP_S
        self._flows: dict[Flow, None] = {}  # those that have messages, in a deterministic order
        self._used_until = 0.0  # the time up to which the bandwidth has been shared out
        self._timer: Timer | None = None

    def update(self, all_rules: Iterable[Rule], declared_round_trip_s: float) -> None:
        """Apply the cluster's rules of the network. If none of them loses packets here, stalled messages move on."""
        self._transmit()
        rules = list(all_rules)
        forward = [rule for rule in rules if rule.affects_link(*self._link)]
        both_ways = forward + [rule for rule in rules if rule.affects_link(*reversed(self._link))]
        self.rules = [rule for rule in forward if rule.kind in SHAPING_KINDS]
        limits = (rule.bytes_per_s for rule in forward if rule.kind is Kind.BANDWIDTH)
        self._bytes_per_s = min(limits, default=UNLIMITED_BYTES_PER_S)
        self._loss, self._round_trip_loss = _combined_loss(forward), _combined_loss(both_ways)
        latency_s = sum(rule.amount_s for rule in both_ways if rule.kind is Kind.LATENCY)
        self._round_trip_s = LOCAL_ROUND_TRIP_S + declared_round_trip_s + latency_s
        if not self._loss:
            for flow in self._flows:
                flow.stalled_until = 0.0
                for message in flow.sent:
                    message.due_at = 0.0
        if self._flows:
            self._set_timer(0.0)

    def send(self, flow: Flow, size_bytes: int, deliver: Callable[[], object]) -> None:
        """Call `deliver` once the message and all earlier ones of its flow have crossed, which may be at once."""
        self._transmit()
        packets = max(1, ceil(size_bytes / PACKET_BYTES))
        flow.unsent.append(_Message(packets, size_bytes + packets * HEADER_BYTES, deliver))
        self._flows[flow] = None
        self._deliver_due()

    def drop(self, flow: Flow) -> None:
        """Discard the messages of a connection that has ended."""
        if flow in self._flows:
            self._transmit()
            del self._flows[flow]
            flow.unsent.clear()
            flow.sent.clear()
            self._set_timer(0.0)

    def _transmit(self) -> float:
        """Share out the bandwidth up to now. Return when the next message will have been sent completely."""
        now = self._now()
        while senders := [flow for flow in self._flows if flow.unsent]:
            bytes_per_s = self._bytes_per_s / len(senders)
            first = min(senders, key=lambda flow: flow.unsent[0].unsent_bytes)
            needed_bytes = first.unsent[0].unsent_bytes
            step_bytes = min(needed_bytes, max(0.0, now + TIMER_ERROR_S - self._used_until) * bytes_per_s)
            self._used_until += step_bytes / bytes_per_s
            for flow in senders:
                flow.unsent[0].unsent_bytes -= step_bytes
            if step_bytes < needed_bytes:
                return self._used_until + (needed_bytes - step_bytes) / bytes_per_s
            first.sent.append(first.unsent.popleft())
            if self._loss:
                self._lose_packets(first, now)
        self._used_until = max(self._used_until, now)
        return inf

    def _lose_packets(self, flow: Flow, now: float) -> None:
        """Draw the losses of the flow's latest message, and set the time at which it is complete."""
        message = flow.sent[-1]
        window_packets = sqrt(1.5 / self._loss)
        remaining_packets = message.packets
        while (gap := 1 + int(log1p(-self._draw()) / log1p(-self._loss))) < remaining_packets:
            remaining_packets -= gap
            stall_s = max(1, gap / window_packets) * self._round_trip_s + self._draw_timeouts_s(self._round_trip_loss)
            flow.stalled_until = max(flow.stalled_until, now) + stall_s
        message.due_at = max(flow.stalled_until, now)
        is_last_packet_lost = gap == remaining_packets
        if message.packets > 1 or not is_last_packet_lost:
            for earlier in flow.unnoticed:
                earlier.due_at = min(earlier.due_at, now + self._round_trip_s + self._draw_timeouts_s(self._loss))
            flow.unnoticed.clear()
        if is_last_packet_lost:
            message.due_at += self._draw_timeouts_s(self._loss, timeouts=1)
            flow.unnoticed.append(message)

    def _draw_timeouts_s(self, loss: float, timeouts: int = 0) -> float:
        """Return the time that passes in these `timeouts`, and in one more for each retransmission that fails."""
        while timeouts < TIMEOUTS_MAX and self._draw() < loss:
            timeouts += 1
        return (TIMEOUT_S_MIN + self._round_trip_s) * ((1 << timeouts) - 1)

    def _deliver_due(self) -> None:
        """Deliver the messages that have crossed, and set the timer for the next. A delivery may send or drop more."""
        self._transmit()
        now = self._now()
        for flow in list(self._flows):
            while flow.sent and flow.sent[0].due_at <= now + TIMER_ERROR_S:
                flow.sent.popleft().deliver()
            if not flow:
                self._flows.pop(flow, None)
        next_at = min([self._transmit(), *(flow.sent[0].due_at for flow in self._flows if flow.sent)])
        self._set_timer(max(0.0, next_at - now))

    def _set_timer(self, after_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._call_later(after_s, self._deliver_due) if after_s < inf else None


def _combined_loss(rules: Iterable[Rule]) -> float:
    return 1 - prod(1 - rule.percent / 100 for rule in rules)
