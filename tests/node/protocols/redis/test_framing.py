"""A client's input has the same replies wherever the reads split it, and they are those of the real redis-server."""

import asyncio
import random
import shutil
import socket
import subprocess
from itertools import pairwise
from unittest.mock import Mock

import pytest

from tenfold.client.cache import pack
from tenfold.node.engines.cache.reply import PendingReply
from tenfold.node.protocols.redis.framing import LINE_BYTES_MAX, PLAIN_REQUESTS_MIN, Framer
from tenfold.node.protocols.redis.stream import REQUEST_BYTES_MAX
from tests.node.protocols.redis.redis_world import DurableWorld, World
from tests.node.protocols.redis.streams import stream_to

ECHO = pack([b"ECHO", b"a"])
WARM_UP = ECHO * PLAIN_REQUESTS_MIN
"""After these requests, the framer takes its shortcut for common ones."""
VALID = [
    *(ECHO, b"\r\n", b"\n", b" \t\r\n", b"*0\r\n", b"*-1\r\n", b"*-7\r\n", b"ECHO b\r\n", b"ECHO 'c d'\n"),
    *(pack([b"ECHO", value]) for value in (b"", b"\r\n", b"*1\r\n$4\r\n", b"$4000000000\r\n", b"*2000000000\r\n")),
    *(pack([b"ECHO", b"\n" * size]) for size in (9, 10, 99, 100, 999, 1000, 1001)),
    *(pack([b"ECHO", *[b"x" * size] * count]) for size in (1, 120) for count in range(10)),
    *(b"*2\r.$4\r.ECHO..$1\r.e..", b"$4\r\n", b"+OK\r\n", b">2\r\n", b"~2000000000\r\n"),
]
INVALID = [
    *(b"*%b\r\n" % count for count in (b"x", b"", b"+1", b"01", b"-0", b"1 ", b"3000000000", b"-" + b"9" * 19)),
    *(b"*2\r\n$4\r\nECHO\r\n$%b\r\n" % size for size in (b"x", b"", b"-1", b"01", b"4000000000", b"9" * 5000)),
    *(b"*2\r\n$4\r\nECHO\r\n%b\r\n" % line for line in (b"", b"\n", b":1", b"+a", b"*2000000000", b"PING", b"\xff")),
    *(b'ECHO "a\r\n', b"ECHO 'a'b\r\n"),
]
TOO_LONG = [start + b"1" * (LINE_BYTES_MAX + 1) for start in (b"", b"*", b"*1\r\n$")]


def echo(args):
    """Answer ECHO as Redis does. Any other command gets an error, which `without_command_errors` shortens."""
    return b"$%d\r\n%b\r\n" % (len(args[1]), args[1]) if args[0] == b"ECHO" and len(args) == 2 else b"-ERR\r\n"


def connected_stream(handle_command):
    """Return a stream and the list of what it sends."""
    sent = []
    stream = stream_to(handle_command)
    stream.connection_made(Mock(is_closing=lambda: False, write=sent.append))
    return stream, sent


def replies_to(data, cuts=()):
    stream, sent = connected_stream(echo)
    for start, end in pairwise([0, *cuts, len(data)]):
        stream.data_received(data[start:end])
    return b"".join(sent)


def translate(data, cuts=(), limit=REQUEST_BYTES_MAX):
    framer = Framer(limit)
    output = b"".join(framer.translate(data[start:end]) for start, end in pairwise([0, *cuts, len(data)]))
    return output, str(framer.error)


def random_input(rng):
    ending = rng.choice([b"", rng.choice(INVALID) + ECHO])
    return rng.choice([b"", WARM_UP]) + b"".join(rng.choices(VALID, k=6)) + ending


def without_command_errors(replies):
    lines = replies.split(b"\r\n")
    return b"\r\n".join(b"-ERR" if line.startswith((b"-ERR unknown", b"-ERR wrong")) else line for line in lines)


def real_replies_to(port, data):
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection, connection.makefile("rb") as replies:
        connection.sendall(data if len(data) > LINE_BYTES_MAX else data + b"QUIT\r\n")  # It would end a long line.
        received = b""
        while line := replies.readline():
            received += line
            if line.startswith(b"-ERR Protocol"):  # Redis may now reset the connection.
                break
        return without_command_errors(received.removesuffix(b"+OK\r\n"))


async def test_an_empty_line_or_an_inline_command_may_follow_an_array():
    data = ECHO + b"\r\n" + ECHO + b"ECHO b\r\n" + ECHO
    assert replies_to(data) == replies_to(data, range(1, len(data))) == b"$1\r\na\r\n" * 2 + b"$1\r\nb\r\n$1\r\na\r\n"


@pytest.mark.long
@pytest.mark.parametrize("start", [b"", WARM_UP], ids=["new connection", "with the shortcut"])
def test_no_single_cut_changes_the_result(start):
    for request in VALID + INVALID:
        data = start + request + ECHO
        expected = translate(data)
        assert (expected[1] != "None") == (request in INVALID)
        for cut in {*range(len(start), len(data))[:60], *range(len(data))[-30:]}:
            assert translate(data, [cut]) == expected, (request, cut)


@pytest.mark.long
def test_damaged_input_has_one_result():
    rng = random.Random(1)
    for _ in range(1000):
        data = bytearray(random_input(rng))
        for _ in range(2):
            data[rng.randrange(len(data))] = rng.choice(b"*$\r\n019-x")
        cuts = sorted(rng.choices(range(len(data)), k=len(data) // 10))
        assert translate(bytes(data), cuts) == translate(bytes(data)), data


@pytest.mark.long
async def test_the_replies_are_those_of_redis(redis_port):
    rng = random.Random(1)
    single = [start + request + ECHO for start in (b"", WARM_UP) for request in VALID + INVALID]
    for data in [*single, *(ECHO + line for line in TOO_LONG), *(random_input(rng) for _ in range(60))]:
        cuts = sorted(rng.choices(range(len(data)), k=20))
        assert replies_to(data, cuts) == real_replies_to(redis_port, data), data[:300]


@pytest.mark.parametrize(("excess", "error"), [(0, "None"), (1, "too big inline request")])
def test_the_limit_of_a_line_is_exact(excess, error):
    data = b"x" * (LINE_BYTES_MAX + excess) + b"\n"
    assert {translate(data, cuts)[1] for cuts in ([], [1], [LINE_BYTES_MAX], [len(data) - 1])} == {error}


@pytest.mark.parametrize("excess", [0, 1])
def test_the_limit_of_a_request_is_exact(excess):
    request = pack([b"MSET", b"a", b"1" * 20, b"b", b"2" * 20])
    data, limit = ECHO + request + ECHO, len(request) - excess
    errors = {translate(data, [cut], limit)[1] for cut in range(len(data))}
    assert errors == {f"a request has more than {limit} bytes" if excess else "None"}


async def test_an_error_waits_for_the_replies_before_it():
    reply = PendingReply()
    stream, sent = connected_stream(lambda args: reply)
    stream.data_received(ECHO + b"*x\r\n")
    assert sent == []
    reply.set_reply(b"+OK\r\n")
    stream.flush()
    assert sent == [b"+OK\r\n", b"-ERR Protocol error: invalid multibulk length\r\n"]


async def test_nothing_runs_after_a_line_of_http():
    assert replies_to(ECHO + b"POST / HTTP/1.1\r\n\r\nECHO b\r\n") == b"$1\r\na\r\n"


@pytest.mark.long
async def test_invalid_input_after_quit_is_ignored():
    async with asyncio.timeout(30), World(nodes=1) as world:
        reader, writer = await asyncio.open_connection("127.0.0.1", world.port("n1"))
        writer.write(b"QUIT\r\n*x\r\n")
        assert await reader.read() == b"+OK\r\n"
        writer.close()


@pytest.mark.long
@pytest.mark.skipif(
    shutil.which("redis-cli") is None, reason="redis-cli is not installed; sudo apt install redis-tools"
)
@pytest.mark.parametrize("db", [0, 1], ids=["durable", "in memory"])
async def test_redis_cli_loads_a_file(db):
    lines = [pack([b"SET", b"%d" % key, b"a"]) if key % 3 else b"SET %d a\r\n" % key for key in range(3000)]
    async with asyncio.timeout(60), DurableWorld(nodes=1) as world:
        command = ["redis-cli", "-p", str(world.port("n1")), "-a", world.secret, "-n", str(db), "--pipe"]
        output = await asyncio.to_thread(subprocess.check_output, command, input=b"".join(lines), timeout=50)
        assert b"errors: 0, replies: 3000" in output
        assert await world.client(db=db).dbsize() == 3000
