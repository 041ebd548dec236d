"""Combine concurrent requests into few RPCs.

A request is what one caller submits to one shard. It is a command if it writes, and a query if it only reads. Requests
wait in their shard's `ShardQueue`, and are then combined into groups (`_group_requests`). Each group travels as one
sub-request. The sub-requests of all shards that a node leads go into one call, which is one RPC (`_collect`).

Each group of commands carries a session ID and a sequence number, so that the shard applies it at most once however
often it is resent. session.py has the sessions.

A sub-request is retried until its deadline if its attempt has timed out, or if cluster/errors.py lists its error as
retriable, as it does NOT_LEADER and UNAVAILABLE (retry.py). The queue's `Breaker` times the retry: usually at once if
the reply has named the leader, and otherwise after a backoff. An attempt does not time out while a large request or
reply still moves (cluster/wire/channel.py), and renewals of leases do not wait for it (renewals.py).

gRPC's cost is per call, not per operation. So a request waits only while a call to its node is in flight, never for a
timer, and everything queued in one iteration of the event loop is sent together.

To limit head-of-line blocking, a slow call lets another one start with the other shards, up to `client_calls_max` calls
per node. A call is slow once it has taken at least `client_patience_ms` and about twice as long as recent calls. The
threshold adapts in this way because, if every call takes long, more calls would only add load. Both settings are fields
of `Limits`.

While large writes are pending, queries take the *read lane*: queues and calls of their own. A call is answered as a
whole, and an overloaded node makes large ones wait, so a read that shared it would wait for every attempt of the write.

This is the hot path of every request. tests/process/test_keys.py limits the number of function calls per put, which is
why some steps are written inline.
"""

import asyncio
import math
from collections import deque
from dataclasses import dataclass, field

from tenfold.client.core.breaker import Breaker
from tenfold.client.core.outage import Outage
from tenfold.client.core.renewals import Renewals
from tenfold.client.core.request import Outcome, Request, RequestKind
from tenfold.client.core.router import Router
from tenfold.client.core.session import HedgeQueue, RequestGroup, Session, ShardQueue, draw_session_id
from tenfold.client.core.tasks import ClientClock, Tasks, closed_error
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.limits import LARGE_CALL_BYTES, Limits
from tenfold.cluster.ports import ChannelBroken, Random
from tenfold.cluster.validation import require_in_range
from tenfold.proto.gen import node_pb2

REPLY_GRACE_S = 0.25  # time for a reply to travel back after the node's deadline
SWEEP_SLACK_S = 0.005
"""A sweep, which fails the overdue requests, includes those that are due this soon. Requests that were
queued together therefore expire together."""
TIMER_RESOLUTION_S = 0.001  # The event loop cannot wait for less than this.
TIMEOUT_DOUBLINGS_MAX = 2
SLOW_CALL_STEP_UP = 1.25  # the factors by which one call moves the slow-call threshold
SLOW_CALL_STEP_DOWN = 0.8
SLOW_CALL_FACTOR_MAX = 5  # The slow-call threshold grows to at most this multiple of `client_patience_ms`.
READ_LANE = "reads"
"""Takes the place of `RequestKind.own_queue` for the queues of the read lane."""

CallContents = list[tuple[ShardQueue, RequestGroup]]
"""The sub-requests of one call in wire order, each with the queue that it came from."""


def attempt_timeout_s(attempt: int, limits: Limits) -> float:
    """Return the time limit of an attempt, counted from 1. It doubles twice, so that slow requests can complete."""
    return (limits.client_attempt_ms << min(attempt - 1, TIMEOUT_DOUBLINGS_MAX)) / 1000


class CallBudget:
    """The space that remains in one call and its reply."""

    __slots__ = ("has_reservation", "reply_bytes_left", "request_bytes_left", "sub_requests_left")

    def __init__(self, limits: Limits) -> None:
        self.request_bytes_left = limits.call_bytes_max
        # The reply must fit into one gRPC message, with a margin of one value of the largest size.
        self.reply_bytes_left = limits.message_bytes_max - limits.value_bytes_max
        self.sub_requests_left = limits.call_requests_max
        self.has_reservation = False

    def reserve(self, request_bytes: int, reply_bytes: int = 0, sub_requests: int = 1) -> bool:
        """Reserve space and return True, or return False if there is not enough.

        The first reservation always succeeds, because each request was already checked against the request limits.
        """
        if self.has_reservation and (
            request_bytes > self.request_bytes_left
            or reply_bytes > self.reply_bytes_left
            or sub_requests > self.sub_requests_left
        ):
            return False
        self.has_reservation = True
        self.request_bytes_left -= request_bytes
        self.reply_bytes_left -= reply_bytes
        self.sub_requests_left -= sub_requests
        return True


@dataclass(slots=True, eq=False)
class NodeSender:
    """The state of the calls to one node, or of those in its read lane.

    Each worker task sends one call at a time. Extra workers exit after their call, and the last one waits for work.
    """

    node: str
    slow_after_s: float  # A call that has taken this long lets another worker start.
    slow_timer: asyncio.TimerHandle | None = None
    ready: dict[ShardQueue, None] = field(default_factory=dict)  # an ordered set of queues with something to send
    workers: int = 0
    calls_in_flight: int = 0
    last_call_at: float = 0.0  # when the latest call started, on the client's clock
    fastest_call_s: float | None = None  # of those that were answered, which shows the distance to the node
    wakeup: asyncio.Future[None] | None = None  # set while the only worker is idle


class Batcher:
    """Queue, batch, send and retry the requests of one client. `principal` is the caller name sent with each call."""

    def __init__(
        self, router: Router, tasks: Tasks, clock: ClientClock, random: Random, limits: Limits, principal: str = ""
    ) -> None:
        self._router = router
        self._tasks = tasks
        self._clock = clock
        self._random = random
        self._limits = limits
        self.principal = principal
        self._pending_ops = 0
        self._pending_bytes = 0
        self._pending_write_bytes = 0
        self._queues: dict[tuple[int, bool, bool, str], ShardQueue] = {}
        """By shard, whether it is for stale reads, whether it is for hedges, and `RequestKind.own_queue`."""
        self._senders: dict[tuple[str, bool], NodeSender] = {}  # by node, and whether it serves the read lane
        self._sweep_at = math.inf
        self._sweep_timer: asyncio.TimerHandle | None = None
        router.on_moved = self._on_shards_moved
        self.renewals = Renewals(router, tasks, self._group_renewals, lambda: self.principal)
        self.closed = False
        self.calls = 0  # RPCs sent so far
        self.requests = 0  # sub-requests sent so far

    def add(self, shard: int, request: Request) -> None:
        """Queue a request. Its future receives the outcome.

        Raises InvalidArgument if no call could carry it, OVERLOADED if too many operations or bytes are pending, and
        SHUTTING_DOWN if the client is closed.
        """
        if self.closed:
            raise closed_error()
        if request.size > self._limits.call_bytes_max:
            raise invalid("request", f"{request.size} bytes, at most {self._limits.request_bytes_max}")
        pending_ops = self._pending_ops + request.count
        pending_bytes = self._pending_bytes + request.size
        if pending_ops > self._limits.client_queue_ops_max or pending_bytes > self._limits.client_queue_bytes_max:
            require_in_range("request", request.count, 0, self._limits.client_queue_ops_max, " operations")
            raise TenfoldError(
                Code.OVERLOADED,
                f"the client's queue is full ({self._pending_ops} operations, {self._pending_bytes} bytes); "
                "wait for pending operations before starting more",
            )
        self._pending_ops = pending_ops
        self._pending_bytes = pending_bytes

        stale = request.kind.consistency == node_pb2.STALE
        is_hedge = request.kind.is_hedge
        own_queue = request.kind.own_queue
        is_command = request.kind.mode == node_pb2.COMMAND
        if self._pending_write_bytes >= LARGE_CALL_BYTES and not (is_command or is_hedge or own_queue):
            own_queue = READ_LANE
        key = shard, stale, is_hedge, own_queue
        queue = self._queues.get(key) or self._queue_for(*key)
        if is_command:
            self._pending_write_bytes += request.size
            queue.commands.append(request)
        else:
            queue.queries.append(request)
        if self.renewals.open_blocks:
            self.renewals.watch(queue, request)

        if request.deadline < self._sweep_at:
            self._schedule_sweep(request.deadline)
        if not queue.in_call and not queue.breaker.is_open:
            self._make_ready(queue)

    def _queue_for(self, shard: int, stale: bool, is_hedge: bool, own_queue: str) -> ShardQueue:
        """Return the queue with this key in `_queues`, and create it if necessary."""
        queue = self._queues.get((shard, stale, is_hedge, own_queue))
        if queue is not None:
            return queue
        breaker = Breaker(self._limits, self._random)
        if is_hedge:
            queue = HedgeQueue(self._queue_for(shard, stale, False, own_queue), breaker)
        else:
            queue = ShardQueue(shard, self._router, breaker, self._finish, self._clock, stale=stale)
        if own_queue == READ_LANE:
            queue.is_read_lane = True
        elif own_queue:
            queue.session = Session(draw_session_id(self._random))
        self._queues[shard, stale, is_hedge, own_queue] = queue
        return queue

    def _finish(self, request: Request, outcome: Outcome) -> None:
        """Deliver the outcome of a request, unless it already has one."""
        if not request.finished:
            request.finished = True
            request.outcome = outcome
            self._pending_ops -= request.count
            self._pending_bytes -= request.size
            if request.kind.mode == node_pb2.COMMAND:
                self._pending_write_bytes -= request.size
            if not request.future.done():
                request.future.set_result(outcome)

    def outages(self) -> dict[int, Outage]:
        """Return, by shard, what is known of the replicas of each shard whose requests wait after a failed attempt."""
        outages = (queue.outage() for queue in self._queues.values() if queue.has_unsent or queue.in_flight)
        return {outage.shard: outage for outage in outages if outage is not None}

    def expire_leader_requests(self) -> None:
        """Fail the pending requests that need a leader, as if their deadlines had passed. None is sent again."""
        for queue in self._queues.values():
            if not queue.stale_node:
                queue.expire(math.inf)

    def close(self) -> None:
        """Fail all pending requests, and refuse new ones.

        Requests that wait for their first attempt, and queries that wait for a retry, fail definitely. Those in flight,
        and commands that wait to be resent, get an unknown outcome.
        """
        self.closed = True
        for queue in self._queues.values():
            queue.fail_all(
                TenfoldError(Code.SHUTTING_DOWN, "the client was closed before the request was sent"),
                TenfoldError(
                    Code.UNKNOWN_OUTCOME,
                    "the client was closed while the request was in flight; it may or may not have been applied",
                ),
            )
        for timer in (self._sweep_timer, *(sender.slow_timer for sender in self._senders.values())):
            if timer is not None:
                timer.cancel()

    # -- Building a call -----------------------------------------------------------------------------------------------

    def _collect(self, sender: NodeSender) -> CallContents:
        """Take as much from the node's ready queues as fits into one call.

        A queue that cannot send now leaves the ready set, and one whose target has changed moves to that node's sender.
        """
        budget = CallBudget(self._limits)
        contents: CallContents = []
        for queue in list(sender.ready):
            if queue.in_call or queue.breaker.is_open:
                del sender.ready[queue]
            elif queue.target != sender.node:  # The leader has changed since the queue became ready.
                del sender.ready[queue]
                self._make_ready(queue)
            elif budget.sub_requests_left > 0:
                if queue.queries and self._pending_write_bytes >= LARGE_CALL_BYTES and not queue.is_read_lane:
                    self._move_to_read_lane(queue)
                queue.called_node = sender.node
                take = self._take_one_group if queue.breaker.is_half_open else self._take_groups
                groups = take(queue, budget)
                if groups or not queue.has_unsent:  # A queue of which nothing fitted stays ready for the next call.
                    del sender.ready[queue]
                for group in groups:
                    contents.append((queue, group))
        return contents

    def _move_to_read_lane(self, queue: ShardQueue) -> None:
        """Move the queries that were queued before a large write."""
        kind = queue.queries[0].kind
        if kind.is_hedge or kind.own_queue:
            return
        lane = self._queue_for(queue.shard, bool(queue.stale_node), False, READ_LANE)
        lane.queries += queue.queries
        queue.queries.clear()
        self._resume(lane)

    def _take_one_group(self, queue: ShardQueue, budget: CallBudget) -> list[RequestGroup]:
        """Return only the first sub-request of a queue whose breaker is half-open."""
        withheld = budget.sub_requests_left - 1
        budget.sub_requests_left -= withheld
        groups = self._take_groups(queue, budget)
        budget.sub_requests_left += withheld
        return groups

    def _take_groups(self, queue: ShardQueue, budget: CallBudget) -> list[RequestGroup]:
        """Return one shard's sub-requests for the next call: retries first, then commands, then queries.

        This also marks them as in flight. If commands wait but there is no session, a sub-request that opens one takes
        their place.
        """
        groups: list[RequestGroup] = []
        while queue.resend and budget.reserve(queue.resend[0].size):
            groups.append(queue.resend.popleft())
        if queue.commands and queue.session is not None:
            # At most `session_window` sequence numbers may be issued beyond the last one up to which all have ended.
            window = 1 if queue.commands[0].kind.own_queue else self._limits.session_window
            free_sequences = queue.session.low_water + window - queue.session.issued
            groups += self._group_requests(queue.shard, queue.commands, queue.session, free_sequences, budget)
        elif queue.commands and budget.reserve(request_bytes=0):  # The commands wait until a session has been opened.
            kind = RequestKind(queue.commands[0].kind.capability, node_pb2.OPEN_SESSION)
            groups.append(RequestGroup(queue.shard, kind, None, max(request.deadline for request in queue.commands)))
        if queue.queries:
            groups += self._group_requests(queue.shard, queue.queries, None, len(queue.queries), budget)
        queue.begin_call(groups)
        return groups

    def _group_renewals(self, queue: ShardQueue, waiting: deque[Request]) -> list[RequestGroup]:
        """Group commands, or queries, for a call of their own."""
        budget = CallBudget(self._limits)
        if waiting[0].kind.mode == node_pb2.QUERY:
            return self._group_requests(queue.shard, waiting, None, len(waiting), budget)
        session = queue.session
        free_sequences = session.low_water + self._limits.session_window - session.issued if session else 0
        return self._group_requests(queue.shard, waiting, session, free_sequences, budget)

    def _group_requests(
        self, shard: int, waiting: deque[Request], session: Session | None, groups_allowed: int, budget: CallBudget
    ) -> list[RequestGroup]:
        """Move requests from `waiting` into at most `groups_allowed` new groups, and return those in sending order.

        No group may write a key twice, so a request goes into a later group than any earlier request for one of its
        keys. Levels keep track of this. A request whose keys are all new has level 0. Any other request has a level one
        above the highest level among the groups that last used its keys. A request may join the newest group of its
        kind and level. For example, puts of the keys a, b, a form the groups [a, b] at level 0 and [a] at level 1.

        Grouping stops at the first request that does not fit, which preserves the order of the requests.

        `session` numbers the groups of commands, and is None for queries. Each request is charged to `budget`. Requests
        that have expired or were cancelled are dropped.
        """
        limits = self._limits
        groups: list[RequestGroup] = []
        open_groups: dict[tuple[RequestKind, int], RequestGroup] = {}  # by kind and level
        last_group_by_key: dict[bytes, RequestGroup] = {}
        seen_keys = last_group_by_key.keys()  # a live view, which grows with the dict
        while waiting:
            request = waiting[0]
            if request.finished or request.future.done():  # It expired or was cancelled before it was sent.
                self._finish(waiting.popleft(), None)
                continue

            # Find the open group that the request may join. None means that it needs a new one.
            kind = request.kind
            if seen_keys.isdisjoint(request.keys):
                level = 0
                group = open_groups.get((kind, level))
            else:
                predecessors = [last_group_by_key[key] for key in request.keys if key in seen_keys]
                level = 1 + max(predecessor.level for predecessor in predecessors)
                group = open_groups.get((kind, level))
                if group is not None and any(predecessor.sequence >= group.sequence for predecessor in predecessors):
                    group = None  # It would be applied before an earlier request for one of the keys.
            if group is not None:
                is_full = (
                    group.count + request.count > kind.count_max or group.size + request.size > limits.request_bytes_max
                )
                # A stale fencing token fails the whole sub-request, so a request with `fences` never shares one.
                first = group.requests[0]
                if is_full or request.fences or first.fences or request.is_alone or first.is_alone:
                    group = None

            # Charge the request to the budget. If it does not state the size of its reply, estimate that from the
            # bytes per operation of earlier replies (`item_bytes`), up to the largest page of a scan.
            reply_bytes = request.reply_bytes or min(
                request.count * kind.item_bytes, limits.scan_bytes_max + limits.value_bytes_max
            )
            new_groups = 1 if group is None else 0
            if (group is None and not groups_allowed) or not budget.reserve(request.size, reply_bytes, new_groups):
                break
            if group is None:
                group = open_groups[kind, level] = RequestGroup(shard, kind, session)
                group.level = level
                groups.append(group)
                groups_allowed -= 1

            # Move the request into the group.
            group.requests.append(request)
            group.count += request.count
            group.size += request.size
            group.deadline = max(group.deadline, request.deadline)
            for key in request.keys:
                last_group_by_key[key] = group
            waiting.popleft()
        return groups

    # -- Workers -------------------------------------------------------------------------------------------------------

    def _make_ready(self, queue: ShardQueue) -> None:
        """Hand a queue to the sender of its target node, and wake or start a worker."""
        node = queue.target
        sender = self._senders.get((node, queue.is_read_lane))
        if sender is None:
            sender = NodeSender(node, self._limits.client_patience_ms / 1000)
            self._senders[node, queue.is_read_lane] = sender
        sender.ready[queue] = None
        if sender.wakeup is not None:  # The only worker is idle.
            if not sender.wakeup.done():
                sender.wakeup.set_result(None)
        elif sender.calls_in_flight == sender.workers:  # Every worker is in a call, or there is none.
            self._start_worker_if_needed(sender)

    def _start_worker_if_needed(self, sender: NodeSender) -> None:
        """Start a worker if work is waiting and none is free, up to `client_calls_max` workers.

        The first worker starts at once. An extra one starts only when the latest call has become slow. Until then, a
        timer is set that runs this check again.
        """
        if self.closed or not sender.ready or sender.calls_in_flight < sender.workers:
            return
        if sender.workers and sender.slow_timer is not None:  # The timer will run this check again.
            return
        if sender.workers == self._limits.client_calls_max:
            return
        until_slow_s = sender.last_call_at + sender.slow_after_s - self._clock.monotonic()
        if sender.workers and until_slow_s > TIMER_RESOLUTION_S:
            sender.slow_timer = asyncio.get_running_loop().call_later(until_slow_s, self._on_slow_call, sender)
        else:
            sender.workers += 1
            worker = self._tasks(self._run_worker(sender), f"calls to {sender.node}")
            worker.add_done_callback(lambda _: self._on_worker_exit(sender))

    def _on_slow_call(self, sender: NodeSender) -> None:
        """Let another worker start, because the latest call has become slow."""
        sender.slow_timer = None
        self._start_worker_if_needed(sender)

    async def _run_worker(self, sender: NodeSender) -> None:
        """Send one call after another, each with everything that is waiting by then.

        The only worker of a node sleeps when there is nothing to send. If there are several, the first to finish a
        round exits.
        """
        while True:
            if contents := self._collect(sender):
                await self._call(sender, contents)
                await asyncio.sleep(0)  # Let the callers that were just answered queue their next requests.
            elif sender.workers == 1:
                sender.wakeup = asyncio.get_running_loop().create_future()
                await sender.wakeup
                sender.wakeup = None
            if sender.workers > 1:
                break

    def _on_worker_exit(self, sender: NodeSender) -> None:
        """Record that a worker has exited, and start another if work is waiting.

        This is a done callback, not a `finally` block, because a program may cancel all tasks, even those that have
        not started, and then continue to use the client.
        """
        sender.workers -= 1
        sender.wakeup = None
        self._start_worker_if_needed(sender)

    def _adjust_slow_threshold(self, sender: NodeSender, call_s: float) -> None:
        """Move `sender.slow_after_s` one step toward twice `call_s`, the duration of a call that has completed.

        The step is small, so that a single outlier has little effect.
        """
        if sender.fastest_call_s is None or call_s < sender.fastest_call_s:
            sender.fastest_call_s = call_s
        minimum_s = self._limits.client_patience_ms / 1000
        step = SLOW_CALL_STEP_UP if 2 * call_s > sender.slow_after_s else SLOW_CALL_STEP_DOWN
        sender.slow_after_s = min(max(minimum_s, sender.slow_after_s * step), SLOW_CALL_FACTOR_MAX * minimum_s)

    # -- Sending a call ------------------------------------------------------------------------------------------------

    async def _call(self, sender: NodeSender, contents: CallContents) -> None:
        """Send one call, and pass each reply or the failure to the queue that it belongs to."""
        router = self._router
        node = sender.node
        started_at = sender.last_call_at = self._clock.monotonic()
        self.calls += 1
        self.requests += len(contents)
        sender.calls_in_flight += 1
        if sender.ready:  # Some requests did not fit into this call.
            self._start_worker_if_needed(sender)
        try:
            request = node_pb2.CallRequest(cluster_id=router.cluster_id, principal=self.principal)
            deadline = 0.0
            attempt = 0
            for _, group in contents:
                group.add_attempt(request, router.placement.versions[group.shard])
                deadline = max(deadline, group.deadline)
                attempt = max(attempt, group.attempts)

            # At the deadline the node replies with what it has. The local timeout fires only if the node hangs.
            timeout_s = max(TIMER_RESOLUTION_S, min(deadline - started_at, attempt_timeout_s(attempt, self._limits)))
            if attempt == 1 and timeout_s > router.first_attempt_s:
                timeout_s = router.first_attempt_s
            request.deadline_ms = max(1, int(timeout_s * 1000))
            if deadline > started_at:
                request.transfer_ms = int((deadline - started_at) * 1000)
            reply = await router.channel(node).call("Node", "Call", request, timeout_s=timeout_s + REPLY_GRACE_S)
            if len(reply.replies) != len(contents):
                message = f"{node} sent {len(reply.replies)} replies to {len(contents)} requests"
                raise TenfoldError(Code.INTERNAL, message)

            self._adjust_slow_threshold(sender, self._clock.monotonic() - started_at)
            if reply.epoch > router.epoch:  # The node has a newer version of the shard map.
                router.note_newer_epoch(node)
            for (queue, group), sub_reply in zip(contents, reply.replies, strict=True):
                if not queue.handle_reply(group, sub_reply, node):
                    self._start_backoff(queue, sender, started_at, was_sent=True)
        except (ChannelBroken, TimeoutError, TenfoldError) as failure:
            self._handle_call_failure(sender, contents, failure, started_at)
        except Exception as bug:  # The requests are handled as after any failure, but the bug must not be hidden.
            self._handle_call_failure(sender, contents, bug, started_at)
            raise
        finally:
            # Release the queues however the call ended, even by cancellation. Otherwise they would never send again.
            sender.calls_in_flight -= 1
            for queue, _ in contents:
                queue.in_call = False
                if queue.has_unsent and not queue.breaker.is_open:
                    self._make_ready(queue)

    def _handle_call_failure(
        self, sender: NodeSender, contents: CallContents, failure: Exception, started_at: float
    ) -> None:
        """Record a failed attempt for each unanswered sub-request of a call, and make all its queues back off."""
        node = sender.node
        error, maybe_applied = self._router.note_call_failure(node, failure)
        for queue, group in contents:
            if group.kind.item_bytes and error.code in (Code.UNAVAILABLE, Code.INTERNAL):
                # The reply may have exceeded the message limit. Assume the worst until small replies are seen again.
                group.kind.item_bytes = self._limits.value_bytes_max
            if group in queue.in_flight:
                queue.handle_failure(group, error, maybe_applied, node)
            self._start_backoff(queue, sender, started_at, was_sent=error.code is not Code.UNREACHABLE)

    # -- Backoff and deadlines -----------------------------------------------------------------------------------------

    def _start_backoff(self, queue: ShardQueue, sender: NodeSender, call_started_at: float, *, was_sent: bool) -> None:
        """Pause a shard's queue after a failed call, unless it is already paused."""
        if not queue.breaker.is_open:
            delay_s = self._clock.monotonic() - call_started_at - (sender.fastest_call_s or 0.0)
            queue.breaker.start_backoff(delay_s, lambda: self._resume(queue), was_sent=was_sent)

    def _resume(self, queue: ShardQueue) -> None:
        """Send what has waited for the end of a backoff."""
        if queue.has_unsent and not queue.in_call:
            self._make_ready(queue)

    def _on_shards_moved(self, shards: frozenset[int]) -> None:
        """End the backoff of the queues of `shards` that were rejected because of the old shard map."""
        for queue in self._queues.values():
            if queue.breaker.awaits_new_map and queue.shard in shards:
                queue.breaker.cancel_backoff()
                self._resume(queue)

    def _schedule_sweep(self, deadline: float) -> None:
        """Run `_sweep` at `deadline`, instead of when it was due. One timer serves the deadlines of all requests."""
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
        self._sweep_at = deadline
        delay_s = max(0.0, deadline - self._clock.monotonic())
        self._sweep_timer = asyncio.get_running_loop().call_later(delay_s, self._sweep)

    def _sweep(self) -> None:
        """Fail the requests whose deadline has passed, and schedule the next sweep."""
        cutoff = self._clock.monotonic() + SWEEP_SLACK_S
        self._sweep_timer = None
        self._sweep_at = math.inf
        earliest = min([queue.expire(cutoff) for queue in self._queues.values()], default=math.inf)
        if earliest < math.inf:
            self._schedule_sweep(earliest)
