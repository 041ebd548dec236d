"""Why the tour inspects the files between two kills."""

import pytest

from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.client.blob.bodies import single_block
from tenfold.node.engines.blob.chunk_service import Removal
from tenfold.node.engines.blob.repair import ARRIVAL_GRACE_S
from tests.node.engines.blob.blob_world import Nodes


@pytest.mark.long
async def test_the_restart_of_a_peer_covers_up_that_a_node_has_not_fetched_what_it_missed(tmp_path):
    async with Nodes(tmp_path) as nodes:
        for _ in range(2):
            await nodes.client().bodies.store(1, single_block(bytes(40_000)))
        await nodes.wait_for_files(2)
        returned = nodes.services["n1"]
        await returned.remove(min(returned.names), Removal.GARBAGE)

        async def count_fetched():
            fetched = (await repairer.repair()).fetched
            nodes.ahead_s += ARRIVAL_GRACE_S
            return fetched + (await repairer.repair()).fetched

        with inject_bug(ALL_BUGS["missed-files-stay-missing"]):
            repairer = nodes.repairers()[0]
            assert await count_fetched() == 0
            nodes.services["n2"].incarnation += 1
            assert await count_fetched() == 1
