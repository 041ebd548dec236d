"""grpc.aio's completion thread does not block, however many calls complete in each turn of the event loop."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
import uvloop

from tenfold.cluster.wire import engine

TURN_S = 0.01
TURNS_MAX = 150
"""A blocked thread needs over 200 turns."""


async def most_turns_for_a_batch(address):
    """Make batches of calls while every turn of the loop is slow, and return the turns that the slowest took."""
    engine.ensure_started()
    most_turns = 0
    async with grpc.aio.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        await channel.channel_ready()
        call = channel.unary_unary("/no/method")
        for _ in range(15):
            batch = asyncio.gather(*(call(b"") for _ in range(50)), return_exceptions=True)
            turns = 0
            while not batch.done():
                threading.Event().wait(TURN_S)  # stands for work that keeps the loop busy
                await asyncio.sleep(0)
                turns += 1
            most_turns = max(most_turns, turns)
    return most_turns


@pytest.mark.long
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_calls_keep_completing_on_a_busy_loop(run):
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            assert run(most_turns_for_a_batch(f"127.0.0.1:{port}")) < TURNS_MAX
        finally:
            server.stop(None).wait()
