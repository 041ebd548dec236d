"""grpc.aio's completion thread does not block, however many calls complete in each turn of the event loop."""

import asyncio
import select
import socket
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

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


def test_an_operation_behind_one_of_a_closed_loop_keeps_its_wake_up(monkeypatch):
    monkeypatch.setattr(engine, "DRAIN_EVERY", 1)
    completed = deque(["of a closed loop", "awaited"])
    reader, writer = socket.socketpair()

    def handle_like_grpc():
        reader.recv(1)
        while completed:
            if completed.popleft() == "of a closed loop":
                raise RuntimeError("Event loop is closed")

    with reader, writer:
        reader.setblocking(False)
        writer.send(b"1" * len(completed))
        read = engine._draining(reader, handle_like_grpc)
        while select.select([reader], [], [], 0)[0]:
            with suppress(RuntimeError):  # An event loop logs it and goes on.
                read()
    assert not completed
