"""Failures while the relay checks whether it may use a new connection to the primary."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tenfold.extensions.postgres.engine.ports import Ports
from tenfold.extensions.postgres.engine.relay import Relay
from tenfold.extensions.postgres.engine.standby import Standby
from tenfold.node.faults.node_faults import NodeFaults


@pytest.mark.parametrize("failure", ["the primary disconnects", "the check raises"])
async def test_the_standby_is_disconnected_so_that_it_tries_again(tmp_path, failure):
    relay = Relay()
    primary_path = str(tmp_path / "primary")
    relay_path = str(tmp_path / "relay")
    primary_closed = asyncio.Event()

    async def serve(reader, writer):
        if failure == "the primary disconnects":
            writer.write_eof()
        await reader.read()
        writer.close()
        primary_closed.set()

    async def may_connect(target):
        if failure == "the check raises":
            raise OSError("too many open files")
        await primary_closed.wait()
        return True

    relay.wait_until_ready = AsyncMock(return_value=True)
    relay.may_connect = may_connect
    relay.set_target(primary_path)
    async with (
        asyncio.timeout(10),
        await asyncio.start_unix_server(serve, primary_path),
        await relay.listen(relay_path),
    ):
        reader, writer = await asyncio.open_unix_connection(relay_path)
        assert await reader.read() == b""
        writer.close()
        await primary_closed.wait()


@pytest.mark.parametrize("check", ["wait_until_ready", "may_connect"])
async def test_a_new_target_ends_an_attempt_that_waits_for_the_old_one(tmp_path, check):
    relay = Relay()
    is_checking = asyncio.Event()

    async def hang(target):
        is_checking.set()
        await asyncio.Event().wait()

    async def serve(reader, writer):
        await reader.read()
        writer.close()

    relay.wait_until_ready = relay.may_connect = AsyncMock(return_value=True)
    setattr(relay, check, hang)
    relay.set_target(str(tmp_path / "old"))
    async with (
        asyncio.timeout(10),
        await asyncio.start_unix_server(serve, tmp_path / "old"),
        await relay.listen(str(tmp_path / "relay")),
    ):
        reader, writer = await asyncio.open_unix_connection(tmp_path / "relay")
        await is_checking.wait()
        assert relay.connection is None
        relay.set_target(str(tmp_path / "new"))
        assert await reader.read() == b""
        writer.close()


async def test_no_silent_connection_is_open_while_the_primary_is_queried(tmp_path):
    """A server that is shutting down would wait for that connection, and leave the query unanswered meanwhile."""
    events = []

    async def probe_wal_sender(path):
        _, writer = await asyncio.open_unix_connection(path)
        writer.write(b"query")
        writer.close()
        return False

    async def serve(reader, writer):
        events.append(None)
        position = len(events) - 1
        events[position] = await reader.read(100)
        writer.close()

    relay = Relay()
    client = SimpleNamespace(kv=SimpleNamespace(get=AsyncMock(return_value=SimpleNamespace(value=b"", version=1))))
    server = SimpleNamespace(probe_wal_sender=probe_wal_sender)
    Standby(Ports(client, server, relay, None, NodeFaults("").clock, list, None))
    relay.set_target(str(tmp_path / "primary"))
    async with (
        asyncio.timeout(10),
        await asyncio.start_unix_server(serve, tmp_path / "primary"),
        await relay.listen(str(tmp_path / "relay")),
    ):
        reader, writer = await asyncio.open_unix_connection(tmp_path / "relay")
        writer.write(b"stream")
        await reader.read()
        writer.close()
    assert events == [b"query", b"stream"]
