"""Client sessions, which make a retried command apply at most once, and the unfinished requests of each shard.

This follows section 6.3 of Ongaro's dissertation, "Consensus: Bridging Theory and Practice". Each command carries a
session ID and a sequence number, and the shard answers a duplicate with the stored result.

A command is a request that writes, and a query only reads. A sequence is closed once its command has been answered or
abandoned. A command is in doubt if an attempt may have been applied although no result arrived. An error is
definite if its attempt certainly had no effect.

The batcher (batch.py) drives these classes. It combines the requests of a `ShardQueue` into groups, and sends each
group as one sub-request of a call, which is one RPC to a node.

Invariants:

- (session, shard, sequence) identifies one command forever. A retry sends the same body under the same sequence, and no
  operation is added to it or removed from it.
- A sequence is issued once, and is never sent again after it has been closed.
- The low-water mark is the highest sequence up to which all are closed. At most `session_window` are above it.

Queries have no effect, so they need no session and are regrouped for each attempt.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence

from tenfold.client.core.breaker import Breaker
from tenfold.client.core.fence_errors import explain_fence_error
from tenfold.client.core.outage import Outage
from tenfold.client.core.request import Outcome, Request, RequestKind
from tenfold.client.core.retry import FailureHistory, deadline_error, error_from_reply, final_error, should_retry
from tenfold.client.core.router import Router
from tenfold.client.core.tasks import ClientClock
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import Random
from tenfold.proto.gen import node_pb2


def draw_session_id(random: Random) -> int:
    """Return an ID for a session that no shard has to open."""
    return random.randrange(1, 1 << 64)


class Session:
    """The sequence numbers of one session, counted from 1. The shard assigns `id`."""

    __slots__ = ("_closed", "id", "issued", "low_water")

    def __init__(self, session_id: int) -> None:
        assert session_id > 0, "0 means no session"
        self.id = session_id
        self.low_water = 0
        self.issued = 0
        self._closed: set[int] = set()  # the closed sequences above the low-water mark

    def issue(self) -> int:
        """Return the next sequence number."""
        self.issued += 1
        return self.issued

    def close(self, sequence: int) -> None:
        """Record that `sequence` was answered or abandoned, and advance the low-water mark."""
        assert self.low_water < sequence <= self.issued and sequence not in self._closed, "a sequence is closed once"
        self._closed.add(sequence)
        while self.low_water + 1 in self._closed:
            self.low_water += 1
            self._closed.remove(self.low_water)


class RequestGroup:
    """Requests that are sent and answered together, as one sub-request.

    A group with a session is a command. A group without one is a query or, if it has no requests, opens a session.
    """

    __slots__ = (
        "attempts",
        "body",
        "count",
        "deadline",
        "error",
        "in_doubt",
        "kind",
        "level",
        "requests",
        "sequence",
        "session",
        "shard",
        "size",
    )

    def __init__(self, shard: int, kind: RequestKind, session: Session | None, deadline: float = 0.0) -> None:
        self.shard = shard
        self.kind = kind
        self.session = session
        self.sequence = session.issue() if session is not None else 0
        self.level = 0  # orders the groups that share a key; see `Batcher._group_requests`
        self.requests: list[Request] = []
        self.body = b""
        self.count = 0  # operations
        self.size = 0  # bytes
        self.attempts = 0
        self.deadline = deadline  # the latest of its requests
        self.in_doubt = False  # whether some attempt may have been applied
        self.error: TenfoldError | None = None  # why the last attempt failed

    def add_attempt(self, call: node_pb2.CallRequest, shard_version: int) -> None:
        """Append this sub-request to a call. The body is encoded only once, so every retry is identical.

        This counts as an attempt. `shard_version` is the version of the shard's replica set in the client's shard map.
        """
        kind = self.kind
        session = self.session
        if not self.body and self.requests:
            self.body = kind.body(self.requests)
        self.attempts += 1
        sub_request = call.requests.add(
            shard=self.shard,
            shard_version=shard_version,
            capability=kind.capability,
            mode=kind.mode,
            consistency=kind.consistency,
            body=self.body,
        )
        if session is not None:
            assert self.sequence > session.low_water, "a closed sequence is never sent again"
            sub_request.session = session.id
            sub_request.sequence = self.sequence
            sub_request.low_water = session.low_water
            if self.requests[0].fences:
                sub_request.fences.extend(self.requests[0].fences)

    def add_copy(self, call: node_pb2.CallRequest, shard_version: int) -> None:
        """Append this sub-request to a call whose failure nobody handles, and which lengthens no later attempt."""
        self.add_attempt(call, shard_version)
        self.attempts -= 1
        self.in_doubt = True

    def close(self) -> None:
        """Record that this group will not be sent again."""
        if self.session is not None:
            self.session.close(self.sequence)


class ShardQueue:
    """The unfinished requests of one client for one shard.

    Invariant: a request is in exactly one place. It is in `in_flight` during a call, in `resend` if its command must be
    retried, and otherwise in `commands` or `queries`.

    At most one call at a time carries requests of this queue, so a slow shard occupies only one call. After a failure,
    `breaker` decides when the next call may start. A `stale` queue holds only stale reads and may use any replica.
    `finish` delivers the outcome of a request.
    """

    def __init__(
        self,
        shard: int,
        router: Router,
        breaker: Breaker,
        finish: Callable[[Request, Outcome], None],
        clock: ClientClock,
        *,
        stale: bool,
    ) -> None:
        self.shard = shard
        self.session: Session | None = None
        self.commands: deque[Request] = deque()
        self.queries: deque[Request] = deque()
        self.resend: deque[RequestGroup] = deque()
        self.in_flight: dict[RequestGroup, None] = {}  # an ordered set
        self.in_call = False
        self.is_read_lane = False  # whether it has the queries that bypass large writes (see batch.py)
        self.called_node = ""  # where the latest call went
        self.breaker = breaker
        # None until the current call has had a retriable error. Then, whether that error named a leader to try at once.
        self._redirected: bool | None = None
        self.stale_node = router.any_replica(shard) if stale else ""  # the replica for stale reads, or ""
        self._history: FailureHistory | None = None
        self._open_session_error: TenfoldError | None = None
        self._router = router
        self._finish = finish
        self._clock = clock

    @property
    def has_unsent(self) -> bool:
        """Whether anything is waiting to be sent or resent."""
        return bool(self.commands or self.queries or self.resend)

    @property
    def target(self) -> str:
        """The node to which the next call goes."""
        return self.stale_node or self._router.leaders[self.shard]

    def outage(self) -> Outage | None:
        """Return what is known of the shard's replicas, or None unless requests wait after a failed attempt."""
        return None if self._history is None else self._router.outage(self.shard, self._history.first_observation)

    def begin_call(self, groups: list[RequestGroup]) -> None:
        """Mark the sub-requests of a new call as in flight."""
        for group in groups:
            self.in_flight[group] = None
        self.in_call = bool(groups)
        self._redirected = None  # A failure of the new call may change the target again.

    # -- Replies and failures ------------------------------------------------------------------------------------------

    def handle_reply(self, group: RequestGroup, reply: node_pb2.SubReply, node: str) -> bool:
        """Process the reply to one sub-request. Return True if the queue may continue without a backoff."""
        if reply.code:
            if reply.code == Code.PERMISSION_DENIED and len(group.requests) > 1 and not group.in_doubt:
                self._split(group)
                return True
            self._router.observations.note_refusal(node, reply.lost_peers)
            error = error_from_reply(reply.code, reply.message)
            if reply.body:
                error.details["body"] = reply.body
            maybe_applied = not error.definite
            from_log = reply.index > 0  # The reply names the log entry that produced it.
            return self.handle_failure(group, error, maybe_applied, node, reply.leader, from_log=from_log)
        outcomes = group.kind.outcomes(group.requests, reply) if group.requests else ()
        del self.in_flight[group]
        if self.breaker.has_failures:
            self.breaker.note_success()
        self._history = None
        if not group.requests:  # It opened a session.
            self.session = Session(reply.session)
            self._open_session_error = None
        for request, outcome in zip(group.requests, outcomes, strict=False):
            self._finish(request, outcome)
        if group.session is not None:  # This is `group.close()`, inline on the hot path.
            group.session.close(group.sequence)
        if len(outcomes) < len(group.requests):  # The shard served only the first requests.
            self._requeue(group.requests[len(outcomes) :])
        return True

    def handle_reply_to_copy(self, group: RequestGroup, reply: node_pb2.SubReply) -> None:
        """Finish the requests that a copy has served (renewals.py). An original in flight still gets its own reply."""
        for request, outcome in zip(group.requests, group.kind.outcomes(group.requests, reply), strict=False):
            self._finish(request, outcome)
        self._drop_finished()

    def handle_failure(
        self,
        group: RequestGroup,
        error: TenfoldError,
        maybe_applied: bool,
        node: str,
        leader_hint: str = "",
        *,
        from_log: bool = False,
    ) -> bool:
        """Retry or fail a group after a failed attempt. Return True if the queue may continue without a backoff.

        `maybe_applied` says whether this attempt may have taken effect despite `error`. `node` is where it was sent,
        and `leader_hint` is the leader that the reply named, if any. `from_log` means that the command went through the
        Raft log and the error is the state machine's result, which resolves any doubt about earlier attempts.
        """
        del self.in_flight[group]
        group.error = error
        self.breaker.note_failure(error.code, leader_hint)
        if self._history is None:
            self._history = FailureHistory(self._clock.monotonic(), self._router.observations.latest_number)
        self._history.add(error, leader_hint)
        if error.code is Code.SESSION_EXPIRED and group.session is not None:
            self._session_expired(group, error)
            return True

        group.in_doubt = group.in_doubt or maybe_applied
        # Opening a session never runs out of time, because commands with later deadlines may be waiting for it too.
        remaining_s = (group.deadline - self._clock.monotonic()) if group.requests else math.inf
        if not should_retry(error, remaining_s):
            is_command = group.session is not None  # Only a command has an effect that can be in doubt.
            in_doubt = is_command and group.in_doubt and not from_log
            self._fail_group(group, final_error(error, in_doubt))
            self._drop_finished()
            return True

        self._schedule_retry(group, error)
        if self._redirected is None:  # Change the target only once per call.
            self._redirected = self._choose_next_node(error.code, node, leader_hint)
        return self._redirected

    def _schedule_retry(self, group: RequestGroup, error: TenfoldError) -> None:
        """Queue a failed command to be resent unchanged, or the requests of a failed query to be regrouped."""
        if group.session is not None:  # a command
            for request in group.requests:
                request.in_doubt = group.in_doubt
            self.resend.append(group)
            self._drop_finished()
        elif group.requests:  # a query
            for request in group.requests:
                request.error = error
            self._requeue(group.requests)
        else:
            # No session was opened. `expire` fails the overdue commands, and the others trigger another attempt.
            self._open_session_error = error

    def _session_expired(self, group: RequestGroup, error: TenfoldError) -> None:
        """Handle a command that was rejected because the shard no longer has its session or its results.

        If every earlier attempt failed definitely, the command was not applied. No delayed copy can be applied later
        either, because an expired session never returns. Its operations can therefore be retried in a new session.

        If an attempt is in doubt, it may have been applied before the session expired, so the outcome is unknown.
        """
        if self.session is group.session:
            self.session = None
        if group.in_doubt:
            self._fail_group(group, error)
        else:
            group.close()
            self._requeue(group.requests)

    def _split(self, group: RequestGroup) -> None:
        """Resend the requests of a group one by one. A node refuses all of them if one lacks a right."""
        del self.in_flight[group]
        group.close()
        for request in group.requests:
            request.is_alone = True
        self._requeue(group.requests)

    def _requeue(self, requests: Sequence[Request]) -> None:
        """Put requests back at the front of the queue, to be grouped again."""
        waiting = self.commands if requests[0].kind.mode == node_pb2.COMMAND else self.queries
        waiting.extendleft(request for request in reversed(requests) if not request.finished)

    def _fail_group(self, group: RequestGroup, error: TenfoldError) -> None:
        """Finish all requests of a group with `error`. If it was to open a session, fail all waiting commands."""
        group.close()
        if group.requests and (fences := group.requests[0].fences):
            error = explain_fence_error(error, fences)
        for request in group.requests:
            self._finish(request, error)
        if not group.requests:
            # No session can be opened. The waiting commands were never sent, so their failure is definite.
            while self.commands:
                definite_error = error if error.definite else self._deadline_error(error, in_doubt=False)
                self._finish(self.commands.popleft(), definite_error)

    def _choose_next_node(self, code: Code, node: str, leader_hint: str) -> bool:
        """Update the target after `node` failed with `code`. Return True if a leader hint can be followed at once."""
        self.breaker.note_retry_cause(code)
        try_another_node = self._router.note_error(code, node)
        if not try_another_node:
            return False
        if self.stale_node:
            self.stale_node = self._router.any_replica(self.shard, excluding=node)
            return False
        hint_is_usable = self._router.note_not_leader(self.shard, node, leader_hint)
        return hint_is_usable and self.breaker.take_redirect()

    # -- Deadlines and shutdown ----------------------------------------------------------------------------------------

    def expire(self, now: float) -> float:
        """Fail the requests whose deadline is `now` or earlier. Return the earliest remaining deadline, or infinity."""
        for request in (*self.commands, *self.queries):
            if request.deadline <= now:  # It is an unsent command or a query, so nothing was applied.
                last_error = request.error or self._open_session_error
                self._finish(request, self._deadline_error(last_error, in_doubt=False))
        for group in (*self.in_flight, *self.resend):
            self._expire_in_group(group, now)
        self._drop_finished()

        remaining = [*self.commands, *self.queries]
        for group in (*self.in_flight, *self.resend):
            remaining += group.requests
        return min((request.deadline for request in remaining if not request.finished), default=math.inf)

    def _expire_in_group(self, group: RequestGroup, now: float) -> None:
        """Fail the overdue requests of a group that has been sent."""
        pending = [request for request in group.requests if not request.finished]
        overdue = [request for request in pending if request.deadline <= now]
        # While other requests keep the group alive, it is resent whole and may still be applied.
        may_be_applied = group in self.in_flight or group.in_doubt or len(overdue) < len(pending)
        is_command = group.session is not None
        in_doubt = is_command and may_be_applied
        for request in overdue:
            self._finish(request, self._deadline_error(group.error or request.error, in_doubt=in_doubt))

    def _deadline_error(self, last_error: TenfoldError | None, *, in_doubt: bool) -> TenfoldError:
        return deadline_error(in_doubt, last_error, self.shard, self._history, self._clock.monotonic(), self.outage())

    def _drop_finished(self) -> None:
        """Remove finished requests, and groups for which no caller is waiting."""
        self.commands = deque(request for request in self.commands if not request.finished)
        self.queries = deque(request for request in self.queries if not request.finished)
        for group in list(self.resend):
            if all(request.finished for request in group.requests):
                self.resend.remove(group)
                group.close()
        if not self.has_unsent and not self.in_flight:
            self._history = None  # Later requests must not report failures that they did not experience.

    def fail_all(self, unsent_error: TenfoldError, sent_error: TenfoldError) -> None:
        """Finish every request because the client is closing.

        Requests that wait to be grouped get `unsent_error`. Those in flight or waiting to be resent get `sent_error`.
        """
        for request in (*self.commands, *self.queries):
            self._finish(request, unsent_error)
        for group in (*self.in_flight, *self.resend):
            for request in group.requests:
                self._finish(request, sent_error)


class HedgeQueue(ShardQueue):
    """The hedged requests for one shard (Dean and Barroso, "The tail at scale", 2013).

    A client cannot tell a slow leader from one that hangs and has been replaced. The shard's `usual` queue keeps
    waiting for the node that it has called, while this one tries the other replicas in turn. If they still name that
    node as the leader, the fault may be in the connection, and this queue calls it through a relay.
    """

    def __init__(self, usual: ShardQueue, breaker: Breaker) -> None:
        super().__init__(usual.shard, usual._router, breaker, usual._finish, usual._clock, stale=False)
        self._usual = usual
        self._rejections = 0
        self._named_leader = ""  # by the last rejection

    @property
    def target(self) -> str:
        silent = self._usual.called_node
        if silent == self._named_leader and silent in self._router.relays.in_use:
            return silent
        others = [node for node in self._router.placement.candidates[self.shard] if node != silent]
        return others[self._rejections % len(others)] if others else silent

    def _choose_next_node(self, code: Code, node: str, leader_hint: str) -> bool:
        """Turn to the next replica, without a backoff if that is the leader that `node` has named."""
        self._rejections += 1
        self._named_leader = leader_hint
        if leader_hint and leader_hint == self._usual.called_node:
            self._router.relays.suspect(leader_hint)
        return leader_hint == self.target and self.breaker.take_redirect(despite_congestion=True)
