"""What the edge keeps in keys is not part of their dump."""

from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.dump_source import DumpSource
from tenfold.node.engines.kv.dump import dump
from tests.node.replication.state_machine.shard_world import ShardWorld, put


async def test_a_dump_of_keys_leaves_out_the_counters_of_rate_limits():
    world = ShardWorld(DEFAULT)
    world.batch(put(b"kept"), put(b"edge-limit/a"))
    source = DumpSource(host=None, replicas=[world], reported_key_prefixes=[])
    assert [record.key async for record in dump(source)] == ["kept"]
