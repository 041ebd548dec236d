"""A scan across shards returns the same keys as a sorted list, for any range, limit and leader changes."""

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tenfold.client.kv.results import KvItem, Put
from tenfold.cluster.errors import Code
from tenfold.cluster.formats.key_ranges import prefix_end
from tenfold.proto.gen import kv_pb2, node_pb2
from tests.client.fake_cluster import CLUSTER_ID, FakeCluster, Fault, limits_with
from tests.refused import refused

KEYS = st.sets(st.binary(min_size=1, max_size=3).map(lambda k: k.replace(b"{", b"x")), max_size=60)
BOUNDS = st.binary(max_size=2)


pytestmark = pytest.mark.cluster(shards=4, nodes=2, scan_keys_max=3, scan_count_keys_max=3)


def scan_requests(cluster):
    return [sub for sub in cluster.sub_requests() if sub.mode == node_pb2.QUERY]


@settings(max_examples=60)
@given(
    KEYS, BOUNDS, BOUNDS, st.booleans(), st.integers(1, 5), st.one_of(st.none(), st.integers(1, 70)), st.integers(1, 9)
)
async def test_a_scan_returns_the_sorted_range(keys, start, end, reverse, page_keys, limit, items):
    """Check iteration, counting, and paging with a new scan from each cursor."""
    if end and end < start:
        start, end = end, start
    cluster = FakeCluster(4, 2, limits_with(scan_keys_max=page_keys, scan_count_keys_max=page_keys))
    async with cluster.client() as client:
        await client.kv.batch([Put(key, b"v" + key) for key in keys])
        model = sorted((key for key in keys if start <= key and (not end or key < end)), reverse=reverse)
        scan = client.kv.scan(start=start, end=end, reverse=reverse, limit=limit)
        values = await client.kv.get_many(model[:limit])
        expected = [KvItem(key, stored.value, stored.version) for key, stored in zip(model, values, strict=False)]
        assert [item async for item in scan] == expected
        if limit is None:
            assert scan.cursor is None
        assert await client.kv.count(start=start, end=end) == len(model)
        paged = []
        cursor = None
        while True:
            resumed = client.kv.scan(start=start, end=end, reverse=reverse, cursor=cursor)
            page = await resumed.page(items)
            paged += page.items
            cursor = page.cursor
            if cursor is None:
                break
            assert len(page.items) == items
        assert [item.key for item in paged] == model


@given(st.sets(st.binary(min_size=1, max_size=3), max_size=40), st.binary(max_size=2))
def test_prefix_end_bounds_exactly_the_keys_with_the_prefix(keys, prefix):
    end = prefix_end(prefix)
    for key in keys:
        assert (prefix <= key and (not end or key < end)) == key.startswith(prefix)


async def test_a_scan_survives_leader_changes_and_lost_replies(cluster, client):
    keys = sorted(b"k%03d" % i for i in range(60))
    await client.kv.batch([Put(key, b"v") for key in keys])
    calls = {"n": 0}

    def move_leader_and_drop_replies(node, request):
        calls["n"] += 1
        cluster.move_leader(1 + calls["n"] % 4, "n1" if calls["n"] % 3 else "n2")
        return Fault.LOSE_REPLY if calls["n"] % 5 == 0 else Fault.NONE

    cluster.faults = move_leader_and_drop_replies
    assert [item.key async for item in client.kv.scan(prefix="k", keys_only=True)] == keys


async def test_a_cursor_works_in_another_client_and_after_writes(cluster, client):
    keys = sorted(b"k%03d" % i for i in range(30))
    await client.kv.batch([Put(key, b"v") for key in keys])
    scan = client.kv.scan(prefix="k", limit=10)
    assert [item.key async for item in scan] == keys[:10]
    async with cluster.client() as other:
        await other.kv.put("k0000", b"before the cursor")
        await other.kv.delete(keys[9])
        assert [item.key async for item in other.kv.scan(prefix="k", cursor=scan.cursor)] == keys[10:]


async def test_a_foreign_cursor_or_an_invalid_range_is_rejected(client):
    await client.kv.batch([Put(f"k{i}", b"v") for i in range(9)])
    cursor = (await client.kv.scan(prefix="k").page(2)).cursor
    assert cursor is not None and client.cluster_id == CLUSTER_ID
    for other in ({"prefix": "j"}, {"prefix": "k", "reverse": True}, {"start": "k"}):
        with refused(Code.INVALID_CURSOR):
            client.kv.scan(cursor=cursor, **other)
    for bad in ({"prefix": "k", "start": "a"}, {"start": "b", "end": "a"}, {"limit": 0}):
        with refused(Code.INVALID_ARGUMENT):
            client.kv.scan(**bad)


async def test_a_prefix_with_a_complete_hash_tag_reads_one_shard(cluster, client):
    await client.kv.batch([Put(f"u/{{ann}}/{i}", b"v") for i in range(12)])
    for prefix, shards in (("u/{ann}/", 1), ("u/{ann}", 1), ("u/{ann", 4), ("u/", 4)):
        before = len(scan_requests(cluster))
        assert await client.kv.count(prefix) == 12
        assert len({sub.shard for sub in scan_requests(cluster)[before:]}) == shards
    await client.kv.put("u/{}x", b"v")  # an empty tag is no tag
    assert await client.kv.count("u/{}") == 1


@pytest.mark.cluster(shards=2, nodes=1, scan_keys_max=10)
async def test_at_most_two_pages_per_shard_are_buffered(cluster, client):
    """One page is being consumed and one is prefetched. Nothing is prefetched beyond the limit."""
    await asyncio.gather(*[client.kv.put(f"k{i:03}", b"v") for i in range(200)])
    scan = client.kv.scan()
    items = aiter(scan)
    for consumed in range(1, 201):
        await anext(items)
        fetched = len(scan_requests(cluster)) * 10
        assert fetched <= consumed + 2 * 2 * 10
    requests_before = len(scan_requests(cluster))
    await client.kv.scan(limit=4).page(4)
    await client.kv.put("behind", b"a prefetch would have been sent by now")
    page_sizes = [kv_pb2.KvQuery.FromString(sub.body).scan.limit for sub in scan_requests(cluster)[requests_before:]]
    assert page_sizes == [4, 4], "a small scan asks for small pages, once"


async def test_a_scan_reports_each_shards_index_and_its_staleness(cluster, client):
    await client.kv.batch([Put(f"k{i}", b"v") for i in range(20)])
    scan = client.kv.scan(consistency="stale")
    await scan.page()
    assert scan.indexes == {shard: world.index for shard, world in cluster.worlds.items()}
    assert scan.stale_ms == 7


async def test_a_shard_that_fails_ends_the_scan_with_its_error(cluster, client):
    await client.kv.batch([Put(f"k{i}", b"v") for i in range(20)])
    cluster.refuse = lambda node, sub: node_pb2.SubReply(code=Code.QUARANTINED) if sub.shard == 2 else None
    with refused(Code.QUARANTINED):
        async with asyncio.timeout(60):
            await client.kv.scan(deadline_s=1.0).page()


@pytest.mark.parametrize("limit", [None, 60])
async def test_a_page_that_fails_halfway_skips_no_keys(cluster, client, limit):
    keys = [b"k%03d" % number for number in range(60)]
    await client.kv.batch([Put(key, b"v") for key in keys])
    scan = client.kv.scan(limit=limit)
    await scan.page(1)
    cursor = scan.cursor
    cluster.refuse = lambda node, sub: node_pb2.SubReply(code=Code.INTERNAL, message="broken")
    with refused(Code.INTERNAL):
        await scan.page(100)
    cluster.refuse = lambda node, sub: None
    assert scan.cursor == cursor
    assert [item.key async for item in scan] == keys[1:]


async def test_the_deadline_of_a_count_limits_each_page(cluster, client):
    await client.kv.batch([Put(b"%d" % number, b"") for number in range(40)])
    cluster.delay_s = dict.fromkeys(cluster.worlds, 0.3)
    assert await client.kv.count(deadline_s=1) == 40


@pytest.mark.cluster(shards=12, nodes=1)
@pytest.mark.parametrize("limit", [10, 100, 1000])
async def test_a_limited_scan_asks_each_shard_once_for_little_more_than_its_part(cluster, client, limit):
    await client.kv.batch([Put(f"k{number}", b"v") for number in range(1500)])
    assert len((await client.kv.scan(limit=limit).page(limit)).items) == limit
    page_sizes = [kv_pb2.KvQuery.FromString(sub.body).scan.limit for sub in scan_requests(cluster)]
    assert len(page_sizes) == 12 and sum(page_sizes) <= 2 * limit + 50
