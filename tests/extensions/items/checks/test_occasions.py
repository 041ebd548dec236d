"""When a run has given the guarantees of items an occasion."""

import pytest

from tests.chaos.selftest.checkers.placed_histories import placed, put_and_get, results


@pytest.mark.parametrize("workload", ["items"])
@pytest.mark.parametrize(("node", "result"), [("n1", "not-exercised"), ("n2", "held"), ("n3", "not-exercised")])
def test_a_register_needs_a_fault_of_its_own_shard(workload, node, result):
    rows = results(placed(put_and_get(), f"5-6 kill {node}", workload))
    assert next(row for name, row in rows.items() if name.endswith("-durable")) == result
    assert rows.get("items-linearizable", result) == result  # The core services leave that to a probe.
