"""How the Memcached workload reports an item that it cannot read."""

from unittest.mock import MagicMock

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.memcached.checks.memcached.workload import MemcachedWorkload


@pytest.fixture
def client(monkeypatch):
    """Return the mock that replaces pymemcache's client."""
    client = MagicMock()
    monkeypatch.setattr("pymemcache.PooledClient", MagicMock(return_value=client))
    return client


@pytest.fixture
async def workload(client):
    context = MagicMock(shards=1, seed=1, rate_per_s=1.0)
    context.processes.intensity = 1.0
    workload = MemcachedWorkload(context)
    yield workload
    await workload.close()


@pytest.mark.parametrize(
    ("add_error", "message"), [(ConnectionResetError(), "not added.*ConnectionResetError"), (None, "lost the item")]
)
async def test_a_missing_item_is_reported_with_its_cause_and_retired(add_error, message, client, workload):
    client.add.side_effect = add_error
    client.gets.return_value = (None, None)
    (lane,) = workload.lanes
    key = lane.next_key()
    with pytest.raises(TenfoldError, match=message) as raised:
        await workload.get(key, deadline_s=1)
    assert raised.value.definite is (add_error is None)
    assert lane.next_key() != key


async def test_a_corrupt_item_ends_the_run_with_its_key_and_value(client, workload):
    client.gets.return_value = (b"no version", b"1")
    with pytest.raises(RuntimeError, match=r"chaos/1/1 is corrupt.*b'no version'"):
        await workload.get("chaos/1/1", deadline_s=1)


async def test_a_failed_read_is_repeated_and_is_never_taken_for_a_miss(client, workload, monkeypatch):
    client.gets.side_effect = [ConnectionResetError(), (b"1 a", b"7"), ConnectionResetError()]
    assert (await workload.get("key", deadline_s=1)).value == b"a"
    monkeypatch.setattr(f"{MemcachedWorkload.__module__}.SOCKET_TIMEOUT_S", 0)
    with pytest.raises(TenfoldError) as raised:
        await workload.get("key", deadline_s=1)
    assert raised.value.code.name == "UNREACHABLE"
