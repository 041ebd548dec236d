"""An invalid or oversized operation on items fails alone, and has no effect."""

import asyncio
import base64
import random
from dataclasses import replace

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.extensions.items import client as items
from tenfold.proto.gen.txn_pb2 import TxnOp
from tests.node.cluster_world import FAST
from tests.node.replication.single_node import node_and_client

pytestmark = pytest.mark.virtual_time


async def test_an_invalid_operation_does_not_fail_its_batch():
    async with node_and_client() as (_, client):
        good = items.op(items.PUT, "t", b"k", document={"a": {"S": "b"}})
        bad = TxnOp(layer="items", key=b"k" * 5000), items.op(items.PUT, "", b"k")
        sent = [client.txn.run(operation) for operation in (good, *bad, good)]
        done, *errors, last = await asyncio.gather(*sent, return_exceptions=True)
        assert isinstance(done, list) and isinstance(last, list)
        assert [(error.code, error.message) for error in errors] == [
            (Code.INVALID_ARGUMENT, f"key: 5000 bytes, at most {FAST.key_bytes_max}"),
            (Code.INVALID_ARGUMENT, "table: must be given"),
        ]


async def test_a_command_too_large_for_an_entry_is_rejected_without_effect():
    async with node_and_client(replace(FAST, request_bytes_max=64_000, entry_bytes_max=100_000)) as (_, client):
        text = {"text": {"S": base64.b64encode(random.Random(1).randbytes(45_000)).decode()}}
        with pytest.raises(TenfoldError, match="at most 87500"):
            await client.items.run(items.op(items.PUT, "t", b"answered with itself", document=text, new=True))
        await client.items.run(items.op(items.PUT, "t", b"alone", document=text))
        page = await client.items.ask(items.query("t", b"", all=True), shard=1)
        assert [item.partition for item in page.items] == [b"alone"]
