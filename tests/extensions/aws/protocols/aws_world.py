"""The SQS and DynamoDB endpoints over shards in memory, called with JSON as over HTTP."""

import asyncio
import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

from tenfold.client.queue import Queue
from tenfold.extensions.dynamodb.protocols.dynamodb.service import DynamoDbService
from tenfold.extensions.items.client import Items
from tenfold.extensions.sqs.protocols.sqs.service import SqsService
from tests.node.engines.database.store_world import Shards

QUEUE_ARN = "arn:aws:sqs:us-east-1:000000000000:"


class Endpoint:
    """Both services of one node, with a client whose shards are in memory."""

    def __init__(self, shards=1):
        self.shards = Shards("", shards)
        lock = SimpleNamespace(hold=self._hold)
        self.client = SimpleNamespace(txn=self.shards, items=Items(self.shards), queue=Queue(self.shards), lock=lock)
        self.sqs, self.dynamodb = SqsService(self.client), DynamoDbService(self.client)
        self.moves_may_run = asyncio.Event()

    @asynccontextmanager
    async def _hold(self, name):
        """The lock of a message move task, which another node holds until `moves_may_run` is set."""
        await self.moves_may_run.wait()
        yield SimpleNamespace(lost=False)

    async def send(self, operation, parameters, headers=None):
        """Return the HTTP status and the body."""

        async def body():
            return json.dumps(parameters).encode()

        headers = {"x-amz-target": f"Service.{operation}", "host": "here"} | (headers or {})
        service = self.sqs if operation in self.sqs.shapes else self.dynamodb
        response = await service(
            SimpleNamespace(
                headers=headers,
                arguments={},
                read_body=body,
                is_disconnected=False,
                connection=None,
                deduplicates_retries=True,
                credential=None,
                scheme="http",
            )
        )
        await self.deliver()
        return response.status, json.loads(response.body)

    async def deliver(self):
        """Deliver dead letters and index updates to their shards."""
        for shard in self.shards.worlds:
            await self.shards.deliver_outbox(shard)

    async def call(self, operation, **parameters):
        status, body = await self.send(operation, parameters)
        assert status == 200, body
        return body

    async def refusal(self, operation, **parameters):
        """Return "Code: message" of an error that is the sender's fault."""
        status, body = await self.send(operation, parameters)
        assert 400 <= status < 500, body
        return f"{body['__type'].partition('#')[2]}: {body['message']}"

    def advance(self, seconds):
        for world in self.shards.worlds.values():
            world.now_ms += seconds * 1000

    async def close(self):
        runners = list(self.sqs._move_tasks._runners.values())
        for task in runners:
            task.cancel()
        await asyncio.gather(*runners, return_exceptions=True)
        await self.shards.tasks.close()


def key_schema(*names):
    return [{"AttributeName": name, "KeyType": kind} for name, kind in zip(names, ("HASH", "RANGE"), strict=False)]


def definitions(*names):
    return [{"AttributeName": name, "AttributeType": "S"} for name in names]


def strings(**values):
    return {name: {"S": value} for name, value in values.items()}
