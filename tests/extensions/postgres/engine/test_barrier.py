"""The requests that the commit barrier sends, and the replies with which it confirms a commit."""

import asyncio

import pytest

from tenfold.extensions.postgres.engine import wire_messages as messages
from tenfold.extensions.postgres.engine.barrier import COMMIT, FLUSHED, SNAPSHOT, Barrier

READY = messages.encode(messages.READY, b"I")


def encode_value(text):
    return len(text).to_bytes(4) + text


class ScriptedServer:
    """Takes the place of an open barrier's transport. `results` are those of the sessions that have waited."""

    def __init__(self, barrier):
        self.barrier = barrier
        self.requests = []
        self.write = self.requests.append
        self.results = []
        barrier.connection_made(self)
        barrier.data_received(READY + READY)  # for the login and for the prepared statements
        self.requests.clear()

    def abort(self):
        pass

    def add_session(self):
        self.barrier.confirm(self.results.append)

    def send_snapshot(self, snapshot):
        assert self.requests.pop() == SNAPSHOT
        self.barrier.data_received(messages.encode(messages.FUNCTION_RESULT, encode_value(snapshot)) + READY)

    def send_flushed(self, snapshot, is_flushed):
        assert self.requests.pop() == FLUSHED
        row = b"\0\2" + encode_value(snapshot) + encode_value(is_flushed)
        self.barrier.data_received(messages.encode(messages.DATA_ROW, row) + READY)


@pytest.fixture
async def server(monkeypatch):
    """A server whose barrier knows that a majority has the transactions below 10, and expects no further ones."""
    monkeypatch.setattr(Barrier, "_connect", lambda *_: asyncio.sleep(0))
    server = ScriptedServer(Barrier("server"))
    server.add_session()
    server.send_snapshot(b"10:10:")
    server.send_flushed(b"10:10:", b"t")
    server.add_session()
    server.send_flushed(b"10:10:", b"t")
    server.results.clear()
    yield server
    server.barrier.close()


async def test_a_read_costs_one_message_and_no_iteration_of_the_event_loop(server):
    for reads in range(1, 4):
        server.add_session()
        [request] = map(bytearray, server.requests)
        assert messages.take_message(request).startswith(messages.FUNCTION_CALL) and not request
        server.send_snapshot(b"10:10:")
        assert (server.results, server.requests) == ([True] * reads, [])


async def test_sessions_that_arrive_during_a_round_share_the_next_one(server):
    for _ in range(4):
        server.add_session()
    server.send_snapshot(b"10:10:")
    assert server.results == [True]
    server.add_session()
    await asyncio.sleep(0)
    server.send_snapshot(b"10:10:")
    assert (server.results, server.requests) == ([True] * 5, [])


async def test_a_snapshot_with_an_unconfirmed_commit_is_not_trusted_when_it_is_repeated(server):
    for _ in range(2):
        server.add_session()
        server.send_snapshot(b"11:11:")
        assert server.requests.pop() == FLUSHED
        server.barrier.data_received(messages.encode(messages.ERROR, b"Mcanceled\0\0") + READY)
    server.add_session()
    server.send_snapshot(b"11:11:")
    server.send_flushed(b"11:11:", b"f")
    assert (server.results, server.requests) == ([False, False], [COMMIT])


@pytest.mark.parametrize("is_closed_meanwhile", [False, True])
async def test_a_slow_disk_delays_new_commits_and_no_read(server, is_closed_meanwhile):
    synced = asyncio.get_running_loop().create_future()
    server.barrier._sync_delay = lambda: synced
    server.add_session()
    server.send_snapshot(b"10:10:")
    server.add_session()
    server.send_snapshot(b"11:11:")
    server.send_flushed(b"11:11:", b"t")
    server.add_session()
    assert (server.results, server.requests) == ([True], [])
    if is_closed_meanwhile:
        server.barrier.close()
    else:
        synced.set_result(None)
    await asyncio.sleep(0)
    assert server.results == ([True, False, False] if is_closed_meanwhile else [True, True])
