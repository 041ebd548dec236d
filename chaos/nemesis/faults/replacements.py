"""The faults that replace one node with a new one, and those that attack a move of its replicas meanwhile."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from tenfold.chaos.nemesis.effects import Effect, Step
from tenfold.chaos.nemesis.fault import Fault
from tenfold.chaos.nemesis.faults.membership import DESTROYED_NOTE, REPAIR_STEP, wait_for_repair
from tenfold.chaos.nemesis.schedules.rounds import STEP_TIMEOUT_S, FaultRounds
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.faults.kinds import Direction, Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.ring.shard_map import LEARNER, shards_on
from tenfold.cluster.ring.zones import zones_of
from tenfold.cluster.topology import Topology

POLL_S = 0.03
MOVED_POLL_S = 0.25
NEWS_DELAY_TIMEOUTS = 0.4
"""The delay of the messages to a learner, in election timeouts. It is killed before its promotion arrives."""
PROMOTION_TIMEOUT_S = 5.0


def _moving_step(name: str, meaning: str) -> Step:
    return Step(name, meaning, Effect.MOVES_REPLICAS, summary_noun="node replacement")


class Replacements(FaultRounds):
    """Adds a node, moves the replicas of another node off it, and removes that."""

    steps = (_moving_step("replace", "The node joined, and another node's replicas moved away."),)
    evidence = "replace"
    weight = 0.25

    async def run_round(self) -> None:
        shard_map = await self._cluster.fetch_shard_map()
        leaving = self._random.choice(self._random.choice(shard_map.shards[1:]).replicas).node
        await self._replace(leaving, self._move)
        self._keep_log(leaving)
        with self.resting():
            await self._steps.run("remove", leaving, self._cluster.remove(leaving), within_s=STEP_TIMEOUT_S)

    async def _replace(self, leaving: str, move: Callable[[str], Awaitable[object]]) -> None:
        """Add a node in the zone of the one that is leaving, and then run `move` for the latter."""
        zone = zones_of(await self._cluster.fetch_shard_map()).get(leaving)
        adding = self._cluster.add(1, [zone] if zone else [])
        with self.resting():
            (added,) = await self._steps.run("add", "1 node", adding, within_s=STEP_TIMEOUT_S)
        note = f"in place of {leaving}"
        await self._steps.run(self.evidence, added, move(leaving), within_s=3 * STEP_TIMEOUT_S, note=note)

    async def _move(self, leaving: str) -> None:
        """The clients rest once the replicas have moved. Beside them, blobs' files take minutes on a slow host."""

        async def have_replicas_moved() -> bool | None:
            await asyncio.sleep(MOVED_POLL_S)
            return None if shards_on(await self._cluster.shard_map(), leaving) else True

        if await self._drain_until(leaving, have_replicas_moved):
            with self.resting():
                await self._cluster.drain(leaving)

    async def _drain_until[T](self, leaving: str, find: Callable[[], Awaitable[T | None]]) -> T | None:
        """Begin a drain, and return the first result of `find`, or None if the drain ends first.

        The cluster continues the drain after this returns.
        """
        draining = asyncio.create_task(self._cluster.drain(leaving))
        try:
            while not draining.done():
                if (result := await find()) is not None:
                    return result
                await asyncio.sleep(POLL_S)
            draining.result()
            return None
        finally:
            await cancel_and_wait([draining])


class Replace(Fault):
    """Replace a node with a new one, to which its replicas move."""

    name = "replace"
    rounds = Replacements


class LostTargets(Replacements):
    """Replaces a node, and destroys the target of the first move. The cluster must give that up and choose another."""

    steps = (_moving_step("lose-target", "The node joined for a replacement in which a move lost its target."),)
    evidence = "lose-target"
    weight = 1.0

    async def _move(self, leaving: str) -> None:
        cluster = self._cluster

        async def find_target() -> str | None:
            replicas = (replica for shard in (await cluster.shard_map()).shards for replica in shard.replicas)
            return next((row.node for row in replicas if row.stage == LEARNER and row.node != leaving), None)

        if target := await self._drain_until(leaving, find_target):
            self._keep_log(target)
            async with self._restoring_files(target):
                await self._steps.run("kill", target, cluster.destroy(target), note=DESTROYED_NOTE)
                await self._replace(target, self._repair_and_remove)
        await cluster.drain(leaving)

    async def _repair_and_remove(self, dead: str) -> None:
        """The removal comes second, because it would end the move."""
        repair = wait_for_repair(self._cluster, dead, self._progress)
        await self._steps.run(REPAIR_STEP, dead, repair, within_s=STEP_TIMEOUT_S)
        await self._steps.run("remove", dead, self._cluster.remove(dead, allow_loss=True), within_s=STEP_TIMEOUT_S)


class LoseTarget(Fault):
    """Destroy the node to which a replica is moving."""

    name = "lose-target"
    rounds = LostTargets


class HiddenPromotions(Replacements):
    """Replaces a node, and kills a learner before it hears of its promotion. It returns when the leader is dead."""

    steps = (_moving_step("hide-promotion", "The node joined for a replacement in which a promotion went unheard."),)
    evidence = "hide-promotion"
    weight = 1.0

    async def _move(self, leaving: str) -> None:
        cluster = self._cluster
        shard_map = await cluster.fetch_shard_map()
        added = cluster.nodes[-1]
        delay_s = NEWS_DELAY_TIMEOUTS * Topology.of(shard_map).election_timeout_s
        async with cluster.faults.add(Rule(Kind.LATENCY, (added,), direction=Direction.IN, amount_s=delay_s)):
            shard = await self._drain_until(leaving, lambda: self._find_promotion(added))
            if shard is not None:
                await self._steps.run("kill", added, cluster.kill(added), note=f"just promoted in shard {shard}")
        if shard is not None:
            await self._require_vote(shard, added)
        await cluster.drain(leaving)

    async def _find_promotion(self, node: str) -> int | None:
        """Return a shard whose leader counts the node's replica as a voter."""
        replies = (status.reply for status in await self._cluster.status() if status.reply is not None)
        for replica in (replica for reply in replies for replica in reply.replicas):
            if any(peer.node == node and peer.replica in replica.voters for peer in replica.progress):
                return replica.shard
        return None

    async def _require_vote(self, shard: int, promoted: str) -> None:
        """Kill the leader once it has finished the change, so that the shard has no majority without `promoted`."""
        cluster = self._cluster
        leaders: list[str] = []
        with suppress(TimeoutError):
            async with asyncio.timeout(PROMOTION_TIMEOUT_S):
                while not (leaders := await self._find_settled_leaders(shard)):
                    await asyncio.sleep(POLL_S)
        for leader in leaders:
            await self._steps.run("kill", leader, cluster.kill(leader))
        await self._steps.run("restart", promoted, cluster.restart(promoted, wait=False))
        await self._wait_for_leaders()
        await self._restart_and_recover(*leaders)
        self._steps.record_recovery(promoted)

    async def _find_settled_leaders(self, shard: int) -> list[str]:
        return [
            status.node
            for status in await self._cluster.status()
            for replica in (status.reply.replicas if status.reply else ())
            if (replica.shard, replica.role) == (shard, "leader")
            and not replica.outgoing
            and replica.configuration_applied
            and replica.replica in replica.voters
        ]


class HidePromotion(Fault):
    """Make a shard depend on the vote of a replica that has not heard of its promotion."""

    name = "hide-promotion"
    rounds = HiddenPromotions
