"""Syncs an index with a key prefix, through the real endpoint over in-memory shards."""

import asyncio
import json
from types import SimpleNamespace

from tenfold.client.core.cursor import encode_token
from tenfold.client.core.http import encode_json
from tenfold.client.search import ATTACHMENT_PREFIX
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.node.engines.search.attached import Follows, sync_index, write_changes
from tenfold.node.engines.search.sources.base import Change
from tests.client.virtual_time import advance_time
from tests.node.protocols.elasticsearch.elastic_world import ElasticWorld, FakeRequest


async def test_sync_retries_after_errors_and_loses_no_change(client, tmp_path):
    world = ElasticWorld(tmp_path)
    search = client.search
    injected_failures = []

    async def answer(method, url, body, wait_s):
        path, _, query = url.removeprefix("http://endpoint").partition("?")
        if injected_failures and path.endswith("_bulk"):
            raise TenfoldError(Code.INTERNAL, injected_failures.pop())
        response = await world.endpoint(
            FakeRequest(method, path, dict(pair.split("=") for pair in query.split("&") if pair), body)
        )
        return response.status, json.loads(response.body)

    async def get_client():
        return client

    async def wait_for_ids(expected_ids):
        async with asyncio.timeout(60):
            while {hit.id async for hit in search.scan("*:*", index="user")} != expected_ids or injected_failures:
                await advance_time(0.1)
                await search.refresh("user")

    search.web.url = "http://endpoint"
    search.web._send_once = answer
    await client.kv.put("user/1", "one")
    await search.attach("kv/user/")
    injected_failures.append("during the snapshot")
    task = asyncio.create_task(
        sync_index(
            SimpleNamespace(client=get_client, settings=ProtocolSettings(), addresses={"elastic": "endpoint"}), "user"
        )
    )
    await wait_for_ids({"user/1"})
    injected_failures.append("while copying changes")
    await client.kv.put("user/2", "two")
    await client.kv.delete("user/1")
    await wait_for_ids({"user/2"})
    # After a restore, the checkpoint is a watch token of another cluster.
    foreign_token = encode_token(bytes(reversed(range(16))), 0, {})
    await client.kv.put(ATTACHMENT_PREFIX + "user", encode_json(Follows("kv/user/", place=foreign_token)))
    await client.kv.put("user/3", "three")
    await wait_for_ids({"user/2", "user/3"})
    await client.kv.delete("user/2")
    await wait_for_ids({"user/3"})
    await write_changes(
        search, "user", [Change("n", {"n": 1}, 1), Change("n", {"n": "many"}, 2), Change("n", {"n": 3}, 3)], Follows()
    )
    assert await search.get("user", "n") == {"n": 3}, "an invalid change does not undo a later valid one"
    assert await search.detach("user")
    await task
