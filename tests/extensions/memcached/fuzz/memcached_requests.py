"""Memcached's text protocol.

Only MemcachedError escapes from the parser, and what it parses does not depend on how the network cuts the input. The
engine's command for each request on keys runs without an exception, and its reply can be rendered.
"""

from tenfold.extensions.memcached.protocols.memcached.errors import FatalError, MemcachedError
from tenfold.extensions.memcached.protocols.memcached.key_commands import ENGINE_COMMANDS, render_reply
from tenfold.extensions.memcached.protocols.memcached.parser import (
    LINE_PARSERS,
    STORAGE_COMMANDS,
    Request,
    RequestParser,
)
from tenfold.node.engines.cache.commands.table import TABLE
from tenfold.node.engines.cache.memory.memcached import MemcachedKeyspace, MemcachedState, cas_tokens
from tenfold.node.engines.cache.memory.usage import NodeMemory
from tenfold.node.engines.cache.resp import encode
from tests.fuzz.inputs import cut_into_pieces

INPUT_BYTES_MAX = 1024
DICTIONARY = [
    *sorted([*LINE_PARSERS, *STORAGE_COMMANDS]),
    *(b" ", b"\r\n", b"\n", b" noreply", b"ms ", b"\x80", b"HTTP/", b"-", b"+", b"k" * 251),
    *(b"%d" % number for number in (0, -1, 2**20 + 1, 2**32, 2**63, 2**64 - 1, 2**64)),
]


def seeds():
    return [
        b"set a 5 100 2\r\n10\r\nincr a 1\r\ndecr a 20 noreply\r\ngets a b\r\n",
        b"add a 0 0 1 noreply\r\nx\r\nappend a 0 0 1\r\ny\r\nprepend a 0 0 0\r\n\r\ngat 10 a\r\n",
        b"set a 0 0 1\r\nx\r\ncas a 0 -1 1 1\r\ny\r\ntouch a 5\r\ndelete a 0\r\n",
        b"ms a 2\r\nhi\r\nflush_all 10\r\nstats settings\r\nverbosity 1\r\nset a 0 0 2000000\r\nxx",
    ]


def parse(pieces):
    """Return the requests and the error replies in order."""
    parser = RequestParser()
    outcomes = []
    for piece in pieces:
        parser.feed(piece)
        while True:
            try:
                request = parser.next_request()
            except FatalError as error:
                return [*outcomes, error.reply]
            except MemcachedError as error:
                outcomes.append(error.reply)
                continue
            if request is None:
                break
            outcomes.append(request)
    return outcomes


def check(data):
    outcomes = parse([data])
    assert parse(cut_into_pieces(data)) == outcomes
    space = MemcachedKeyspace(
        lambda: 1, NodeMemory(1 << 20), lambda db, key: None, MemcachedState(), cas_tokens(0, 1, 1)
    )
    for request in outcomes:
        if isinstance(request, Request) and not request.is_too_large:
            for key in request.keys:
                result = TABLE[ENGINE_COMMANDS[request.name]].function(space, key, *request.arguments)
                space.finish_write(key)
                text = render_reply(request, key, encode(result, 2), is_last_key=True)
                assert text == b"" if request.noreply else text.endswith(b"\r\n")
