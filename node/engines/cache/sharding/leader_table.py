"""Tracks which node leads each shard of the Redis cache, and holds the state of the shards that this node leads.

The leader of another node's shard is only a hint, from the local replica or, without one, from asking the other nodes.
The nodes behind a broken link are always asked, because the local replicas do not hear from them.
A quiescent Raft leader has paused its idle group and holds no lease. A node's own heartbeats continue meanwhile.

Invariants:
- A shard's keys are served from memory only while its Raft leader lease holds, so no two nodes serve a key at once.
- A new leader fetches the keys of the previous leader before it serves any. This is the takeover. The previous leader
  retires its state: it stops serving, but keeps the keys for a while to hand them over.
- Keys come only from the last term that was served. A term is skipped only if its own leader confirms that it never
  served. In any doubt the shard starts empty, because older keys may have been overwritten or deleted since.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import NamedTuple, TypeVar

import structlog
from msgspec import msgpack

from tenfold.client.cache import DATABASES, default_settings
from tenfold.client.cache.settings import MEMCACHED_DATABASE
from tenfold.cluster.eager import start_task
from tenfold.cluster.limits import MIB
from tenfold.cluster.raft.heartbeat import quorum_stamp
from tenfold.cluster.raft.state import STAMP_SHIFT
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.engines.cache.change_feed import ChangeFeed
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.machine import FEATURE_HANDOVER_PARTS, FEATURE_REDIS_7
from tenfold.node.engines.cache.memory.memcached import MemcachedState
from tenfold.node.engines.cache.memory.usage import NodeMemory
from tenfold.node.engines.cache.reply import (
    NOT_LEADER,
    Context,
    PendingReply,
    TaskReply,
    reply_of_error,
    reply_of_task,
    wait_for_reply,
)
from tenfold.node.engines.cache.resp import RESP2, decode, encode
from tenfold.node.engines.cache.sharding.link import SERVICE, PeerLink, connect_directly
from tenfold.node.engines.cache.sharding.missed_messages import MissedMessages
from tenfold.node.engines.cache.sharding.shard_state import NO_CURSOR, ShardState
from tenfold.node.engines.features import FEATURE_LINK_RECIPIENT
from tenfold.node.engines.host import EngineHost
from tenfold.node.placement.leadership_transfer import start_transfer
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.tickets import Latch, Read

MEMORY_BYTES_MAX = 128 * MIB
"""The node's memory limit for the keys of all databases."""
DEADLINE_S = 10.0
"""How long a command waits for a leader or a lock."""
RETRY_PAUSE_S = 0.01  # The pause between two attempts to find or reach a leader.
LEADER_QUERY_TIMEOUT_S = 1.0
LEASE_READ_TIMEOUT_S = 1.0
HANDOVER_SILENCE_S = 1.0
"""A new leader starts without a node's keys if that node's heartbeats have stopped for this long."""
MAINTENANCE_INTERVAL_S = 0.05
BACKGROUND_EVICTION_STEPS = 5000  # Limits the work of the eviction in one round of maintenance.
SILENT_S = 0.75
"""A node whose heartbeats have stopped for this long is sent no new commands, since it may be paused."""
DEFAULT_KEY_PREFIX = b"redis/"
"""The keys of a database that is only in memory are hashed with this prefix to find their shards."""
SEED_BITS = 128
TOKEN_BITS = 62  # A token must stay a signed 64-bit integer.
CLOCK_TICK_NS_MAX = 1_000_000
TERM_BEFORE = b"_TERM_BEFORE"

T = TypeVar("T")
InternalCommand = Callable[..., Coroutine[object, None, bytes]]
"""The handler of a command that nodes send each other. It takes a `Context` and the command's arguments."""
Route = ShardState | PeerLink
"""Where a shard's commands go: to its state on this node, or over the link to its leader."""

log = structlog.get_logger("redis")


class LeaderReport(NamedTuple):
    """A node's claim to lead a shard. The claim with the highest term compares greatest."""

    term: int = 0
    node: str = ""


async def _compute_reply(work: Coroutine[object, None, bytes], pending: PendingReply) -> None:
    """Set the reply from within the task, which is one iteration of the event loop sooner than from its callback."""
    try:
        reply = await work
    except (Exception, asyncio.CancelledError) as error:
        reply = reply_of_error(error)
    pending.set_reply(reply)


class LeaderTable:
    """One node's view of the shards, its links to the other nodes, and the settings of the databases."""

    def __init__(self, host: EngineHost) -> None:
        node = host.node
        self.host = host
        self.node_id = node.config.node
        self.shards = node.shards
        self.shard_count = node.shards.data_shards
        self.map = node.map
        self.peers = node.peers
        self.network = node.faults.network
        self.peer_streams = host.peer_streams
        self.detours = host.detours
        self.detours.offer(SERVICE, partial(connect_directly, self))
        self.connect = node.ports.connect
        self.node_clock = node.ports.clock
        self.monotonic = self.node_clock.monotonic
        self.clock = self.node_clock.wall_ms
        """Returns the wall-clock time in milliseconds, by which keys expire."""
        self.random = Random(node.ports.random.randrange(0, 1 << SEED_BITS))
        self.limits = node.limits
        self.slices = node.ports.slices
        self.memory = NodeMemory(MEMORY_BYTES_MAX, self.monotonic, self.random)
        self.settings = [default_settings(db) for db in range(DATABASES)]
        self.key_prefixes = [DEFAULT_KEY_PREFIX] * (MEMCACHED_DATABASE + 1)  # Memcached is the last database.
        self.memcached = MemcachedState()
        self.tokens = count(self.random.randrange(1, 1 << TOKEN_BITS))
        """Unique numbers for locks, watches and cursors. A random start separates them from other processes'."""
        self.changes = ChangeFeed(self.tokens, self.monotonic)
        self.internal_commands: dict[bytes, InternalCommand] = {}
        self.shard_states: list[ShardState | None] = [None] * (self.shard_count + 1)
        """By shard number, or None where this node does not serve. Use `leased_state` before serving from one."""
        self.links: dict[str, PeerLink] = {}
        self.missed_messages = MissedMessages(self.monotonic)
        self.tasks: dict[asyncio.Task[object], None] = {}
        """An ordered set."""
        self.keeps_retired_s = DEADLINE_S
        """How long a former leader keeps its keys for the next. Safety must not depend on it."""
        self._last_time_ns = 0
        self._ready_loop = node.ready_loop
        self._loop = asyncio.get_running_loop()
        self._routes: dict[int, Route] = {}
        """The cache of routes that the subclass `Router` fills. It is valid until `LocalExecutor.turn` changes."""
        self._retired_states: dict[int, ShardState] = {}
        """Shards that this node no longer serves, kept until the next leader has fetched their keys."""
        self._last_served_terms: dict[int, int] = {}
        """By shard. This outlasts the term's keys."""
        self._incoming_states: dict[int, ShardState] = {}
        """The states that the takeovers are filling."""
        self._takeovers: dict[int, asyncio.Task[None]] = {}
        self._leader_reports: dict[int, LeaderReport] = {}
        self._leader_refresh: asyncio.Task[None] | None = None

    @property
    def secret(self) -> bytes:
        """The cluster's current secret, which may be rotated while the node runs."""
        return self.host.settings.secret.encode()

    def unique_time_ns(self) -> int:
        """Return the wall-clock time as an identifier: calls within one tick of the clock get different ones."""
        now_ns = self.node_clock.wall_ns()
        is_taken = 0 <= self._last_time_ns - now_ns < CLOCK_TICK_NS_MAX
        self._last_time_ns = self._last_time_ns + 1 if is_taken else now_ns
        return self._last_time_ns

    def is_durable(self, db: int) -> bool:
        """Return whether a database commits every command to the Raft log of a single shard."""
        return self.settings[db].write == "durable"

    def require_upgraded_nodes(self, purpose: str, feature: str = FEATURE_REDIS_7) -> None:
        """Raise an error that names `purpose` if a node is too old for `feature`."""
        node = self.peers.outdated_peer_by_feature.get(feature)
        if node is not None:
            raise RedisError(f"ERR {node} runs an older release; run `tenfold restart --rolling` to use {purpose}")

    def shard_of_key(self, db: int, key: bytes) -> int:
        """Return a key's shard. A key that is persisted in the key-value store has the same shard there."""
        return shard_of(self.key_prefixes[db] + key, self.shard_count)

    def reset_database(self, db: int) -> None:
        """Discard a database's keys in memory, including those that are on their way between two leaders."""
        for state in (*self.shard_states, *self._incoming_states.values(), *self._retired_states.values()):
            if state is not None:
                state.reset_database(db)

    # Background tasks

    def spawn(self, work: Coroutine[object, None, T]) -> asyncio.Task[T]:
        """Start a task, and keep a reference to it until it ends."""
        task = self._loop.create_task(work)
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)
        return task

    def spawn_reply(self, work: Coroutine[object, None, bytes]) -> PendingReply:
        """Compute a reply in a task. The client's next command waits for it."""
        pending = PendingReply(blocks_connection=True)

        def finish(task: asyncio.Task[bytes]) -> None:
            del self.tasks[task]
            pending.set_reply(reply_of_task(task))

        task = self._loop.create_task(work)  # `spawn` would add a second callback to each request.
        self.tasks[task] = None
        task.add_done_callback(finish)
        return pending

    def start_reply(self, work: Coroutine[object, None, bytes]) -> PendingReply:
        """Like `spawn_reply`, but begin at once. The reply has already arrived if `work` has nothing to wait for."""
        pending = TaskReply(blocks_connection=True)
        task = start_task(_compute_reply(work, pending), self._loop)
        if pending.reply is None:
            self.tasks[task] = None
            task.add_done_callback(self.tasks.pop)
        return pending

    async def run_maintenance(self) -> None:
        """Check links, follow changes of leadership and delete expired keys, until cancelled."""
        while True:
            self._maintain_links()
            self._maintain_shards()
            self.tick()
            await asyncio.sleep(MAINTENANCE_INTERVAL_S)

    def _maintain_links(self) -> None:
        """Link to every node, which also starts their Redis endpoints, and abort links that no longer answer.

        Any node may become a leader, and must then fetch the keys before the old one stops. So all endpoints must run.
        """
        for node in self.peers.up():
            if node not in self.links and self.host.port("redis", node):
                self.link(node)
        for link in list(self.links.values()):
            self.missed_messages.report(link)
            link.follow_route(close_after_s=DEADLINE_S)
            link.check_liveness(self.monotonic())
        if self.detours.nodes():
            self.refresh_leaders()

    def _maintain_shards(self) -> None:
        """Take over shards that this node has begun to lead, expire the keys of others, and retire removed ones."""
        for shard, replica in list(self.shards.replicas.items()):
            if not shard:  # The metadata shard has no Redis keys.
                continue
            state = self.shard_states[shard]
            is_new_term = state is None or state.term != replica.core.term
            if is_new_term and replica.leading and not replica.core.quiescent:
                self._renew_lease(shard)
            elif state is not None:
                state.sweep()
        for state in self.shard_states:
            if state is not None and state.replica.closed:
                self._retire(state.replica.shard, state)

    def tick(self) -> None:
        """Do the periodic work that belongs to no shard: drop silent followers, free deleted values, and evict keys."""
        self.changes.drop_silent_followers()
        if self.memory.lazy_free.pending:
            self.spawn(self.slices.run(self.memory.lazy_free.free()))
        if self.memory.over_limit:
            self.memory.evict(BACKGROUND_EVICTION_STEPS)

    # Leases

    def leased_state(self, shard: int) -> ShardState | None:
        """Return a shard's state if this node may serve it now: it leads, holds the lease and has the keys.

        If the cached lease is not valid, this calls `_renew_lease`, which may retire the state or start a takeover.
        """
        state = self.shard_states[shard]
        if state is not None:
            core = state.core
            if (
                self.monotonic() < state.lease_until_s
                and (leadership := core.leadership) is not None
                and core.term == state.term
                and not (leadership.transferring or leadership.transfer_sent)
            ):
                return state
        return self._renew_lease(shard)

    def _renew_lease(self, shard: int) -> ShardState | None:
        """Return the shard's state with `lease_until_s` extended, or None if this node may not serve it now.

        This also retires the state of an earlier term, starts the takeover in a new one, and keeps the leader from
        becoming quiescent.
        """
        replica = self.shards.replicas.get(shard)
        state = self.shard_states[shard]
        if state is not None and (replica is None or not replica.leading or state.term != replica.core.term):
            self._retire(shard, state)
            state = None
        if replica is None or not replica.leading:
            return None
        retired = self._retired_states.get(shard)
        if retired is not None and retired.term == replica.core.term:
            return None  # A newer leader has asked for the keys, although this replica has not heard of it yet.
        self._ready_loop.advance_ticks()
        core = replica.core
        now_s = self.monotonic()
        read_index = core.lease_read_index()
        if state is None:
            # The takeover does not wait for the lease, because the last leader may be about to stop.
            if shard not in self._takeovers and core.applied_index >= core.term_start:
                self._takeovers[shard] = self.spawn(self._take_over(shard, replica))
            return None
        if read_index is None or read_index > core.applied_index:
            return None
        self._extend_lease(state, replica, now_s)
        return state

    def _extend_lease(self, state: ShardState, replica: Replica, now_s: float) -> None:
        """Set `state.lease_until_s` for a leader that holds its Raft lease at the monotonic time `now_s`."""
        core = replica.core
        assert core.leadership is not None
        tick_s = self.limits.tick_ms / 1000
        # A quiescent leader has no lease. So reset its idle timer, and come back before that timer can fire.
        core.leadership.idle_elapsed = 0
        state.lease_until_s = now_s + core.settings.idle_ticks * tick_s / 2
        if not core.alone:
            # The lease starts at the tick of the latest heartbeat that a quorum has acknowledged.
            acknowledged_tick = quorum_stamp(core, core.leadership) >> STAMP_SHIFT
            lease_ticks_left = acknowledged_tick + core.settings.lease_ticks - core.clock - 1  # This tick has begun.
            state.lease_until_s = min(state.lease_until_s, now_s + lease_ticks_left * tick_s)

    async def wait_for_lease(self, shard: int) -> ShardState:
        """Wait until this node may serve a shard. Raises TRYAGAIN if another leads, TimeoutError after DEADLINE_S."""
        async with asyncio.timeout(DEADLINE_S):
            while (state := self.leased_state(shard)) is None:
                if self._is_led_elsewhere(shard):
                    raise RedisError("TRYAGAIN another node leads the shard")
                await self._prompt_leader(shard)
            return state

    async def _prompt_leader(self, shard: int) -> None:
        """Take one step towards serving a shard. The caller then checks whether it can be served.

        This asks who leads, transfers a leadership that can get no lease, renews the lease with a read, or waits for
        an election or the takeover.
        """
        replica = self._informed_replica(shard)
        if replica is None:
            await asyncio.wait([self.refresh_leaders()])
            return
        if replica.core.transfer_sent:  # After sending TimeoutNow, it cannot get a lease again in this term.
            start_transfer(replica, {*self.peers.up()})
        if not replica.leading or replica.core.transferring:
            await asyncio.sleep(RETRY_PAUSE_S)
            return
        # A linearizable read wakes a quiescent leader and renews its lease.
        read = Read(Latch(), service="", query=None)  # It reads nothing. Only its round of heartbeats matters.
        replica.read(read)
        timer = asyncio.get_running_loop().call_later(LEASE_READ_TIMEOUT_S, read.expire)
        await read.latch.future
        timer.cancel()
        if self.leased_state(shard) is not None:
            return
        if shard in self._takeovers:
            await asyncio.wait([self._takeovers[shard]])
        else:
            await asyncio.sleep(RETRY_PAUSE_S)

    # Handing keys to the next leader

    def _retire(self, shard: int, state: ShardState) -> None:
        """Stop serving a shard, and keep its keys for a while so that the next leader can fetch them."""
        self._routes.pop(shard, None)
        self.shard_states[shard] = None
        if older := self._retired_states.pop(shard, None):
            older.close()
        self._retired_states[shard] = state
        state.stop_serving()

        def discard() -> None:
            if self._retired_states.get(shard) is state:
                del self._retired_states[shard]
                state.close()

        asyncio.get_running_loop().call_later(self.keeps_retired_s, discard)

    async def _take_over(self, shard: int, replica: Replica) -> None:
        """Fetch the keys of the last leader that served the shard, and then start to serve it.

        Every leader that served has an entry in the log, so the log names the term to ask for. Keys of any other
        term are stale.
        """
        state = self._incoming_states[shard] = ShardState(self, replica)
        term = self._term_before_unserved(shard, state.term)
        try:
            while term:  # It is 0 if there is no earlier leader to ask.
                # A stopping node ends its Raft stream first, and then still answers over its link.
                sources = dict.fromkeys((*self.live_nodes(), *self.links))
                fetches = [self._fetch_keys(node, state, shard, term) for node in sources]
                earlier_term = max(await asyncio.gather(*fetches))
                await state.adopt_inherited_writes(source_term=term)
                term = earlier_term
        except BaseException:
            state.close()
            raise
        finally:  # Let `_renew_lease` start another takeover if this one does not end with serving the shard.
            del self._takeovers[shard]
            del self._incoming_states[shard]
        if replica.leading and replica.core.term == state.term:
            self.shard_states[shard] = state
            self._last_served_terms[shard] = state.term
        else:
            state.close()

    def _term_before_unserved(self, shard: int, term: int) -> int:
        """Return the term of the leader before `term` if this process led `term` and never served it, or else 0."""
        replica = self.shards.replicas.get(shard)
        if replica is None or term <= self._last_served_terms.get(shard, 0):
            return 0
        return replica.previous_terms.get(term, 0)

    async def _fetch_keys(self, node: str, state: ShardState, shard: int, term: int) -> int:
        """Copy the keys that `node` served in `term` into `state`, for as long as the node's heartbeats arrive.

        Returns 0, or an earlier term to ask for if the leader of `term` never got to serve. After any failure it
        returns 0 too, because the shard is better served without some keys than not at all.
        """
        cursor = 0
        while True:
            args = [b"_GIVE", b"%d" % shard, b"%d" % term, b"%d" % cursor]
            try:
                cursor = state.import_page(await self._call_while_heard(node, args))
            except Exception as error:
                log.warning("handover of volatile keys failed", shard=shard, node=node, error=repr(error))
                if cursor:  # Some pages have arrived from this node.
                    state.abort_import()
                return 0
            if cursor == 0:  # That was the last page.
                return 0
            if cursor < 0:  # The node has no such keys, and sends an earlier term, negated (see `on_hand_over`).
                return await self._confirm_earlier_term(node, shard, term)

    async def _confirm_earlier_term(self, node: str, shard: int, term: int) -> int:
        """Return the term before `term` if `node` confirms that it never served `term`, and otherwise 0.

        Up to release 0.8.0, a node also names the earlier term after it has served and discarded its keys. Those
        releases do not know this command.
        """
        try:
            return int(decode(await self._call_while_heard(node, [TERM_BEFORE, b"%d" % shard, b"%d" % term])))
        except (OSError, RedisError) as error:
            log.warning("handover of volatile keys failed", shard=shard, node=node, error=repr(error))
            return 0

    async def on_term_before(self, context: Context, shard: bytes, term: bytes) -> bytes:
        """Handle `_TERM_BEFORE`: return the term before one that this node led and never served, or else 0."""
        return encode(self._term_before_unserved(int(shard), int(term)), RESP2)

    async def _call_while_heard(self, node: str, args: list[bytes]) -> bytes:
        """Run an internal command on a node. Raises TimeoutError once it has been silent for HANDOVER_SILENCE_S."""
        request = self.spawn(self.call_node(node, Context(), args))
        while True:
            finished, _ = await asyncio.wait([request], timeout=MAINTENANCE_INTERVAL_S)
            if finished:
                return request.result()
            if node != self.node_id and self._silent_s(node) > HANDOVER_SILENCE_S:
                request.cancel()
                raise TimeoutError("its heartbeats have stopped")

    async def on_hand_over(self, context: Context, shard_word: bytes, term_word: bytes, cursor: bytes) -> bytes:
        """Handle `_GIVE`: return a page of the keys that this node served in a term.

        The request proves that there is a newer leader, so this node stops serving even if Raft has not noticed yet.
        Without such keys the page is empty. Its cursor is 0, or the negated term of the leader before if this node led
        that term and never served. Raises RedisError if the keys were discarded between two pages.
        """
        shard = int(shard_word)
        term = int(term_word)
        state = self.shard_states[shard]
        if state is not None and state.term == term:
            self._retire(shard, state)
        retired = self._retired_states.get(shard)
        if retired is not None and retired.term == term:
            return retired.export_page(int(cursor), splits_all_types=self.peers.all_support(FEATURE_HANDOVER_PARTS))
        if int(cursor) != NO_CURSOR:  # An empty page would pass for the last one, and could truncate a container.
            raise RedisError("ERR the rest of the keys has been discarded")
        return msgpack.encode([-self._term_before_unserved(shard, term), []])  # A page is [cursor, keys].

    def has_pending_handover(self) -> bool:
        """Return whether this node holds keys that a new leader has yet to fetch."""
        for state in (*self.shard_states, *self._retired_states.values()):
            if state is None or state.handed_over or not self._is_led_elsewhere(state.replica.shard):
                continue
            if state.has_keys_to_hand_over:
                return True
        return False

    # Other nodes

    def live_nodes(self) -> list[str]:
        """Return this node, followed by the other nodes that are up."""
        return [self.node_id, *self.live_peers()]

    def live_peers(self) -> list[str]:
        """Return the other nodes that are up, including those behind a relay."""
        return sorted({*self.peers.up(), *self.detours.nodes()})

    def is_responsive(self, node: str) -> bool:
        """Return whether a node's heartbeats are arriving, here or at its relay."""
        return node == self.node_id or self._silent_s(node) < SILENT_S

    def _silent_s(self, node: str) -> float:
        """Return how long ago a node was last heard. One behind a relay counts as just heard."""
        silent_s = self.monotonic() - self.peers.last_contact_at(node)
        return 0.0 if silent_s >= SILENT_S and self.detours.relay_to(node) else silent_s

    def redis_address(self, node: str) -> tuple[str, int]:
        """Return the host and port of a node's Redis endpoint. Raises OSError unless the node is a peer."""
        try:
            address = self.peers.address_of(node)
        except KeyError:  # It was removed, or it is the empty name of a leader that has just fallen silent.
            raise ConnectionRefusedError(f"{node!r} is not a peer") from None
        return address.rpartition(":")[0], self.host.port("redis", node)

    def link_greeting(self, node: str) -> list[bytes]:
        """Return the command that opens a link to the Redis port of `node`."""
        if self.peers.supports(node, FEATURE_LINK_RECIPIENT):
            with suppress(KeyError):  # A removed node has no address, so its link never connects.
                return [b"PEER", self.secret, self.peers.address_of(node).recipient.encode()]
        return [b"PEER", self.secret]

    def link(self, node: str) -> PeerLink:
        """Return the link to a node, and open it if necessary."""
        link = self.links.get(node)
        if link is None:
            link = PeerLink(self, node)
            self.links[node] = link
            self.spawn(link.connect())
        return link

    async def call_node(self, node: str, context: Context, args: list[bytes]) -> bytes:
        """Run one of the `internal_commands` on a node, which may be this one, and return its encoded reply.

        Raises RedisError for an error reply (TRYAGAIN if it was not executed), ConnectionError for an unknown outcome.
        """
        if node == self.node_id:
            return await self.internal_commands[args[0]](context, *args[1:])
        reply = await wait_for_reply(self.link(node).send(context, args, PendingReply()))
        if reply == NOT_LEADER:
            self.refresh_leaders()
            raise RedisError("TRYAGAIN the node does not answer")
        if reply[:1] == b"-":
            if reply.startswith(b"-TRYAGAIN"):
                self.refresh_leaders()
            decode(reply)  # This raises the error.
        return reply

    # Finding leaders

    def serving_node(self, shard: int) -> str:
        """Return this node if it may serve a shard now, and otherwise the believed leader, or "" if there is none."""
        return self.node_id if self.leased_state(shard) is not None else self.leader(shard)

    def leader(self, shard: int) -> str:
        """Return the node that is believed to lead a shard, or "" if there is none or it does not respond."""
        node = self._leader_hint(shard)
        return node if node and self.is_responsive(node) else ""

    def _is_led_elsewhere(self, shard: int) -> bool:
        """Return whether another node that responds is believed to lead a shard."""
        return self.leader(shard) not in ("", self.node_id)

    def _informed_replica(self, shard: int) -> Replica | None:
        """Return the local replica if it follows elections."""
        replica = self.shards.replicas.get(shard)
        return replica if replica is not None and self.host.node.health.follows_elections(replica) else None

    def _leader_hint(self, shard: int) -> str:
        """Return the leader according to the local replica, else the latest report, else the shard's first replica."""
        replica = self._informed_replica(shard)
        if replica is not None:
            return replica.leader_hint() or self._leader_behind_relay(shard, replica)
        placement = self.map.shard(shard)
        if placement is None:
            return ""
        report = self._leader_reports.get(shard)
        if report is not None and any(member.node == report.node for member in placement.replicas):
            return report.node
        return placement.replicas[0].node

    def _leader_behind_relay(self, shard: int, replica: Replica) -> str:
        """Return the node that leads a shard although the local replica cannot hear it, or ""."""
        term, node = self._leader_reports.get(shard, LeaderReport())
        return node if term >= replica.core.term and self.detours.relay_to(node) else ""

    def refresh_leaders(self) -> asyncio.Task[None]:
        """Ask the other nodes which shards they lead. Concurrent callers share one task."""
        if self._leader_refresh is None or self._leader_refresh.done():
            self._leader_refresh = self.spawn(self._collect_leader_reports())
        return self._leader_refresh

    async def _collect_leader_reports(self) -> None:
        """Ask all responsive nodes which shards they lead. The final pause limits how often callers can retry."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LEADER_QUERY_TIMEOUT_S):
                nodes = filter(self.is_responsive, self.live_peers())
                await asyncio.gather(*map(self._fetch_leader_report, nodes))
        await asyncio.sleep(RETRY_PAUSE_S)

    async def _fetch_leader_report(self, node: str) -> None:
        """Ask one node which shards it leads, and keep the report with the highest term for each."""
        with suppress(ConnectionError, RedisError):
            for shard, term in decode(await self.call_node(node, Context(), [b"_LEADS"])):
                latest = self._leader_reports.get(shard, LeaderReport())
                self._leader_reports[shard] = max(LeaderReport(term, node), latest)

    async def on_list_led_shards(self, context: Context) -> bytes:
        """Handle `_LEADS`: return the data shards that this node leads, each with its term."""
        replicas = self.shards.replicas.items()
        return encode([[shard, replica.core.term] for shard, replica in replicas if shard and replica.leading], RESP2)
