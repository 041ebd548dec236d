"""A program that uses the Python API as the README of commit 3f8aeb26 shows it. It stays as written for that commit."""

import asyncio
import json
from collections import Counter
from decimal import Decimal
from pathlib import Path

import redis

from tenfold import Client, Code, LocalCluster, LockHeld, QueueFull, SyncClient, TenfoldError, VersionMismatch
from tenfold.client.stream.windows import count, tumbling


async def error_of(call):
    try:
        await call
    except TenfoldError as error:
        return error
    raise AssertionError("an error was expected")


async def keys_and_locks(client):
    version = await client.kv.put("greeting", "hello", ttl=3600)
    error = await error_of(client.kv.compare_and_set("greeting", "bye", version=version + 1))
    assert isinstance(error, VersionMismatch) and error.code is Code.VERSION_MISMATCH and error.definite
    async with client.lock.hold("report", ttl=30) as held:
        await client.kv.put("report/latest", "text", if_fence=held)
        assert isinstance(await error_of(client.lock.acquire("report")), LockHeld)


async def queues(client):
    await client.queue.create("jobs", max_length=3, max_receives=3, dead_letters="failed")
    for priority in range(3):
        await client.queue.send("jobs", f"job {priority}", priority=priority)
    assert isinstance(await error_of(client.queue.send("jobs", "a fourth")), QueueFull)
    message = await client.queue.receive("jobs", wait=10)
    assert (message.queue, message.body, message.receives) == ("jobs", b"job 2", 1)
    assert await client.queue.extend(message, 60) and await client.queue.done(message, put={"{jobs}/result": "2"})
    assert (await client.kv.get("{jobs}/result")).value == b"2"
    assert [message.body async for message in client.queue.consume("jobs", idle=1)] == [b"job 1", b"job 0"]
    state = await client.queue.state("jobs")
    assert (state.ready, state.in_flight, state.delayed) == (0, 0, 0)


async def items(client):
    await client.items.create("accounts", partition="owner")
    accounts = client.items.table("accounts")
    await accounts.batch([{"owner": "ann", "balance": 10}, {"owner": "bob", "balance": 0.5}])
    async with client.transaction(token="payment 17") as transaction:
        table = transaction.table("accounts")
        await table.update("ann", change="ADD balance :by", when="balance >= :least", by=-5, least=5)
        await table.update("bob", change="ADD balance :by", by=5)
        await transaction.put("last transfer", "ann to bob")
        await transaction.send("receipts", "5 from ann to bob")
    assert {item["owner"]: item["balance"] async for item in accounts.scan()} == {"ann": 5, "bob": Decimal("5.5")}
    assert [item async for item in accounts.query("ann")] == [await accounts.get("ann")]
    error = await error_of(accounts.put({"owner": "ann"}, when="attribute_not_exists(balance)"))
    assert error.code is Code.CONDITION_FAILED


def add_click(clicks, record):
    clicks[record.key] += 1


async def streams(client):
    await client.stream.create("clicks", partitions=2, kept=86_400)
    await asyncio.gather(*(client.stream.produce("clicks", "seen", key=f"page {n % 3}") for n in range(30)))
    assert await client.stream.replay("clicks", add_click, Counter()) == {b"page %d" % n: 10 for n in range(3)}
    assert len([record async for record in client.stream.consume("clicks", group="billing", idle=2)]) == 30
    hours = client.stream.windows("clicks", tumbling(3600), count(), group="hourly", idle=2)
    await hours
    assert sum([hour.value async for hour in hours.results()]) == 30
    assert ("clicks", 2, 86_400, 0, False) in await client.stream.list()


async def cache(client, url):
    async def loader():
        return b"loaded"

    assert await client.cache.load("user:1", loader, ttl=60, stale=10, ahead=5, tags=["users"]) == b"loaded"
    with redis.Redis.from_url(url) as connection:
        assert connection.get("user:1") == b"loaded"
        assert await client.cache.drop(tag="users") == 1 and connection.get("user:1") is None
        connection.mset({"page:1": "a", "page:2": "b"})
        assert await client.cache.drop(prefix="page:") == 2
    assert (await client.cache.set(2, write="through", store="users/", room=1 << 20)).bytes_max == 1 << 20
    await client.kv.put("users/1", "ann")
    with redis.Redis.from_url(f"{url}/2") as connection:
        while connection.get("1") != b"ann":
            await asyncio.sleep(0.05)


def without_asyncio(directory):
    with SyncClient.from_directory(directory) as client:
        client.search.put("notes", {"title": "Foxes", "text": "A quick fox jumps", "legs": 4}, id="fox")
        client.search.refresh("notes")
        total, (hit,), _ = client.search.search('"quick fox" AND legs:4', index="notes")
        assert (total, hit.id, hit.document["title"]) == (1, "fox", "Foxes") and hit.highlights
        assert [hit.id for hit in client.search.scan("jumps", index="notes")] == ["fox"]
        assert client.search.delete("notes", "fox") and client.search.drop("notes")

        client.blob.create("reports", encrypted=True)
        with client.blob.open("reports", "2030/may", "w") as file:
            json.dump({"sold": 17}, file)
        client.blob.download_file("reports", "2030/may", "may.json")
        assert json.loads(Path("may.json").read_text()) == {"sold": 17}
        client.blob.copy("reports", "2030/may", "reports", "2030/june")
        assert [blob.key for blob in client.blob.scan("reports", "2030/")] == ["2030/june", "2030/may"]

        client.edge.apply({"services": {"shop": "127.0.0.1:19081"}, "routes": {"/shop": {"services": "shop"}}})
        assert [route.path for route in client.edge.routes()] == ["/shop"]
        assert client.edge.key("ann", roles=["buyer"]) and client.edge.revoke("ann") == 1


async def main():
    async with LocalCluster(nodes=1, shards=2, dir="cluster") as cluster, Client.from_directory("cluster") as client:
        for part in (keys_and_locks, queues, items, streams):
            await part(client)
        await cache(client, cluster.env()["REDIS_URL"])
        await asyncio.to_thread(without_asyncio, "cluster")


if __name__ == "__main__":
    asyncio.run(main())
    print("ok")
