"""The size limit of a RESP request holds wherever the network cuts it, and slow commands leave the loop to others."""

import asyncio
from unittest.mock import Mock

import pytest

from tenfold.node.replication.slices import OVERDRAFT_S
from tests.node.protocols.redis.streams import environment, stream_to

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


async def test_slow_commands_of_many_connections_are_spread_over_iterations_and_keep_their_order():
    command_s = 0.003
    executed = []
    env = environment(monotonic=lambda: len(executed) * command_s)
    streams = [stream_to(lambda args: executed.append(args[1]) or b"+OK\r\n", env) for _ in range(40)]
    for number, stream in enumerate(streams):
        stream.connection_made(Mock(is_closing=lambda: False, get_extra_info=lambda _: None))
        stream.data_received(b"ECHO %d-first\r\n" % number)
        stream.data_received(b"ECHO %d-second\r\n" % number)
        stream.eof_received()
    seen = 0
    async with asyncio.timeout(10):
        while not all(stream.transport.close.called for stream in streams):
            assert (len(executed) - seen) * command_s <= OVERDRAFT_S + 2 * command_s
            seen = len(executed)
            await asyncio.sleep(0)
    assert sorted(executed, key=lambda name: int(name.partition(b"-")[0])) == [
        b"%d-%s" % (number, word) for number in range(40) for word in (b"first", b"second")
    ]
