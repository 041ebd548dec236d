"""The batches that 0.4.0 has compacted are served in a form that Kafka's Java client reads.

`release_0_4_0/write_compacted.py` wrote the directory. tests/languages/kafka reads it with the Java client itself.
"""

import shutil

import pytest

from tenfold import SyncLocalCluster
from tenfold.cluster.formats.record_batches import HEADER, LZ4, has_valid_checksum, read_header, split, unpack
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tests.languages.kafka.connection import Connection
from tests.process.release_0_2_0.write_directory import wait_until
from tests.process.release_0_4_0.write_compacted import SURVIVORS, TOPIC
from tests.process.releases import folder_of

pytestmark = pytest.mark.long


def test_compacted_lz4_batches_are_fetched_with_independent_blocks(tmp_path):
    shutil.unpack_archive(folder_of("0.4.0") / "compacted.tar.xz", tmp_path / "cluster")
    with SyncLocalCluster(nodes=1, shards=1, dir=tmp_path / "cluster") as cluster:
        port = int(cluster.env()["KAFKA_BOOTSTRAP_SERVERS"].rpartition(":")[2])
        topics = [{"topic": TOPIC, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
        with Connection(port) as kafka:
            fetched = wait_until(lambda: kafka.call(ApiKey.FETCH, topics=topics).responses[0].partitions[0].records)
    batches = list(split(fetched))
    for batch in batches:
        frame_flags = batch[HEADER.size + 4]  # after the magic number
        assert read_header(batch).codec == LZ4 and has_valid_checksum(batch)
        assert frame_flags & 0x20, "the blocks are independent"
    records = [record for batch in batches for record in unpack(batch)]
    assert {record.offset: (record.key.decode(), record.value.decode()) for record in records} == SURVIVORS
