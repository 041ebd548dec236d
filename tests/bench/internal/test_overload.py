"""`tenfold bench overload` explains the elections that its load has caused, and no earlier ones."""

import asyncio
from types import SimpleNamespace

from tenfold.bench.internal.overload import explain_elections_after
from tenfold.chaos.selftest.sim.runtime.loop import SimLoop
from tests.node.cluster_world import ClusterWorld


def test_only_the_elections_after_the_given_term_are_explained():
    async def crash_the_leader():
        async with ClusterWorld() as world:
            former = await world.wait_for_leader()
            terms = {1: former.shards.replicas[1].core.term}
            cluster = SimpleNamespace(node_addresses=world.addresses, dial=world.dial(world.process("bench")))
            assert await explain_elections_after(cluster, terms) == []
            await world.crash(former.config.node)
            leader = await world.wait_for_leader()
            causes = await explain_elections_after(cluster, terms)
            assert all(cause.startswith("Shard 1, term ") for cause in causes)
            assert any(f"{leader.config.node} wins" in cause for cause in causes)

    with asyncio.Runner(loop_factory=lambda: SimLoop(1, permute=False)) as runner:
        runner.run(crash_the_leader())
