"""Wait until a cluster is healthy again after its faults."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from tenfold.chaos.base.recovery_progress import RecoveryProgress
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.health import CatchUpGoal, changing_shards, first_health_problem, voters_by_shard
from tenfold.cluster.local.lost_shards import LostShard, describe_lost_shards

POLL_S = 0.1


class RecoveryError(Exception):
    """The cluster did not recover from a fault, or did not complete a requested change in time."""


class NotConverged(RecoveryError):
    """The cluster still had this `problem` when the time was up."""

    def __init__(self, timeout_s: float, problem: str) -> None:
        super().__init__(f"not healthy, and no progress for {timeout_s:g} s: {problem}")
        self.problem = problem


class ShardsLost(RecoveryError):
    """The cluster cannot recover, because these `shards` will never have a leader again."""

    def __init__(self, shards: Sequence[LostShard]) -> None:
        super().__init__(describe_lost_shards(shards))
        self.shards = shards


async def wait_until_converged(cluster: ClusterHandle, timeout_s: float) -> None:
    """Wait until all nodes respond, no replica moves, every shard has a leader, and all replicas have caught up.

    Raises NotConverged with the remaining problem after `timeout_s` without progress, and ShardsLost as soon as that
    is certain.
    """
    problem = "no status was received"  # reported if the time is up before the first poll has ended
    goals: dict[str, CatchUpGoal] = {}  # by node: what it must apply; `first_health_problem` fills it in
    epoch = 0  # the version of the shard map (which nodes hold which shards) for which `goals` were set
    now_s = asyncio.get_running_loop().time
    progress = RecoveryProgress(timeout_s, now_s())
    try:
        async with asyncio.timeout_at(progress.stalls_at_s) as timeout:
            while problem:
                shard_map = await cluster.shard_map()
                if shard_map.epoch != epoch:  # replicas may have moved, so the goals are out of date
                    epoch = shard_map.epoch
                    goals = {}
                statuses = await cluster.status()
                if lost := cluster.lost_shards(statuses):
                    raise ShardsLost(lost)
                replies = {status.node: status.reply for status in statuses if status.reply is not None}
                progress.observe({node: reply.replicas for node, reply in replies.items()}, now_s())
                timeout.reschedule(progress.stalls_at_s)
                moving_shards = changing_shards(shard_map)
                problem = first_health_problem(voters_by_shard(shard_map), replies, goals)
                if not problem and moving_shards:
                    problem = f"shards {moving_shards} are moving"
                await asyncio.sleep(POLL_S if problem else 0)
    except TimeoutError:
        raise NotConverged(timeout_s, problem) from None
