"""Publish an event. The naive version takes an empty buffer for success, but a failed record leaves the buffer too."""

import os
import sys

from confluent_kafka import Consumer, Producer, TopicPartition

SERVERS = os.environ["KAFKA_BOOTSTRAP_SERVERS"]


def setup() -> None:
    Producer({"bootstrap.servers": SERVERS}).list_topics("signups", timeout=30)  # This creates the topic.


def run() -> None:
    errors: list[object] = []
    producer = Producer({"bootstrap.servers": SERVERS, "enable.idempotence": True, "retries": 2})
    producer.produce("signups", b"customer", on_delivery=lambda error, _: errors.append(error))
    if producer.flush(20) > 0:
        sys.exit("the event is still buffered")
    if "--naive" not in sys.argv and any(errors):
        sys.exit(f"the event was not delivered: {errors}")


def check() -> None:
    consumer = Consumer({"bootstrap.servers": SERVERS, "group.id": "check"})
    offsets = consumer.get_watermark_offsets(TopicPartition("signups", 0), timeout=10)
    consumer.close()
    assert offsets != (0, 0), "the event was not published"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
