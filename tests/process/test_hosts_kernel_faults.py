"""The faults `bandwidth` and `loss` against the kernel's own: tc's token bucket, and random drops by nftables.

The same TCP connections carry the same requests twice: under the kernel's fault, and under Tenfold's.
"""

import asyncio
import os
import socket
import time
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import chain
from statistics import fmean, median

import pytest

from tenfold.cluster.faults.rule import Rule
from tenfold.node.faults.connections import with_network_faults
from tenfold.node.faults.node_faults import NodeFaults
from tests.process.hosts.lab import isolated

MB = 2**20
STALL_S = 0.15


def listen_on(lab, host):
    """Return a socket of this process that listens on another host."""
    with open("/proc/self/ns/net") as own, open(f"/proc/{lab.host(host).pid}/ns/net") as other:
        os.setns(other, os.CLONE_NEWNET)
        listener = socket.create_server((lab.ip(host), 7000))
        os.setns(own, os.CLONE_NEWNET)
    return listener


async def acknowledge(reader, writer):
    with suppress(asyncio.IncompleteReadError, ConnectionError):
        while True:
            await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
            writer.write(b"!")


class Connection:
    async def open(self, lab, faults):
        self._reader = asyncio.StreamReader()
        self._transport = with_network_faults(faults.network.route("n2"), asyncio.StreamReaderProtocol(self._reader))
        await asyncio.get_running_loop().create_connection(lambda: self._transport, lab.ip(1), 7000)
        return self

    async def time_request(self, size_bytes):
        self._transport.write(size_bytes.to_bytes(4) + bytes(size_bytes))
        return await self._time_reply(time.monotonic())

    async def _time_reply(self, sent_at):
        await self._reader.readexactly(1)
        return time.monotonic() - sent_at

    async def time_requests(self, count, size_bytes):
        return [await self.time_request(size_bytes) for _ in range(count)]

    async def time_steady_requests(self, count):
        """Send a small request every 20 ms, without waiting for the replies."""
        times = asyncio.Queue()

        async def read():
            return [await self._time_reply(await times.get()) for _ in range(count)]

        reading = asyncio.create_task(read())
        for _ in range(count):
            times.put_nowait(time.monotonic())
            self._transport.write(bytes(4))
            await asyncio.sleep(0.02)
        return await reading


async def measure_twice(lab, measure, connections, inject_in_kernel, lift, rule):
    """Return the figures under the kernel's fault, and those under the rule."""
    faults = NodeFaults("n1")
    figures = []
    async with await asyncio.start_server(acknowledge, sock=listen_on(lab, 1), limit=MB) as server:
        for uses_kernel in (True, False):
            opened = [await Connection().open(lab, faults) for _ in range(connections)]
            with ExitStack() as stack:
                if uses_kernel:
                    inject_in_kernel()
                    stack.callback(lift)
                else:
                    faults.add(replace(rule, id="rule"))
                figures.append(await measure(opened))
        server.abort_clients()
    print(f"{rule}\nkernel:  {figures[0]}\nTenfold: {figures[1]}")
    return figures


@isolated
async def test_bandwidth_is_limited_and_shared_as_by_the_kernel(lab):
    async def measure(connections):
        first, second, bystander = connections
        alone_s = await first.time_request(3 * MB)
        *shared_s, waits_s = await asyncio.gather(
            first.time_request(2 * MB), second.time_request(2 * MB), bystander.time_steady_requests(100)
        )
        return {"alone_s": alone_s, "shared_s": max(shared_s), "bystander_s": median(waits_s)}

    rule = Rule("bandwidth", ("n1",), bytes_per_s=MB)
    limit, lift = lambda: lab.limit(1, f"{8 * MB}bit"), lambda: lab.limit(1, None)
    kernel, own = await measure_twice(lab, measure, 3, limit, lift, rule)
    assert own["alone_s"] == pytest.approx(kernel["alone_s"], rel=0.15)
    assert own["shared_s"] == pytest.approx(kernel["shared_s"], rel=0.15)
    assert max(own["bystander_s"], kernel["bystander_s"]) < STALL_S


@isolated
async def test_lost_packets_stall_connections_as_in_the_kernel(lab):
    async def measure(connections):
        async def collect(measurements):
            return list(chain(*await asyncio.gather(*measurements)))

        single = await collect(connection.time_requests(100, 100) for connection in connections[:8])
        steady = await collect(connection.time_steady_requests(150) for connection in connections[8:12])
        bulk = await collect(connection.time_requests(8, MB // 4) for connection in connections[12:])
        return {
            "stalled_share": fmean(wait_s > STALL_S for wait_s in single),
            "stall_s": median(wait_s for wait_s in single if wait_s > STALL_S),
            "steady_stalled_share": fmean(wait_s > STALL_S for wait_s in steady),
            "bulk_s": fmean(bulk),
        }

    rule = Rule("loss", ("n1",), direction="out", percent=10)
    drop = lambda: lab.rule("oifname p1 numgen random mod 100 < 10")  # noqa: E731 (it is only passed on)
    kernel, own = await measure_twice(lab, measure, 18, drop, lab.heal, rule)
    assert own["stalled_share"] == pytest.approx(kernel["stalled_share"], abs=0.05)
    assert own["stall_s"] == pytest.approx(kernel["stall_s"], rel=0.25)
    assert own["steady_stalled_share"] == pytest.approx(kernel["steady_stalled_share"], abs=0.15)
    assert 1 / 3 < own["bulk_s"] / kernel["bulk_s"] < 3
