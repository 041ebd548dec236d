"""A program in Python as README and client/examples of commit 311a8cd show one. It stays as it was written for that commit.

python orders.py DIRECTORY
"""

import asyncio
import sys

from client.client import Client
from client.results import Compare, Condition, Delete, Increment, Put
from client.watch import Watch
from cluster.errors import Code, TenfoldError
from cluster.local.local_cluster import LocalCluster
from tenfold import SyncClient

ORDERS = "orders/{lamp}/"
STOCK = "orders/{lamp}/stock"


async def refused(work, code: Code) -> TenfoldError:
    try:
        await work
    except TenfoldError as error:
        assert error.code is code and error.definite, error
        return error
    raise AssertionError(f"{code} expected")


async def keys(client: Client) -> None:
    version = await client.kv.put(STOCK, "1", ttl_ms=3_600_000)
    found = await client.kv.get(STOCK, consistency="lease")
    assert found is not None and (found.value, found.version) == (b"1", version)
    error = await refused(client.kv.compare_and_set(STOCK, "9", version=version + 1), Code.VERSION_MISMATCH)
    assert (error.details["expected"], error.details["found"]) == (version + 1, version)
    sold = await client.kv.transaction(
        [Compare(STOCK, Condition.VERSION_EQUAL, version)],
        [Put(STOCK, "0"), Put(f"{ORDERS}1", "one lamp")],
        [Delete(f"{ORDERS}1")],
    )
    assert sold.succeeded and len(sold.results) == 2
    first = Put("orders/a", b"\0")
    key, value, ttl_ms = first
    assert first == ("orders/a", b"\0", None) == (key, value, ttl_ms)
    results = await client.kv.batch([first, Increment("orders/n", 2), Delete("orders/none")])
    assert [each.error for each in results] == [None] * 3 and (results[1].number, results[2].found) == (2, False)
    await asyncio.gather(*[client.kv.increment("orders/n") for _ in range(50)])
    assert [each and each.value for each in await client.kv.get_many(["orders/n", "orders/none"])] == [b"52", None]
    scanned = [item.key async for item in client.kv.scan(prefix="orders/", reverse=True)]
    assert scanned == [b"orders/{lamp}/stock", b"orders/{lamp}/1", b"orders/n", b"orders/a"]
    page = await client.kv.scan(prefix="orders/", keys_only=True).page(3)
    assert len(page.items) == 3 and page.cursor and await client.kv.count("orders/") == 4


async def changes(client: Client) -> None:
    async def next_of(watch: Watch) -> tuple[bytes, str]:
        async for event in watch:
            return event.key, event.token
        raise AssertionError("the watch ended")

    async with client.kv.watch(prefix="news/") as watch:
        await client.kv.put("news/1", "extra")
        key, token = await next_of(watch)
        assert key == b"news/1"
    await client.kv.put("news/2", "extra, extra")
    async with client.kv.watch(prefix="news/", token=token) as watch:
        assert (await next_of(watch))[0] == b"news/2"


async def locks(client: Client) -> None:
    async with client.lock.hold("report", ttl=10, owner="night") as held:
        await client.kv.put("report/latest", "text", if_fence=held)
        error = await refused(client.lock.acquire("report", 1000), Code.LOCK_HELD)
        assert error.details["holder"] == "night"
        assert (await client.lock.check("report")).holders[0].token == held.token and not held.lost.is_set()
        stale = held.token
    taken = await client.lock.acquire("report", ttl_ms=10_000, wait_ms=1000, mode="exclusive")
    await client.kv.put("report/latest", "newer", if_fence=taken)
    await refused(client.kv.put("report/latest", "late", if_fence=("report", stale)), Code.STALE_TOKEN)
    assert await client.lock.release(taken)


async def main(directory: str) -> None:
    cluster = LocalCluster.at(directory)
    assert cluster.nodes == ["n1", "n2", "n3"]
    async with Client(list(cluster.addresses.values()), deadline_s=20.0, principal="shop") as client:
        await keys(client)
        await changes(client)
        await locks(client)
    await cluster.close()


def plainly(directory: str) -> None:
    with SyncClient.from_directory(directory) as client:
        client.kv.put("orders/late", "1")
        assert client.kv.get("orders/late").value == b"1" and client.kv.delete("orders/late")
        with client.lock.hold("report", ttl=10) as held:
            client.kv.put("report/latest", "newest", if_fence=held)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
    plainly(sys.argv[1])
    print("ok")
