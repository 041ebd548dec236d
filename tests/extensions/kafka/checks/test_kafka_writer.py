"""What a writer of the Kafka workload does at its start, and if the coordinator refuses to end its transaction."""

from contextlib import closing
from unittest.mock import Mock

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from tenfold.extensions.kafka.checks.kafka import member


@pytest.fixture
def producer():
    refuse = Mock(side_effect=KafkaException(KafkaError(KafkaError.INVALID_TXN_STATE, fatal=True)))
    return Mock(abort_transaction=refuse, commit_transaction=refuse)


def test_a_refused_abort_replaces_the_producer_and_its_records_must_not_be_read(producer):
    writer = Mock()
    assert not member._run_transaction(producer, [writer], commits=False)
    writer.on_transaction_end.assert_called_once_with("fail", member.ABORTED_BY_CALLER)


def test_a_refused_commit_ends_the_run(producer):
    with pytest.raises(KafkaException, match="INVALID_TXN_STATE"):
        member._run_transaction(producer, [Mock()], commits=True)


@pytest.mark.long
def test_the_first_writer_gives_the_readers_an_offset_to_start_from(monkeypatch):
    owner = Producer({"test.mock.num.brokers": 1, "log_level": 0})  # It runs librdkafka's own broker.
    (broker,) = owner.list_topics("orders").brokers.values()  # This creates the topic.
    settings = {"bootstrap.servers": f"{broker.host}:{broker.port}"}
    for name in ("_create_topics", "Writer", "LogicalProcess", "wait_for_stdin_eof"):
        monkeypatch.setattr(member, name, Mock())
    member.produce(Mock(number=1, topic="orders", partitions=2, uses_transactions=False), Mock(), settings)
    with closing(Consumer(settings | {"group.id": "orders"})) as consumer:
        positions = consumer.committed([TopicPartition("orders", 0), TopicPartition("orders", 1)])
    assert [position.offset for position in positions] == [0, 0]
