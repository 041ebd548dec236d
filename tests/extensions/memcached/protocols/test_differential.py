"""Tenfold and a real `memcached` give the same replies, and libmemcached's `memccapable` accepts Tenfold."""

import asyncio
import getpass
import random
import re
import shutil
import time
from contextlib import closing

import pytest

from tenfold.cluster.local.free_ports import free_ports
from tests.extensions.memcached.protocols.memcached_world import MemcachedWorld, Wire

KEYS = [b"a", b"b", b"c", b"noreply", "é".encode(), b"{tag}x", b"k" * 250]
VALUES = [b"", b"0", b"7", b"100", b" +1", b"5 x", b"-5", b"007", b"x", b"a\r\nb", b"\0\xff", b"%d" % (2**64 - 1)]
DELTAS = [0, 1, 95, 2**63, 2**64 - 1]
TOKEN = re.compile(rb"(VALUE (\S+) \d+ \d+) (\d+)\r\n")
COMPARED_FIGURES = """cmd_get cmd_set cmd_flush cmd_touch get_hits get_misses delete_hits delete_misses incr_hits
    incr_misses decr_hits decr_misses cas_hits cas_misses cas_badval touch_hits touch_misses"""
LONG_KEY = b"k" * 251
OVERSIZED = b" 0 0 1048577\r\n" + b"x" * 1048577
EDGE_CASES = [
    *b"""|get|gat|gat 1|gat x a|GET a| get  a |get a\nget a|set a|set a 0 0|set a 0 0 -1|set a 0 0 2147483646|incr a
    |incr a x|incr a -1|incr a 18446744073709551616|incr a 1 x|incr a 1 x y|incr a x noreply|incr a noreply|delete
    |delete a 0|delete a 1|delete a 0 noreply|delete a 1 noreply|delete a b c d|touch a|touch a x|touch a 1 x
    |flush_all x|flush_all 0 noreply|flush_all noreply|flush_all 1 2 3|flush_all -1|flush_all x noreply|verbosity
    |verbosity x|verbosity 0|verbosity noreply|verbosity 0 noreply|verbosity 1 2 3|stats x|gat -1 a a|nonsense a
    """.replace(b"\n    ", b"").split(b"|"),
    *(b"set a %b\r\nx" % words for words in (b"0 0 1 x", b"0 0 1 x y", b"-1 0 1", b"+1 0 +1", b"0 x 1 noreply")),
    *(b"cas a %b\r\nx" % words for words in (b"0 0 1", b"0 0 1 x", b"0 0 1 0")),
    *(line % LONG_KEY for line in (b"get a %b", b"set %b 0 0 1\r\nx", b"incr %b 1", b"touch %b 1", b"delete %b")),
    b"set a 0 0 1\r\nxy",
    b"set a 0 0 1 noreply\r\nxyz",
    b"set a" + OVERSIZED,
    b"replace a" + OVERSIZED,
    b"append a 0 0 600000\r\n%b\r\nprepend a 0 0 600000\r\n%b" % (b"x" * 600_000, b"y" * 600_000),
]


def require(program, package):
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed; sudo apt install {package}")


@pytest.fixture
async def reference():
    """A connection to a real server."""
    require("memcached", "memcached")
    (port,) = free_ports(1)
    options = "-l", "127.0.0.1", "-p", str(port), "-u", getpass.getuser(), "-t", "1"
    # Its background threads could hold an item during `decr`, which it then would not pad with spaces.
    server = await asyncio.create_subprocess_exec("memcached", *options, "-o", "no_lru_maintainer,no_lru_crawler")
    try:
        wire = None
        while wire is None:
            assert server.returncode is None, "memcached did not start"
            try:
                wire = await Wire.connect(port)
            except OSError:
                await asyncio.sleep(0.01)
        with closing(wire.writer):
            yield wire
    finally:
        server.kill()
        await server.wait()


class Side:
    """One server's connection. Its CAS tokens are replaced by their positions among those of their key."""

    def __init__(self, wire):
        self.wire = wire
        self.tokens = {key: [b"0"] for key in KEYS}

    async def send(self, request):
        if request.startswith(b"cas "):
            tokens = self.tokens[request.split()[1]]
            request = request.replace(b"LATEST", tokens[-1]).replace(b"EARLIER", tokens[len(tokens) // 2])
        return TOKEN.sub(self._hide_token, await self.wire.send(request))

    def _hide_token(self, match):
        header, key, token = match.groups()
        if token not in self.tokens[key]:
            self.tokens[key].append(token)
        return b"%b #%d\r\n" % (header, self.tokens[key].index(token))


def random_request(draw):
    key = draw.choice(KEYS)
    keys = b" ".join(draw.choices(KEYS, k=draw.randint(1, 4)))
    value = draw.choice(VALUES)
    exptime = draw.choice([0, 0, 0, 3600, 2_592_000, 2_592_001, -1, int(time.time()) + 3600])
    item = b"%b %d %d %d" % (key, draw.choice([0, 1, 2**32 - 1]), exptime, len(value))
    noreply = draw.choice([b"", b"", b"", b" noreply"])
    weighted = [
        (8, b"%b %b%b\r\n%b" % (draw.choice([b"set", b"add", b"replace"]), item, noreply, value)),
        (2, b"%b %b%b\r\n%b" % (draw.choice([b"append", b"prepend"]), item, noreply, value)),
        (4, b"cas %b %b%b\r\n%b" % (item, draw.choice([b"LATEST", b"LATEST", b"EARLIER"]), noreply, value)),
        (8, b"%b %b" % (draw.choice([b"get", b"gets", b"gets"]), keys)),
        (1, b"%b %d %b" % (draw.choice([b"gat", b"gats"]), exptime, keys)),
        (5, b"%b %b %d%b" % (draw.choice([b"incr", b"decr"]), key, draw.choice(DELTAS), noreply)),
        (1, b"touch %b %d%b" % (key, exptime, noreply)),
        (1, b"delete %b%b" % (key, noreply)),
        (0.1, b"flush_all" + noreply),
    ]
    weights, requests = zip(*weighted, strict=True)
    return draw.choices(requests, weights)[0]


# A world has one deadline for all its requests, so more requests take more seeds.
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.extended) for seed in range(2, 8))])
@pytest.mark.long
async def test_random_and_malformed_requests_get_the_replies_of_memcached(reference, seed):
    draw = random.Random(seed)
    async with MemcachedWorld() as world:
        ours = Side(await world.connect())
        theirs = Side(reference)
        for number in range(1500):
            request = random_request(draw)
            assert await ours.send(request) == await theirs.send(request), (number, request)
        our_figures, their_figures = await ours.wire.statistics(), await reference.statistics()
        for name in COMPARED_FIGURES.split():
            assert our_figures[name] == their_figures[name] > 0, name
        for case in EDGE_CASES:
            for request in (b"set a 3 0 1\r\n5", case, b"get a"):
                assert await ours.send(request) == await theirs.send(request), case[:100]


async def test_memccapable_passes_its_tests_of_the_text_protocol():
    require("memccapable", "libmemcached-tools")
    async with MemcachedWorld() as world:
        options = "-a", "-h", "127.0.0.1", "-p", str(world.endpoints["n1"].ports["memcached"]), "-t", "60"
        process = await asyncio.create_subprocess_exec("memccapable", *options, stdout=asyncio.subprocess.PIPE)
        output, _ = await process.communicate()
    assert process.returncode == 0 and output.count(b"[pass]") >= 27, output.decode()
