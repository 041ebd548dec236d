"""The background jobs of chunk files work in bounded slices, and do nothing per file while nothing changes."""

import pytest

from tenfold.client.blob.chunk_stores import ChunkStores
from tenfold.node.engines.blob import garbage
from tenfold.node.engines.blob.chunk_service import NAMES_PER_SLICE
from tests.node.engines.blob.blob_world import Nodes

FILES = 20 * NAMES_PER_SLICE


@pytest.mark.long
async def test_the_work_between_two_turns_does_not_grow_with_the_files(tmp_path, monkeypatch):
    async with Nodes(tmp_path) as nodes:
        nodes.set_voters("n1")
        service, repairer, collector = nodes.services["n1"], nodes.repairers()[0], nodes.collectors()[0]
        monkeypatch.setattr(service._files, "names", lambda: {f"1-{1 << 44:x}-{number:x}.0" for number in range(FILES)})
        slices = [0]

        def count_calls(owner, name):
            original = getattr(owner, name)

            def counted(*arguments):
                slices[-1] += 1
                return original(*arguments)

            monkeypatch.setattr(owner, name, counted)

        async def turn():
            slices.append(0)

        async def work_of_round():
            slices[:] = [0]
            await repairer.repair()
            await collector.sweep()
            assert max(slices) <= 5 * NAMES_PER_SLICE
            return sum(slices)

        service.turn = turn
        count_calls(ChunkStores, "holders")
        count_calls(garbage, "body_of_file")
        assert await work_of_round() >= FILES
        assert await work_of_round() == 0
        nodes.set_voters("n2")  # It fetches nothing, so every file has to stay.
        assert await work_of_round() >= FILES and len(service.names) == FILES
