"""The `Reset` RPC service of a node, and the tasks that act on the resets in the shard map.

A *reset* deletes all data of a running cluster. The shard map counts the resets that have begun and those that have
finished. The *driver* (driver.py) runs on the leader of the metadata shard, and calls this service on every node.
Engines and protocols with state outside the shards take part through a *hook* (hook.py).

A reset empties every shard twice, in two *passes*. A request's `mark` holds the cluster's id, the reset's number, and
whether the pass is the final one.
"""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.types import META_SHARD, Role
from tenfold.node.engines.background import BackgroundTasks, log_and_skip_errors
from tenfold.node.engines.host import EngineHost
from tenfold.node.engines.reset.driver import ResetDriver
from tenfold.node.engines.reset.hook import NotRestorable, ResetHook, WipeBlocked
from tenfold.node.engines.reset.orphans import find_orphaned_files, find_orphaned_rows
from tenfold.node.engines.reset.preparation import Preparation
from tenfold.node.engines.reset.shards import ShardWiper, commit_as_leader
from tenfold.node.engines.reset.snapshots import Snapshots
from tenfold.node.engines.reset.write_barrier import WriteBarrier
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.state_machine.wipe import RESET_SERVICE
from tenfold.proto.gen import reset_pb2
from tenfold.proto.gen.meta_pb2 import MetaCommand
from tenfold.proto.gen.node_pb2 import StatusReply

if TYPE_CHECKING:
    from tenfold.client.embedding import EmbeddedClient

RUN_WAIT_S = 1.0
"""How long one call of `Run` waits. The caller then repeats it, and so notices a metadata leader that hangs."""
UNAVAILABLE_PAUSE_S = 0.1
"""How long `Run` delays the reply that no reset can begin. The caller asks again at once."""
DROP_CACHES_TIMEOUT_S = 10.0
STARTING_POLL_S = 0.02
"""How often `clear_node` checks whether the protocols that it waits for have started."""

log = structlog.get_logger("reset")


class ResetTasks(BackgroundTasks):
    """Offers the `Reset` service, and runs its tasks."""

    def __init__(self) -> None:
        self._service = ResetService()
        self._client: EmbeddedClient | None = None
        self.barrier = self._service.barrier
        self.handlers = [("Reset", self._service)]

    def configure_client(self, client: EmbeddedClient, node: str) -> None:
        self._client = client

    async def drop_caches(self) -> None:
        """Make the in-process client forget table schemas, bucket settings and the like."""
        if self._client is not None:
            self._client.drop_caches()

    async def run(self, host: EngineHost) -> None:
        await self._service.serve(host)


class ResetService:
    """One handler per RPC of proto/reset.proto."""

    _host: EngineHost
    _driver: ResetDriver
    _preparation: Preparation
    _snapshots: Snapshots

    def __init__(self) -> None:
        self._serving = asyncio.Event()  # The RPC server starts before the background tasks.
        self._wiper = ShardWiper()
        self.barrier = WriteBarrier()
        self._caches_dropped_for = 0
        """The number of the last reset for which this node has dropped its caches."""

    async def serve(self, host: EngineHost) -> None:
        """Carry out resets as the metadata leader, and catch up with those that this node has missed, forever."""
        self._host = host
        self._driver = ResetDriver(host, self)
        self._preparation = Preparation(host.node, self._driver)
        self._snapshots = Snapshots(host)
        self._caches_dropped_for = host.node.map.current.resets_finished
        host.node.reports.status["reset"] = lambda: StatusReply(reset_obstacle=self._describe_unfinished_reset())
        self.barrier.start(host.node)
        self._serving.set()
        await asyncio.gather(self._driver.run(), self._preparation.run(), self._catch_up_forever(), self.barrier.run())

    def _describe_unfinished_reset(self) -> str:
        """Return what a reset is waiting for, or "" if there is certainly none or this is not the metadata leader."""
        meta = self._host.node.meta
        if meta.replica is None or meta.replica.core.role is not Role.LEADER:
            return ""
        if not meta.term:  # An entry that it has yet to apply may begin a reset.
            return "the metadata shard's new leader is catching up"
        if meta.map is None:
            return ""
        if meta.map.resets_begun > meta.map.resets_finished:
            return self._driver.obstacle or "it has just begun"
        is_prepared = meta.map.barriers_raised > meta.map.barriers_ended
        return "it has not begun, and is cancelled unless its caller confirms it" if is_prepared else ""

    async def _catch_up_forever(self) -> None:
        """Drop the caches whenever the map shows a reset that finished without this node."""
        cluster_map = self._host.node.map
        while True:
            changed = cluster_map.changed()
            with log_and_skip_errors("cannot drop the caches after a reset"):
                await self._drop_caches(cluster_map.current.resets_finished)
            await changed

    async def _drop_caches(self, reset: int) -> None:
        """Run every hook's `drop_caches`, unless that was done for this reset."""
        if reset > self._caches_dropped_for:
            async with asyncio.timeout(DROP_CACHES_TIMEOUT_S):
                await asyncio.gather(*(hook.drop_caches() for hook in self._host.reset_hooks.values()))
            self._caches_dropped_for = max(reset, self._caches_dropped_for)

    # -- on the metadata leader ----------------------------------------------------------------------------------------

    async def run(self, request: reset_pb2.ResetRequest, context: object) -> reset_pb2.ResetReply:
        """Begin the reset with the number `request.reset` unless it has begun, and wait up to `RUN_WAIT_S` for its end.

        The reply says whether the reset has `finished`, and its `obstacle` says what the reset is waiting for. If
        `request.reset` is 0, the next reset is only prepared, and the reply has its number. That is 0 too while a
        shard is unavailable, because the reset would stall with a part of the data deleted. It is also 0 if the
        preparation is unfinished or has been cancelled, and the caller then asks again.

        Raises NOT_LEADER.
        """
        await self._serving.wait()
        meta = self._host.node.meta
        if not request.reset:
            if obstacle := self._driver.find_obstacle_to_beginning():
                await asyncio.sleep(UNAVAILABLE_PAUSE_S)
                return reset_pb2.ResetReply(obstacle=obstacle)
            if obstacle := await self._preparation.prepare():
                return reset_pb2.ResetReply(obstacle=obstacle)
            number = meta.leader_map().resets_begun + 1
            return reset_pb2.ResetReply(reset=number)
        if meta.leader_map().resets_begun < request.reset and not self._preparation.may_begin:
            await self._preparation.confirm_leadership()  # It also commits a beginning that is on its way.
        if meta.leader_map().resets_begun < request.reset:
            if not self._preparation.may_begin:
                return reset_pb2.ResetReply()
            try:
                self._snapshots.schedule(request.snapshot, request.reset)
            except NotRestorable as reason:
                await self._preparation.cancel()
                return reset_pb2.ResetReply(finished=True, refusal=str(reason))
            await meta.propose(MetaCommand(begin_reset=request.reset))
            log.info("reset begun", reset=request.reset)
        with suppress(TimeoutError):
            async with asyncio.timeout(RUN_WAIT_S):
                while meta.leader_map().resets_finished < request.reset:
                    await meta.changed()
        finished = meta.leader_map().resets_finished >= request.reset
        reply = reset_pb2.ResetReply(reset=request.reset, finished=finished, obstacle=self._driver.obstacle)
        if finished:
            await self._driver.announce_map()
        if finished and request.snapshot:
            reply.refusal = self._snapshots.failure_of(request.reset)
        return reply

    async def restore_snapshot(self, reset: int) -> None:
        await self._snapshots.restore(reset)

    async def take_snapshot(
        self, request: reset_pb2.TakeSnapshotRequest, context: object
    ) -> reset_pb2.TakeSnapshotReply:
        """Save all data under the request's id, or say why it could not be restored."""
        await self._serving.wait()
        while self._starting_protocols():
            await asyncio.sleep(STARTING_POLL_S)
        try:
            await self._snapshots.take(request.snapshot)
        except NotRestorable as reason:
            return reset_pb2.TakeSnapshotReply(refusal=str(reason))
        return reset_pb2.TakeSnapshotReply()

    async def restore_service(
        self, request: reset_pb2.RestoreServiceRequest, context: object
    ) -> reset_pb2.RestoreServiceReply:
        await self._serving.wait()
        try:
            await self._snapshots.restore_service(request.snapshot, request.service, only_rows=request.only_rows)
        except NotRestorable as reason:
            return reset_pb2.RestoreServiceReply(refusal=str(reason))
        return reset_pb2.RestoreServiceReply()

    async def discard_snapshot(
        self, request: reset_pb2.DiscardSnapshotRequest, context: object
    ) -> reset_pb2.DiscardSnapshotReply:
        await self._serving.wait()
        self._snapshots.discard(request.snapshot)
        return reset_pb2.DiscardSnapshotReply()

    # -- on every node -------------------------------------------------------------------------------------------------

    async def update_barrier(
        self, request: reset_pb2.UpdateBarrierRequest, context: object
    ) -> reset_pb2.UpdateBarrierReply:
        """Adopt the metadata leader's map, and on request store its barrier in the data shards that this node leads."""
        await self._serving.wait()
        node = self._host.node
        if request.map.cluster_id != node.map.current.cluster_id:
            raise TenfoldError(Code.WRONG_CLUSTER)
        reply = reset_pb2.UpdateBarrierReply(node=node.config.node)
        mark = reset_pb2.BarrierMark(cluster_id=request.map.cluster_id, number=request.map.barriers_raised)

        async def store_mark(replica: Replica) -> None:
            with suppress(TenfoldError):  # The driver calls again.
                await commit_as_leader(replica, replica.core.term, RESET_SERVICE, reset_pb2.ShardWipe(barrier=mark))
                reply.missing_service = reply.missing_service or find_orphaned_rows(replica)
                reply.shards.append(replica.shard)

        await node.map.update(request.map)
        self.barrier.update()
        if request.marks_shards:
            reply.missing_service = find_orphaned_files(Path())  # The node's directory is the working directory.
            replicas = (replica for replica in node.shards.led_replicas() if replica.shard != META_SHARD)
            await asyncio.gather(node.map.persist(), *map(store_mark, replicas))
        return reply

    async def wipe_shards(self, request: reset_pb2.WipeShardsRequest, context: object) -> reset_pb2.WipeShardsReply:
        """Run a pass in the data shards that this node leads, and return those that have completed it.

        The reply's `in_flight` describes what these shards may still send to other shards.

        Nothing is done if the reset has finished, or while a protocol is still starting here. The driver calls again.
        """
        reply = reset_pb2.WipeShardsReply()

        async def wipe(replica: Replica) -> None:
            """Run the pass in one shard and add its result to the reply. An error is logged and skipped."""
            with log_and_skip_errors("cannot empty a shard", shard=replica.shard):
                hooks = list(self._host.reset_hooks.values())
                reply.in_flight.MergeFrom(await self._wiper.wipe(replica, request, hooks))
                reply.shards.append(replica.shard)

        is_current = await self._is_current(request.mark)
        self.barrier.note_begun(request.mark.reset)
        if is_current and not self._starting_protocols():
            replicas = self._host.node.shards.led_replicas()
            await asyncio.gather(*(wipe(replica) for replica in replicas if replica.shard != META_SHARD))
        return reply

    async def clear_node(self, request: reset_pb2.ClearNodeRequest, context: object) -> reset_pb2.ClearNodeReply:
        """Drop this node's caches, and delete the data that services keep outside the shards.

        This first waits for protocols that are starting. Nothing is done if the reset has already finished.

        The reply's `done` names the services whose data this node has deleted. `waiting` has the reason for each of the
        others.
        """
        reply = reset_pb2.ClearNodeReply()

        async def wipe_own_data(name: str, hook: ResetHook) -> None:
            """Delete one service's data, and record in the reply that it is done or why it is still waiting."""
            try:
                if not self._snapshots.restores(name, request.mark.reset):
                    await hook.wipe_own_data(request.mark.reset)
                reply.done.append(name)
            except WipeBlocked as reason:
                reply.waiting[name] = str(reason)
            except Exception as error:  # A bug in one service must not stop the node. The reset stays unfinished.
                log.error("cannot empty a service", service=name, exc_info=error)
                reply.waiting[name] = repr(error)

        async def drop_caches() -> None:
            with log_and_skip_errors("cannot drop the caches after a reset"):  # `_catch_up_forever` tries again
                await self._drop_caches(request.mark.reset)

        if await self._is_current(request.mark):
            while self._starting_protocols():
                await asyncio.sleep(STARTING_POLL_S)
            hooks = self._host.reset_hooks.items()
            await asyncio.gather(drop_caches(), *(wipe_own_data(name, hook) for name, hook in hooks))
        return reply

    async def _is_current(self, mark: reset_pb2.WipeMark) -> bool:
        """Return whether a request is for an unfinished reset. Raises WRONG_CLUSTER if it is for another cluster.

        This first waits until `serve` has started.
        """
        await self._serving.wait()
        shard_map = self._host.node.map.current
        if mark.cluster_id != shard_map.cluster_id:
            raise TenfoldError(Code.WRONG_CLUSTER)
        return mark.reset > shard_map.resets_finished

    def _starting_protocols(self) -> list[str]:
        """Return the protocols that are in use but have yet to start here, and so to add their hooks."""
        return [name for name in self._host.node.reports.protocols_not_ready() if name not in self._host.reset_hooks]


TASKS_CLASS = ResetTasks
