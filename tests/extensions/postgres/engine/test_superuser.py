"""The node's own queries against servers that hang, reject the connection or give up on replication."""

import asyncio
import contextlib

import pytest

from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.sockets import SERVER_SOCKET
from tenfold.extensions.postgres.engine.superuser import ReadingSession, query
from tenfold.extensions.postgres.engine.wire_messages import TERMINATE, encode

READY = encode(b"Z", b"I")
LOGGED_IN = encode(b"R", bytes(4)) + encode(b"S", b"client_encoding\0UTF8\0") + READY
COMMITTED = encode(b"C", b"COMMIT\0") + READY


@contextlib.asynccontextmanager
async def scripted_server(folder, *responses):
    """Answer the first requests of each connection with `responses`. Yield the path and a queue of later requests."""
    unanswered = asyncio.Queue()

    async def serve(reader, writer):
        with contextlib.closing(writer):
            for response in responses:
                await reader.read(10_000)
                writer.write(response)
            while request := await reader.read(10_000):
                unanswered.put_nowait(request)

    path = str(folder / SERVER_SOCKET)
    async with asyncio.timeout(30), await asyncio.start_unix_server(serve, path):
        yield path, unanswered


@pytest.mark.parametrize("responses", [(), (LOGGED_IN,)], ids=["at login", "in the query"])
async def test_a_query_to_a_hung_server_is_cancelled_at_once(tmp_path, responses):
    async with scripted_server(tmp_path, *responses) as (path, unanswered):
        task = asyncio.create_task(query(path, "select 1"))
        await unanswered.get()
        task.cancel()
        await asyncio.sleep(0)
        assert task.cancelled()


async def test_a_cancelled_read_closes_its_connection_and_the_next_read_opens_another(tmp_path):
    async with scripted_server(tmp_path, LOGGED_IN) as (path, unanswered):
        session = ReadingSession(path)
        for statement in (b"select 1", b"select 2"):
            task = asyncio.create_task(session.read(statement, ()))
            assert statement in await unanswered.get()
            task.cancel()
            assert await unanswered.get() == encode(TERMINATE)


async def test_a_rejected_connection_reports_its_sqlstate_in_any_language(tmp_path):
    rejection = encode(b"E", b"SFATAL\0VFATAL\0C53300\0Mschon zu viele Verbindungen\0\0")
    async with scripted_server(tmp_path, rejection) as (path, _):
        with pytest.raises(ServerError, match="53300: schon zu viele"):
            await query(path, "select 1")


@pytest.mark.parametrize("folder", [".", "missing"])
async def test_a_server_that_does_not_run_is_a_connection_failure(tmp_path, folder):
    with pytest.raises(ServerError, match="08006"):
        await query(str(tmp_path / folder / SERVER_SOCKET), "select 1")


async def test_a_commit_that_stopped_waiting_for_the_standbys_is_an_error(tmp_path):
    warning = encode(b"N", b"SWARNING\0C01000\0Mcanceling wait\0RSyncRepWaitForLSN\0\0")
    async with scripted_server(tmp_path, LOGGED_IN, warning + COMMITTED) as (path, _):
        with pytest.raises(ServerError, match="01000: canceling wait"):
            await query(path, "commit")


async def test_the_libpq_variables_of_the_user_are_ignored(tmp_path, monkeypatch):
    monkeypatch.setenv("PGSERVICE", "nowhere")
    async with scripted_server(tmp_path, LOGGED_IN, COMMITTED) as (path, _):
        assert await query(path, "commit") == []
