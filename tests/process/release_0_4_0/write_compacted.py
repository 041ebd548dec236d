"""Write `compacted.tar.xz`: one node on which commit 8f1661e1 has compacted the batches of an LZ4 producer.

Run it in a checkout of that commit: `PYTHONPATH=. python PATH/write_compacted.py OUTPUT_FOLDER`.

That release compressed a compacted batch with linked LZ4 blocks, which Kafka's Java client refuses.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from confluent_kafka import Producer

from tenfold import SyncClient, SyncLocalCluster
from tests.process.release_0_2_0.write_directory import LIMIT_S, portable, wait_until

TOPIC = "prices"
BATCHES = (
    [("a", "old" * 50), ("b", "small" * 50)],
    [("c", "old" * 50), ("d", "large" * 30_000)],  # It needs several blocks, which refer to each other.
    [("a", "new" * 50), ("c", "new" * 50)],
)
SURVIVORS = {1: BATCHES[0][1], 3: BATCHES[1][1], 4: BATCHES[2][0], 5: BATCHES[2][1]}
"""The key and value at each offset that compaction has kept."""


def main(output):
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        with SyncLocalCluster(nodes=1, shards=1, dir=home) as cluster, SyncClient.from_directory(home) as client:
            client.stream.create(TOPIC, compacted=True)
            servers = cluster.env()["KAFKA_BOOTSTRAP_SERVERS"]
            producer = Producer({"bootstrap.servers": servers, "compression.type": "lz4", "linger.ms": 10_000})
            producer.list_topics(TOPIC, LIMIT_S)
            for batch in BATCHES:
                for key, value in batch:
                    producer.produce(TOPIC, value, key=key, partition=0)
                assert producer.flush(LIMIT_S) == 0
            wait_until(lambda: [record.offset for record in client.stream.read(TOPIC, 0, 0)] == list(SURVIVORS))
        with tarfile.open(output / "compacted.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=portable)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
