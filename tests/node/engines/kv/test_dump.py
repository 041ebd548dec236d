"""What a dump and a snapshot of the cluster's data contain of the keys."""

from tenfold.client.dump import Contract
from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.dump_source import DumpSource
from tenfold.node.engines.kv.dump import dump
from tenfold.node.engines.kv.snapshot import survey
from tenfold.node.engines.reset.hook import Lifetime
from tenfold.node.engines.reset.survey import ShardSurvey
from tests.node.replication.state_machine.shard_world import ShardWorld, put


async def test_a_dump_leaves_out_the_keys_of_other_services():
    world = ShardWorld(DEFAULT)
    others = (b"{cache}/0", b"reported/a", b"{topic}/tenfold-states/a")
    world.batch(put(b"kept", b"1"), put(b"short", b"2", ttl_ms=10), *map(put, others))
    source = DumpSource(host=None, replicas=[world], reported_key_prefixes=[b"reported/"])
    records = [(record.key, record.value, record.contract) async for record in dump(source)]
    assert records == [("kept", "1", Contract.EXACT), ("short", "2", Contract.EPHEMERAL)]


def test_a_snapshot_lasts_until_its_first_key_expires():
    world = ShardWorld(DEFAULT)
    world.batch(put(b"a"), put(b"b", ttl_ms=70), put(b"c", ttl_ms=900))
    shard = ShardSurvey(world, Lifetime(), wall_ms=0)
    survey(shard)
    assert dict(shard.rows_by_machine["kv"]) == world.views["kv"].pairs
    assert (shard.lifetime.duration_ms, shard.lifetime.change) == (70, "the key b'b' expires")
