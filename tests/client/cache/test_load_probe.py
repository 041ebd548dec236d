"""The probe of `cache-load-current` judges every load, except one that a node without leases serves."""

from types import SimpleNamespace

import pytest

from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, Violated
from tenfold.chaos.selftest.services.cache import native_probes
from tenfold.node.engines.cache.memory.load_leases import LoadLeases
from tests.client.cache.cache_world import IN_MEMORY, returning

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def probe(ann, bob, monkeypatch):
    monkeypatch.setattr(native_probes, "run_redis", lambda trial, text, db: bob.cache.run(*text.split(), db=db))
    return lambda: native_probes._delete_during_load(SimpleNamespace(client=ann, new_name=lambda: "key"), IN_MEMORY)


async def test_an_old_node_gives_no_occasion(world, probe):
    world.downgrade()
    with pytest.raises(NoOccasion, match="cannot notice"):
        await probe()


async def test_an_upgraded_node_that_keeps_a_lease_is_a_violation(world, ann, probe, monkeypatch):
    world.downgrade()
    await ann.cache.load("earlier", returning("value"))
    world.upgrade()
    await probe()
    monkeypatch.setattr(LoadLeases, "revoke", lambda *_: None)
    with pytest.raises(Violated, match="outdated"):
        await probe()
