"""`tenfold backup`, `restore` and `recover` on real clusters, with data in every service."""

import asyncio
import json
import random
import stat
import subprocess
from contextlib import asynccontextmanager

import psycopg
import pytest
import redis

from tenfold import Client, LocalCluster
from tenfold.cluster.local.launcher import poll_until
from tenfold.cluster.ring.ring import shard_of
from tenfold.extensions.postgres.engine.programs import find
from tests.process.command import REPOSITORY, TENFOLD

pytestmark = pytest.mark.long

DEADLINE_S = 90
ACCOUNTS = [f"account {number}" for number in range(12)]
OPENING_BALANCE = 100
CHAIN = [f"link {number}" for number in range(8)]
LARGE_OBJECT = random.Random(1).randbytes(700_000)
BUCKETS = {"replicated": {}, "encrypted": {"encrypted": True}, "coded": {"coding": "2+1"}}


@pytest.fixture(autouse=True)
def postgres(tmp_path):
    try:
        find(tmp_path)
    except LookupError as error:
        pytest.skip(str(error))


async def run(directory, *arguments, expect=0):
    """Run a command with --json in a process of its own. Return its document, if any, and its stderr."""
    words = [*TENFOLD, *map(str, arguments), "--dir", directory, "--json"]
    process = await asyncio.to_thread(subprocess.run, words, capture_output=True, cwd=REPOSITORY)
    assert process.returncode == expect and b"Traceback" not in process.stderr, process
    return json.loads(process.stdout or "null"), process.stderr.decode()


@asynccontextmanager
async def stopping_afterwards(directory):
    try:
        yield
    finally:
        if (directory / "cluster.json").exists():
            await run(directory, "down")


def connect(directory):
    return Client.from_directory(directory, deadline_s=DEADLINE_S)


async def sql(cluster, statement):
    async with await psycopg.AsyncConnection.connect(cluster.env()["DATABASE_URL"], autocommit=True) as connection:
        cursor = await connection.execute(statement)
        return await cursor.fetchall() if cursor.description else None


def redis_command(cluster, *words):
    with redis.Redis.from_url(cluster.env()["REDIS_URL"], socket_timeout=DEADLINE_S) as connection:
        return connection.execute_command(*words)


async def fill_every_service(cluster, client, buckets):
    await client.kv.put("greeting", "hello")
    await client.queue.send("jobs", "first job")
    await client.stream.produce("views", "first view")
    await client.search.put("animals", {"text": "a quick fox"}, id="fox")
    await client.items.create("accounts", partition="owner")
    await client.items.table("accounts").batch([{"owner": owner, "balance": OPENING_BALANCE} for owner in ACCOUNTS])
    for bucket in buckets:
        await client.blob.create(bucket, **BUCKETS[bucket])
        await client.blob.put(bucket, "large", LARGE_OBJECT)
    await asyncio.to_thread(redis_command, cluster, "SET", "session", "open")
    await sql(cluster, "create table notes as select 'kept' as text; create role reader")


async def check_every_service(cluster, client, buckets):
    assert (await client.kv.get("greeting")).value == b"hello"
    assert (await client.queue.receive("jobs")).body == b"first job"
    async for delivery in client.stream.consume("views", group="check"):
        async with delivery as record:
            assert record.value == b"first view"
            break
    await client.search.refresh("animals")
    assert [hit.id for hit in (await client.search.search("fox", index="animals")).hits] == ["fox"]
    for bucket in buckets:
        assert await client.blob.get(bucket, "large") == LARGE_OBJECT
    assert await asyncio.to_thread(redis_command, cluster, "GET", "session") == b"open"
    await sql(cluster, "insert into notes values ('new')")
    assert await sql(cluster, "select text from notes order by text") == [("kept",), ("new",)]
    assert await sql(cluster, "select count(*) from pg_roles where rolname = 'reader'") == [(1,)]


async def transfer_forever(client, seed, completed):
    choices = random.Random(seed)
    while True:
        payer, payee = choices.sample(ACCOUNTS, 2)
        async with client.transaction() as transaction:
            accounts = transaction.table("accounts")
            await accounts.update(payer, change="ADD balance :by", by=-7)
            await accounts.update(payee, change="ADD balance :by", by=7)
        completed.set()


async def advance_chain_forever(cluster, client, completed):
    """Increment keys in different shards and then a row. At any instant, no counter is ahead of an earlier one."""
    async with await psycopg.AsyncConnection.connect(cluster.env()["DATABASE_URL"], autocommit=True) as connection:
        await connection.execute("create table chain as select 0 as count")
        while True:
            for key in CHAIN:
                await client.kv.increment(key)
            await connection.execute("update chain set count = count + 1")
            completed.set()


async def issue_numbers(client):
    """Return a new key version and a new fencing token."""
    version = await client.kv.put("versioned", "value")
    async with client.lock.hold("lock", ttl=60) as held:
        token = held.token
    return version, token


async def test_a_backup_under_load_restores_onto_another_number_of_nodes(tmp_path):
    file = tmp_path / "cluster.backup"
    restored_dir = tmp_path / "restored"
    async with LocalCluster(nodes=3, shards=4, dir=tmp_path / "original") as original:
        async with connect(original.layout.root) as client:
            await fill_every_service(original, client, BUCKETS)
            transferred, chain_advanced = asyncio.Event(), asyncio.Event()
            load = [asyncio.create_task(transfer_forever(client, seed, transferred)) for seed in range(4)]
            load.append(asyncio.create_task(advance_chain_forever(original, client, chain_advanced)))
            await asyncio.wait_for(asyncio.gather(transferred.wait(), chain_advanced.wait()), DEADLINE_S)
            summary, _ = await run(original.layout.root, "backup", file)
            for task in load:
                assert task.cancel(), task.exception()
            await asyncio.gather(*load, return_exceptions=True)

            async def retains_no_wal():
                return await sql(original, "select 1 from pg_replication_slots") == []

            await poll_until(retains_no_wal, DEADLINE_S, "the backup has left its replication slot")
            await client.kv.put("greeting", "written after the backup")
            last_numbers = await issue_numbers(client)
        original_id = original.settings.cluster_id
    assert summary["postgres"] and summary["chunk_files"] == 5
    assert stat.S_IMODE(file.stat().st_mode) == 0o600

    truncated = tmp_path / "truncated.backup"
    truncated.write_bytes(file.read_bytes()[:-1])
    _, errors = await run(restored_dir, "restore", truncated, expect=1)
    assert "is truncated" in errors and not restored_dir.exists()
    _, errors = await run(tmp_path / "original", "restore", file, expect=1)
    assert "already contains a cluster" in errors

    async with stopping_afterwards(restored_dir):
        result, _ = await run(restored_dir, "restore", file, "--nodes", 2)
        assert list(result["nodes"]) == ["n1", "n2"] and result["cluster_id"] != original_id
        async with connect(restored_dir) as client:
            await check_every_service(LocalCluster.at(restored_dir), client, BUCKETS)
            balances = [(await client.items.table("accounts").get(owner))["balance"] for owner in ACCOUNTS]
            assert sum(balances) == OPENING_BALANCE * len(ACCOUNTS) and set(balances) != {OPENING_BALANCE}
            counts = [int(entry.value) for entry in await client.kv.get_many(CHAIN)]
            counts += (await sql(LocalCluster.at(restored_dir), "select count from chain"))[0]
            assert counts == sorted(counts, reverse=True) and counts[0] - counts[-1] <= 1
            new_numbers = await issue_numbers(client)
            assert all(new > last for new, last in zip(new_numbers, last_numbers, strict=True))


@pytest.mark.extended
async def test_a_cluster_that_lost_two_of_three_nodes_serves_again(tmp_path):
    directory = tmp_path / "cluster"
    buckets = ["replicated", "encrypted"]
    async with LocalCluster(nodes=3, shards=3, dir=directory) as cluster:
        async with connect(directory) as client:
            await fill_every_service(cluster, client, buckets)
            _, errors = await run(directory, "recover", "--yes", expect=1)
            assert "no recovery is needed" in errors
            # With n3 stopped, every acknowledged write is also on n1. That includes its copy of Postgres.
            await cluster.stop("n3")
            await sql(cluster, "update notes set text = text")
            await client.kv.put("last on n1", "kept")
            await cluster.kill("n1")
            # These writes reach only the nodes that will be lost.
            await cluster.restart("n3")
            lost_numbers = await issue_numbers(client)
        environment = cluster.env()
        await cluster.destroy("n2")
        await cluster.destroy("n3")

        plan, errors = await run(directory, "recover", expect=1)
        assert "--yes" in errors and not plan["recovered"] and plan["postgres"] == ["n1"]
        assert {(shard["source"], shard["loss"]) for shard in plan["shards"]} == {("n1", "recent")}

        result, _ = await run(directory, "recover", "--yes")
        assert result["recovered"] and list(result["nodes"]) == ["n1", "n2", "n3"]
        assert cluster.env() == environment
        await cluster.kill("n1")  # The new nodes have everything too.
        async with connect(directory) as client:
            await check_every_service(cluster, client, buckets)
            assert (await client.kv.get("last on n1")).value == b"kept"
            new_numbers = await issue_numbers(client)
            assert all(new > lost for new, lost in zip(new_numbers, lost_numbers, strict=True))
        assert await cluster.purge() == []


async def test_a_running_survivor_is_recovered_when_whole_shards_are_lost(tmp_path):
    directory = tmp_path / "cluster"
    keys = [f"key {number}" for number in range(60)]
    async with LocalCluster(nodes=4, replicas=2, shards=8, dir=directory, protocols=["none"]) as cluster:
        async with connect(directory) as client:
            await asyncio.gather(*(client.kv.put(key, "before") for key in keys))
        for node in ("n2", "n3", "n4"):
            await cluster.destroy(node)
        result, _ = await run(directory, "recover", "--yes")
        lost_shards = {shard["shard"] for shard in result["shards"] if shard["loss"] == "everything"}
        assert 0 < len(lost_shards) < 8
        async with connect(directory) as client:
            for key, entry in zip(keys, await client.kv.get_many(keys), strict=True):
                assert (entry is None) == (shard_of(key.encode(), 8) in lost_shards)
            await asyncio.gather(*(client.kv.put(key, "after") for key in keys))


async def test_a_restore_keeps_tls_with_its_ca_and_the_other_settings(tmp_path):
    settings = {"protocols": ["redis"], "tls": True, "transport": "socket", "deduplicate_retries": False}
    async with LocalCluster(1, shards=1, dir=tmp_path / "original", **settings) as original:
        await run(original.directory, "backup", tmp_path / "backup")
    async with stopping_afterwards(tmp_path / "restored"):
        await run(tmp_path / "restored", "restore", tmp_path / "backup")
        restored = LocalCluster.at(tmp_path / "restored")
        url = restored.env()["REDIS_URL"]
        assert url.startswith("rediss://")
        with redis.Redis.from_url(url.replace("/restored/", "/original/")) as client:  # It trusts the original's CA.
            assert client.ping()
        assert (restored.settings.transport, restored.settings.protocols.deduplicates_retries) == ("socket", False)
