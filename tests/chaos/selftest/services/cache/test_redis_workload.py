"""How the Redis workload classifies the errors of redis-py."""

import asyncio
from functools import partial
from unittest.mock import MagicMock

import pytest

from tenfold.chaos.selftest.services.cache.redis.workload import RedisPyRegisters, connect
from tenfold.cluster.errors import TenfoldError

REPLIES = {b"HELLO": b"%1\r\n$5\r\nproto\r\n:3\r\n", b"HGET": b"$1\r\n1\r\n"}


async def serve_until_exec(exec_reply, reader, writer):
    """Accept every command, send `exec_reply` for EXEC, and close the connection."""
    while header := await reader.readline():
        lines = [await reader.readline() for _ in range(2 * int(header[1:]))]
        command = lines[1].strip()
        writer.write(exec_reply if command == b"EXEC" else REPLIES.get(command, b"+OK\r\n"))
        if command == b"EXEC":
            break
    writer.close()


@pytest.mark.parametrize(("exec_reply", "is_definite"), [(b"_\r\n", True), (b"", False)], ids=["aborted", "lost"])
async def test_only_a_transaction_that_the_server_aborted_has_definitely_failed(exec_reply, is_definite):
    async with await asyncio.start_server(partial(serve_until_exec, exec_reply), "127.0.0.1", 0) as server:
        context = MagicMock(shards=1, seed=1, rate_per_s=1.0)
        context.processes.variables = {"REDIS_URL": f"redis://127.0.0.1:{server.sockets[0].getsockname()[1]}"}
        client = connect(context, 0)
        with pytest.raises(TenfoldError) as raised:
            await RedisPyRegisters(client).compare_and_set("key", "value", version=1, deadline_s=30)
        await client.aclose()
    assert raised.value.definite is is_definite
