"""A client's stream without an engine behind it."""

import asyncio
from unittest.mock import Mock

from tenfold.node.protocols.redis.stream import RespStream
from tenfold.node.replication.slices import TimeSlices


def environment(monotonic=lambda: 0.0):
    """Return what the streams of one node share."""
    return Mock(monotonic=monotonic, slices=TimeSlices(monotonic), spawn=asyncio.ensure_future)


def stream_to(handle_command, env=None):
    """Return a stream that passes every command to `handle_command`."""
    engine = Mock(executor=Mock(turn=0), env=env or environment())
    stream = RespStream(engine, Mock(is_active=False), Mock(wants_sample=False))
    stream.attach(Mock(blocked=False), Mock(handle_command=handle_command, fast_path_context=lambda: None))
    return stream
