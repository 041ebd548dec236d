"""The `s3` workload limits the data that it leaves on the nodes."""

from collections import Counter
from unittest.mock import AsyncMock, Mock

from tenfold.extensions.s3.checks.s3 import store

KEYS = 20
WRITES_PER_KEY = 5


async def test_a_bucket_keeps_every_current_version_and_only_a_few_others(monkeypatch):
    writes, stored = Counter(), set()

    def put_object(**request):
        key = request["Key"]
        writes[key] += 1
        stored.add((key, writes[key]))
        return {"VersionId": f"{writes[key]:020x}", "ETag": ""}

    def delete_object(**request):
        stored.remove((request["Key"], int(request["VersionId"], 16)))

    aws = Mock(call=AsyncMock(side_effect=lambda function, *args, **kwargs: function(*args, **kwargs)))
    aws.client.return_value = Mock(put_object=put_object, delete_object=delete_object)
    monkeypatch.setattr(store, "AwsClientFactory", Mock(return_value=aws))
    monkeypatch.setattr(store, "store_witness", Mock())
    monkeypatch.setattr(store, "DOUBLINGS_MAX", 0)
    registers = store.S3Registers({}, AsyncMock(), shards=1, seed=1)
    await registers.open()
    for number in range(KEYS * WRITES_PER_KEY):
        await registers.put(f"key-{number // WRITES_PER_KEY}", str(number), deadline_s=1)
    assert set(writes.items()) < stored
    assert len(stored) <= KEYS + store.VERSIONS_KEPT


def test_the_largest_objects_become_rare_but_uploads_in_parts_do_not(monkeypatch):
    monkeypatch.setattr(store, "AwsClientFactory", Mock())
    registers = store.S3Registers({}, Mock(), shards=1, seed=1)
    largest = store.SMALLEST_BYTES << store.DOUBLINGS_MAX
    sizes = [registers._limit_size(largest, is_conditional=False) for _ in range(10_000)]
    assert [number for number, size in enumerate(sizes) if size == largest] == [0, 1, 2, 4097, 8193]
    assert min(sizes) > store.PART_BYTES
