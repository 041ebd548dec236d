"""The Kinesis service on an in-process cluster in virtual time, called with JSON as over HTTP."""

import base64
import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

from tenfold.extensions.kinesis.protocols.kinesis.service import KinesisService
from tests.extensions.kafka.protocols.kafka_world import kafka_world

FIRST_SHARD = "shardId-000000000000"
ARN_PREFIX = "arn:aws:kinesis:us-east-1:000000000000:stream/"


class Kinesis:
    """The service of one node, with helpers that send requests to it."""

    def __init__(self, client):
        self.service = KinesisService(client)

    async def send(self, operation, parameters, invocation=""):
        """Return the HTTP status and the body."""

        async def read_body():
            return json.dumps(parameters).encode()

        headers = {"x-amz-target": f"Kinesis_20131202.{operation}", "amz-sdk-invocation-id": invocation}
        request = SimpleNamespace(
            headers=headers,
            arguments={},
            read_body=read_body,
            connection=None,
            deduplicates_retries=True,
            credential=None,
        )
        response = await self.service(request)
        return response.status, json.loads(response.body)

    async def call(self, operation, invocation="", **parameters):
        status, body = await self.send(operation, parameters, invocation)
        assert status == 200, body
        return body

    async def refusal(self, operation, **parameters):
        """Return "Code: message" of an error that is the sender's fault."""
        status, body = await self.send(operation, parameters)
        assert status == 400, body
        return f"{body['__type']}: {body['message']}"

    async def put(self, stream, *values, invocation="", key="key"):
        """Put records and return their sequence numbers."""
        records = [record(value, key) for value in values]
        response = await self.call("PutRecords", invocation, StreamName=stream, Records=records)
        return [entry["SequenceNumber"] for entry in response["Records"]]

    async def iterator(self, stream, iterator_type="TRIM_HORIZON", shard=FIRST_SHARD, **position):
        request = {"StreamName": stream, "ShardId": shard, "ShardIteratorType": iterator_type, **position}
        return (await self.call("GetShardIterator", **request))["ShardIterator"]

    async def read(self, iterator, **options):
        """Return all records from an iterator on."""
        records = []
        while True:
            response = await self.call("GetRecords", ShardIterator=iterator, **options)
            assert len(response["Records"]) <= options.get("Limit", 10_000)
            records += response["Records"]
            iterator = response.get("NextShardIterator")
            if not response["MillisBehindLatest"]:
                return records

    async def values(self, iterator, **options):
        return [base64.b64decode(entry["Data"]) for entry in await self.read(iterator, **options)]

    async def summary(self, stream):
        return (await self.call("DescribeStreamSummary", StreamName=stream))["StreamDescriptionSummary"]


def record(data, key="key", **members):
    return {"Data": base64.b64encode(data).decode(), "PartitionKey": key, **members}


@asynccontextmanager
async def kinesis_world():
    """Yield the Kinesis and Kafka endpoints of one node. The native client has created the topic `in`."""
    async with kafka_world() as kafka:
        yield Kinesis(kafka.client), kafka
