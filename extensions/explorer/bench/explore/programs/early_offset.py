"""Turn orders into invoices, at least once. The naive version commits an offset while its invoice is still buffered."""

import os
import sys

from confluent_kafka import Consumer, Producer, TopicPartition

BROKERS = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
READER = {**BROKERS, "auto.offset.reset": "earliest", "enable.auto.commit": False, "fetch.wait.max.ms": 100}
ORDERS = (b"order-1", b"order-2")


def setup() -> None:
    producer = Producer({**BROKERS})
    producer.list_topics("invoices", timeout=30)  # This creates the topic.
    for order in ORDERS:
        producer.produce("orders", order)
    assert producer.flush(30) == 0


def exit_on_failure(error: object, _message: object) -> None:
    if error:
        sys.exit(str(error))


def run() -> None:
    consumer = Consumer({**READER, "group.id": "billing"})
    producer = Producer({**BROKERS, "enable.idempotence": True})
    consumer.subscribe(["orders"])
    while True:
        message = consumer.poll(0.1)
        if message is None or message.error():
            continue
        producer.produce("invoices", message.value(), on_delivery=exit_on_failure)
        if "--naive" not in sys.argv:
            producer.flush()
        consumer.commit(message=message, asynchronous=False)
        producer.poll(0)


def check() -> None:
    consumer = Consumer({**READER, "group.id": "check"})
    consumer.assign([TopicPartition("invoices", 0, 0)])
    missing: set[object] = set(ORDERS)
    while missing and (message := consumer.poll(3)) is not None:
        missing.discard(message.value())
    consumer.close()
    assert not missing, f"no invoice for {missing}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
