"""Measures the CPU time of each core service's requests: `python -P cost_probe.py DIRECTORY TRANSPORT SECONDS PID...`.

Like probe.py, it is run by the checkout under test, uses only the released API, and prints its samples as JSON. The
PIDs are the nodes. Their time includes what they do when idle, which is small beside a steady stream of requests.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from tenfold.client.client import Client

TRANSPORTS = ("grpc", "socket")
SIZES = {"100 B": 100, "100 KB": 100_000, "1 MB": 1_000_000}
WARM_UP_REQUESTS = 3
BYTES_PER_SAMPLE_MAX = 30_000_000
"""More writes than this would leave compactions running, whose time would count for the next request."""

Request = Callable[[Client, str, bytes], Awaitable[object]]
"""Takes the name of a key, queue, topic or bucket that holds the value, and that value."""


async def _hold_lock(client: Client, name: str, value: bytes) -> None:
    async with client.lock.hold(name, ttl=10):
        pass


async def _pass_message(client: Client, name: str, value: bytes) -> None:
    await client.queue.send(name, value)
    message = await client.queue.receive(name)
    assert message is not None, "the queue has lost a message"
    await client.queue.ack(message)


async def _get_cached(client: Client, name: str, value: bytes) -> None:
    assert await client.cache.get(name) == value, "a miss would cost less than a hit"


REQUESTS: dict[str, Request] = {
    "kv get": lambda client, name, value: client.kv.get(name),
    "stream read": lambda client, name, value: client.stream.read(name, 0, 0),
    "blob get": lambda client, name, value: client.blob.get(name, "read"),
    "cache get": _get_cached,
    "blob put": lambda client, name, value: client.blob.put(name, "written", value),
    "cache put": lambda client, name, value: client.cache.put(name, value),
    "lock hold": _hold_lock,
    "kv put": lambda client, name, value: client.kv.put(name, value),
    "queue send": lambda client, name, value: client.queue.send("written", value),
    "queue round trip": _pass_message,
    "stream produce": lambda client, name, value: client.stream.produce("written", value),
}
"""Those that fill the log come last, because the nodes go on flushing after them."""


class Case(NamedTuple):
    """A request with a value of one of `SIZES`, of which `callers` are gathered at a time."""

    request: str
    size: str
    callers: int = 1

    def title(self, transport: str) -> str:
        return f"{self.request}, {self.size}{f' × {self.callers}' if self.callers > 1 else ''}, {transport}"

    def figure(self, transport: str, quantity: str) -> str:
        """Name the seconds for each request of "client" CPU time, "nodes" CPU time or "elapsed" time."""
        return f"{self.title(transport)}: {quantity}"


CASES = (
    *(Case(request, "100 B") for request in REQUESTS),
    *(Case(request, "100 B", 64) for request in ("cache get", "kv put", "queue send", "stream produce")),
    Case("kv get", "100 KB"),
    *(Case(request, "1 MB") for request in REQUESTS if request not in ("lock hold", "queue send")),
)


def _read_clocks(pids: Sequence[int]) -> dict[str, float]:
    # This is Linux's `clock_getcpuclockid`, which Python lacks. The times in /proc have steps of 10 ms.
    nodes_s = sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
    return {"client": time.process_time(), "nodes": nodes_s, "elapsed": time.perf_counter()}


def _name_for(value: bytes) -> str:
    return f"size-{len(value)}"


async def _store_everywhere(client: Client, value: bytes) -> None:
    name = _name_for(value)
    await client.kv.put(name, value)
    await client.cache.put(name, value)
    await client.stream.create(name)
    await client.stream.produce(name, value)
    await client.blob.create(name)
    await client.blob.put(name, "read", value)


async def _measure_case(
    client: Client, case: Case, value: bytes, seconds: float, pids: Sequence[int]
) -> dict[str, float]:
    """Return how far each clock advances for one request."""
    request, name = REQUESTS[case.request], _name_for(value)
    for _ in range(WARM_UP_REQUESTS):
        await request(client, name, value)
    before = _read_clocks(pids)
    count = 0
    while not count or (
        time.perf_counter() < before["elapsed"] + seconds and count * len(value) < BYTES_PER_SAMPLE_MAX
    ):
        await asyncio.gather(*(request(client, name, value) for _ in range(case.callers)))
        count += case.callers
    return {quantity: (now - before[quantity]) / count for quantity, now in _read_clocks(pids).items()}


async def measure(directory: str, transport: str, seconds: float, pids: Sequence[int]) -> dict[str, list[float]]:
    """Measure every case against a new cluster, whose variables are in the environment."""
    values = {size: random.Random(length).randbytes(length) for size, length in SIZES.items()}
    token = os.environ.pop("TENFOLD_TOKEN")  # A client with a token uses gRPC, as if it were on another host.
    samples: dict[str, list[float]] = {}
    async with Client(token=token) if transport == "grpc" else Client.from_directory(directory) as client:
        await client.stream.create("written")
        for value in values.values():
            await _store_everywhere(client, value)
        for case in CASES:
            costs = await _measure_case(client, case, values[case.size], seconds, pids)
            samples |= {case.figure(transport, quantity): [cost_s] for quantity, cost_s in costs.items()}
    return samples


if __name__ == "__main__":
    print(json.dumps(asyncio.run(measure(sys.argv[1], sys.argv[2], float(sys.argv[3]), [*map(int, sys.argv[4:])]))))
