"""The size limit of a RESP request holds wherever the network cuts it."""

from unittest.mock import MagicMock, Mock

import pytest

from tenfold.node.protocols.redis.stream import RespStream

START = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n"
HUGE = b"$4000000000\r\n"


class Acknowledging(RespStream):
    def handle_command(self, args):
        return b"+OK\r\n"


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
    stream = Acknowledging(Mock(executor=Mock(turn=0)), MagicMock(is_active=False), Mock(wants_sample=False))
    stream.connection_made(Mock(is_closing=lambda: False))
    for packet in packets:
        stream.data_received(packet)
    assert stream.ended == is_refused
