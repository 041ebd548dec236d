"""The `s3` workload deletes overwritten versions, also those of the keys that it has left."""

from collections import Counter
from unittest.mock import AsyncMock, Mock

from tenfold.chaos.selftest.workloads.blob.s3 import store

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
