"""Which input may skip the parser."""

import pytest

from tenfold.cluster.limits import MIB
from tenfold.extensions.memcached.protocols.memcached.batched_sets import parse_plain_set


def test_a_whole_set_becomes_a_command():
    assert parse_plain_set(b"set a 7 60 2\r\n\r\n\r\n") == [b"_MCSET", b"a", b"7", b"60", b"\r\n"]


@pytest.mark.parametrize(
    "data",
    [
        b"set a 0 0 0\r\n",
        b"set a 0 0 2\r\n\r\n",
        b"set a 0 0 1\r\nxyz",
        b"set a 0 0 1\r\nx\r\nget a\r\n",
        b"set a 0 0 1 noreply\r\nx\r\n",
        b"set a 4294967296 0 1\r\nx\r\n",
        pytest.param(b"set %b 0 0 1\r\nx\r\n" % (b"k" * 251), id="long key"),
        pytest.param(b"set a 0 0 %d\r\n%b\r\n" % (MIB + 1, b"x" * (MIB + 1)), id="large value"),
    ],
)
def test_anything_else_is_left_to_the_parser(data):
    assert parse_plain_set(data) is None
