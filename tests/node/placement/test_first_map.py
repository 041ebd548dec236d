"""A node without a founding record still refuses settings that its data contradicts, and drops nothing for them."""

import pytest

from tenfold.cluster.errors import Code
from tenfold.node.config import MemberConfig
from tests.node.cluster_world import ClusterWorld
from tests.refused import refused

pytestmark = pytest.mark.virtual_time


def founders(*zones):
    return [MemberConfig(f"n{number}", f"10.0.0.{number}:7400", zone) for number, zone in enumerate(zones, 1)]


CHANGES = [
    ("shards", 2, "shards is 2, but the cluster was created with 3"),
    ("shards", 4, "shards is 4, but the cluster was created with 3"),
    ("replicas", 2, "replication_factor"),
    ("defaults", 1, "defaults is 1"),
    ("members", founders("", "", "", ""), "members"),
    ("members", founders("a", "a", "b"), "zones"),
]


@pytest.mark.parametrize("evidence", ["log", "state", "later map"])
async def test_changed_settings_are_refused_by_name(evidence, monkeypatch):
    async with ClusterWorld(shards=3) as world:
        await world.fill(6)
        await world.until(lambda: world.nodes["n1"].meta.map, "the first map is committed")
        if evidence == "later map":
            await world.change(set_rebalancing={"on": True})
            await world.until(lambda: world.nodes["n1"].map.persisted_epoch > 1, "the map is stored")
        await (world.crash("n1") if evidence == "log" else world.stop("n1"))
        for setting, value, message in CHANGES:
            if (evidence, message) == ("later map", "zones"):
                continue  # A host may have changed its zone since, and these zones yield the same placement.
            with monkeypatch.context() as patch, refused(Code.INVALID_ARGUMENT, message):
                patch.setattr(world, setting, value)
                await world.start("n1")
        assert not (await world.start("n1")).shards.quarantined
        await world.crash("n2")
        await world.check(6)


async def test_a_node_without_the_metadata_shard_is_checked_by_its_replicas():
    async with ClusterWorld(nodes=4, shards=3, replicas=4) as world:
        await world.fill(6)
        await world.stop("n4")
        world.shards = 2
        with refused(Code.INVALID_ARGUMENT, "shards"):
            await world.start("n4")


@pytest.mark.parametrize(("setting", "value"), [("shards", 2), ("replicas", 1)])
async def test_a_first_map_drops_no_replica_even_if_it_is_not_refused(setting, value, monkeypatch):
    monkeypatch.setattr("tenfold.node.app.check_first_map", lambda *_: None)
    async with ClusterWorld(shards=3) as world:
        await world.fill(12)
        await world.crash(*world.names, keep=True)
        with monkeypatch.context() as patch:
            patch.setattr(world, setting, value)
            for name in world.names:
                await world.start(name)
                await world.crash(name, keep=True)
        for name in world.names:
            assert not (await world.start(name)).shards.quarantined
        await world.check(12)
