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
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import NamedTuple, TypeVar

import msgspec
import uvloop

from tenfold.bench.harness.load import Operation, Sample, record_open_loop
from tenfold.bench.studies.load.workload_file import FileLoad, FileSteps
from tenfold.bench.studies.load.workloads import WORKLOADS, Load
from tenfold.client.client import Client
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import TenfoldError

Message = TypeVar("Message")

LENGTH_BYTES = 4
ALLOCATIONS_PER_COLLECTION = 100_000
"""By default, Python's garbage collector would scan a backlog of requests so often that it slowed the generator."""


class Start(msgspec.Struct):
    """Be number `generator` of `generators`, with a client in `zone` of the cluster in `directory`."""

    directory: str
    load: Load | FileLoad
    zone: str
    generators: int
    generator: int = 0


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


class _Requests(NamedTuple):
    operation: Operation
    expected_errors: tuple[type[Exception], ...] = ()
    describe_error: Callable[[Exception], str] = repr


def _create_requests(client: Client, start: Start) -> _Requests:
    if isinstance(start.load, FileLoad):
        steps = FileSteps(client, start.load, start.generator, start.generators)
        return _Requests(steps.operation, steps.file.expected_errors, steps.file.describe)
    return _Requests(WORKLOADS[start.load.service](client, start.load, start.generator).operation)


async def _answer(offer: Offer, requests: _Requests, random: Random, writer: asyncio.StreamWriter) -> None:
    # A given number of uniform times is a Poisson process with that number of arrivals.
    spans = zip(offer.times, offer.times[1:], offer.counts, strict=False)
    due_times = sorted(random.uniform(start, end) for start, end, count in spans for _ in range(count))
    try:
        now = time.perf_counter()
        offsets_s = [due - now for due in due_times]
        reply = Reply(
            await record_open_loop(requests.operation, offsets_s, offer.give_up_at - now, requests.expected_errors)
        )
    except Exception as error:
        reply = Reply(error=requests.describe_error(error))
    send_message(writer, reply)


async def _serve(start: Start, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async with Client.from_directory(start.directory, zone=start.zone) as client:
        requests = _create_requests(client, start)
        random = Random(f"arrivals {start.generator}")
        gc.freeze()
        gc.set_threshold(ALLOCATIONS_PER_COLLECTION)
        send_message(writer, Reply())
        answers: list[asyncio.Task[None]] = []
        try:
            while True:  # This keeps reading during an offer, to notice that the socket is closed.
                offer = await receive_message(reader, Offer)
                answers = [asyncio.create_task(_answer(offer, requests, random, writer))]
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
