"""A client's stream without an engine behind it."""

from unittest.mock import Mock

from tenfold.node.protocols.redis.stream import RespStream


def stream_to(handle_command):
    """Return a stream that passes every command to `handle_command`."""
    stream = RespStream(Mock(executor=Mock(turn=0)), Mock(is_active=False), Mock(wants_sample=False))
    stream.attach(Mock(blocked=False), Mock(handle_command=handle_command, fast_path_context=lambda: None))
    return stream
