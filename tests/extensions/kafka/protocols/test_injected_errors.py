"""An injected error has the form in which Apache Kafka would report it to that request."""

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.extensions.kafka.protocols.kafka.server import KafkaServer
from tests.extensions.kafka.protocols.kafka_world import kafka_world

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def kafka():
    async with kafka_world() as kafka:
        yield kafka


def inject(monkeypatch, **fields):
    """Let every request fail with the error of a rule."""

    async def fail(server, call):
        raise server.injected_error(call, Rule(Kind.ERROR, protocol="kafka", **fields))

    monkeypatch.setattr(KafkaServer, "run", fail)


async def test_an_error_of_fetch_belongs_to_its_partitions(kafka, monkeypatch):
    inject(monkeypatch, op="Fetch", code="OFFSET_OUT_OF_RANGE")
    response = await kafka.call(ApiKey.FETCH, topics=[{"topic": "in", "partitions": [{}]}])
    assert not response.error_code
    assert response.responses[0].partitions[0].error_code == ErrorCode.offset_out_of_range


async def test_an_old_version_does_not_know_producer_fenced(kafka, monkeypatch):
    inject(monkeypatch, op="EndTxn", code="PRODUCER_FENCED")
    assert await kafka.error(ApiKey.END_TXN, 1, transactional_id="a") == ErrorCode.invalid_producer_epoch
    assert await kafka.error(ApiKey.END_TXN, 2, transactional_id="a") == ErrorCode.producer_fenced


async def test_an_error_without_a_code_is_one_that_the_request_can_get(kafka, monkeypatch):
    inject(monkeypatch)
    assert await kafka.error(ApiKey.LIST_GROUPS) == ErrorCode.coordinator_not_available
    assert await kafka.error(ApiKey.INIT_PRODUCER_ID, transactional_id="a") == ErrorCode.coordinator_not_available
    assert await kafka.error(ApiKey.INIT_PRODUCER_ID, transactional_id=None) == ErrorCode.coordinator_load_in_progress
    for key in ApiKey.METADATA, ApiKey.DESCRIBE_CLUSTER, ApiKey.DESCRIBE_CONFIGS:
        with pytest.raises(ConnectionError):
            await kafka.call(key)


async def test_metadata_does_not_report_an_unreadable_catalog_as_empty(kafka, monkeypatch):
    async def time_out(*_):
        raise TenfoldError(Code.DEADLINE_EXCEEDED, "no leader")

    monkeypatch.setattr(kafka.broker.topics, "read", time_out)
    monkeypatch.setattr(kafka.broker.topics, "look_up", time_out)
    assert await kafka.error(ApiKey.METADATA, topics=[{"name": "in"}]) == ErrorCode.leader_not_available
    with pytest.raises(ConnectionError):
        await kafka.call(ApiKey.METADATA, topics=None)
