"""The steps of test_new_service.py. Each runs in a process whose `tenfold` has other extensions than the repository."""

import asyncio
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from google.protobuf.empty_pb2 import Empty
from google.protobuf.wrappers_pb2 import Int64Value

from tenfold import Client, LocalCluster
from tenfold.client.clusters import create_client
from tenfold.client.dump import Record, dump
from tenfold.client.txn.service import StoreClient
from tenfold.cluster.errors import PermissionDenied, TenfoldError
from tests.process.command import TENFOLD
from tests.process.gates import open_gate


class Counter(StoreClient[Int64Value, Int64Value, Empty, Int64Value]):
    service_name = "counter"

    async def add(self, name, **options):
        return (await self.do(name, value=1, **options)).value

    async def get(self, name):
        return (await self.ask(self.query(name))).value


async def command(line, refusal=""):
    """Run a command on the cluster `c`, unless it names another. It must fail if and only if there is a `refusal`."""
    words = [*TENFOLD, *line.split(), *([] if "--dir" in line else ["--dir", "c"])]
    process = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True)
    assert bool(process.returncode) == bool(refusal) and refusal in " ".join(process.stderr.split()), process
    return process.stdout


async def use_counter():
    async with LocalCluster(nodes=1, shards=1, dir="c") as cluster, create_client(cluster) as client:
        counter = Counter(client.txn)
        async with open_gate(cluster.addresses["n1"]) as gate:
            assert (await counter.add("a"), await counter.get("a")) == (1, 1)
        assert [request.summary for request in gate.requests] == ["counter.write a", "counter.read a"]
        assert await dump(client) == [Record("counter", "counter", "a", {"value": 1})]

        (status,) = await cluster.status()
        metrics = await asyncio.to_thread(lambda: urllib.request.urlopen(status.metrics_url).read().decode())
        assert 'operation="counter.write"' in metrics

        snapshot = await cluster.snapshot()
        await counter.add("a")
        await cluster.restore(snapshot)
        assert await counter.get("a") == 1

        for fault in ("error native --rate 1", "error native --rate 1 --op counter.write"):
            await command(f"fault {fault}")
            with pytest.raises(TenfoldError):
                await counter.add("a", deadline_s=0.5)
            await command("heal")
            assert await counter.get("a") == 1

        credential = await client.access.create("app", "write:counter:mine/")
        async with Client(cluster.addresses, token=credential.token) as limited:
            assert await Counter(limited.txn).add("mine/b") == 1
            with pytest.raises(PermissionDenied, match="read on counter 'a'"):
                await Counter(limited.txn).get("a")
        await command("backup counter.backup")


async def miss_counter():
    await command("restore counter.backup --dir restored", refusal="counter (the table counter), whose extension")
    async with LocalCluster(dir="c") as cluster, create_client(cluster) as client:
        await client.kv.put("kept", "1")
        await command("reset --yes", refusal="counter (the table counter), whose extension")
        await client.kv.put("later", "1")
        assert await client.kv.get("kept")


def plant_postgres_files():
    Path("c/n1/postgres/data").mkdir(parents=True)
    Path("c/n1/postgres/data/PG_VERSION").touch()


async def miss_postgres():
    refusal = "the service postgres, whose extension is not installed"
    async with LocalCluster(nodes=1, shards=1, dir="c") as cluster, create_client(cluster) as client:
        await command("backup empty.backup")
        try:
            await command("restore empty.backup --dir restored")
        finally:
            await command("down --dir restored")
        await client.kv.put("{postgres}/state", "{}")
        await command("backup incomplete.backup", refusal=refusal)
        plant_postgres_files()
        await command("reset --yes", refusal=refusal)
    await command("recover --yes", refusal=refusal)


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
