"""What a writer of the Kafka workload does if the coordinator refuses to end its transaction."""

from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException

from tenfold.chaos.selftest.workloads.stream.kafka import member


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
