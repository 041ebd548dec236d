"""An AWS endpoint on loopback."""

import socket
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.aws.protocols.aws.endpoint import open_endpoint
from tenfold.node.access.table import CredentialTable
from tenfold.node.engines.reset.background import ResetTasks
from tenfold.node.engines.reset.write_barrier import WriteBarrier
from tenfold.node.faults.hook import RequestHook
from tenfold.node.replication.slices import TimeSlices

SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"


@asynccontextmanager
async def running_endpoint(secret, hook=RequestHook, services=("s3", "sqs", "dynamodb"), barrier=None, **settings):
    listener = socket.create_server(("127.0.0.1", 0))
    endpoints = SimpleNamespace(
        node=SimpleNamespace(
            access=CredentialTable(),
            ports=SimpleNamespace(slices=TimeSlices(time.monotonic), clock=time),
            map=SimpleNamespace(current=SimpleNamespace(members=["n1"])),
        ),
        client=AsyncMock(return_value=AsyncMock(**{"queue._requests.query": Mock()})),
        settings=ProtocolSettings(list(services), secret, **settings),
        hook=hook,
        parts={ResetTasks: SimpleNamespace(barrier=barrier or WriteBarrier())},
        is_in_use=lambda protocol: False,
    )
    close = await open_endpoint(endpoints, [listener])
    yield f"http://127.0.0.1:{listener.getsockname()[1]}"
    await close()
