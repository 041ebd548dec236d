"""The faults that the extensions' protocols offer and refuse."""

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.faults.behaviours import faults_file
from tenfold.cluster.faults.controller import Faults
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.targets import behaviours_of


@pytest.mark.parametrize(
    ("inject", "message"),
    [
        (lambda faults: faults.lose_write("s3"), "'s3' has no lose-write fault; choose from kafka, redis, mongodb"),
        (lambda faults: faults.partial("sqs", op="SendMessage"), "partial does not affect sqs SendMessage"),
        (lambda faults: faults.reorder("sqs", resource="a.fifo"), "is a FIFO queue"),
        (lambda faults: faults.error("postgres", applied=True), "^applied: "),
        (lambda faults: faults.error("s3", code="SlowDown", applied=True), "^code: .*choose from InternalError"),
        (lambda faults: faults.short_page("s3", mode="repeat"), "^mode: .*choose from short, empty"),
        (lambda faults: faults.stale_reads("postgres", by=1, first=1), "^first: "),
        (lambda faults: faults.reorder("dynamodb", writes_only=True), "^writes_only: entries"),
        (lambda faults: faults.error("cassandra", code="ReadTimeout", writes_only=True), "^writes_only: ReadTimeout"),
    ],
)
def test_an_impossible_fault_is_refused_by_name(inject, message):
    with pytest.raises(InvalidArgument, match=message):
        inject(Faults({}))


def test_kafka_errors_have_the_numbers_of_the_protocol():
    for behaviour in behaviours_of("kafka"):
        assert ErrorCode(behaviour.status).name == (behaviour.code.lower() or "none")


@pytest.mark.parametrize(
    ("protocol", "operation", "weak_trait"), [("kafka", "Produce", "acks=0 or 1"), ("mongodb", "insert", "w: 0 or 1")]
)
def test_a_write_is_lost_only_on_request_and_only_if_its_acknowledgement_is_weak(protocol, operation, weak_trait):
    behaviours = faults_file(protocol).behaviour
    (lost,) = (behaviour for behaviour in behaviours if behaviour.fault is Kind.LOSE_WRITE)
    other_traits = {behaviour.needs for behaviour in behaviours} - {weak_trait}
    assert lost.allows(operation, {weak_trait}) and not lost.allows(operation, other_traits)
    assert lost.explore == "on request"
