"""`tenfold search` and `client.search` against real nodes."""

import asyncio
import json

import pytest

from tenfold.client.client import Client
from tenfold.cluster.errors import Code, TenfoldError
from tests.process.command import run_failing, run_json, run_text, running_cluster


def test_a_file_is_loaded_and_found(cluster_dir, tmp_path):
    file = tmp_path / "logs.jsonl"
    lines = [
        {"level": "error", "message": f"timeout {number}", "ms": number / 2, "from": {"host": "a"}}
        for number in range(600)
    ]
    file.write_text("\n".join(map(json.dumps, [*lines, {"level": "error", "message": "no route"}])))
    for _ in range(2):
        assert run_json(cluster_dir, "search", "load", file, "--index", "logs")["acknowledged"] == 601
    assert [index["documents"] for index in run_json(cluster_dir, "search", "list")] == [601], (
        "loading again adds nothing"
    )
    assert json.loads(run_text(cluster_dir, "search", "error AND message:17")) == lines[17]
    assert len(run_text(cluster_dir, "search", "find", "timeout", "--index", "logs", "--limit", 3).split("\n")) == 3
    result = run_json(cluster_dir, "search", "no route", "host:b")
    assert result["total"] == 1 and result["hits"][0]["highlights"]["message"] == ["<em>no</em> <em>route</em>"]

    table = tmp_path / "prices.csv"
    table.write_text("id,price,time (h:m),zip\ne1,30,1,007\ne2,29.5,1.5,12\ne3,9,2,12\n")
    run_text(cluster_dir, "search", "load", table, "--index", "prices")
    hits = run_json(cluster_dir, "search", "find", "price:>29.2", "--index", "prices")["hits"]
    assert sorted((hit["document"]["price"], hit["document"]["zip"]) for hit in hits) == [(29.5, "12"), (30, "007")]
    run_text(cluster_dir, "search", "drop", "prices")

    file.write_text('{"ms": 1}\n{"ms": "many"}\n{"ms": 2}\n')
    summary = json.loads(run_text(cluster_dir, "search", "load", file, "--index", "logs", "--json", expect=1))
    assert (summary["acknowledged"], summary["failed"], summary["first_bad_line"]["line"]) == (2, 1, 2)
    assert "SOURCE" in run_failing(cluster_dir, "search", "attach", "orders", expect=64)
    assert "no such index" in run_failing(cluster_dir, "search", "x", "--index", "none", expect=64)
    assert run_text(cluster_dir, "search", "drop", "logs") == "yes" and run_json(cluster_dir, "search", "list") == []


async def test_a_write_is_applied_once_although_its_response_was_lost(cluster_dir, monkeypatch):
    async with Client.from_directory(cluster_dir) as client, Client.from_directory(cluster_dir) as other:
        search = client.search
        send = client.search.web._send_once
        lost = []

        async def lose_response(method, path, *arguments):
            response = await send(method, path, *arguments)
            if path.endswith("/attached/") and "attached" not in lost:
                lost.extend(["attached", ""])
                raise OSError("the node is gone")
            if not path.endswith("_bulk") or len(lost) % 2:
                return response
            lost.append(path)
            await other.search.put("once", {"by": "other"}, id="a")
            raise OSError("the node is gone")

        monkeypatch.setattr(search.web, "_send_once", lose_response)
        for _ in range(2):  # first a new document, then an existing one
            await search.put("once", {"by": "me"}, id="a")
            assert await search.get("once", "a") == {"by": "other"}, "the later write wins"
            lost.append("")
        assert await search.attach("kv/none/", index="attached") == "attached"
        monkeypatch.undo()
        with pytest.raises(TenfoldError, match="'attached' already exists"):
            await search.attach("kv/none/", index="attached")
        assert await search.drop("attached") and not await search.drop("attached")
        assert await search.delete("once", "a") and not await search.delete("once", "a")
        await search.refresh("once")
        ids = await search.bulk("once", [{"n": number} for number in range(1200)])
        await search.refresh("once")
        assert sorted([hit.id async for hit in search.scan({"query": {"range": {"n": {"gte": 0}}}})]) == sorted(ids)
        with pytest.raises(TenfoldError, match="use `delete`"):
            await search.put("once", None)
        with pytest.raises(TenfoldError, match="failed to parse field") as error:
            await search.put("once", {"n": "many"})
        assert error.value.code is Code.INVALID_ARGUMENT
        assert await search.drop("once")
        with pytest.raises(TenfoldError, match="document: 'words', must be a mapping of fields"):
            await search.put("once", "words")
        assert await search.list() == []


async def indexed_documents(search, index):
    await search.refresh(index)
    return {hit.id: hit.document async for hit in search.scan({"query": {"match_all": {}}}, index=index)}


async def wait_for_documents(search, index, expected):
    async with asyncio.timeout(60):
        while await indexed_documents(search, index) != expected:
            pass


@pytest.mark.long
async def test_an_attached_index_is_emptied_when_its_table_is_dropped(cluster_dir):
    async with Client.from_directory(cluster_dir) as client:
        for turn in range(2):
            await client.items.create("dropped", partition="id")
            await client.items.table("dropped").put({"id": str(turn)})
            if not turn:
                await client.search.attach("items/dropped")
            await wait_for_documents(client.search, "dropped", {str(turn): {"id": str(turn)}})
            await client.items.drop("dropped")
            await wait_for_documents(client.search, "dropped", {})
        assert await client.search.drop("dropped")


@pytest.mark.long
async def test_an_attached_index_follows_a_topic_that_is_created_again(cluster_dir):
    async with Client.from_directory(cluster_dir) as client:
        for turn in range(2):
            record = {"@timestamp": "2026-01-01", "turn": turn}
            await client.stream.produce("recreated", json.dumps(record))
            if not turn:
                await client.search.attach("stream/recreated")
            await wait_for_documents(client.search, "recreated", {"0/0": record})
            await client.stream.drop("recreated")
        assert await client.search.drop("recreated")


@pytest.mark.extended
async def test_attached_indexes_stay_in_sync_while_nodes_are_killed(tmp_path):
    with running_cluster(3, tmp_path / "c", "--shards", 4) as cluster_dir:
        async with Client.from_directory(cluster_dir, deadline_s=60) as client:
            search = client.search
            kv = client.kv
            await client.items.create("orders", partition="customer", sort="number:N")
            orders = client.items.table("orders")
            await client.stream.create("clicks", partitions=2, compacted=True)

            async def change(number):
                await orders.put({"customer": "a/b", "number": number})
                await kv.put(f"user/{number}", f'{{"n": {number}}}')
                await client.stream.produce("clicks", "seen", key=f"k{number}")
                if number % 3 == 2:
                    await orders.delete("a/b", number - 1)
                    await kv.delete(f"user/{number - 1}")
                    await client.stream.produce("clicks", None, key=f"k{number - 1}")

            for number in range(30):
                await change(number)
            for source in "items/orders", "kv/user/", "stream/clicks":
                await search.attach(source)
            for victim in "n1", "n2", "n3":
                run_text(cluster_dir, "kill", victim)
                for number in range(30, 60):
                    await change(number)
                run_text(cluster_dir, "restart", victim)
            remaining = [number for number in range(60) if number % 3 != 1]
            await wait_for_documents(
                search, "orders", {f"a%2Fb/{n}": {"customer": "a/b", "number": n} for n in remaining}
            )
            await wait_for_documents(search, "user", {f"user/{n}": {"n": n} for n in remaining})
            async with asyncio.timeout(60):
                while (await indexed_documents(search, "clicks")).keys() != {f"k{n}" for n in remaining}:
                    pass
            assert await search.detach("user") and not await search.detach("user")
            assert "StreamSpecification" in (await client.items.schema("orders", fresh=True)).table_description
            await kv.put("user/new", "x")
            assert {index.name: index.follows for index in await search.list()} == {
                "clicks": "stream/clicks",
                "orders": "items/orders",
                "user": "",
            }
            assert "user/new" not in await indexed_documents(search, "user")
            assert await search.drop("orders")
            assert "StreamSpecification" not in (await client.items.schema("orders", fresh=True)).table_description


async def test_a_write_with_an_older_external_version_is_ignored(cluster_dir):
    """This is what a sync task does that resumes after a pause."""
    async with Client.from_directory(cluster_dir) as client:
        write = client.search.write
        await write("late", [("a", {"n": 1}, 4), ("b", None, 6)])
        assert [*await write("late", [("a", {"n": 0}, 3), ("b", {"n": 0}, 5)])] == [None, None]
        assert [await client.search.get("late", id) for id in "ab"] == [{"n": 1}, None]
        await client.search.drop("late")
