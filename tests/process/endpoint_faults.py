"""What the tests of endpoint faults share."""

import asyncio
import time
from collections import Counter

import pytest
from botocore.exceptions import ClientError

from tenfold.cluster.wire.channel import dial
from tenfold.proto.gen.telemetry_pb2 import TelemetryRequest

HOUR = "1h"
"""A delay that outlasts the test, so that only the end of the fault can end its effect."""
SLOW_S = 0.2


def seconds_for(action):
    started_at = time.monotonic()
    action()
    return time.monotonic() - started_at


def hit_requests(fault):
    return [(hit.operation, hit.resource) for hit in fault.hits()]


def aws_error(action):
    with pytest.raises(ClientError) as raised:
        action()
    return raised.value.response["Error"]["Code"], raised.value.response["ResponseMetadata"]["HTTPStatusCode"]


def request_counts(cluster):
    """Return the requests and errors of all nodes, by protocol and operation."""

    async def fetch():
        counts = Counter()
        for address in cluster.addresses.values():
            channel = dial(address)
            reply = await channel.call("Telemetry", "Read", TelemetryRequest(), timeout_s=60)
            await channel.close()
            for row in reply.operations:
                counts[row.protocol, row.operation, "requests"] += sum(row.latency.counts)
                counts[row.protocol, row.operation, "errors"] += row.errors
        return counts

    return asyncio.run(fetch())
