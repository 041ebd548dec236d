"""Carry out a plan during one run: decide about each request at the gate, and record the trace.

This is a state machine without I/O. `driver.py` feeds it the events of a real run, and tests feed it recorded ones.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import assert_never

from tenfold.chaos.programs.gating import events
from tenfold.chaos.programs.gating.activity import Activity
from tenfold.chaos.programs.gating.chain import Chain
from tenfold.chaos.programs.gating.events import Command, Decide, Expire, Input, Kill, Restart, Sender
from tenfold.chaos.programs.gating.holds import ORDER_WAIT_S_MAX, Hold, Order
from tenfold.chaos.programs.gating.pacing import Pacing
from tenfold.chaos.programs.gating.plan import HOLDS, Action, GateFault, Plan, PlannedFault
from tenfold.chaos.programs.gating.trace import Incident, IncidentKind, Request, Status, Trace
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.ports import Clock
from tenfold.proto.gen.trace_pb2 import GateDecision, TracedReply

FAILED_ATTEMPTS_MAX = 12
"""More than the common clients make by default, and few enough that a program which retries for ever gets through."""
OUTAGE_S_MAX = 30.0
"""Ends an outage for a client with a long back-off. It is half of a command's default timeout."""
BACKOFF_GROWTH = 3
"""A doubling back-off sleeps once more for as long as the whole outage has lasted, and jitter may double that."""
ABANDONED_IDLE_S = 1.0
"""A client that still works with a lock or a message after a fault is seldom idle for longer than this."""
FIRST_REQUEST_S = 10.0
"""A node starts a protocol at its first connection, and the client looks idle meanwhile."""
HEARTBEAT_S = 3.0
"""A write that is all the program does for this long is a heartbeat. Real work seldom repeats itself so exactly."""
HOLDINGS_PER_SENDER_MAX = 1000
"""Bounds memory. Earlier holdings have almost always been released."""


@dataclass(eq=False)
class _Pending:
    """A request whose reply has not been written yet."""

    gate: int
    sender: Sender
    request: Request
    pause_s: float
    """For how long the program had been idle when the request arrived."""
    offered_fault: PlannedFault | None = None
    """The fault that the node was asked to inject."""
    retried_fault: PlannedFault | None = None
    """The fault that hit the previous attempt of this call."""
    holds_reply: bool = False
    waits_since_s: float | None = None
    """Set while the scheduler keeps the request from running."""

    @property
    def id(self) -> int:
        return self.request.message.id


@dataclass
class _FailedCall:
    """A call whose last attempt was hit, so that an equal request is its retry."""

    fault: PlannedFault
    last_attempt: Request
    since_s: float


@dataclass
class _Expiry:
    """The end of one sender's holdings, which has an `Expire` command for each gate."""

    actor: str
    position: int
    """Where it belongs in the trace. Others may get hold of what expires before the gate has answered."""
    on_done: Callable[[bool], None] | None
    """Is told whether anything was still held."""
    unanswered: set[int] = field(default_factory=set)
    holdings: list[str] = field(default_factory=list)


class Scheduler:
    """Injects the faults of `plan`, and those of the chain in `pacing`."""

    def __init__(self, plan: Plan, pacing: Pacing, clock: Clock) -> None:
        self.trace = Trace(pacing.generic, pacing.job_queues)
        self.delay_s = 0.0
        """For how long the faults have kept the program waiting, which does not count against its timeout."""
        self._pacing = pacing
        self._clock = clock
        self._activity = Activity(clock, pacing.heartbeats)
        self._chain = Chain()
        self._order = Order([point for fault in plan for point in fault.order])
        self._commands: list[Command] = []  # for the current event
        self._unused = [*plan, *pacing.chain]  # the faults that have not taken effect yet
        self._pending: dict[tuple[int, int], _Pending] = {}  # by gate and id
        self._failed_calls: dict[tuple[Sender, str | bytes], _FailedCall] = {}
        self._acquisitions: dict[Sender, deque[_Pending]] = defaultdict(lambda: deque(maxlen=HOLDINGS_PER_SENDER_MAX))
        self._abandoned: dict[Sender, list[_Pending]] = {}  # acquired before a fault, and perhaps never released
        self._in_backoff: set[Sender] = set()  # living, and has sent nothing since its request failed
        self._living: set[Sender] = set()
        self._dead: set[Sender] = set()
        self._dying: dict[Sender, _Pending] = {}  # with the request at which it is being killed
        self._hold: tuple[_Pending, Hold] | None = None
        self._out_of_turn: list[_Pending] = []  # waiting for their place in the order
        self._expiries: dict[int, _Expiry] = {}  # by the number of each unanswered command
        self._expire_count = 0
        self._extra_quiet_s: float | None = None  # None until the runner waits for the background processes
        self._has_ended = False

    def step(self, event: Input) -> list[Command]:
        """Apply an event, and return what must be done about it, in order."""
        match event:
            case events.Started():
                self._activity.note_progress()
            case events.Arrived():
                self._on_arrived(event)
            case events.Replied():
                self._on_replied(event.gate, event.reply)
            case events.Tick():
                self._on_tick(event.is_busy)
            case events.Died():
                self._on_died(event.sender, event.ending)
            case events.Killed():
                self._on_killed(event.sender)
            case events.Expired():
                self._on_expired(event.number, event.holdings)
            case events.Settling():
                self._extra_quiet_s = event.extra_s
            case events.Ended():
                self._on_ended()
            case _:
                assert_never(event)
        assert self._living.isdisjoint(self._dead), "a restarted process is a new sender"
        assert self._in_backoff <= self._living, "only a living sender can retry"
        commands, self._commands = self._commands, []
        return commands

    @property
    def has_fault_under_way(self) -> bool:
        """Whether a crash, a hold or an expiry has begun and not ended."""
        return bool(self._dying or self._hold or self._out_of_turn or self._expiries)

    @property
    def is_quiet(self) -> bool:
        """Whether the background processes seem to have nothing left to do. This needs the event `Settling`."""
        return self._is_idle_for_long() and not self._abandoned and not self.has_fault_under_way

    @property
    def last_progress(self) -> Request | None:
        return self._activity.last_progress

    def _decide(self, pending: _Pending, *, drop: bool = False) -> None:
        self._commands.append(Decide(pending.gate, GateDecision(id=pending.id, drop=drop)))

    def _armed_faults(self) -> list[PlannedFault]:
        return self._unused if not self._pacing.chain or self._chain.allows_fault else []

    # -- before a request runs -----------------------------------------------------------------------------------------

    def _on_arrived(self, event: events.Arrived) -> None:
        sender, message = event.sender, event.message
        if sender in self._dead:
            self._commands.append(Decide(event.gate, GateDecision(id=message.id, drop=True)))
            return
        assert (event.gate, message.id) not in self._pending, "a gate reports each request once"
        pause_s = 0.0 if self._is_serving() else self._activity.idle_s
        pending = _Pending(event.gate, sender, self._describe(sender, event), pause_s)
        self._pending[event.gate, message.id] = pending
        if message.is_housekeeping or self._has_ended:
            self._decide(pending)
            return
        self._in_backoff.discard(sender)
        if failed_call := self._failed_calls.pop(_call_key(pending), None):
            self._on_retry(pending, failed_call)
            return
        self._chain.note_call(pending.request)
        if not message.may_block:  # A poll is counted only once it has returned something.
            self.trace.add_call(pending.request)
        fault = next((fault for fault in self._armed_faults() if _is_due_before(fault, pending.request)), None)
        if fault is None:
            self._release(pending)
        else:
            self._inject_before(pending, fault)

    def _describe(self, sender: Sender, event: events.Arrived) -> Request:
        """Note the sender of a request in the trace, and return the request with its provisional point."""
        trace, message = self.trace, event.message
        trace.job_queues.observe(message)
        message.is_housekeeping |= trace.job_queues.is_housekeeping(message)
        if sender not in self._living and any(dead.name == sender.name for dead in self._dead):
            trace.add_event(Incident(sender.name, IncidentKind.RESTART, "has started again"))
        self._living.add(sender)
        if not self._has_ended:
            trace.request_count += 1
            trace.actors[sender.name] = sender.process
        in_flight = (other.request.message.client for other in self._pending.values() if other.sender == sender)
        if not message.is_housekeeping and (event.has_tasks or any(client != message.client for client in in_flight)):
            trace.concurrent_actors.add(sender.name)
        return Request(
            sender.name,
            message,
            trace.next_point(trace.shape_of(sender.process, message)),
            offered=tuple(map(Action.of, message.faults)),
            is_startup=not event.is_ready and not message.may_block,
            is_handover=trace.job_queues.is_handover(message),
            may_hold_lease=bool(self._acquisitions.get(sender)),
        )

    def _release(self, pending: _Pending) -> None:
        """Let a request run once it is its turn. Its reply is held if a fault may be due there."""
        request = pending.request
        if not request.message.may_block and self._order.blocks(request.point):
            pending.waits_since_s = pending.waits_since_s or self._clock.monotonic()
            self._out_of_turn.append(pending)
            return
        if pending.waits_since_s is not None:
            self.delay_s += self._clock.monotonic() - pending.waits_since_s
            pending.waits_since_s = None
            self._activity.note_progress()
        pending.holds_reply = any(
            fault.point.shape == request.point.shape and _acts_on_reply(fault, request) for fault in self._unused
        )
        self._commands.append(Decide(pending.gate, GateDecision(id=pending.id, hold_reply=pending.holds_reply)))

    def _release_those_in_turn(self) -> None:
        waiting, self._out_of_turn = self._out_of_turn, []
        for pending in waiting:
            self._release(pending)

    def _inject_before(self, pending: _Pending, fault: PlannedFault) -> None:
        self.trace.reached.add(fault)
        self._chain.note_fault(fault, pending.request, self._clock.monotonic())
        if fault.action.kind in HOLDS:
            self._unused.remove(fault)
            self._begin_hold(pending, fault)
        elif fault.action.kind == GateFault.CRASH_BEFORE:
            self._record_hit(pending, fault)
            self._crash(pending)
        else:
            self._fail(pending, fault, drops=fault.action.kind == GateFault.LOSE_REQUEST)

    def _fail(self, pending: _Pending, fault: PlannedFault, *, drops: bool) -> None:
        """Drop a request, or have the node inject a fault. Its reply shows whether that had an effect."""
        request = pending.request
        rule = None if drops else request.message.faults[request.offered.index(fault.action)]
        pending.offered_fault = fault
        # The retry may arrive before the event of this reply does.
        self._failed_calls.setdefault(_call_key(pending), _FailedCall(fault, request, self._clock.monotonic()))
        self._commands.append(Decide(pending.gate, GateDecision(id=pending.id, drop=drops, fault=rule)))

    def _on_retry(self, pending: _Pending, call: _FailedCall) -> None:
        """Fail the retry of a call too if its fault says so, and otherwise let it run."""
        request = pending.request
        request.point = call.last_attempt.point
        request.attempt = call.last_attempt.attempt + 1
        self.trace.retries.setdefault(call.fault, []).append(request)
        outage_s = self._clock.monotonic() - call.since_s
        if not call.fault.fails_retries or request.attempt > FAILED_ATTEMPTS_MAX or outage_s > OUTAGE_S_MAX:
            pending.retried_fault = call.fault
            self._decide(pending)
            return
        self.delay_s = max(self.delay_s, BACKOFF_GROWTH * outage_s)
        self._failed_calls[_call_key(pending)] = _FailedCall(call.fault, request, call.since_s)
        action = call.fault.action
        self._fail(pending, call.fault, drops=action.hides_success or action not in request.offered)

    def _record_hit(self, pending: _Pending, fault: PlannedFault) -> None:
        if fault in self._unused:
            self._unused.remove(fault)
        pending.request.fault = fault
        self.trace.reached.add(fault)
        self.trace.hits.setdefault(fault, pending.request)
        if fault.action.kind not in HOLDS:  # A held client is waiting, and has abandoned nothing yet.
            self._abandon_holdings(pending.sender)

    def _abandon_holdings(self, sender: Sender) -> None:
        """After any fault, the sender may leave a message or a lock to its timeout."""
        if held := [pending for pending in self._acquisitions[sender] if not pending.request.message.is_housekeeping]:
            self._abandoned[sender] = held

    # -- before a reply is written -------------------------------------------------------------------------------------

    def _on_replied(self, gate: int, reply: TracedReply) -> None:
        pending = self._pending.pop((gate, reply.id), None)
        if pending is None:
            return
        request = pending.request
        request.record_reply(reply)
        if reply.holdings:
            self._acquisitions[pending.sender].append(pending)
            if pending.sender in self._dead:  # Its long poll has outlived it.
                self._expire([pending])
        if request.message.is_housekeeping:
            return
        if pending.offered_fault is not None:
            self._confirm_fault(pending, pending.offered_fault, reply)
        elif pending.retried_fault and self._chain.note_retry(pending.retried_fault, self._clock.monotonic()):
            self.trace.absorbed.add(pending.retried_fault)
        is_idle_poll = reply.is_empty and request.fault is None
        if request.attempt == 1 and is_idle_poll:
            self.trace.withdraw_call(request)
        elif request.attempt == 1 and request.message.may_block and not self._has_ended:
            self.trace.add_call(request)
        if pending.holds_reply:
            self._decide_about_reply(pending)
        is_progress = self._note_activity(pending)
        if self._has_ended:
            if is_progress and request.has_changed_data:
                self.trace.late_writes[request.point.shape] += 1
        elif is_progress or not is_idle_poll:
            self.trace.add_event(request)
        if not is_idle_poll:
            self._order.note_reply(request.point)
            self._release_those_in_turn()

    def _confirm_fault(self, pending: _Pending, fault: PlannedFault, reply: TracedReply) -> None:
        """Record whether the fault that the node was asked for took effect, and whether a retry may follow."""
        request = pending.request
        took_effect = bool(reply.fault) or request.status is Status.DROPPED
        if took_effect:
            self._record_hit(pending, fault)
        else:
            self._chain.note_no_effect()
        if took_effect and (request.status is not Status.OK or fault.action.hides_success):
            self._note_failure(pending)
        else:
            self._failed_calls.pop(_call_key(pending), None)

    def _note_failure(self, pending: _Pending) -> None:
        """Expect a back-off of the sender, and expire what only the failed reply would have told it about."""
        if pending.sender in self._living:
            self._in_backoff.add(pending.sender)
        if pending.request.is_delivery:  # The client never learned what the server had chosen to hand out.
            self._expire([pending])

    def _decide_about_reply(self, pending: _Pending) -> None:
        request = pending.request
        due = (fault for fault in self._armed_faults() if fault.point == request.point)
        fault = None if request.is_empty else next((fault for fault in due if _acts_on_reply(fault, request)), None)
        if fault is None:
            self._decide(pending)
            return
        self._chain.note_fault(fault, request, self._clock.monotonic())
        self._record_hit(pending, fault)
        if fault.action.kind == GateFault.CRASH_AFTER:
            self._crash(pending)
        else:
            self._note_failure(pending)
            self._decide(pending, drop=True)

    def _note_activity(self, pending: _Pending) -> bool:
        """Update what is known about the program's progress and the current hold. Return whether it progressed."""
        request = pending.request
        is_progress = self._activity.note_reply(request)
        if is_progress and not request.message.may_block and self.trace.events and not self._has_ended:
            self.trace.longest_pause_s = max(self.trace.longest_pause_s, pending.pause_s)
        if self._hold is not None:
            self._hold[1].note_reply(request, self._clock.monotonic(), is_progress=is_progress)
        return is_progress

    def _is_serving(self) -> bool:
        """Return whether a request is running that is neither held nor a poll."""
        running = (pending for pending in self._pending.values() if pending.waits_since_s is None)
        return any(not pending.request.message.may_block for pending in running)

    # -- crashes -------------------------------------------------------------------------------------------------------

    def _note_death(self, sender: Sender) -> None:
        self._living.discard(sender)
        self._in_backoff.discard(sender)
        self._abandoned.pop(sender, None)
        self._dead.add(sender)
        self._activity.note_progress()

    def _crash(self, pending: _Pending) -> None:
        """Kill the sender of a request or a reply, which waits meanwhile and is then dropped."""
        if pending.sender in self._dead:  # Its reply has outlived it.
            self._decide(pending, drop=True)
            return
        self._note_death(pending.sender)
        self._dying[pending.sender] = pending
        self._commands.append(Kill(pending.sender))

    def _on_killed(self, sender: Sender) -> None:
        pending = self._dying.pop(sender)
        self._decide(pending, drop=True)
        if self._pending.pop((pending.gate, pending.id), None):
            pending.request.outcome = Status.DROPPED.value
            self.trace.add_event(pending.request)
        self.trace.add_event(Incident(sender.name, IncidentKind.DEATH, "is killed"))

        def restart(_has_expired: bool) -> None:
            self._activity.note_progress()
            self._commands.append(Restart(sender))

        self._expire(self._acquisitions.pop(sender, ()), restart)

    def _on_died(self, sender: Sender, ending: str) -> None:
        if sender in self._living:
            self._note_death(sender)
            self.trace.add_event(Incident(sender.name, IncidentKind.DEATH, ending))
            self._expire(self._acquisitions.pop(sender, ()))

    # -- holds ---------------------------------------------------------------------------------------------------------

    def _begin_hold(self, pending: _Pending, fault: PlannedFault) -> None:
        """Hold a request while other clients go on. A stall first ends all that its sender holds."""
        self._end_hold()  # This lets a plan with two holds put a write between another client's read and write.
        request = pending.request
        pending.waits_since_s = self._clock.monotonic()
        hold = self._hold = pending, Hold(request)
        self._activity.note_progress()
        is_stall = fault.action.kind == GateFault.STALL
        text = f"{'stalls' if is_stall else 'is delayed'} before its {request.message.operation}"
        self.trace.add_event(Incident(pending.sender.name, IncidentKind.HOLD, text, request))

        def confirm(has_effect: bool) -> None:
            if has_effect:
                self._record_hit(pending, fault)
            elif self._hold is hold:
                self._end_hold()

        if is_stall:
            self._expire(self._acquisitions.pop(pending.sender, ()), confirm)
        else:
            confirm(True)

    def _end_hold(self) -> None:
        if self._hold is not None:
            (pending, _), self._hold = self._hold, None
            self._abandon_holdings(pending.sender)
            self._release(pending)

    # -- timeouts ------------------------------------------------------------------------------------------------------

    def _expire(self, acquisitions: Iterable[_Pending], on_done: Callable[[bool], None] | None = None) -> None:
        """End what these requests of one sender have acquired."""
        by_gate: dict[int, list[_Pending]] = defaultdict(list)
        for acquisition in acquisitions:
            by_gate[acquisition.gate].append(acquisition)
        if not by_gate:
            if on_done is not None:
                on_done(False)
            return
        expiry = _Expiry(acquisition.sender.name, len(self.trace.events), on_done)
        for gate, group in by_gate.items():
            self._expire_count += 1
            expiry.unanswered.add(self._expire_count)
            self._expiries[self._expire_count] = expiry
            self._commands.append(Expire(self._expire_count, gate, tuple(pending.id for pending in group)))

    def _on_expired(self, number: int, holdings: Iterable[str]) -> None:
        expiry = self._expiries.pop(number)
        expiry.unanswered.remove(number)
        expiry.holdings += holdings
        if expiry.unanswered:
            return
        if expiry.holdings:
            text = f"loses {', '.join(dict.fromkeys(expiry.holdings))} to its timeout"
            self.trace.events.insert(expiry.position, Incident(expiry.actor, IncidentKind.EXPIRY, text))
            self._activity.note_progress()
            self._chain.note_expiry()
        if expiry.on_done is not None:
            expiry.on_done(bool(expiry.holdings))

    def _on_tick(self, is_busy: bool) -> None:
        """End the waits that are over, and skip the timeouts that an idle program would have to wait out."""
        now_s, activity = self._clock.monotonic(), self._activity
        activity.note_sample(is_busy)
        if self._hold is not None and not self._expiries:
            silent_s, pause_s = activity.silent_s, self._pacing.pause_s
            if self._hold[1].is_over(now_s, silent_s=silent_s, pause_s=pause_s, is_serving=self._is_serving()):
                self._end_hold()
        if any(now_s - (pending.waits_since_s or now_s) > ORDER_WAIT_S_MAX for pending in self._out_of_turn):
            self._order.abandon()
            self._release_those_in_turn()
        if self._extra_quiet_s is not None and not self.trace.hits:
            activity.learn_heartbeats(HEARTBEAT_S)
        if self._is_idle_for_long():
            overdue = list(self._abandoned)
        elif activity.idle_s > max(ABANDONED_IDLE_S, self._pacing.quiet_s):
            overdue = [sender for sender in self._abandoned if sender not in self._in_backoff]
        else:
            overdue = []
        for sender in overdue:
            self._expire(self._abandoned.pop(sender))

    # -- the end of a run ----------------------------------------------------------------------------------------------

    def _is_idle_for_long(self) -> bool:
        if self._extra_quiet_s is None or self._is_serving():
            return False
        quiet_s = self._pacing.quiet_s + self._extra_quiet_s
        if not self.trace.shapes:
            quiet_s += FIRST_REQUEST_S
        if self._in_backoff:
            quiet_s += max(ABANDONED_IDLE_S, self.delay_s)
        return self._activity.idle_s >= quiet_s

    def _on_ended(self) -> None:
        self._has_ended = True
        self._unused.clear()
        self._order.abandon()
        self._end_hold()
        self._release_those_in_turn()
        self.trace.polled_keys = self._activity.polled_keys
        self.trace.heartbeats = set(self._activity.heartbeats)


def _call_key(pending: _Pending) -> tuple[Sender, str | bytes]:
    """Return what all attempts of a call have in common."""
    message = pending.request.message
    return pending.sender, message.call_id or message.operation.encode() + message.digest


def _acts_on_reply(fault: PlannedFault, request: Request) -> bool:
    """Return whether a fault waits for the reply. That of a poll is lost only if it is not empty."""
    kind = fault.action.kind
    return kind == GateFault.CRASH_AFTER or (kind == Kind.LOSE_REPLY and request.message.may_block)


def _is_due_before(fault: PlannedFault, request: Request) -> bool:
    """Return whether a fault is to be injected before this request runs."""
    if fault.action.kind == GateFault.LATE_START:
        return fault.point.shape.process == request.actor and not request.is_startup
    if fault.point != request.point or _acts_on_reply(fault, request):
        return False
    return fault.action.kind in tuple(GateFault) or fault.action in request.offered
