"""What the parser refuses by name or by size. test_differential.py covers the errors that Memcached has too."""

import pytest
from structlog.testing import capture_logs

from tenfold.extensions.memcached.protocols.memcached.errors import FatalError, MemcachedError
from tenfold.extensions.memcached.protocols.memcached.parser import KEYS_MAX, LINE_BYTES_MAX, Request, RequestParser


def parser_with(data):
    parser = RequestParser()
    parser.feed(data)
    return parser


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"mg a v", "CLIENT_ERROR the meta command mg is not supported"),
        (b"ms a 9 T0\r\nflush_all", "CLIENT_ERROR the meta command ms is not supported"),
        (b"shutdown", "CLIENT_ERROR shutdown is not supported"),
        (b"set a 4294967296 0 1", "CLIENT_ERROR bad command line format"),
        (b"touch a " + b"1" * 5000, "CLIENT_ERROR invalid exptime"),
        (b"get" + b" k" * (KEYS_MAX + 1), "must have at most 50000"),
    ],
    ids=lambda value: str(value[:20]),
)
def test_a_refused_request_leaves_the_next_one_intact(data, message):
    parser = parser_with(data + b"\r\nget a\r\n")
    with pytest.raises(MemcachedError, match=message) as raised:
        parser.next_request()
    assert not isinstance(raised.value, FatalError)
    assert parser.next_request() == Request("get", [b"a"])


def test_an_oversized_value_is_refused_before_it_arrives_and_is_never_buffered():
    parser = parser_with(b"add a 0 0 3000000\r\n")
    assert parser.next_request().is_too_large
    for _ in range(3):
        parser.feed(b"get b\r\n.\r\n" * 100_000)
        assert parser.buffered_bytes == 0
    parser.feed(b"\r\nget a\r\n")
    assert parser.next_request() == Request("get", [b"a"])


def test_a_binary_request_gets_a_binary_refusal_with_its_opcode_and_reference():
    with pytest.raises(FatalError) as raised:
        parser_with(b"\x80\x0b" + bytes(10) + b"mine" + bytes(8)).next_request()
    header, body = raised.value.reply[:24], raised.value.reply[24:]
    assert header == b"\x81\x0b\0\0\0\0\0\x83" + len(body).to_bytes(4) + b"mine" + bytes(8)
    assert b"binary protocol is not supported" in body


def test_a_binary_read_of_libmemcached_gets_no_reply_that_it_would_take_for_a_miss():
    with capture_logs() as lines, pytest.raises(FatalError) as raised:
        parser_with(b"\x80\x0d" + bytes(22)).next_request()
    assert raised.value.reply == b""
    assert "binary=False" in lines[0]["event"]


@pytest.mark.parametrize("data", [b"POST / HTTP/1.1\r\n\r\nflush_all\r\n", b"x" * LINE_BYTES_MAX], ids=["http", "long"])
def test_http_and_an_endless_line_end_the_connection(data):
    with pytest.raises(FatalError):
        parser_with(data).next_request()
