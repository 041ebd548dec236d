"""The size limit of a RESP request holds wherever the network cuts it."""

from unittest.mock import Mock

import pytest

from tests.node.protocols.redis.streams import stream_to

START = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n"
HUGE = b"$4000000000\r\n"


@pytest.mark.parametrize(
    ("packets", "is_refused"),
    [
        ([START, HUGE], True),
        ([START + b"$1\r\nb\r\n" + START + HUGE], True),
        ([START + b"$20\r\n" + HUGE], False),
        ([START + b"$20\r\n", HUGE], False),
        ([START, b"$67108864\r\n"], False),
    ],
)
async def test_a_string_over_the_limit_is_refused_by_its_header(packets, is_refused):
    stream = stream_to(lambda args: b"+OK\r\n")
    stream.connection_made(Mock(is_closing=lambda: False))
    for packet in packets:
        stream.data_received(packet)
    assert stream.ended == is_refused
