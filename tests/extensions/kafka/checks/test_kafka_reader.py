"""What a reader of the Kafka workload does after a commit."""

from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException

from tenfold.extensions.kafka.checks.kafka import member


@pytest.mark.parametrize(
    ("code", "positions"), [(KafkaError.REBALANCE_IN_PROGRESS, {(0, 5), (1, 9)}), (KafkaError._TIMED_OUT, set())]
)
def test_records_are_read_again_only_if_their_commit_was_certainly_refused(code, positions, monkeypatch):
    monkeypatch.setattr(member, "time", Mock(monotonic=lambda: 0))
    consumer = Mock()
    consumer.commit.side_effect = KafkaException(KafkaError(code))
    reader = member.Reader(Mock(topic="orders", partitions=2), consumer, Mock())
    for partition, offset in [(0, 5), (1, 9), (0, 6)]:
        fields = {"partition": partition, "offset": offset, "value": b"a.1", "error": None}
        consumer.poll.return_value = Mock(**{name: Mock(return_value=value) for name, value in fields.items()})
        reader.read()
    reader.commit_polled()
    assert {(call.args[0].partition, call.args[0].offset) for call in consumer.seek.call_args_list} == positions
