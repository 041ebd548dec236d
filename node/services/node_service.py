"""The `Node` gRPC service, through which clients reach a node.

One call carries a client's sub-requests for all shards that this node leads. For each, the service finds the replica,
has the request validated, and proposes or reads it. Each sub-request gets its own reply. The whole call fails only if
it names another cluster, exceeds a limit, or is already past its deadline.

Each sub-request is tracked by a "ticket", and the call waits on one "latch" that opens when all its tickets are
resolved. A "service" is one feature of a shard, such as keys or locks. In protobuf messages, the field `capability`
holds its name, and `principal` is the caller's name. A "fence" is a lock's fencing token that a write must satisfy.

A watch streams changes from the "feed", a shard's bounded history of changes. The feed's "floor" is the highest log
index that it has dropped. The "shard map" says which nodes hold each shard, and its "epoch" is its version.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from functools import partial
from typing import Protocol

from xxhash import xxh3_64_intdigest

from tenfold.cluster.errors import UNHEALTHY, Code, TenfoldError, invalid
from tenfold.cluster.faults.client_cuts import find_cut_links
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.limits import LARGE_CALL_BYTES, Limits
from tenfold.cluster.ports import Clock
from tenfold.cluster.protocols import INTERNAL_PRINCIPAL_PREFIX
from tenfold.cluster.security.identity import Identity
from tenfold.cluster.validation import require_in_range
from tenfold.node.access.machine_rights import check_watch
from tenfold.node.access.native import NativeGuard, filter_key_events
from tenfold.node.engines.cache.native.gateway import SERVICE as CACHE_SERVICE
from tenfold.node.engines.cache.native.gateway import CacheGateway
from tenfold.node.faults.table import FaultTable
from tenfold.node.faults.ticket import Origin
from tenfold.node.placement.cluster_map import ClusterMap
from tenfold.node.placement.local_shards import LocalShards
from tenfold.node.replication.admission import Admission
from tenfold.node.replication.ready_loop import ReadyLoop
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.slices import TimeSlices
from tenfold.node.replication.tickets import Latch, Proposal, Read, Ticket
from tenfold.node.replication.watches import PROGRESS_S, Watch
from tenfold.node.services.admin import AdminService
from tenfold.node.services.base import FencedService, LeaderRunService, ShardService, WatchableService
from tenfold.node.services.native_hook import NativeHook
from tenfold.node.services.prefix_deletion import plan_prefix_deletion
from tenfold.node.services.relay import Relay
from tenfold.node.services.watch_limits import WatchLimits
from tenfold.proto.gen import entry_pb2, meta_pb2, node_pb2
from tenfold.proto.gen.kv_pb2 import KvCommand
from tenfold.proto.gen.stream_pb2 import StreamCommand

DEFAULT_WATCHED_SERVICE = "kv"
"""The service of a watch request that names none."""
NO_PROGRESS_CODES = frozenset((Code.NOT_LEADER, Code.UNKNOWN_OUTCOME, Code.DEADLINE_PASSED, Code.DEADLINE_EXCEEDED))
"""The errors that an unhealthy node explains with its trouble."""
CROWDED_CALLS = 128
"""While a node serves more calls than this, those for keys wait for a seat."""
CROWDED_BYTES = 256 * 1024
"""A call for keys also waits if the node's calls would exceed this, were they all of its size."""
FEW_CALLS = 8
"""Among this many calls, none waits. One client has fewer in flight."""
QUEUED_SERVICE = "kv"
"""Its calls may wait, because it has neither long polls nor renewals of leases."""


class CallContext(Protocol):
    """What the transport knows about a call."""

    identity: Identity | None
    origin: Origin | None

    def remaining_s(self) -> float | None:
        """Return the time until the caller's deadline, or None if it has none."""


def _may_take_long_to_start(subs: Sequence[node_pb2.SubRequest]) -> bool:
    """Return whether a call has much to validate, or has stale or lease reads, whose queries run as they start."""
    total_bytes = 0
    for sub in subs:
        if sub.mode == node_pb2.QUERY and sub.consistency != node_pb2.LINEARIZABLE:
            return True
        total_bytes += len(sub.body)
    return total_bytes >= LARGE_CALL_BYTES


def _flow_of(request: node_pb2.CallRequest, call_count: int) -> str:
    """Return the name of the flow in which a call waits for a seat, among `call_count` calls, or "" if it does not.

    A node's own client never waits. Its requests have waited in their protocols, and may renew a lease.
    """
    total_bytes = 0
    for sub in request.requests:
        if sub.capability != QUEUED_SERVICE:
            return ""
        total_bytes += len(sub.body)
    is_crowded = call_count > CROWDED_CALLS or call_count * total_bytes > CROWDED_BYTES
    if not is_crowded or request.principal.startswith(INTERNAL_PRINCIPAL_PREFIX):
        return ""
    if all(sub.mode == node_pb2.QUERY for sub in request.requests):
        return "reads"
    return "large writes" if total_bytes >= LARGE_CALL_BYTES else "writes"


class NodeService:
    """One handler per RPC of proto/node.proto.

    `stop` begins the node's graceful stop.
    `native_hook` counts calls in the metrics and applies injected faults to them. `guard` enforces the rights of
    callers that are not administrators. `trouble` says why the node is unhealthy, if it is, and `lost_peers` with
    which nodes it has no contact.
    `relay` forwards the requests that are meant for another node, and `cache` takes those for the cache.
    """

    def __init__(
        self,
        *,
        shards: LocalShards,
        map: ClusterMap,
        ready_loop: ReadyLoop,
        services: Mapping[str, ShardService],
        clock: Clock,
        slices: TimeSlices,
        admission: Admission,
        limits: Limits,
        admin: AdminService,
        trouble: Callable[[], str],
        lost_peers: Callable[[], list[str]],
        status: Callable[[], node_pb2.StatusReply],
        stop: Callable[[], None],
        faults: FaultTable,
        native_hook: NativeHook,
        guard: NativeGuard,
        relay: Relay,
        cache: CacheGateway,
    ) -> None:
        self.draining = False  # The node is stopping and rejects new requests.
        self._shards = shards
        self._map = map
        self._faults = faults
        self._client_partitions: list[Rule] = []
        faults.on_change.append(self._announce_client_partitions)
        self._ready_loop = ready_loop
        self._services = services
        self._clock = clock
        self._slices = slices
        self._admission = admission
        self._call_count = 0
        self._limits = limits
        self._admin = admin
        self._trouble = trouble
        self._lost_peers = lost_peers
        self._status = status
        self._stop = stop
        self._native_hook = native_hook
        self._hook = native_hook.hook
        self._past_state = native_hook.past
        self._credentials = native_hook.hook.credentials
        self._guard = guard
        self._relay = relay
        self._cache = cache
        self._watch_limits = WatchLimits(limits)
        self._watchable = {name: service for name, service in services.items() if isinstance(service, WatchableService)}
        self._leader_run_services = {
            name
            for name, service in services.items()
            if isinstance(service, LeaderRunService) and service.runs_on_leader
        }
        self._lock_service = next(service for service in services.values() if isinstance(service, FencedService))

    # -- commands and queries ------------------------------------------------------------------------------------------

    async def call(self, request: node_pb2.CallRequest, context: CallContext) -> node_pb2.CallReply:
        """Answer a call. The caller's rights are checked first, unless it may do everything."""
        if request.relay_to:
            if not request.requests:
                return await self._relay.answer_probe(request)
            if request.relay_to != self._relay.node:
                return await self._relay_call(request, context)
        self._call_count += 1
        try:
            if (credential := self._credentials.restricting(context.identity)) is not None:
                self._check_call(request, context)  # `_serve_call` checks too, but only after the guard's work.
                return await self._guard.call(credential, request, partial(self._call_with_faults, context=context))
            return await self._call_with_faults(request, context)
        finally:
            self._call_count -= 1

    async def _relay_call(self, request: node_pb2.CallRequest, context: CallContext) -> node_pb2.CallReply:
        """Forward what the caller is allowed to do. Only the target counts the call and applies injected faults."""
        forward = partial(self._relay.call, request.relay_to, self._check_call(request, context))
        if (credential := self._credentials.restricting(context.identity)) is not None:
            return await self._guard.call(credential, request, forward)
        return await forward(request)

    def _call_with_faults(self, request: node_pb2.CallRequest, context: CallContext) -> Awaitable[node_pb2.CallReply]:
        """Serve an authorized call, through the native hook while there is a fault rule or an observer."""
        # `keep_s` is non-empty during a stale-reads fault, even if the rule is for another protocol or node.
        if self._hook.is_active or self._past_state.keep_s:
            self._check_call(request, context)  # An invalid call must fail before the hook parses or delays it.
            if self._hook.tracer.open_gate is not None and not request.principal.startswith(INTERNAL_PRINCIPAL_PREFIX):
                # What the gate releases must run, even if its caller has gone or has stopped waiting.
                serve = partial(self._serve_call, context=context, outlives_caller=True)
                return asyncio.shield(self._native_hook.call(request, context.origin, serve))
            return self._native_hook.call(request, context.origin, partial(self._serve_call, context=context))
        if self._call_count > FEW_CALLS and (flow := _flow_of(request, self._call_count)):
            return self._serve_in_turn(flow, request, context)
        return self._serve_call(request, context)

    async def _serve_in_turn(
        self, flow: str, request: node_pb2.CallRequest, context: CallContext
    ) -> node_pb2.CallReply:
        """Serve a call once it has a seat. Raises TenfoldError(OVERLOADED) only for a call that has not started."""
        deadline = self._clock.monotonic() + self._check_call(request, context)
        has_started = False

        def start() -> Awaitable[node_pb2.CallReply]:
            nonlocal has_started
            has_started = True
            request.deadline_ms = max(1, int((deadline - self._clock.monotonic()) * 1000))
            return self._serve_call(request, context)

        def is_overdue() -> bool:
            return not has_started and self._clock.monotonic() >= deadline

        return await self._admission.run("native", flow, start, is_overdue)

    async def _serve_call(
        self, request: node_pb2.CallRequest, context: CallContext, *, outlives_caller: bool = False
    ) -> node_pb2.CallReply:
        """Start all sub-requests, wait until they finish or the deadline passes, and return their replies in order.

        Replies that do not fit in the message become retriable errors. The operations of users are counted in the
        metrics.
        """
        started_at = self._clock.monotonic()
        timeout_s = self._check_call(request, None if outlives_caller else context)
        latch = Latch()
        latch.remaining = 1  # Keeps the latch closed until all tickets exist.
        subs = request.requests
        if _may_take_long_to_start(subs):
            tickets = await self._start_in_slices(request, context, latch)
            timeout_s = max(0.0, timeout_s - (self._clock.monotonic() - started_at))
        else:
            tickets = [self._start_or_reject(sub, request.principal, context, latch) for sub in subs]
        latch.count_down()
        if len(tickets) > 1:
            self._ready_loop.waves.release_if_urgent(tickets)
        try:
            await latch.wait(timeout_s)
        except asyncio.CancelledError:
            for ticket in tickets:
                if isinstance(ticket, Read):  # The caller is gone, so the query need not run.
                    ticket.expire()
            raise

        reply = node_pb2.CallReply(epoch=self._map.epoch)
        bytes_left = self._limits.message_bytes_max // 2  # Only bodies are counted, so leave a margin.
        for sub, ticket in zip(request.requests, tickets, strict=True):
            if ticket.outcome is None:
                ticket.expire()
            sub_reply = self._build_sub_reply(sub, ticket)
            bytes_left -= len(sub_reply.body)
            if bytes_left < 0 and sub_reply.body:
                # The client retries: a read then runs again, and a write gets its result from the session table.
                code = Code.OVERLOADED if sub.mode == node_pb2.QUERY else Code.UNKNOWN_OUTCOME
                message = "the combined responses of this call are too large"
                sub_reply = node_pb2.SubReply(code=int(code), message=message)
            reply.replies.append(sub_reply)
        if not request.principal.startswith(INTERNAL_PRINCIPAL_PREFIX):
            self._native_hook.count(tickets, self._clock.monotonic() - started_at)
        return reply

    def _check_call(self, request: node_pb2.CallRequest, context: CallContext | None) -> float:
        """Validate the fields that concern the whole call, and return its timeout in seconds."""
        limits = self._limits
        if request.cluster_id and request.cluster_id != self._map.current.cluster_id:
            raise TenfoldError(Code.WRONG_CLUSTER)
        if len(request.principal) > limits.principal_bytes_max:
            raise invalid("principal", f"{len(request.principal)} characters, at most {limits.principal_bytes_max}")
        require_in_range("requests", len(request.requests), 1, limits.call_requests_max)
        deadline_ms = request.deadline_ms or limits.deadline_ms_default
        if deadline_ms > limits.deadline_ms_max:
            raise invalid("deadline_ms", f"{deadline_ms}, at most {limits.deadline_ms_max}")
        remaining_s = None if context is None else context.remaining_s()
        if remaining_s is None:
            return deadline_ms / 1000
        if remaining_s <= 0:
            raise TenfoldError(Code.DEADLINE_PASSED)
        return min(deadline_ms / 1000, remaining_s)

    async def _start_in_slices(self, request: node_pb2.CallRequest, context: CallContext, latch: Latch) -> list[Ticket]:
        """Start the sub-requests of a call one by one, in the node's time slices.

        The commands are proposed together at the end, so that a later one cannot overtake one that was refused.
        """
        tickets = []
        held: list[tuple[Replica, Proposal]] = []
        for sub in request.requests:
            await self._slices.turn()
            tickets.append(self._start_or_reject(sub, request.principal, context, latch, held))
        for replica, proposal in held:
            replica.propose(proposal)
        return tickets

    def _start_or_reject(
        self,
        sub: node_pb2.SubRequest,
        principal: str,
        context: CallContext,
        latch: Latch,
        held: list[tuple[Replica, Proposal]] | None = None,
    ) -> Ticket:
        """Start a sub-request. If it is invalid, return a ticket that has already failed."""
        try:
            if sub.capability == CACHE_SERVICE:
                return self._start_in_cache(sub, principal, context, latch)
            return self._start(sub, principal, latch, held)
        except TenfoldError as error:
            ticket = Ticket(latch)
            ticket.fail(error.code, error.message)
            return ticket

    def _start_in_cache(self, sub: node_pb2.SubRequest, principal: str, context: CallContext, latch: Latch) -> Ticket:
        """Hand a sub-request to the cache's engine, which serves it from memory and proposes its writes itself."""
        if self.draining:
            raise TenfoldError(Code.SHUTTING_DOWN)
        if len(sub.body) > self._limits.request_bytes_max:
            raise invalid("body", f"{len(sub.body)} bytes, at most {self._limits.request_bytes_max}")
        replica = self._shards.lookup(sub.shard, sub.shard_version)
        replica.requests += 1
        is_internal = principal.startswith(INTERNAL_PRINCIPAL_PREFIX)
        return self._cache.start(sub, replica, latch, context.origin, is_internal=is_internal)

    def _start(
        self, sub: node_pb2.SubRequest, principal: str, latch: Latch, held: list[tuple[Replica, Proposal]] | None
    ) -> Ticket:
        """Validate a sub-request and hand it to its replica. This is the hot path, so the checks are inline.

        A sub-request is a query, the opening of a session, or a command. `principal` is the caller's name, which goes
        into the log. Raises TenfoldError if it is invalid, the node is stopping, the disk is full (except for a stale
        read), or some node's release lacks the service. With `held`, a proposal is added to that list instead.
        """
        if self.draining:
            raise TenfoldError(Code.SHUTTING_DOWN)
        if self._ready_loop.disk_full and not (sub.mode == node_pb2.QUERY and sub.consistency == node_pb2.STALE):
            raise TenfoldError(Code.DISK_FULL)
        service = self._services.get(sub.capability)
        if service is None:
            raise TenfoldError(Code.UNKNOWN_CAPABILITY, f"capability: {sub.capability!r}")
        if len(sub.body) > self._limits.request_bytes_max:
            raise invalid("body", f"{len(sub.body)} bytes, at most {self._limits.request_bytes_max}")
        replica = self._shards.lookup(sub.shard, sub.shard_version)
        replica.requests += 1
        if sub.fences and sub.mode != node_pb2.COMMAND:
            raise invalid("fences", "are allowed only in commands")

        if sub.mode == node_pb2.QUERY:
            query = service.query(sub.body, sub.shard, self._shards.data_shards)
            return self._start_read(replica, Read(latch, sub.capability, query), sub.consistency)

        if not service.client_commands:
            raise invalid("capability", f"{sub.capability!r} does not accept commands from clients")
        if sub.mode == node_pb2.OPEN_SESSION:
            request = entry_pb2.Request(capability=sub.capability, principal=principal, open_session=True)
            proposal = Proposal(latch, request, command=None, writes=frozenset())
        else:
            proposal = self._build_proposal(service, replica, sub, principal, latch)
        if held is None:
            replica.propose(proposal)
        else:
            held.append((replica, proposal))
        return proposal

    def _build_proposal(
        self, service: ShardService, replica: Replica, sub: node_pb2.SubRequest, principal: str, latch: Latch
    ) -> Proposal:
        """Validate a command and its fences, and wrap it for the log.

        For a `LeaderRunService`, the leader executes the command first and logs only its effects. Such a command
        cannot release a lock through a fence.
        """
        body = sub.body
        command, writes = service.command(body, sub.shard, self._shards.data_shards)
        if type(command) is KvCommand and command.HasField("delete_prefix"):
            command, writes = plan_prefix_deletion(command.delete_prefix, replica, self._limits)
            body = command.SerializeToString()
        elif type(command) is StreamCommand:  # The validation has added a summary to each batch.
            body = command.SerializeToString()
        request = entry_pb2.Request(
            capability=sub.capability,
            session=sub.session,
            sequence=sub.sequence,
            low_water=sub.low_water,
            principal=principal,
            body=body,
            fences=sub.fences,
        )
        runs_on_leader = sub.capability in self._leader_run_services
        if sub.fences:
            writes = self._lock_service.validate_fences(request, sub.shard, self._shards.data_shards, writes)
            if runs_on_leader and any(fence.lease for fence in sub.fences):
                raise invalid("fences", f"a command of {sub.capability!r} cannot release a lock")
        proposal = Proposal(latch, request, command, writes)
        if runs_on_leader:
            proposal.runs_on_leader = True
        elif self._lock_service.is_renewal(command):
            proposal.is_renewal = not writes  # A batch may also acquire or release locks.
        else:
            proposal.may_be_held = True
        return proposal

    def _start_read(self, replica: Replica, read: Read, consistency: int) -> Ticket:
        """Hand a read to its replica, at the requested consistency level: linearizable, stale, or else by lease."""
        if consistency == node_pb2.LINEARIZABLE:
            replica.read(read)
            return read
        self._ready_loop.advance_ticks()  # After a pause of the process, an expired lease must not look valid.
        if consistency == node_pb2.STALE:
            replica.stale_read(read, self._clock.monotonic())
        else:
            replica.lease_read(read)
        return read

    def _build_sub_reply(self, sub: node_pb2.SubRequest, ticket: Ticket) -> node_pb2.SubReply:
        """Convert a resolved ticket into a reply, with a leader hint if the client should try another node."""
        outcome = ticket.outcome
        assert outcome is not None
        reply = node_pb2.SubReply(
            code=outcome.code, message=outcome.message, body=outcome.body, index=outcome.index, stale_ms=ticket.stale_ms
        )
        if outcome.session:
            reply.session = outcome.session
        if not outcome.code:
            return reply
        if outcome.code in (Code.NOT_LEADER, Code.UNKNOWN_OUTCOME, Code.SHUTTING_DOWN):
            reply.leader = self._leader_hint(sub.shard)
        reply.message = self._explain(outcome.code, outcome.message)
        if outcome.code in NO_PROGRESS_CODES:
            reply.lost_peers.extend(self._lost_peers())
        return reply

    def _explain(self, code: int, message: str) -> str:
        """Return the message for an error: this node's trouble if that can be the cause, and otherwise `message`."""
        trouble = self._trouble() if code in NO_PROGRESS_CODES else ""
        return f"{self._shards.node}{UNHEALTHY}{trouble}" if trouble else message

    def _leader_hint(self, shard: int) -> str:
        """Return the node that a client should try for `shard`, or "" if this node does not know one."""
        replica = self._shards.replicas.get(shard)
        return replica.leader_hint() if replica is not None else ""

    # -- watches -------------------------------------------------------------------------------------------------------

    async def watch(self, request: node_pb2.WatchRequest, context: CallContext) -> AsyncIterator[node_pb2.WatchReply]:
        """Stream a shard's changes above `after_index`, without gaps or duplicates, until leadership moves.

        The first reply confirms the starting index. The last one carries the error that ended the watch.

        With `from_now`, the watch starts at the shard's latest index instead. A caller that is not an administrator
        needs the right to watch the range, and receives only the keys that it may read.
        """
        request.capability = request.capability or DEFAULT_WATCHED_SERVICE
        if not request.client_id and context.origin is not None:  # Its connection identifies a released client.
            request.client_id = xxh3_64_intdigest(context.origin.client.encode())
        try:
            self._check_watch(request, context)
            async with AsyncExitStack() as stack:
                if request.relay_to in ("", self._relay.node):
                    replica = self._shards.lookup(request.shard, request.shard_version)
                    if not replica.leading:  # Only the leader's limits matter, so this comes first.
                        raise TenfoldError(Code.NOT_LEADER)
                    stack.enter_context(self._watch_limits.admit(request))
                    after_index = await self._confirm_start(replica, request)
                    yield node_pb2.WatchReply(index=after_index)
                    replies = self._stream_changes(replica, request, after_index)
                else:
                    stack.enter_context(self._watch_limits.admit(request))
                    replies = self._relay.watch(request)
                async for reply in await stack.enter_async_context(aclosing(replies)):
                    credential = self._credentials.restricting(context.identity)  # It may have been revoked.
                    if credential is not None and request.capability == "kv":
                        filter_key_events(credential, reply)
                    size = reply.ByteSize()
                    self._watch_limits.add_unsent(request.client_id, size)
                    try:
                        yield reply
                    finally:
                        self._watch_limits.add_unsent(request.client_id, -size)
                    if reply.code:  # The target of a relayed watch has ended it.
                        return
            # The changes end only when the node is stopping or the replica no longer leads.
            raise TenfoldError(Code.SHUTTING_DOWN if self.draining else Code.NOT_LEADER)
        except TenfoldError as error:
            yield self._final_watch_reply(request.shard, error)

    def _final_watch_reply(self, shard: int, error: TenfoldError) -> node_pb2.WatchReply:
        """Return the reply that ends a watch: the error, a leader hint, and for COMPACTED the feed's floor."""
        return node_pb2.WatchReply(
            code=int(error.code),
            message=self._explain(error.code, error.message),
            floor=int(str(error.details.get("floor", 0))),
            leader=self._leader_hint(shard),
            lost_peers=self._lost_peers() if error.code in NO_PROGRESS_CODES else (),
        )

    def _check_watch(self, request: node_pb2.WatchRequest, context: CallContext) -> None:
        """Raise TenfoldError if the request's cluster or service is wrong, or the caller lacks the right."""
        if request.cluster_id and request.cluster_id != self._map.current.cluster_id:
            raise TenfoldError(Code.WRONG_CLUSTER)
        if request.capability not in self._watchable:
            raise TenfoldError(Code.UNKNOWN_CAPABILITY, f"capability: {request.capability!r} does not support watches")
        if (credential := self._credentials.restricting(context.identity)) is not None:
            check_watch(credential, request)
            request.internal = False

    async def _confirm_start(self, replica: Replica, request: node_pb2.WatchRequest) -> int:
        """Return the index after which a watch begins. Raises COMPACTED if the feed has dropped later changes."""
        latest_index = await self._confirm_latest_index(replica)
        after_index = latest_index if request.from_now else request.after_index
        if after_index > latest_index:
            message = f"after_index: {after_index} is above the shard's latest index, {latest_index}"
            raise TenfoldError(Code.INVALID_CURSOR, message)
        replica.applier.feed.require(after_index)
        return after_index

    async def _confirm_latest_index(self, replica: Replica) -> int:
        """Confirm the replica's leadership with an empty linearizable read, and return its applied index."""
        latch = Latch()
        read = Read(latch, service="", query=None)
        replica.read(read)
        await latch.wait(self._limits.deadline_ms_default / 1000)
        read.expire()  # This has no effect on a resolved ticket.
        assert read.outcome is not None
        if read.outcome.code:
            raise TenfoldError(Code(read.outcome.code), read.outcome.message)
        return read.outcome.index

    async def _stream_changes(
        self, replica: Replica, request: node_pb2.WatchRequest, after_index: int
    ) -> AsyncGenerator[node_pb2.WatchReply]:
        """Yield pages of events and progress notifications for as long as the replica leads in its current term.

        A progress notification is a reply without events, which only advances the client's position in the log.
        Nothing is buffered for a slow client. Its changes stay in the feed, and the watch remembers where they start.
        """
        term = replica.core.term
        feed = replica.applier.feed
        last_reply_at = self._clock.monotonic()
        backlog = range(after_index + 1, feed.last_index + 1)
        watch = replica.watches.add(request.capability, request.start, request.end, backlog)
        watch.wants_progress = not request.without_progress
        replica.watches.is_progress_due = partial(self._watch_limits.is_progress_due, feed)
        try:
            while True:
                await self._slices.turn()  # One entry can wake thousands of watches.
                if not replica.leading or replica.core.term != term or self.draining:
                    return
                if watch.unread and not self._watch_limits.has_room(request.client_id):
                    await self._watch_limits.wait_for_room(request.client_id)
                    continue
                if watch.unread:
                    reply = self._read_page(replica, watch)
                else:
                    reply = node_pb2.WatchReply(index=max(after_index, feed.last_index))
                now = self._clock.monotonic()
                progress_due = watch.progress_due or now - last_reply_at >= PROGRESS_S
                if reply.events or (reply.index > after_index and progress_due):
                    after_index = reply.index
                    last_reply_at = now
                    watch.progress_due = False
                    yield reply
                elif not watch.unread:
                    await watch.wait()
        finally:
            replica.watches.remove(watch)

    def _read_page(self, replica: Replica, watch: Watch) -> node_pb2.WatchReply:
        """Read one page of the watched changes from the feed."""
        feed = replica.applier.feed
        changes, resume_index = replica.watches.read_page(watch, feed, self._limits.watch_batch_bytes_max)
        messages = self._watchable[watch.service].events(changes, feed)
        events = [message.SerializeToString() for message in messages]
        return node_pb2.WatchReply(index=resume_index, events=events)

    # -- this node -----------------------------------------------------------------------------------------------------

    def limit_usage(self) -> list[node_pb2.LimitUse]:
        """Report the use of the limits on watches and on the services' long polls."""
        polls = [service.long_poll_limit for service in self._services.values() if hasattr(service, "long_poll_limit")]
        return [*self._watch_limits.usage(), *(limit.usage() for limit in polls)]

    async def watch_map(self, request: node_pb2.MapRequest, context: CallContext) -> AsyncIterator[meta_pb2.ShardMap]:
        """Stream the shard map: at once if it is newer than `above_epoch`, and then after every change.

        A client in a zone also learns which of its links are cut. That may have changed since its last map.
        """
        changed = self._map.changed()  # Subscribe before each yield, so that a change during it is not missed.
        if self._map.epoch > (0 if request.zone else request.above_epoch):
            yield self._map_for(request.zone)
        while not self.draining:
            await changed
            changed = self._map.changed()
            if self._map.epoch:  # A node that is still joining has no map.
                yield self._map_for(request.zone)

    def _map_for(self, zone: str) -> meta_pb2.ShardMap:
        shard_map = self._map.with_addresses()
        if zone and self._client_partitions:
            shard_map.cut_links.CopyFrom(find_cut_links(self._client_partitions, zone, self._map.zones()))
        return shard_map

    def _announce_client_partitions(self) -> None:
        partitions = [rule for rule in self._faults.rules(Kind.PARTITION) if rule.with_clients]
        if partitions != self._client_partitions:
            self._client_partitions = partitions
            self._map.wake_waiters()

    async def status(self, request: node_pb2.StatusRequest, context: CallContext) -> node_pb2.StatusReply:
        reply = self._status()
        if request.digests:
            await self._slices.run(self._shards.add_digests(reply.replicas))
        return reply

    async def stop(self, request: node_pb2.StopRequest, context: CallContext) -> node_pb2.StopReply:
        """Begin a graceful stop, and reply without waiting for it."""
        self._stop()
        return node_pb2.StopReply()

    # -- cluster administration, delegated to `AdminService` -----------------------------------------------------------

    async def join(self, request: node_pb2.JoinRequest, context: CallContext) -> node_pb2.JoinReply:
        return await self._require_admin().join(request)

    async def drain(self, request: node_pb2.DrainRequest, context: CallContext) -> node_pb2.AdminReply:
        return await self._require_admin().drain(request)

    async def remove(self, request: node_pb2.RemoveRequest, context: CallContext) -> node_pb2.AdminReply:
        return await self._require_admin().remove(request)

    async def rebalance(self, request: node_pb2.RebalanceRequest, context: CallContext) -> node_pb2.RebalanceReply:
        return await self._require_admin().rebalance(request)

    async def set_replicas(self, request: node_pb2.SetReplicasRequest, context: CallContext) -> node_pb2.AdminReply:
        return await self._require_admin().set_replicas(request)

    async def set_leaders(self, request: node_pb2.SetLeadersRequest, context: CallContext) -> node_pb2.AdminReply:
        return await self._require_admin().set_leaders(request)

    async def driver_status(
        self, request: node_pb2.DriverStatusRequest, context: CallContext
    ) -> node_pb2.DriverStatusReply:
        return await self._require_admin().driver_status(request)

    def _require_admin(self) -> AdminService:
        """Return the admin service, or raise TenfoldError(SHUTTING_DOWN) if the node is stopping."""
        if self.draining:
            raise TenfoldError(Code.SHUTTING_DOWN)
        return self._admin
