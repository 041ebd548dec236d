"""The Postgres proxy against fake servers: startup, failover, handoff and commits. The last test uses real ones."""

import asyncio
import contextlib
import os
import socket
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import psycopg
import pytest
from structlog.testing import capture_logs

from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.security import local_user
from tenfold.extensions.postgres.commands.replication import query_standby_lags
from tenfold.extensions.postgres.engine.errors import ServerError
from tenfold.extensions.postgres.engine.sockets import HANDOFF_SOCKET, SERVER_SOCKET
from tenfold.extensions.postgres.engine.superuser import query
from tenfold.extensions.postgres.engine.wire_messages import encode, encode_startup_message, parse_startup_message
from tenfold.extensions.postgres.protocols.postgres import client_connection
from tenfold.extensions.postgres.protocols.postgres.client_connection import ClientConnection
from tenfold.extensions.postgres.protocols.postgres.handoff import ACCEPT, CONFIRM, RECEIVED_BYTES_MAX, HandoffListener
from tenfold.extensions.postgres.protocols.postgres.proxy import Proxy, Route

STANDBYS = "select application_name, pid from pg_stat_replication where state = 'streaming' order by 1"
TIMEOUT_S = 60


def startup(**parameters):
    return encode_startup_message(b"\0\3\0\0", {name.encode(): value for name, value in parameters.items()})


def test_a_repeated_startup_parameter_counts_once():
    repeated = startup(user=b"ann", database=b"user", options=b"").replace(b"options\0\0", b"user\0postgres\0")
    assert parse_startup_message(repeated) == {b"user": b"postgres", b"database": b"user"}
    assert encode_startup_message(repeated[4:8], parse_startup_message(repeated)).count(b"user\0") == 2


DEFAULT_STARTUP = startup(user=b"tenfold")


READY = encode(b"Z", b"I")
LAST, NEXT, HELLO = (encode(b"S", b"server\0%b\0" % name) for name in (b"last", b"next", b"hello"))


class ManualBarrier:
    """The test decides when, and whether, commits are confirmed."""

    def __init__(self):
        self.waiting = asyncio.Queue()
        self.confirm = self.waiting.put_nowait

    async def wait_until_open(self):
        return True


class FakeBarrierProxy(Proxy):
    """A proxy whose commit barrier the test controls."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.barrier = ManualBarrier()

    def get_barrier(self, server):
        return self.barrier


class LeaseWatchingProxy(FakeBarrierProxy):
    """A proxy that sets `lease_checked` when a connection reads the end of the lease."""

    def __init__(self):
        self.lease_checked = asyncio.Event()
        super().__init__()

    @property
    def lease_valid_until(self):
        self.lease_checked.set()
        return self._until

    @lease_valid_until.setter
    def lease_valid_until(self, until):
        self._until = until


async def connect_client(proxy, stack, first_message=DEFAULT_STARTUP):
    """Connect a client to `proxy`, send its first message, and return its reader and writer."""
    listening = asyncio.get_running_loop().create_server(lambda: ClientConnection(proxy), "127.0.0.1", 0)
    listener = await stack.enter_async_context(await listening)
    reader, writer = await asyncio.open_connection(*listener.sockets[0].getsockname())
    stack.callback(writer.close)
    writer.write(first_message)
    return reader, writer


async def start_fake_server(greeting, path, stack):
    """Start a server that sends `greeting` and then hangs. Return a queue with one item per connection."""
    arrivals = asyncio.Queue()

    async def answer(reader, writer):
        writer.write(greeting)
        arrivals.put_nowait(None)
        await reader.read()
        writer.close()

    await stack.enter_async_context(await asyncio.start_unix_server(answer, path))
    return arrivals


@pytest.mark.parametrize("size", [10, 100_000])
async def test_what_a_client_sends_during_a_reset_is_forwarded_afterwards(size):
    proxy, reset = Proxy(), asyncio.get_running_loop().create_future()
    proxy.pending_reset = lambda may_write: None if reset.done() else reset
    connection = ClientConnection(proxy)
    connection.transport = transport = Mock(is_closing=lambda: False)
    connection._interceptor = interceptor = Mock()
    connection.data_received(b"a" * size)
    await asyncio.sleep(0)
    reset.set_result(None)
    connection.data_received(b"b")  # It must not overtake what is held.
    interceptor.feed.assert_not_called()
    await asyncio.sleep(0)
    interceptor.feed.assert_called_once_with(b"a" * size + b"b")
    assert transport.pause_reading.called == transport.resume_reading.called == (size > 10)


async def test_why_a_server_rejects_the_barrier_is_logged_once(tmp_path):
    async def reject(reader, writer):
        with contextlib.closing(writer):
            await reader.read(10_000)
            writer.write(encode(b"E", b"SFATAL\0VFATAL\0C53300\0Mtoo many clients\0\0"))

    path = str(tmp_path / SERVER_SOCKET)
    proxy = Proxy()
    async with await asyncio.start_unix_server(reject, path):
        with capture_logs() as lines:
            for _ in range(3):
                assert not await proxy.get_barrier(path).wait_until_open()
    assert [line["error"] for line in lines] == ["too many clients"]


async def test_a_client_does_not_log_in_to_a_primary_that_has_restarted_as_a_standby(tmp_path):
    users = asyncio.Queue()

    async def answer(is_standby, reader, writer):
        """Like Postgres, report the role only after the login, for which a client needs a password."""
        with contextlib.closing(writer):
            user = parse_startup_message(await reader.read(10_000))[b"user"]
            users.put_nowait(user)
            if user == b"tenfold":
                writer.write(LAST if is_standby else NEXT)
            else:
                writer.write(encode(b"S", b"in_hot_standby\0%b\0" % (b"on" if is_standby else b"off")) + READY)
            while await reader.read(10_000):
                writer.write(READY)

    proxy = Proxy()
    proxy.lease_valid_until = float("inf")
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        for name in ("last", "next"):
            server = await asyncio.start_unix_server(partial(answer, name == "last"), tmp_path / name)
            await stack.enter_async_context(server)
        stack.callback(proxy.close)
        proxy.set_primary(str(tmp_path / "last"))
        reader, _ = await connect_client(proxy, stack)
        assert b"tenfold" not in {await users.get(), await users.get()}
        proxy.set_primary(str(tmp_path / "next"))
        assert await reader.readexactly(len(NEXT)) == NEXT


@pytest.mark.parametrize("user", [b"tenfold", b"postgres"])
async def test_the_default_role_does_not_wait_for_the_lookups_of_other_roles(tmp_path, user):
    proxy = Proxy()
    proxy.set_primary(str(tmp_path / SERVER_SOCKET))
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        arrivals = await start_fake_server(b"", proxy.primary, stack)
        stack.callback(asyncio.create_task(proxy.choose_route({b"user": b"app"})).cancel)
        await arrivals.get()
        route = await proxy.choose_route({b"user": user})
    assert (route.server, route.parameters[b"user"]) == (proxy.primary, b"tenfold")


@pytest.fixture
async def superuser_proxy(tmp_path):
    proxy = FakeBarrierProxy()
    proxy.has_superuser_clients = True
    proxy.lease_valid_until = float("inf")
    async with contextlib.AsyncExitStack() as stack:
        await start_fake_server(HELLO, tmp_path / "primary", stack)
        proxy.set_primary(str(tmp_path / "primary"))
        yield proxy


@pytest.mark.parametrize("first_message", [DEFAULT_STARTUP, startup(user=b"app", database=b"shop@standby")])
@pytest.mark.parametrize(
    "stranger",
    [("os", SimpleNamespace(geteuid=lambda: os.geteuid() + 1)), ("_find_peer_socket", lambda *_: None)],
    ids=["another user", "the kernel cannot tell"],
)
async def test_with_a_superuser_only_the_own_user_is_served(superuser_proxy, monkeypatch, first_message, stranger):
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        reader, _ = await connect_client(superuser_proxy, stack)
        assert await reader.readexactly(len(HELLO)) == HELLO
        monkeypatch.setattr(local_user, *stranger)
        reader, _ = await connect_client(superuser_proxy, stack, first_message)
        assert b"C28000\0Mthis cluster has a superuser" in await reader.read(1000)


async def test_superusers_leave_the_reserved_connections_free(superuser_proxy, monkeypatch):
    monkeypatch.setattr("tenfold.extensions.postgres.protocols.postgres.proxy.CLIENT_CONNECTIONS_MAX", 2)
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        clients = await asyncio.gather(*(connect_client(superuser_proxy, stack) for _ in range(4)))
        replies = [await reader.read(1000) for reader, _ in clients]
        assert (replies.count(HELLO), sum(b"C53300" in reply for reply in replies)) == (2, 2)
        clients[replies.index(HELLO)][1].close()
        while superuser_proxy.is_full(superuser_proxy.primary):
            await asyncio.sleep(0.01)
        reader, _ = await connect_client(superuser_proxy, stack)
        assert await reader.read(1000) == HELLO


async def test_a_client_that_connects_during_a_failover_receives_only_from_the_new_primary(tmp_path):
    proxy = LeaseWatchingProxy()
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        await start_fake_server(LAST, tmp_path / "last", stack)
        await start_fake_server(NEXT, tmp_path / "next", stack)
        proxy.set_primary(str(tmp_path / "last"))
        reader, _ = await connect_client(proxy, stack)
        await proxy.lease_checked.wait()
        proxy.set_primary(str(tmp_path / "next"))
        proxy.lease_valid_until = float("inf")
        assert await reader.readexactly(len(NEXT)) == NEXT


@pytest.mark.parametrize(
    ("greeting", "attempts"),
    [
        # It is a standby although its lease lasts. A second attempt shows that the first was not accepted.
        (b"S\0\0\0\x16in_hot_standby\0on\0", 2),
        (b"", 1),  # it hangs
    ],
)
async def test_a_client_of_a_primary_that_cannot_serve_gets_the_next_primary(tmp_path, greeting, attempts):
    proxy = FakeBarrierProxy()
    proxy.lease_valid_until = float("inf")
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        arrivals = await start_fake_server(greeting, tmp_path / "last", stack)
        await start_fake_server(NEXT, tmp_path / "next", stack)
        proxy.set_primary(str(tmp_path / "last"))
        reader, _ = await connect_client(proxy, stack)
        for _ in range(attempts):
            await arrivals.get()
        proxy.set_primary(str(tmp_path / "next"))
        assert await reader.readexactly(len(NEXT)) == NEXT


async def test_a_client_that_disconnects_stops_waiting_for_a_primary():
    waiting, stopped_waiting = asyncio.Event(), asyncio.Event()

    class NoPrimaryProxy(FakeBarrierProxy):
        async def choose_route(self, parameters):
            waiting.set()
            try:
                await asyncio.Event().wait()
            finally:
                stopped_waiting.set()

    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        _, writer = await connect_client(NoPrimaryProxy(), stack)
        await waiting.wait()
        writer.close()
        await stopped_waiting.wait()


def two_proxies(tmp_path):
    """Return the proxies of two nodes. The first node has the primary."""
    paths = [str(tmp_path / name) for name in ("first", SERVER_SOCKET)]
    proxies = [FakeBarrierProxy(local_server=path) for path in reversed(paths)]
    for proxy in proxies:
        proxy.lease_valid_until = float("inf")
        proxy.set_primary(paths[1])
    return proxies


async def test_the_node_of_the_primary_adopts_a_client_and_can_end_its_connection(tmp_path):
    primary_proxy, standby_proxy = two_proxies(tmp_path)
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        stack.callback(
            HandoffListener(
                str(tmp_path / HANDOFF_SOCKET),
                lambda: primary_proxy.has_local_primary,
                partial(ClientConnection, primary_proxy),
            ).close
        )
        await start_fake_server(HELLO, tmp_path / SERVER_SOCKET, stack)
        reader, _ = await connect_client(standby_proxy, stack)
        assert await reader.readexactly(len(HELLO)) == HELLO
        (session,) = primary_proxy.sessions
        session.transport.close()
        assert not await reader.read()


async def test_a_client_handed_to_a_hung_node_is_disconnected_when_the_primary_changes(tmp_path):
    _, standby_proxy = two_proxies(tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as node, contextlib.ExitStack() as cleanup:
        node.bind(str(tmp_path / HANDOFF_SOCKET))
        node.listen()

        def accept_offer():
            link, _ = node.accept()
            cleanup.enter_context(link)
            _, (client,), _, _ = socket.recv_fds(link, RECEIVED_BYTES_MAX, 1)
            cleanup.callback(os.close, client)
            link.send(ACCEPT)
            return link.recv(1)

        async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
            reply = asyncio.ensure_future(asyncio.to_thread(accept_offer))
            reader, _ = await connect_client(standby_proxy, stack)
            assert await reply == CONFIRM
            standby_proxy.set_primary(str(tmp_path / "next"))
            assert not await reader.read()


async def test_a_client_offered_to_a_hung_node_is_served_locally_and_can_be_disconnected(tmp_path):
    _, standby_proxy = two_proxies(tmp_path)
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        node = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        node.bind(str(tmp_path / HANDOFF_SOCKET))
        node.listen()  # the offer stays in its queue, with a copy of the client's descriptor
        await start_fake_server(HELLO, tmp_path / SERVER_SOCKET, stack)
        reader, _ = await connect_client(standby_proxy, stack)
        assert await reader.readexactly(len(HELLO)) == HELLO
        (session,) = standby_proxy.sessions
        session.transport.close()
        assert not await reader.read()


async def test_a_failover_ends_a_handed_off_session_only_if_it_already_has_a_server(tmp_path):
    primary_proxy, standby_proxy = two_proxies(tmp_path)
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        stack.callback(
            HandoffListener(
                str(tmp_path / HANDOFF_SOCKET),
                lambda: primary_proxy.has_local_primary,
                partial(ClientConnection, primary_proxy),
            ).close
        )
        arrivals = await start_fake_server(b"", tmp_path / SERVER_SOCKET, stack)
        await start_fake_server(b"Z\0\0\0\5I", tmp_path / "next", stack)
        reader, _ = await connect_client(standby_proxy, stack)
        await arrivals.get()
        standby_proxy.set_primary(str(tmp_path / "next"))
        standby_proxy.set_primary(None)  # as when that node stops its own server
        primary_proxy.set_primary(str(tmp_path / "next"))
        assert await reader.readexactly(6) == b"Z\0\0\0\5I"
        standby_proxy.set_primary(str(tmp_path / "after"))
        assert b"C08007" in await reader.read()


async def test_a_startup_message_that_grows_too_long_in_the_proxy_is_rejected(tmp_path):
    proxy = FakeBarrierProxy()
    proxy.set_primary(str(tmp_path / "primary"))
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        reader, _ = await connect_client(proxy, stack, startup(user=b"tenfold", options=b"x" * 9960))
        assert b"at most 10000" in await reader.read()


async def test_a_client_is_served_locally_if_the_handoff_is_declined(tmp_path):
    primary_proxy, standby_proxy = two_proxies(tmp_path)
    primary_proxy.set_primary(None)  # it knows that it is no longer the primary
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        stack.callback(
            HandoffListener(
                str(tmp_path / HANDOFF_SOCKET),
                lambda: primary_proxy.has_local_primary,
                partial(ClientConnection, primary_proxy),
            ).close
        )
        await start_fake_server(HELLO, tmp_path / SERVER_SOCKET, stack)
        reader, _ = await connect_client(standby_proxy, stack)
        assert await reader.readexactly(len(HELLO)) == HELLO
        assert not primary_proxy.sessions


async def test_a_cancel_request_reaches_a_standby_even_if_the_client_disconnects(tmp_path):
    cancel_request = b"\0\0\0\x10\x04\xd2\x16\x2e\0\0\0\1\0\0\0\1"
    arrivals = asyncio.Queue()

    async def serve(reader, writer):
        arrivals.put_nowait(await reader.read(100))
        writer.close()

    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(await asyncio.start_unix_server(serve, tmp_path / "standby"))
        _, writer = await connect_client(FakeBarrierProxy(lambda: [str(tmp_path / "standby")]), stack, cancel_request)
        writer.close()
        assert await arrivals.get() == cancel_request


async def open_session(tmp_path, stack, *, standby=False):
    """Open a session, and return its proxy, the client's reader and the server's writer."""
    proxy = FakeBarrierProxy()
    servers = asyncio.Queue()
    path = str(tmp_path / "server")
    proxy.lease_valid_until = float("inf")
    proxy.set_primary(path)

    async def choose_route(parameters):
        return Route(path, parameters, to_standby=standby)

    proxy.choose_route = choose_route

    async def serve(reader, writer):
        await reader.read(1000)
        writer.write(READY)
        servers.put_nowait(writer)

    await stack.enter_async_context(await asyncio.start_unix_server(serve, path))
    client, _ = await connect_client(proxy, stack)
    server = await servers.get()
    stack.callback(server.close)
    assert await client.readexactly(len(READY)) == READY
    return proxy, client, server


INSERTED = encode(b"C", b"INSERT 0 1\0") + READY
CANCELLED = b"SWARNING\0C01000\0Mcanceling wait for synchronous replication due to user request\0RSyncRepWaitForLSN\0\0"


@pytest.mark.parametrize("server_ends", [False, True])
async def test_a_commit_is_reported_once_the_barrier_confirms_it(tmp_path, server_ends):
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        proxy, client, server = await open_session(tmp_path, stack)
        server.write(INSERTED)
        confirm = await proxy.barrier.waiting.get()
        if server_ends:
            server.close()
            await server.wait_closed()
        confirm(True)
        assert await client.readexactly(len(INSERTED)) == INSERTED


@pytest.mark.parametrize("promoted_standby", [False, True])
async def test_a_commit_that_the_barrier_cannot_confirm_has_an_unknown_outcome(tmp_path, promoted_standby):
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        proxy, client, server = await open_session(tmp_path, stack, standby=promoted_standby)
        server.write(encode(b"C", b"INSERT 0 1\0") + encode(b"S", b"in_hot_standby\0off\0") + READY)
        (await proxy.barrier.waiting.get())(False)
        received = await client.read()
        assert b"C08007" in received and b"INSERT" not in received


async def test_the_warning_of_a_cancelled_wait_ends_the_session_but_a_row_with_its_bytes_does_not(tmp_path):
    row = encode(b"D", b"\0\1" + len(encode(b"N", CANCELLED)).to_bytes(4) + encode(b"N", CANCELLED))
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        _, client, server = await open_session(tmp_path, stack)
        server.write(row)
        assert await client.readexactly(len(row)) == row
        server.write(encode(b"N", CANCELLED) + INSERTED)
        received = await client.read()
        assert b"C08007" in received and b"INSERT" not in received


async def test_a_client_of_an_isolated_node_does_not_wait_long_for_a_primary(monkeypatch):
    monkeypatch.setattr(client_connection, "WAIT_WHILE_ISOLATED_S", 0.01)
    proxy = FakeBarrierProxy()
    proxy.is_isolated = lambda: True
    async with asyncio.timeout(TIMEOUT_S), contextlib.AsyncExitStack() as stack:
        client, _ = await connect_client(proxy, stack)
        assert b"C57P03" in await client.read()


def test_a_malformed_startup_message_is_rejected():
    with pytest.raises(ValueError, match="pairs"):
        parse_startup_message(b"\0\0\0\x0d\0\3\0\0user\0")


async def test_the_status_shows_a_standby_that_has_not_yet_reported_its_position(tmp_path):
    psql = tmp_path / "psql"
    psql.write_text("#!/bin/sh\necho 'n1 16 2'\necho 'n2  0'\n")
    psql.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(tmp_path))
        assert await query_standby_lags({}) == {"n1": (16, 2), "n2": (None, 0)}


async def wait_for_standbys(cluster, count):
    """Wait for `count` standbys, and return the primary's socket and their names.

    They must be seen twice, because a standby whose WAL is gone is rejected at once and reconnects.
    """
    previous = None
    while True:
        for node in cluster.nodes:
            path = str(cluster.layout.root / node / "postgres" / SERVER_SOCKET)
            with contextlib.suppress(ServerError):
                if len(standbys := await query(path, STANDBYS)) == count:
                    if standbys == previous:
                        return path, [name for name, _ in standbys]
                    previous = standbys
        await asyncio.sleep(0.1)


@pytest.mark.extended
async def test_sessions_survive_a_stopped_standby_which_is_copied_again_if_its_wal_is_gone(postgres):
    async with LocalCluster(nodes=3, protocols=["sql"]) as cluster, contextlib.AsyncExitStack() as stack:
        connect = psycopg.AsyncConnection.connect
        url = cluster.env()["DATABASE_URL"]
        sessions = [await stack.enter_async_context(await connect(url, autocommit=True)) for _ in range(10)]
        path, (away, _) = await wait_for_standbys(cluster, 2)
        await cluster.stop(away)  # unlike a killed node, it could still end the sessions that it handed off
        for session in sessions:  # they connected through different nodes
            await session.execute("select 1")
        for _ in range(80):  # more segments than are kept
            await query(path, "select pg_logical_emit_message(false, 'tests', ''); select pg_switch_wal()")
        await query(path, "checkpoint")
        await cluster.restart(away)
        async with asyncio.timeout(TIMEOUT_S):
            await wait_for_standbys(cluster, 2)
        await cluster.stop(away)
        leftover_sockets = [file for file in cluster.layout.node_directory(away).rglob("*") if file.is_socket()]
        assert not leftover_sockets, "sockets would break programs that copy the folder"
