"""Write `in_flight.tar.xz` and `in_flight.json` with commit 95970e5b: partitioned topics and queues in mid-use.

Run it in a checkout of that commit, as docs/internals/formats.md describes.

The JSON file has the position of each record, and the receipts of the messages that were in flight.
"""

import json
import sys
import tarfile
import tempfile
from pathlib import Path

from tenfold import SyncClient, SyncLocalCluster
from tests.process.release_0_2_0.write_directory import portable

TOPICS = {"clicks": 12, "orders": 5}
QUEUES = {"plain": {}, "partitioned": {"partitions": 4}, "ordered": {"fifo": True}}
BODIES = [f"job-{number}" for number in range(12)]
KEYS = [f"user-{number}" for number in range(40)]


def fill_topic(client, topic):
    """Return each key's partition and offset. A consumer group has consumed all but one further record."""
    client.stream.create(topic, partitions=TOPICS[topic])
    positions = {key: client.stream.produce(topic, key, key=key) for key in KEYS}
    assert len(list(client.stream.consume(topic, group=f"billing-{topic}", idle=5))) == len(KEYS)
    client.stream.produce(topic, "unconsumed", key=KEYS[0])
    return {key: [position.partition, position.offset] for key, position in positions.items()}


def fill_queue(client, queue):
    """Return the fields of the messages that are left in flight."""
    client.queue.create(queue, **QUEUES[queue])
    for body in BODIES:
        client.queue.send(queue, body, group=body if queue == "ordered" else "")
    messages = [client.queue.receive(queue, visibility=3600, wait=5) for _ in range(5)]
    return [message._asdict() | {"body": message.body.decode(), "key": message.key.hex()} for message in messages]


def main(output):
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        with SyncLocalCluster(nodes=3, shards=4, dir=home, protocols=[]) as cluster:
            with SyncClient.from_directory(home) as client:
                positions = {topic: fill_topic(client, topic) for topic in TOPICS}
                receipts = {queue: fill_queue(client, queue) for queue in QUEUES}
            cluster.kill("n1", "n2", "n3")
        (output / "in_flight.json").write_text(json.dumps({"positions": positions, "receipts": receipts}) + "\n")
        with tarfile.open(output / "in_flight.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=portable)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
