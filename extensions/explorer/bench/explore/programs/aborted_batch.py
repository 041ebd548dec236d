"""A job publishes a payroll in one Kafka transaction, and stores the topic's total in Redis. It is rerun if it fails.

The naive version adds up the topic with `read_uncommitted`, the default of many clients. It then also counts the
records of an attempt that was aborted.
"""

import os
import sys
import time

import redis
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

SALARIES = {"ann": 300, "bob": 200}
SERVERS = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
store = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def amounts(isolation: str) -> list[int]:
    consumer = Consumer(
        {
            "bootstrap.servers": SERVERS,
            "group.id": "totals",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 20,
            "isolation.level": isolation,
        }
    )
    consumer.assign([TopicPartition("payroll", 0, OFFSET_BEGINNING)])
    found: list[int] = []
    try:
        while (message := consumer.poll(20)) is not None:
            if (error := message.error()) is None:
                found.append(int(message.value() or 0))
            elif error.code() == KafkaError._PARTITION_EOF:
                return found
            else:
                raise KafkaException(error)
        raise TimeoutError("the end of the topic was not reached")
    finally:
        consumer.close()


def setup() -> None:
    admin = AdminClient({"bootstrap.servers": SERVERS})
    admin.create_topics([NewTopic("payroll", 1)])["payroll"].result()


def run() -> None:
    producer = Producer({"bootstrap.servers": SERVERS, "transactional.id": "payroll", "retry.backoff.ms": 20})
    producer.list_topics("payroll", 20)
    producer.init_transactions(20)  # This ends the transaction of an earlier attempt.
    if not amounts("read_committed"):
        producer.begin_transaction()
        for name, salary in SALARIES.items():
            producer.produce("payroll", key=name, value=str(salary))
        producer.commit_transaction(20)
    isolation = "read_uncommitted" if "--naive" in sys.argv else "read_committed"
    while len(paid := amounts(isolation)) < len(SALARIES):
        time.sleep(0.1)
    store.set("payroll:total", sum(paid))


def check() -> None:
    total = store.get("payroll:total")
    assert total == "500", f"the total is {total!r}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
