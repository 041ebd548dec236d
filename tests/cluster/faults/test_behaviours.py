"""What derives from the declarations of faults, and what they refuse."""

import inspect
from typing import get_args, get_origin

import pytest
from botocore.session import get_session
from kio.schema.errors import ErrorCode

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.faults.behaviours import faults_file
from tenfold.cluster.faults.controller import Faults
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.signatures import FaultMethods
from tenfold.cluster.faults.targets import behaviours_of, operations_for


@pytest.mark.parametrize(
    ("inject", "message"),
    [
        (lambda faults: faults.lose_write("s3"), "'s3' has no lose-write fault; choose from kafka, redis, mongodb"),
        (lambda faults: faults.partial("sqs", op="SendMessage"), "partial does not affect sqs SendMessage"),
        (lambda faults: faults.reorder("sqs", resource="a.fifo"), "is a FIFO queue"),
        (lambda faults: faults.error("redis", op="GET", code="READONLY"), "^code: redis GET has no .*'READONLY'"),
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


@pytest.mark.parametrize("protocol", ["sqs", "sns", "s3", "dynamodb", "kinesis"])
def test_every_error_that_botocore_documents_can_be_injected(protocol):
    model = get_session().get_service_model(protocol)
    for name in set(model.operation_names) & set(operations_for(Kind.ERROR, protocol)):
        for error in model.operation_model(name).error_shapes:
            assert Rule(Kind.ERROR, protocol=protocol, op=name, code=error.error_code).behaviour.status >= 400


def test_kafka_errors_have_the_numbers_of_the_protocol():
    for behaviour in behaviours_of("kafka"):
        assert ErrorCode(behaviour.status).name == (behaviour.code.lower() or "none")


@pytest.mark.parametrize("kind", Kind)
def test_the_static_type_of_a_method_has_the_parameters_of_its_kind(kind):
    method = get_origin(FaultMethods.__annotations__[kind.method_name]).__call__
    _, target, *own, shared = inspect.signature(method).parameters.values()
    is_required = dict.fromkeys(get_args(shared.annotation)[0].__optional_keys__, False)
    is_required |= {parameter.name: parameter.default is parameter.empty for parameter in own}
    assert is_required == {parameter.name: parameter.default is ... for parameter in kind.spec.all_parameters}
    assert target.name == ("protocol" if kind.spec.at_endpoint else "nodes")


@pytest.mark.parametrize(
    ("protocol", "operation", "weak_trait"), [("kafka", "Produce", "acks=0 or 1"), ("mongodb", "insert", "w: 0 or 1")]
)
def test_a_write_is_lost_only_on_request_and_only_if_its_acknowledgement_is_weak(protocol, operation, weak_trait):
    behaviours = faults_file(protocol).behaviour
    (lost,) = (behaviour for behaviour in behaviours if behaviour.fault is Kind.LOSE_WRITE)
    other_traits = {behaviour.needs for behaviour in behaviours} - {weak_trait}
    assert lost.allows(operation, {weak_trait}) and not lost.allows(operation, other_traits)
    assert lost.explore == "on request"
