"""kafka-python's producers, consumers and admin client."""

import os
import ssl
from itertools import islice

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import NewPartitions, NewTopic

TOPIC = "of-kafka-python"
SERVERS = {"bootstrap_servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"].split(",")}
if "KAFKA_SSL_CA_LOCATION" in os.environ:
    SERVERS |= {
        "security_protocol": os.environ["KAFKA_SECURITY_PROTOCOL"],
        "sasl_mechanism": os.environ["KAFKA_SASL_MECHANISM"],
        "sasl_plain_username": os.environ["KAFKA_SASL_USERNAME"],
        "sasl_plain_password": os.environ["KAFKA_SASL_PASSWORD"],
        "ssl_context": ssl.create_default_context(cafile=os.environ["KAFKA_SSL_CA_LOCATION"]),
    }


def produce(values):
    producer = KafkaProducer(**SERVERS, linger_ms=5)
    futures = [producer.send(TOPIC, value, key=value) for value in values]
    assert {future.get(20).topic for future in futures} == {TOPIC}
    producer.close()


def consume(expected):
    """Read `expected` from the group's committed offsets, and commit."""
    settings = {"group_id": TOPIC, "auto_offset_reset": "earliest", "enable_auto_commit": False}
    consumer = KafkaConsumer(TOPIC, **SERVERS, **settings, consumer_timeout_ms=30_000)
    assert {record.value for record in islice(consumer, len(expected))} == set(expected)
    consumer.commit()
    consumer.close()


def before():
    admin = KafkaAdminClient(**SERVERS)
    admin.create_topics([NewTopic(TOPIC, 2, 3)])
    admin.create_partitions({TOPIC: NewPartitions(4)})
    values = [b"%d" % number for number in range(500)]
    produce(values)
    consume(values)
    partition = TopicPartition(TOPIC, 0)
    consumer = KafkaConsumer(**SERVERS)
    end = consumer.end_offsets([partition])[partition]
    admin.delete_records({partition: end - 1})
    assert consumer.beginning_offsets([partition])[partition] == end - 1
    produce([b"kept"])


def after():
    produce([b"last"])
    consume([b"kept", b"last"])
