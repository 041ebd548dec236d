"""Choose the node for each request, from the shard map and the presumed leader of each shard.

The shard map lists the cluster's members and the nodes that hold each shard's replicas. Its epoch is its version
number, and a `Placement` is the client's view of one map. A shard's holders are all nodes that have a replica of it,
and its candidates are those that may be its leader, most likely first.

The leader is a guess. It starts as the first candidate, follows the hints in NotLeader replies, and moves to the
next replica after a failure. The map may lag behind the shard's Raft group, so a hint is followed to any member. A hint
that names a node outside the shard also triggers a fetch of the map.

A node that has just failed is avoided for a while, or until it answers a probe. Otherwise the hints of followers that
have not yet noticed the failure would lead straight back to it. If another node can still reach it, calls go through
that one (see relays.py). A node that fails, or that the map marks as silent, stops being the guess for all its shards.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import NoReturn, cast

from tenfold.client.core.distance import ZONE_VARIABLE, DistantChannel, ZoneLinks, zone_in_environment
from tenfold.client.core.outage import Observations, Outage
from tenfold.client.core.relays import RelayedChannel, Relays
from tenfold.client.core.retry import TRY_ANOTHER_NODE_CODES, classify_failure
from tenfold.client.core.shard_map import MapFollower, Placement
from tenfold.client.core.tasks import ClientClock, Tasks
from tenfold.cluster.errors import TABLE, Code, Refresh, TenfoldError, invalid
from tenfold.cluster.limits import Limits
from tenfold.cluster.node_address import NodeAddress, format_recipient
from tenfold.cluster.ports import Channel, ChannelBroken, Dial, Random, WrongNode
from tenfold.cluster.remote.cluster_choice import choose_cluster
from tenfold.cluster.remote.tunnel_choice import choose_tunnels
from tenfold.cluster.ring import ring
from tenfold.cluster.ring.zones import require_zone
from tenfold.cluster.topology import ELECTION_TIMEOUT_MS

AVOID_BROKEN_S = 0.1  # Short, because a broken connection is cheap to detect again.
AVOID_HANGING_S = 1.0  # Longer, because detecting a hang again costs a timeout.
WATCHES_OPENING_MAX = 32
"""The watches of one shard that may wait for their first reply. A thousand at once would delay heartbeats."""


class _NotConnected:
    """A placeholder for the routing state before the first map arrives. Any use raises InvalidArgument.

    It spares the hot path a check for None.
    """

    def __getattr__(self, name: object) -> NoReturn:
        raise invalid("client", "not connected; use `async with Client(...) as client:` or call `await client.start()`")

    __getitem__ = __getattr__  # It also stands in for a list.


class Router:
    """The routing state and the connections of one client.

    `addresses` are the nodes to ask for the first shard map, and `dial` opens a connection to an address. A
    client with a `zone` pays the declared round trip from there to each node.
    """

    def __init__(
        self,
        addresses: list[str],
        dial: Dial,
        tasks: Tasks,
        clock: ClientClock,
        random: Random,
        limits: Limits,
        zone: str = "",
    ) -> None:
        self._dial = partial(self._dial_at_distance, dial) if zone else dial
        self._zone = zone
        self._zone_links = ZoneLinks(zone)
        self._tasks = tasks
        self._clock = clock
        self._random = random
        self._channels: dict[str, Channel] = {}  # by node
        self._bulk_channels: dict[str, Channel] = {}  # by node
        self._seed_channels: dict[NodeAddress, Channel] = {}  # to whichever node of the cluster is at the address
        self._renewal_channels: dict[str, Channel] = {}  # by node
        self._avoid_until: dict[str, float] = {}  # by node
        choose = partial(self._choose_cluster, dial, addresses)
        self._map = MapFollower(
            addresses, choose, self._channel_to, self._on_new_map, tasks, clock, random, limits, self._zone_links
        )
        self._choose_tunnels = partial(choose_tunnels, dial, addresses)
        self.relays = Relays(lambda: self.placement.addresses, self._direct_channel, self._stop_avoiding, tasks)
        self.observations = Observations()
        self.placement = cast("Placement", _NotConnected())
        self.leaders = cast("list[str]", _NotConnected())
        """The presumed leader of each shard."""
        self.on_moved: Callable[[frozenset[int]], None] | None = None
        """Called with the shards whose replicas a new map has changed."""
        self.watch_openings = defaultdict[int, asyncio.Semaphore](lambda: asyncio.Semaphore(WATCHES_OPENING_MAX))
        self.client_id = 0
        """Tells this client's watches from others' at a node. A rare duplicate only shares a send buffer."""
        self.cluster_id = b""
        self.epoch = 0
        self.first_attempt_s = math.inf
        """Limits a request's first attempt if the election timeout is short, so that the client fails over as fast."""

    async def start(self, timeout_s: float) -> None:
        """Wait for the first shard map. Raises a definite TenfoldError if none arrives within `timeout_s` seconds."""
        deadline = self._clock.monotonic() + timeout_s
        await self._map.start(timeout_s)
        self.client_id = int(self._clock.monotonic() * 1e9) % (1 << 63) + 1
        if await self._choose_tunnels(self.placement.addresses.values(), deadline - self._clock.monotonic()):
            for node in list(self._channels):  # These lead to the advertised addresses.
                self._disconnect(node)
        if self._zone:
            field = ZONE_VARIABLE if self._zone == zone_in_environment() else "zone"
            require_zone(field, self._zone, {*self.placement.zones.values(), *self.placement.topology.distant_zones})

    async def close(self) -> None:
        """Close all connections."""
        self.relays.close()
        channels = [*self._channels.values(), *self._bulk_channels.values(), *self._seed_channels.values()]
        channels += self._renewal_channels.values()
        self._channels = {}
        self._renewal_channels = {}
        self._bulk_channels = {}
        self._seed_channels = {}
        for channel in channels:
            await channel.close()

    # -- The shard map -------------------------------------------------------------------------------------------------

    @property
    def shards(self) -> int:
        """The number of data shards, which are numbered from 1."""
        return self.placement.shards

    def shard_of(self, key: bytes) -> int:
        """Return the shard that stores `key`."""
        return ring.shard_of(key, self.placement.shards)

    def note_newer_epoch(self, node: str) -> None:
        """Fetch the shard map from `node`, whose reply named a newer one, unless a fetch was started just before."""
        self._map.fetch_rate_limited(node)

    def _on_new_map(self, old: Placement | None, new: Placement) -> None:
        """Adopt a new map, and update the leaders and connections that it affects.

        `old` is None for the first map. If the new map shows that `tenfold reset` has begun or finished deleting the
        cluster's data, the services are told to drop their caches.
        """
        self.placement = new
        self.cluster_id = new.cluster_id
        self.epoch = new.epoch
        self._zone_links.round_trips_s = {
            new.addresses[node]: new.topology.round_trip_s(self._zone, zone) for node, zone in new.zones.items()
        }
        if new.topology.election_timeout_ms < ELECTION_TIMEOUT_MS:
            self.first_attempt_s = 2 * new.topology.election_timeout_s
        if old is None:
            self.leaders = [nodes[0] for nodes in new.candidates]
            self._adopt_seed_channels()
            return
        if new.resets != old.resets:
            self._tasks.run_reset_hooks()
        moved_shards = new.moved_since(old)
        for shard in moved_shards:
            leader = self.leaders[shard]
            # Keep a leader that neither map lists for the shard. It came from a hint, which may be newer than the map.
            was_removed = leader not in new.addresses or leader in old.holders[shard] - new.holders[shard]
            # A guess that merely followed the old map's order follows the new map's order.
            was_initial_guess = leader == old.candidates[shard][0]
            if was_removed or was_initial_guess:
                self.leaders[shard] = new.candidates[shard][0]
        for node in sorted(new.silent_nodes - old.silent_nodes):
            self._guess_other_leaders(node)
        self._avoid_until = {node: until for node, until in self._avoid_until.items() if node in new.addresses}
        for node, address in old.addresses.items():
            if new.addresses.get(node) != address:
                self._disconnect(node)
        if moved_shards and self.on_moved is not None:
            self.on_moved(moved_shards)

    # -- Connections ---------------------------------------------------------------------------------------------------

    def channel(self, node: str) -> Channel:
        """Return the connection to `node`, through its relay if it has one. Raises ChannelBroken if it has left."""
        if node in self.relays.in_use:
            return RelayedChannel(node, self._direct_channel(node), self._direct_channel(self.relays.in_use[node]))
        return self._channels.get(node) or self._direct_channel(node)  # The hot path calls no helper.

    def _direct_channel(self, node: str) -> Channel:
        if node not in self._channels:
            self._channels[node] = self._dial(self._address(node))
        return self._channels[node]

    def bulk_channel(self, node: str) -> Channel:
        """Return a second connection to `node`, for large transfers that would delay other requests."""
        if node not in self._bulk_channels:
            self._bulk_channels[node] = self._dial(self._address(node))
        return self._bulk_channels[node]

    def renewal_channel(self, node: str) -> Channel:
        """Return a third connection to `node`, or to its relay, on which no large transfer delays a renewal."""
        first_hop = self.relays.in_use.get(node, node)
        if first_hop not in self._renewal_channels:
            self._renewal_channels[first_hop] = self._dial(self._address(first_hop))
        channel = self._renewal_channels[first_hop]
        return channel if first_hop == node else RelayedChannel(node, self._direct_channel(node), channel)

    def _address(self, node: str) -> NodeAddress:
        """Return the host:port of a node. Raises ChannelBroken if the node has left the cluster."""
        address = self.placement.addresses.get(node)
        if address is None:
            raise ChannelBroken(f"{node} has left the cluster", sent=False)
        return NodeAddress(address, self.cluster_id, node)

    def _channel_to(self, address: str, node: str) -> Channel:
        """Return the connection to `node`, or without one, to whichever node of the cluster is at `address`."""
        if node:
            return self._direct_channel(node)
        seed = NodeAddress(address, self.cluster_id)
        if seed not in self._seed_channels:
            self._seed_channels[seed] = self._dial(seed)
        return self._seed_channels[seed]

    def _adopt_seed_channels(self) -> None:
        """Give the connections to the seeds their recipients from the first map. That saves connecting again."""
        for seed in list(self._seed_channels):
            nodes = [node for node, address in self.placement.addresses.items() if address == seed]
            node = nodes[0] if len(nodes) == 1 else ""
            seed.recipient = format_recipient(self.cluster_id, node)
            if node:
                self._channels[node] = self._seed_channels.pop(seed)

    async def _choose_cluster(self, dial: Dial, seeds: list[str]) -> None:
        """Decide between the clusters at the seeds, and close the connections that trust another one."""
        if await choose_cluster(dial, seeds):
            while self._seed_channels:
                _, channel = self._seed_channels.popitem()
                await channel.close()

    def _dial_at_distance(self, dial: Dial, address: str) -> Channel:
        return DistantChannel(dial(address), self._zone_links, address)

    def _disconnect(self, node: str) -> None:
        """Close the connections to a node in the background."""
        for channels in (self._channels, self._bulk_channels, self._renewal_channels):
            if (channel := channels.pop(node, None)) is not None:
                self._tasks(channel.close(), f"close {node}")

    # -- Choosing a node -----------------------------------------------------------------------------------------------

    def leader(self, shard: int) -> str:
        """Return the presumed leader of `shard`."""
        return self.leaders[shard]

    def any_replica(self, shard: int, excluding: str = "") -> str:
        """Pick a node for a stale read: one of the nearest if the client has a zone, and otherwise any.

        Voters that are neither silent nor avoided come first, then other candidates. `excluding` is the last resort.
        """
        candidates = self.placement.candidates[shard]
        voters = [node for node in self.placement.voters[shard] if node not in self.placement.silent_nodes]
        healthy_voters = [node for node in voters if not self._is_avoided(node)]
        choices = (
            [node for node in healthy_voters if node != excluding]
            or [node for node in candidates if node != excluding]
            or candidates
        )
        if self._zone:
            nearest = min(map(self._distance_to, choices))
            choices = [node for node in choices if self._distance_to(node) == nearest]
        return choices[self._random.randrange(0, len(choices))]

    def _distance_to(self, node: str) -> tuple[float, bool]:
        """Return a sort key: the round trip to a node, and then whether it is in another zone."""
        placement = self.placement
        return self._zone_links.round_trips_s.get(placement.addresses[node], 0.0), placement.zones.get(
            node
        ) != self._zone

    def note_not_leader(self, shard: int, node: str, hint: str) -> bool:
        """Record that `node` does not lead `shard`. Return True if `hint` names a leader that can be tried at once.

        Without a usable hint, the presumed leader becomes the next replica. `hint` is "" if the reply named no leader.
        A hint that names a node without a replica of the shard also starts a fetch of the shard map.
        """
        if hint and hint != node:
            placement = self.placement
            if hint not in placement.holders[shard]:
                self._map.fetch(node)
            if hint in placement.addresses and not self._is_avoided(hint):
                self.leaders[shard] = hint
                return True
        if self.leaders[shard] == node:  # Otherwise another request has already updated the guess.
            self.leaders[shard] = self._next_candidate(shard, node)
        return False

    def _next_candidate(self, shard: int, node: str) -> str:
        """Return the replica after `node` in round-robin order, skipping avoided nodes if possible."""
        candidates = self.placement.candidates[shard]
        start = candidates.index(node) + 1 if node in candidates else 0
        rotated = candidates[start:] + candidates[:start]
        return next((candidate for candidate in rotated if not self._is_avoided(candidate)), rotated[0])

    def note_error(self, code: Code, node: str) -> bool:
        """Update the routing state after an error from `node`. Return True if the retry should go to another node."""
        refresh = TABLE[code].refresh  # what the error table says must be looked up again before a retry
        if refresh is Refresh.MAP:
            self._map.fetch(node)
        if code is Code.SHUTTING_DOWN:
            self._mark_avoided(node, AVOID_BROKEN_S)
        return refresh is not Refresh.NOTHING or code in TRY_ANOTHER_NODE_CODES

    def note_call_failure(self, node: str, failure: Exception) -> tuple[TenfoldError, bool]:
        """Return the error for a failed call, and whether its requests may have been applied.

        If the connection broke or the call timed out, `node` is avoided for a while, and a relay to it is sought. So
        it is if another node has answered, unless another cluster has taken the place of the whole cluster.
        """
        if isinstance(failure, WrongNode):
            if not failure.is_other_cluster:
                self._map.look_up(node)
            elif self._map.is_cluster_replaced:
                return TenfoldError(Code.WRONG_CLUSTER), False
        error, maybe_applied = classify_failure(failure)
        if error.code in (Code.UNAVAILABLE, Code.UNREACHABLE):
            # A call that began before the relay was found may still time out.
            is_hanging = isinstance(failure, TimeoutError) and node not in self.relays.in_use
            self.avoid(node, AVOID_HANGING_S if is_hanging else AVOID_BROKEN_S)
            self.relays.suspect(node)
            self.observations.note_no_answer(node, error)
        return error, maybe_applied

    def outage(self, shard: int, first_observation: int) -> Outage:
        """Return what the observations from the number `first_observation` on say about the replicas of `shard`."""
        return self.observations.explain(shard, self.placement.candidates[shard], first_observation)

    def avoid(self, node: str, seconds: float) -> None:
        """Prefer other nodes to `node` for `seconds`, and choose another presumed leader for every shard that it led.

        Use this for a node that is known to hang, so that requests to those shards need not each time out first.
        """
        self._mark_avoided(node, seconds)
        self._guess_other_leaders(node)

    def _guess_other_leaders(self, node: str) -> None:
        for shard, leader in enumerate(self.leaders):
            if leader == node:
                self.note_not_leader(shard, node, hint="")

    def _mark_avoided(self, node: str, seconds: float) -> None:
        """Avoid `node` for at least `seconds`. A longer avoidance that is still running stays."""
        until = self._clock.monotonic() + seconds
        self._avoid_until[node] = max(until, self._avoid_until.get(node, until))

    def _stop_avoiding(self, node: str) -> None:
        self._avoid_until.pop(node, None)

    def _is_avoided(self, node: str) -> bool:
        return self._clock.monotonic() < self._avoid_until.get(node, 0.0)
