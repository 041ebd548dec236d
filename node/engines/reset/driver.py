"""The metadata leader's side of a reset: it takes all nodes through the steps, and then records the end.

A *reset* deletes all data of a running cluster, in three steps:

1. Every data shard is emptied. It reports what is *in flight*: the operations that it may still send to other shards,
   from its outbox or for its prepared transactions.
2. Every node drops its caches, and Postgres is emptied.
3. Every data shard is emptied again, because background work may have written to it meanwhile. From then on, the shard
   rejects the operations that were in flight in step 1.

A reset that restores a snapshot then writes its data back (see snapshots.py).

The only stored progress is in the shard map's counters `resets_begun` and `resets_finished`. After a failover, the next
leader therefore repeats all steps.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import Any, Protocol

from tenfold.cluster.errors import Code, TenfoldError, missing_extension
from tenfold.cluster.node_address import NodeAddress
from tenfold.cluster.ports import Channel, ChannelBroken
from tenfold.cluster.raft.quorum import majority
from tenfold.cluster.ring.shard_map import LEARNER
from tenfold.node.engines.host import EngineHost
from tenfold.proto.gen.meta_pb2 import MetaCommand, ShardMap
from tenfold.proto.gen.reset_pb2 import (
    ClearNodeReply,
    ClearNodeRequest,
    UpdateBarrierReply,
    UpdateBarrierRequest,
    WipeMark,
    WipeShardsReply,
    WipeShardsRequest,
)
from tenfold.proto.gen.txn_pb2 import InFlight

CALL_TIMEOUT_S = 60.0
ANNOUNCE_TIMEOUT_S = 0.5
RETRY_PAUSE_S = 0.05
LIVENESS_POLL_S = 0.1
"""How often the driver checks that the nodes for which it waits still respond."""

StepRequest = UpdateBarrierRequest | WipeShardsRequest | ClearNodeRequest


class LocalSteps(Protocol):
    """The handlers of this node, which the driver calls without the network."""

    async def update_barrier(self, request: UpdateBarrierRequest, context: object) -> UpdateBarrierReply: ...

    async def wipe_shards(self, request: WipeShardsRequest, context: object) -> WipeShardsReply: ...

    async def clear_node(self, request: ClearNodeRequest, context: object) -> ClearNodeReply: ...

    async def restore_snapshot(self, reset: int) -> None: ...


class ResetDriver:
    """Finishes the reset that the shard map says has begun, while this node leads the metadata shard."""

    def __init__(self, host: EngineHost, local: LocalSteps) -> None:
        self.obstacle = ""
        """What the reset in progress is waiting for."""
        self._host = host
        self._local = local
        self._channels: dict[tuple[str, str], Channel] = {}  # by node and address

    async def run(self) -> None:
        """Wait for resets and carry them out, until cancelled."""
        meta = self._host.node.meta
        while True:
            shard_map = meta.map
            is_leader = bool(meta.term)  # The term is 0 unless this node leads the metadata shard.
            if not is_leader or shard_map is None or shard_map.resets_begun <= shard_map.resets_finished:
                await meta.changed()
                continue
            try:
                await self._reset(WipeMark(cluster_id=shard_map.cluster_id, reset=shard_map.resets_begun))
            except TenfoldError:  # The leadership has probably ended.
                await asyncio.sleep(RETRY_PAUSE_S)

    def find_obstacle_to_beginning(self) -> str:
        """Return why a reset that began now would stall, or "" if a majority of each shard is on responsive nodes.

        A pending reset will delete the data anyway, so another may begin. Its caller then learns that one is pending.
        """
        node = self._host.node
        shard_map = node.meta.leader_map()
        if shard_map.resets_begun > shard_map.resets_finished:
            return ""
        responsive = {node.config.node, *self._host.responsive_peers()}
        unavailable = []
        for shard in shard_map.shards[1:]:
            votes = [replica.node in responsive for replica in shard.replicas if replica.stage != LEARNER]
            if sum(votes) < majority(len(votes)):
                unavailable.append(str(shard.id))
        return f"these shards have no reachable majority: {', '.join(unavailable)}" if unavailable else ""

    async def mark_shards(self, shard_map: ShardMap, timeout_s: float, missed: set[str]) -> str:
        """Raise the map's barrier on every responsive node, and store it in every shard. Return "" or the obstacle.

        The nodes that confirm it are removed from `missed`.

        Raises ConditionFailed if a node has orphaned data (see orphans.py).
        """
        request = UpdateBarrierRequest(map=shard_map, marks_shards=True)
        remaining = set(range(1, self._host.node.shards.data_shards + 1))
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    async with aclosing(self._call_all_nodes(request)) as replies:
                        async for reply in replies:
                            if reply.missing_service:
                                raise missing_extension("the cluster", reply.missing_service)
                            remaining -= set(reply.shards)
                            missed.discard(reply.node)
                    if not remaining:
                        break
                    await asyncio.sleep(RETRY_PAUSE_S)
        return f"these shards have no reachable leader: {', '.join(map(str, sorted(remaining)))}" if remaining else ""

    async def announce_map(self) -> None:
        """Send the map to every responsive node, so that it lifts its barrier now rather than at the next heartbeat."""
        with suppress(TimeoutError, TenfoldError):
            request = UpdateBarrierRequest(map=self._host.node.meta.leader_map())
            async with asyncio.timeout(ANNOUNCE_TIMEOUT_S), aclosing(self._call_all_nodes(request)) as replies:
                async for _ in replies:
                    pass

    async def _reset(self, mark: WipeMark) -> None:
        """Empty the shards, clear the nodes, empty the shards of what was in flight, and record the end.

        `mark` identifies the reset. This sets `mark.final` before the second pass over the shards.
        """
        in_flight = await self._wipe_shards(WipeShardsRequest(mark=mark))
        await self._clear_nodes(ClearNodeRequest(mark=mark))
        mark.final = True
        await self._wipe_shards(WipeShardsRequest(mark=mark, in_flight=in_flight))
        self.obstacle = "a snapshot is still being restored"
        await self._local.restore_snapshot(mark.reset)
        await self._host.node.meta.propose(MetaCommand(finish_reset=mark.reset))

    async def _wipe_shards(self, request: WipeShardsRequest) -> InFlight:
        """Repeat a pass until every shard has completed it, and return what the shards have reported.

        A pass empties every data shard once. Each reports the number of the last entry in its outbox, and its prepared
        transactions.
        """
        remaining = set(range(1, self._host.node.shards.data_shards + 1))
        in_flight = InFlight()
        while True:
            self.obstacle = _describe_shards(remaining)
            async with aclosing(self._call_all_nodes(request)) as replies:
                async for reply in replies:
                    remaining -= set(reply.shards)
                    in_flight.MergeFrom(reply.in_flight)
                    if not remaining:
                        return in_flight
                    self.obstacle = _describe_shards(remaining)
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _clear_nodes(self, request: ClearNodeRequest) -> None:
        """Have every responsive node drop its caches, and repeat until some node has deleted each service's data."""
        self.obstacle = "the nodes are still deleting data outside the shards"
        done: set[str] = set()
        waiting: dict[str, str] = {}
        while True:
            async with aclosing(self._call_all_nodes(request)) as replies:
                async for reply in replies:
                    done.update(reply.done)
                    waiting.update(reply.waiting)
            if waiting.keys() <= done:
                return
            self.obstacle = "; ".join(f"{name}: {waiting[name]}" for name in sorted(waiting.keys() - done))
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _call_all_nodes(self, request: StepRequest) -> AsyncGenerator[Any]:
        """Yield the nodes' replies as they arrive. A node that fails or stops responding is left out.

        Raises NOT_LEADER once this node no longer leads the metadata shard.
        """
        host = self._host
        this_node = host.node.config.node
        nodes = [this_node, *host.responsive_peers()]
        # In reverse, this node comes last, so the calls to the peers start before the local work does.
        calls = {asyncio.create_task(self._call(node, request)): node for node in reversed(nodes)}
        try:
            while calls:
                finished, _ = await asyncio.wait(calls, timeout=LIVENESS_POLL_S, return_when=asyncio.FIRST_COMPLETED)
                if not host.node.meta.term:
                    raise TenfoldError(Code.NOT_LEADER)
                for call in finished:
                    del calls[call]
                    if (reply := call.result()) is not None:
                        yield reply
                responsive = {this_node, *host.responsive_peers()}
                for call in [call for call, node in calls.items() if node not in responsive]:
                    del calls[call]
                    call.cancel()
        finally:  # The caller may stop early, as soon as it has the replies that it needs.
            for call in calls:
                call.cancel()

    async def _call(self, node: str, request: StepRequest) -> object:
        """Send a step's request to a node. Return its reply, or None if the call fails.

        The type of `request` selects the RPC, which has the same name without the suffix "Request".
        """
        local_node = self._host.node
        with suppress(ChannelBroken, TimeoutError, TenfoldError):
            if node == local_node.config.node:
                if isinstance(request, UpdateBarrierRequest):
                    return await self._local.update_barrier(request, context=None)
                if isinstance(request, WipeShardsRequest):
                    return await self._local.wipe_shards(request, context=None)
                return await self._local.clear_node(request, context=None)
            if address := local_node.map.addresses().get(node):
                if (node, address) not in self._channels:
                    target = NodeAddress(address, local_node.config.cluster, node)
                    self._channels[node, address] = local_node.ports.dial(target)
                method = request.DESCRIPTOR.name.removesuffix("Request")
                return await self._channels[node, address].call("Reset", method, request, timeout_s=CALL_TIMEOUT_S)
        return None


def _describe_shards(shards: set[int]) -> str:
    """Return the `obstacle` of a reset that is waiting for these shards."""
    return f"these shards are not empty yet, or have no reachable leader: {', '.join(map(str, sorted(shards)))}"
