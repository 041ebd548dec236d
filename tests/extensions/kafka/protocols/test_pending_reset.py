"""What Kafka's clients see while a reset is stalled."""

from datetime import timedelta

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.local.reset import RESET_OVERDUE_S
from tests.extensions.kafka.protocols.kafka_world import ApiKey, Kafka, batch
from tests.node.engines.reset.reset_world import Gate, ResetWorld

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]
WORLD = ResetWorld


async def test_kafkas_clients_get_errors_that_they_retry(world):
    async with world.client() as client:
        await client.stream.create("in")
        brokers = [Kafka(world, client, node) for node in world.nodes.values()]

        async def write():
            """Return the errors of all brokers for each kind of request. One of them is in charge."""
            init = {"transactional_id": "t", "transaction_timeout": timedelta(minutes=1)}
            return [
                [await kafka.produce("in", batch(1)) for kafka in brokers],
                [await kafka.commit(1) for kafka in brokers],
                [await kafka.error(ApiKey.INIT_PRODUCER_ID, **init) for kafka in brokers],
            ]

        assert all(0 in errors for errors in await write())
        gate = Gate()
        world.blocker.wiping_shard = gate.wiping_shard
        reset = world.start_reset()
        await world.advance_time(RESET_OVERDUE_S + 0.5)
        for errors in await write():
            assert all(error and ErrorCode(error).retriable for error in errors), errors
        gate.opened.set()
        await reset
        for kafka in brokers:
            kafka.coordinator.close()
