"""The `sns` and `sqs` workloads do not record the failed entries of a batch as successes."""

import math
from contextlib import closing
from unittest.mock import Mock

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.aws.checks.clients import AwsClientFactory
from tenfold.extensions.sns.checks.sns.pipe import Publisher
from tenfold.extensions.sqs.checks.sqs.pipe import Receipt, SqsChannel


@pytest.fixture
def failure(monkeypatch):
    """The result of the entry with the id 1 in every batch."""
    failure = {"Id": "1", "Code": "Refused", "SenderFault": True}
    response = {"Failed": [failure], "TopicArn": "arn", "QueueUrl": "url"}
    methods = ("create_topic", "publish_batch", "create_queue", "send_message_batch", "delete_message_batch")
    client = Mock(**{f"{method}.return_value": response for method in methods})
    monkeypatch.setattr(AwsClientFactory, "client", Mock(return_value=client))
    return failure


async def assert_unknown_outcome(call):
    with pytest.raises(TenfoldError) as caught:
        await call
    assert not caught.value.definite


async def test_a_publish_with_a_failed_entry_has_an_unknown_outcome(failure):
    with closing(Publisher({})) as publisher:
        await publisher.create_topic("topic", [])
        await assert_unknown_outcome(publisher.publish("topic", ["a.0", "a.1"]))


@pytest.mark.parametrize("lane", ["jobs", "jobs.fifo"])
async def test_a_failed_entry_is_neither_sent_nor_acknowledged(failure, lane):
    receipts = {item: Receipt(lane, "handle", safe_until=math.inf) for item in ("a.0", "a.1")}
    with closing(SqsChannel({})) as channel:
        await channel.open(lane)
        await assert_unknown_outcome(channel.send(lane, list(receipts), deadline_s=1))
        assert await channel.acknowledge(receipts, deadline_s=1) == ["a.1"]
        failure["SenderFault"] = False
        await assert_unknown_outcome(channel.acknowledge(receipts, deadline_s=1))
