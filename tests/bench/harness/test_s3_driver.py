"""The S3 client of the benchmarks checks every byte of a reply, in whichever chunks it arrives."""

from contextlib import nullcontext

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tenfold.bench.harness.drivers.s3 import S3Client, S3Endpoint


@pytest.mark.parametrize(
    ("status", "chunks", "is_correct"),
    [
        (200, [b"abcdef"], True),
        (200, [b"ab", b"cd", b"ef"], True),
        (200, [b"ab", b"cX", b"ef"], False),
        (200, [b"ab", b"cd"], False),
        (200, [b"abcdef", b"g"], False),
        (200, [], False),
        (500, [b"abcdef"], False),
    ],
)
async def test_a_get_counts_only_if_it_returns_the_whole_object(status, chunks, is_correct):
    async def answer(request):
        response = web.StreamResponse(status=status)
        await response.prepare(request)
        for chunk in chunks:
            await response.write(chunk)
        return response

    async with RawTestServer(answer) as server, aiohttp.ClientSession() as session:
        client = S3Client(session, S3Endpoint(f"http://{server.host}:{server.port}", "user", "secret"))
        with nullcontext() if is_correct else pytest.raises(RuntimeError, match=f"status {status}"):
            assert await client.get_operation(["key"], b"abcdef")() == 1
