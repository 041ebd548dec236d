"""A Kafka fetch loads only the rows that it returns."""

from types import SimpleNamespace

import pytest

from tests.node.engines.stream.machine_world import World, batch


@pytest.mark.parametrize(("enough_batches", "returned", "loaded"), [(0, 2, 2), (2.2, 2, 3)])
def test_a_fetch_looks_past_its_last_batch_only_while_it_lacks_bytes(enough_batches, returned, loaded):
    world, size = World(), len(batch([1]))
    world.append(*(batch([1]) for _ in range(5)))
    partition, scans, rows = world.machine.partition(b"t-0", world.view), [], []

    def scan(*bounds, **options):
        scans.append(bounds)
        return (rows.append(row) or row for row in world.view.scan(*bounds, **options))

    view = SimpleNamespace(scan=scan)
    batches = partition.read(0, int(2.5 * size), view, committed=True, enough_bytes=int(enough_batches * size))
    assert partition.aborted_transactions(0, batches, view) == []
    assert (len(batches), len(rows), len(scans)) == (returned, loaded, 1)
