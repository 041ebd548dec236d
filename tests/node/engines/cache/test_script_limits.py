"""A script that exceeds a limit gets an error. It neither ends its node nor affects the next script."""

import subprocess
import sys

import pytest

CHILD = """
import asyncio, sys, time
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.resp import encode
from tenfold.node.engines.cache.scripting import runner

runner.MEMORY_BYTES_MAX, runner.REUSE_BYTES_MAX, runner.THREADS = 4 << 20, 1 << 20, 1
scripts = runner.ScriptRunner(time.monotonic)

async def call(command):
    return encode(b"x" * int(command.args[1]), 2)

async def run(source, argv=()):
    try:
        return (await scripts.run(source, [], argv, 2, call)).decode().strip()
    except RedisError as failure:
        return str(failure)

async def main():
    for number in range(10):
        await scripts.check(b"return '%d%b'" % (number, b"x" * 500_000))
    print(await run(b"return redis.pcall('GET', 5000000)"))
    print(await run(b"local all = {} for n = 1, 100 do all[n] = redis.call('GET', 100000 + n) end"))
    print(await run(b"local all for n = 1, 1e6 do all = {all, redis.sha1hex(n)} end"))
    print(await run(b"return #ARGV", [b"%d" % number for number in range(200_000)]))
    runner.MEMORY_BYTES_MAX = 64 << 20
    print(await run(b"return ('a'):rep(500000):find(('a?'):rep(500000))"))
    print(await run(b"return (('a?'):rep(500000):find(('a?'):rep(500000), 1, true))"))
    print(await run(b"table.insert(string, 'left behind') return 1"), await run(b"return string[1]"))

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def replies():
    """The scripts run in another process, because a defect would freeze or crash the interpreter."""
    child = subprocess.run([sys.executable, "-c", CHILD], capture_output=True, text=True, timeout=60, check=False)
    assert child.returncode == 0, child.stderr
    return child.stdout.splitlines()


@pytest.mark.long
def test_running_out_of_memory_while_receiving_a_value_stops_the_script(replies):
    assert replies[:4] == ["ERR the script needs more than 4 MiB of memory"] * 4


@pytest.mark.long
def test_a_pattern_that_would_overflow_the_stack_is_refused(replies):
    assert "pattern too complex" in replies[4] and replies[5] == ":1"


def test_a_script_leaves_nothing_in_a_library(replies):
    assert replies[6] == ":1 $-1"
