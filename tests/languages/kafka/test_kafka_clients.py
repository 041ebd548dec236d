"""Kafka's Java client, Kafka Streams and franz-go have exact results, although a node dies while they produce."""

import shutil

import pytest

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import run_across_kill
from tests.languages.kafka.java_options import WARNINGS_ONLY
from tests.languages.programs import go, java, run
from tests.process.command import REPOSITORY
from tests.process.release_0_4_0.write_compacted import SURVIVORS, TOPIC


@pytest.fixture(params=[1, 4], ids=["one shard", "four shards"])
async def cluster(request):
    """With one shard, the node that dies leads every partition, group and transaction."""
    async with LocalCluster(nodes=3, shards=request.param, protocols=["kafka"]) as cluster:
        yield cluster


@pytest.mark.parametrize(
    "program", ["ProducerAndConsumers classic", "ProducerAndConsumers consumer", "Transactions", "AdminQuickStart"]
)
async def test_the_java_client(cluster, program):
    await run_across_kill(cluster, java("kafka", *program.split(), options=WARNINGS_ONLY))


async def test_kafka_streams(cluster, tmp_path):
    await run_across_kill(cluster, java("kafka", "StreamsCount", tmp_path, options=WARNINGS_ONLY), timeout_s=300)


async def test_franz_go(cluster):
    await run_across_kill(cluster, go("kafka", "franz"))


async def test_sarama_pinned_to_kafka_1_0():
    async with LocalCluster(nodes=3, shards=1, protocols=["kafka"]) as cluster:
        await run_across_kill(cluster, go("kafka", "sarama", "1.0.0"))


async def test_the_java_client_reads_lz4_batches_that_0_4_0_has_compacted(tmp_path):
    shutil.unpack_archive(REPOSITORY / "tests/process/release_0_4_0/compacted.tar.xz", tmp_path / "cluster")
    async with LocalCluster(nodes=1, shards=1, dir=tmp_path / "cluster") as released:
        output = await run(java("kafka", "PrintTopic", TOPIC, options=WARNINGS_ONLY), released.env())
    assert "".join(f"{offset} {key} {value}\n" for offset, (key, value) in SURVIVORS.items()) in output
