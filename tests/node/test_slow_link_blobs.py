"""Chunk files on a slow link, and with one slow or frozen node, with the shipped timeouts."""

import asyncio
import math
import random
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace

import pytest

from tenfold.client.blob.chunk_download import ChunkDownload
from tenfold.client.blob.chunk_stores import RemoteChunkStore
from tenfold.client.blob.chunk_upload import GRACE_S, ChunkUpload
from tenfold.client.blob.coding import ErasureCode
from tenfold.cluster.formats.chunks import BLOCK_BYTES
from tenfold.node.engines.blob.chunk_service import ChunkService
from tests.node.slow_link import TWO_MBIT, SlowLink

pytestmark = pytest.mark.virtual_time

DATA = random.Random(1).randbytes(8 * BLOCK_BYTES)


class DiscardingService(ChunkService):
    """The product's Write handler without a disk."""

    def __init__(self):
        self.hang = lambda: ""

    async def write_file(self, name, blocks):
        async for _ in blocks:
            pass

    async def serve(self, stream):
        async def requests():
            while True:
                yield await stream.read()

        async for reply in self.write(requests(), None):
            await stream.write(reply)


async def write_over(link, blocks, progress):
    client, node = link.connect()
    link.start(DiscardingService().serve(node))
    await RemoteChunkStore(SimpleNamespace(stream=lambda *_: client), progress).write_file("file", blocks)


async def upload_at(*rates):
    """Upload three fragments at these rates. Return the seconds, and the nodes that were abandoned."""
    loop = asyncio.get_running_loop()
    began_at = loop.time()
    code = ErasureCode("2+1")
    with ExitStack() as links:
        writers = [(node, partial(write_over, links.enter_context(SlowLink(rate)))) for node, rate in enumerate(rates)]
        upload = ChunkUpload(writers, lambda work, _: loop.create_task(work), code, None)
        for _ in range(8):
            await upload.write(DATA[: code.stripe_bytes])
        await asyncio.gather(upload.wait_durable(), return_exceptions=True)
        return loop.time() - began_at, [file.node for file in upload.files if not file.is_durable]


async def test_an_upload_may_take_minutes_and_share_the_link_unevenly():
    seconds, abandoned = await upload_at(30_000, 30_000, 20_000)
    assert seconds > 100 and not abandoned


@pytest.mark.parametrize(("rate", "waited_s"), [(0, 2), (TWO_MBIT, GRACE_S)], ids=["frozen", "slow"])
async def test_an_upload_does_not_wait_long_for_one_node(rate, waited_s):
    assert await upload_at(math.inf, math.inf, rate) == (pytest.approx(waited_s, abs=0.1), [2])


async def download_over(*links, start=0):
    """Read a file from the nodes behind these links. Return the seconds, and the nodes that were avoided."""

    async def read_range(link, name, start, end):
        for offset in range(start - start % BLOCK_BYTES, end, BLOCK_BYTES):
            block = DATA[max(start, offset) : min(end, offset + BLOCK_BYTES)]
            await link.carry("down", len(block))
            yield block

    nodes, avoided = list(range(len(links))), set()
    stores = SimpleNamespace(
        for_node=lambda node: SimpleNamespace(read_range=partial(read_range, links[node])),
        holders=lambda _: nodes,
        nodes=lambda: nodes,
        avoid=avoided.add,
        request_limit_s=None,
        is_avoided=avoided.__contains__,
    )
    began_at = asyncio.get_running_loop().time()
    blocks = [block async for (block,) in ChunkDownload(stores, ["file"], 1, start, len(DATA)).blocks()]
    assert b"".join(blocks) == DATA[start:]
    return asyncio.get_running_loop().time() - began_at, avoided


async def test_a_download_keeps_its_node_if_the_others_are_no_faster():
    link = SlowLink(0.9 * TWO_MBIT)
    _, avoided = await download_over(link, link, link)
    assert not avoided and link.carried["down"] < len(DATA) + BLOCK_BYTES


@pytest.mark.parametrize("rate", [0, TWO_MBIT / 10], ids=["frozen", "slow"])
@pytest.mark.parametrize("start", [5, 7 * BLOCK_BYTES + 5])
async def test_a_download_leaves_one_bad_node_after_a_second(rate, start):
    assert await download_over(SlowLink(rate), SlowLink(), start=start) == (pytest.approx(1, abs=0.05), {0})
