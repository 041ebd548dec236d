"""Copy new orders from Postgres to Kafka. The naive version asks for the highest id only after it has copied."""

import os
import sys
import time

import psycopg
from confluent_kafka import Consumer, Producer, TopicPartition

URL = os.environ["DATABASE_URL"]
BROKERS = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}


def setup() -> None:
    Producer({**BROKERS}).list_topics("orders", timeout=30)  # This creates the topic.
    with psycopg.connect(URL) as database:
        database.execute("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
        database.execute("CREATE TABLE progress (copied int); INSERT INTO progress VALUES (0)")


def run() -> None:
    producer = Producer({**BROKERS})
    with psycopg.connect(URL, autocommit=True) as database:
        while True:
            ((copied,),) = database.execute("SELECT copied FROM progress").fetchall()
            new = [number for (number,) in database.execute("SELECT id FROM orders WHERE id > %s", [copied])]
            for number in new:
                producer.produce("orders", str(number))
            if new and producer.flush(30) == 0:
                highest = max(new)
                if "--naive" in sys.argv:
                    ((highest,),) = database.execute("SELECT max(id) FROM orders").fetchall()
                database.execute("UPDATE progress SET copied = %s", [highest])
            time.sleep(0.2)


def order() -> None:
    time.sleep(1)
    with psycopg.connect(URL) as database:
        database.execute("INSERT INTO orders VALUES (2)")


def check() -> None:
    consumer = Consumer({**BROKERS, "group.id": "check", "fetch.wait.max.ms": 100})
    consumer.assign([TopicPartition("orders", 0, 0)])
    missing: set[object] = {b"1", b"2"}
    while missing and (message := consumer.poll(3)) is not None:
        missing.discard(message.value())
    consumer.close()
    assert not missing, f"{missing} was not copied"


if __name__ == "__main__":
    {"setup": setup, "run": run, "order": order, "check": check}[sys.argv[1]]()
