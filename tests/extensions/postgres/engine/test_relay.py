"""Failures while the relay checks whether it may use a new connection to the primary."""

import asyncio

import pytest

from tenfold.extensions.postgres.engine.relay import Relay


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
