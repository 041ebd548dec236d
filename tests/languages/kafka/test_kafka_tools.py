"""Apache Kafka's command-line tools describe replicas and transactions, and abort one."""

import asyncio
import json

import pytest
from confluent_kafka import KafkaException, Producer

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.languages.kafka.java_options import WARNINGS_ONLY
from tests.languages.programs import java, run

pytestmark = pytest.mark.real_server  # The tools come with the server's jars.


@pytest.fixture
async def servers():
    async with LocalCluster(nodes=3, shards=2, protocols=["kafka"]) as cluster:
        yield cluster.env()["KAFKA_BOOTSTRAP_SERVERS"]


def open_transaction(servers):
    producer = Producer(
        {"bootstrap.servers": servers, "transactional.id": "billing", "transaction.timeout.ms": 600_000}
    )
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("orders", b"order")
    assert producer.flush(60) == 0
    return producer


async def test_the_tools_see_replicas_and_transactions(servers):
    async def tool(name, arguments):
        words = ["--bootstrap-server", servers, *arguments.split()]
        main_class = f"org.apache.kafka.tools.{name}Command"
        output = await run(java("kafka", main_class, *words, project="server", options=WARNINGS_ONLY), {})
        print(output)
        return output

    async def table(arguments):
        """Return the rows that kafka-transactions prints."""
        header, *rows = (line.split() for line in (await tool("Transactions", arguments)).splitlines())
        return [dict(zip(header, row, strict=False)) for row in rows]

    producer = await asyncio.to_thread(open_transaction, servers)
    brokers = json.loads((await tool("LogDirs", "--describe")).splitlines()[-1])["brokers"]
    replicas = [row for broker in brokers for row in broker["logDirs"][0]["partitions"]]
    assert [(row["partition"], row["size"] > 0) for row in replicas] == [("orders-0", True)] * 3
    assert "orders" not in await tool("Topic", "--describe --under-replicated-partitions")

    (listed,) = await table("list")
    assert (listed["TransactionalId"], listed["TransactionState"]) == ("billing", "Ongoing")
    (described,) = await table("describe --transactional-id billing")
    assert described["TopicPartitions"] == "orders-0" and 0 < int(described["TransactionDurationMs"]) < 600_000
    (state,) = await table("describe-producers --topic orders --partition 0")
    assert (state["ProducerId"], state["CurrentTransactionStartOffset"]) == (listed["ProducerId"], "0")
    assert await table("find-hanging --topic orders --max-transaction-timeout 0") == []

    await tool("Transactions", "abort --topic orders --partition 0 --start-offset 0")
    (described,) = await table("describe --transactional-id billing")
    assert described["TransactionState"] != "Ongoing"
    with pytest.raises(KafkaException, match="FENCED"):
        await asyncio.to_thread(producer.commit_transaction, 60)
