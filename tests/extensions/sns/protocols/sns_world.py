"""The SNS service with its topics and queues."""

from types import SimpleNamespace
from urllib.parse import urlencode

import botocore.session
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

from tenfold.extensions.sns.protocols.sns.service import SnsService
from tests.extensions.aws.protocols.aws_world import QUEUE_ARN, Endpoint

MODEL = botocore.session.get_session().get_service_model("sns")


class World(Endpoint):
    """Three shards. Publishing does not start the delivery, as if its node had died, so `receive` does."""

    def __init__(self, shards=3):
        super().__init__(shards=shards)
        self.shards.start_outbox_delivery = lambda *shards: None
        self.service = SnsService(self.client)

    async def post(self, body, credential=None, **headers):
        async def read_body():
            return body

        request = SimpleNamespace(
            headers=headers,
            arguments={},
            read_body=read_body,
            connection=None,
            deduplicates_retries=True,
            credential=credential,
            scheme="http",
        )
        return await self.service(request)

    async def attempt(self, operation, credential=None, invocation="", **parameters):
        model = MODEL.operation_model(operation)
        form = create_serializer("query", False).serialize_to_request(parameters, model)["body"]
        response = await self.post(urlencode(form).encode(), credential, **{"amz-sdk-invocation-id": invocation})
        reply = {"status_code": response.status, "headers": {}, "body": response.body}
        return create_parser("query").parse(reply, model.output_shape)

    async def sns(self, operation, **parameters):
        response = await self.attempt(operation, **parameters)
        assert "Error" not in response, response
        return response

    async def error(self, operation, **parameters):
        return "{Code}: {Message}".format(**(await self.attempt(operation, **parameters))["Error"])

    async def topic(self, name, **attributes):
        return (await self.sns("CreateTopic", Name=name, Attributes=attributes))["TopicArn"]

    async def subscribe(self, topic, queue, **attributes):
        fifo = {"FifoQueue": "true"} if queue.endswith(".fifo") else {}
        await self.call("CreateQueue", QueueName=queue, Attributes=fifo)
        request = {"TopicArn": topic, "Protocol": "sqs", "Endpoint": QUEUE_ARN + queue, "Attributes": attributes}
        return (await self.sns("Subscribe", **request))["SubscriptionArn"]

    async def receive(self, queue):
        await self.deliver()
        await self.deliver()
        everything = {"MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"]}
        return (await self.call("ReceiveMessage", QueueUrl=queue, **everything)).get("Messages", [])

    async def bodies(self, queue):
        return [message["Body"] for message in await self.receive(queue)]
