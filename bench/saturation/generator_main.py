"""The program of a load generator process, and the messages that it exchanges with the benchmark.

The process gets a socket. It reads `Start`, connects, and then answers each `Offer` with the samples of
its requests. It exits when the socket is closed, so it never outlives the benchmark.

Times are those of `time.perf_counter`, which on Linux is the same clock in every process.
"""

from __future__ import annotations

import asyncio
import gc
import socket
import sys
import time
from contextlib import suppress
from random import Random
from typing import TypeVar

import msgspec
import uvloop

from tenfold.bench.load import Operation, Sample, record_open_loop
from tenfold.bench.saturation.workloads import WORKLOADS, Load
from tenfold.client.client import Client
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import TenfoldError

Message = TypeVar("Message")

LENGTH_BYTES = 4
ALLOCATIONS_PER_COLLECTION = 100_000
"""By default, Python's garbage collector would scan a backlog of requests so often that it slowed the generator."""


class Start(msgspec.Struct):
    directory: str
    load: Load
    generator: int


class Offer(msgspec.Struct):
    """Send `counts[i]` requests at random times between `times[i]` and `times[i + 1]`. Give up at `give_up_at`."""

    times: list[float]
    counts: list[int]
    give_up_at: float


class Reply(msgspec.Struct):
    samples: list[Sample] = []
    error: str = ""
    """Why the generator cannot continue."""


def send_message(writer: asyncio.StreamWriter, message: msgspec.Struct) -> None:
    data = msgspec.msgpack.encode(message)
    writer.write(len(data).to_bytes(LENGTH_BYTES) + data)


async def receive_message(reader: asyncio.StreamReader, kind: type[Message]) -> Message:
    """Raises IncompleteReadError or ConnectionError if the other process has gone."""
    length = int.from_bytes(await reader.readexactly(LENGTH_BYTES))
    return msgspec.msgpack.decode(await reader.readexactly(length), type=kind)


async def _answer(offer: Offer, operation: Operation, random: Random, writer: asyncio.StreamWriter) -> None:
    # A given number of uniform times is a Poisson process with that number of arrivals.
    spans = zip(offer.times, offer.times[1:], offer.counts, strict=False)
    due_times = sorted(random.uniform(start, end) for start, end, count in spans for _ in range(count))
    try:
        now = time.perf_counter()
        reply = Reply(await record_open_loop(operation, [due - now for due in due_times], offer.give_up_at - now))
    except Exception as error:
        reply = Reply(error=f"{type(error).__name__}: {error}")
    gc.collect()
    send_message(writer, reply)


async def _serve(start: Start, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async with Client.from_directory(start.directory) as client:
        operation = WORKLOADS[start.load.service](client, start.load, start.generator).operation
        random = Random(f"arrivals {start.generator}")
        gc.freeze()
        gc.set_threshold(ALLOCATIONS_PER_COLLECTION)
        send_message(writer, Reply())
        answers: list[asyncio.Task[None]] = []
        try:
            while True:  # This keeps reading during an offer, to notice that the socket is closed.
                offer = await receive_message(reader, Offer)
                answers = [asyncio.create_task(_answer(offer, operation, random, writer))]
        finally:
            await cancel_and_wait(answers)


async def _main(descriptor: int) -> None:
    reader, writer = await asyncio.open_connection(sock=socket.socket(fileno=descriptor))
    with suppress(asyncio.IncompleteReadError, ConnectionError):
        try:
            await _serve(await receive_message(reader, Start), reader, writer)
        except TenfoldError as error:
            send_message(writer, Reply(error=error.message))
            await writer.drain()


if __name__ == "__main__":
    uvloop.run(_main(int(sys.argv[1])))
