"""A new extension's store is only in the simulations that use it."""

import pytest

from tenfold.chaos.selftest.sim import stores
from tenfold.chaos.selftest.sim.run import Options, run_seed
from tenfold.cluster import extensions
from tenfold.node.engines.database import database


def add_extensions(monkeypatch):
    """Add `tally`, which has a store, and `votes`, which requires it and has a workload."""
    added = [extensions.Manifest("tally", ""), extensions.Manifest("votes", "", requires=["tally"])]
    manifests = {**extensions.manifests(), **{manifest.name: manifest for manifest in added}}
    monkeypatch.setattr(extensions, "manifests", lambda: manifests)
    monkeypatch.setattr(database, "STORE_NAMES", database.STORE_NAMES | {"tally"})
    monkeypatch.setattr(stores, "extension_of", lambda workload: "votes" if workload == "votes" else "")


@pytest.mark.parametrize(
    ("workloads", "is_open"), [("kv,queue", False), ("kv,votes", True), ("all", True), ("seats.py", True)]
)
def test_a_store_is_opened_for_the_workloads_that_may_use_it(monkeypatch, workloads, is_open):
    add_extensions(monkeypatch)
    assert ("tally" in stores.omit_unused_stores(workloads).value) is is_open


@pytest.mark.long
def test_a_new_store_does_not_change_the_trace_hash(monkeypatch):
    options = Options(seed=1, duration_s=3.0, workload="queue")
    before = run_seed(options).trace_hash
    add_extensions(monkeypatch)
    assert run_seed(options).trace_hash == before
