"""Requests at the size limits of DynamoDB, SQS and S3 work, and those past them are refused before they are parsed."""

import time
from unittest.mock import Mock

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.aws.protocols.aws import documents, operations
from tenfold.extensions.items.attribute_values import ITEM_BYTES_MAX, normalize_number
from tenfold.extensions.s3.protocols.s3.errors import S3Error
from tenfold.extensions.s3.protocols.s3.payload import DOCUMENT_BYTES_MAX, Payload
from tenfold.extensions.s3.protocols.s3.tags import TAGGING
from tenfold.extensions.s3.protocols.s3.uploads import COMPLETION
from tests.extensions.aws.protocols.aws_world import Endpoint, definitions, key_schema, strings


@pytest.fixture
async def aws():
    endpoint = Endpoint()
    table = {"KeySchema": key_schema("k", "r"), "AttributeDefinitions": definitions("k", "r")}
    await endpoint.call("CreateTable", TableName="things", BillingMode="PAY_PER_REQUEST", **table)
    yield endpoint
    await endpoint.close()


@pytest.mark.parametrize(
    ("operation", "error"),
    [
        ("PutItem", "ValidationException: Item size has exceeded the maximum allowed size of 409600"),
        ("GetItem", "ValidationException: The request has more than"),
        ("SendMessage", "InvalidParameterValueException: The request has more than"),
    ],
)
@pytest.mark.long
async def test_a_request_of_too_many_values_is_not_decoded(aws, monkeypatch, operation, error):
    monkeypatch.setattr(operations, "_parse_body", Mock(side_effect=AssertionError("decoded")))
    assert error in await aws.refusal(operation, Item={"list": {"L": [{"N": "1"}] * 500_000}})


def test_the_densest_valid_item_passes_the_size_check():
    element_count = ITEM_BYTES_MAX - len("list") - 3
    body = b'{"Item": {"list": {"L": [%b]}}}' % b",".join([b'{"S": ""}'] * element_count)
    Endpoint().dynamodb.check_size("PutItem", body)


async def test_a_large_batch_is_decoded_and_checked_like_a_small_one(aws):
    items = [strings(k="a", r=str(number), text="x" * 400_000) for number in range(6)]
    await aws.call("BatchWriteItem", RequestItems={"things": [{"PutRequest": {"Item": item}} for item in items]})
    assert (await aws.call("GetItem", TableName="things", Key=strings(k="a", r="5")))["Item"] == items[5]
    items[5]["text"]["S"] *= 2
    requests = {"things": [{"PutRequest": {"Item": item}} for item in items]}
    assert "Item size has exceeded" in await aws.refusal("BatchWriteItem", RequestItems=requests)


@pytest.mark.parametrize("character", ["\0", "x"])
async def test_keys_may_have_exactly_their_limit(aws, character):
    key = strings(k=character * 2048, r=character * 1024)
    await aws.call("PutItem", TableName="things", Item=key)
    assert (await aws.call("GetItem", TableName="things", Key=key))["Item"] == key
    for name in key:
        longer = key | {name: {"S": key[name]["S"] + character}}
        assert f"Size of key {name}" in await aws.refusal("PutItem", TableName="things", Item=longer)


@pytest.mark.timed
def test_a_long_number_that_ends_in_a_letter_is_refused_in_linear_time():
    cpu_before_s = time.thread_time()
    with pytest.raises(TenfoldError, match="cannot be converted"):
        normalize_number("1" * 30_000 + "x")
    assert time.thread_time() - cpu_before_s < 2  # backtracking takes over 20 s, and one pass under a millisecond


async def test_an_sqs_message_has_at_most_one_mebibyte_even_in_a_native_queue(aws):
    await aws.client.queue.create("native")
    url = (await aws.call("GetQueueUrl", QueueName="native"))["QueueUrl"]
    await aws.call("SendMessage", QueueUrl=url, MessageBody='",' * (1 << 19))
    for size in (1 << 20) + 1, 2_000_000, 5_000_000:
        assert "must be shorter than 1048576" in await aws.refusal("SendMessage", QueueUrl=url, MessageBody="x" * size)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"<Tagging>" + b"<a>" * 5000 + b"</a>" * 5000 + b"</Tagging>", "'TagSet' is missing"),
        (b"<Tagging><TagSet>" + b"<Tag/>" * documents.TAGS_MAX + b"</TagSet></Tagging>", "start and end tags"),
        ('<!DOCTYPE a [<!ENTITY e "x">]><Tagging><TagSet/></Tagging>'.encode("utf-16"), "DOCTYPE"),
        (b'<?xml version="1.0" encoding="none"?><Tagging><TagSet/></Tagging>', "encoding"),
    ],
    ids=["nested", "many", "entity", "encoding"],
)
def test_xml_past_a_limit_is_malformed(body, message):
    with pytest.raises(S3Error, match=message) as refused:
        TAGGING.parse(body)
    assert refused.value.code == "MalformedXML"


def test_the_largest_upload_can_be_completed():
    part = b"<Part><PartNumber>1</PartNumber><ETag>e</ETag><ChecksumCRC32>c</ChecksumCRC32></Part>"
    assert len(COMPLETION.parse(b"<CompleteMultipartUpload>%b</CompleteMultipartUpload>" % (part * 10_000))) == 10_000


async def test_xml_that_is_announced_as_too_long_is_not_read():
    with pytest.raises(S3Error, match="MaxMessageLengthExceeded"):
        await Payload({"content-length": str(DOCUMENT_BYTES_MAX + 1)}, source=None).document()
