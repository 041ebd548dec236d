"""Bolt's messages, and the parameters in them. Only BoltError and GraphError escape."""

from contextlib import suppress

from tenfold.extensions.graph.engine.errors import GraphError
from tenfold.extensions.graph.engine.values import encoding
from tenfold.extensions.graph.protocols.bolt import codec
from tenfold.extensions.graph.protocols.bolt.errors import BoltError
from tenfold.extensions.graph.protocols.bolt.options import TransactionOptions, parse_options

INPUT_BYTES_MAX = 400
DICTIONARY = [
    *(b"\xb1", b"\xa1", b"\x91", b"\xd2\xff\xff\xff\xff", b"\xd6\xff\xff\xff\xff", b"\xc1", b"\xcc\1"),
]


def seeds():
    return [
        b"\xb3\x10\x88RETURN 1\xa1\x81p\x92\1\xb1D\1\xa1\x82db\x81g",
        b"\xb1\x11\xa2\x84mode\x81r\x8atx_timeout\x10",
        b"\xb3\x10\x80\xa1\x81p\x93\xb3i\1\2\x83UTC\xb4E\1\2\3\4\xb2T\1\2\xa0",
    ]


def check(data):
    with suppress(BoltError, GraphError):
        check_message(data)


def check_message(message):
    request = codec.decode_request(message)
    if request.tag is codec.Tag.RUN:
        encoding.encode(encoding.decode(codec.encode_parameters(request.fields[1])))
    if request.tag in (codec.Tag.RUN, codec.Tag.BEGIN):
        parse_options(request.fields[-1], TransactionOptions)
