"""Quix Streams processes each record exactly once, although the coordinator of its group is killed."""

import asyncio
import json
import os
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

from tenfold import Client
from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import TIMEOUT_S, started
from tests.waiting import until

pytestmark = pytest.mark.compatibility
PARTITIONS = 6
CUSTOMERS = [f"customer {number}" for number in range(20)]


async def order_and_check(client, worker, rounds):
    """Send an order of each customer, and wait until the committed totals count each of `rounds` orders once."""
    for customer in CUSTOMERS:
        await client.stream.produce("orders", json.dumps({"amount": 1}), key=customer)

    async def all_results():
        assert worker.returncode is None
        results = [record for index in range(PARTITIONS) for record in await client.stream.read("totals", index, 0)]
        return len(results) >= rounds * len(CUSTOMERS) and results

    records = await until(all_results)
    totals = sorted((record.key.decode(), json.loads(record.value)["total"]) for record in records)
    assert totals == sorted((customer, total + 1) for customer in CUSTOMERS for total in range(rounds))


def coordinator_of(cluster, group):
    admin = AdminClient({"bootstrap.servers": cluster.env()["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0})
    return f"n{admin.describe_consumer_groups([group])[group].result(TIMEOUT_S).coordinator.id}"


async def test_a_stateful_application_outlasts_its_coordinator(tmp_path):
    command = [os.environ["QUIX_PYTHON"], Path(__file__).with_name("quix_totals.py")]
    async with (
        LocalCluster(nodes=3, protocols=["kafka"]) as cluster,
        Client.from_directory(cluster.directory) as client,
    ):
        for topic in ("orders", "totals"):
            await client.stream.create(topic, partitions=PARTITIONS)
        async with asyncio.timeout(TIMEOUT_S), started(command, cluster.env(), cwd=tmp_path) as worker:
            await order_and_check(client, worker, rounds=1)
            await cluster.kill(await asyncio.to_thread(coordinator_of, cluster, "totals"))
            for rounds in (2, 3):
                await order_and_check(client, worker, rounds)
