"""A worker of `sim run` runs seed after seed for hours, so a seed must leave nothing in memory."""

import gc
import weakref

import apsw
import pytest

from tenfold.chaos.selftest.sim.run import Options, Run, run_seed
from tenfold.node.engines.database.pages import AppliedPages, PageStore
from tenfold.node.engines.database.vfs import closing_new_connections, connect
from tests.chaos.selftest.sim.seeds import describe


@pytest.mark.long
def test_a_seed_whose_nodes_have_databases_is_freed(monkeypatch):
    loops = []
    execute = Run.execute

    def execute_and_remember(run):
        loops.append(weakref.ref(run.loop))
        return execute(run)

    monkeypatch.setattr(Run, "execute", execute_and_remember)
    result = run_seed(Options(1, duration_s=2, workload="queue"))
    assert result.verdict == "ok", describe(result)
    gc.collect()
    assert loops
    assert [loop() for loop in loops] == [None] * len(loops)


def test_only_the_connections_of_the_simulated_nodes_are_closed():
    earlier = connect(PageStore(AppliedPages({})))
    with closing_new_connections():
        of_node, of_user = connect(PageStore(AppliedPages({}))), apsw.Connection(":memory:")
    assert (earlier.execute("SELECT 1").get, of_user.execute("SELECT 2").get) == (1, 2)
    with pytest.raises(apsw.ConnectionClosedError):
        of_node.execute("SELECT 3")
