"""That connections are probed, and which are ended. Loopback loses no packets, so test_hosts_departed.py does that."""

import socket
from contextlib import suppress

import pytest

from tenfold.cluster.security.listening import open_listener
from tenfold.node.protocols.endpoints.listeners import SharedPort
from tenfold.node.protocols.endpoints.registry import bind_own_port
from tenfold.node.transport import vanished_clients
from tenfold.node.transport.server import _bind_listener
from tenfold.node.transport.vanished_clients import Contact


def bind_shared_port(host, port):
    listener = socket.create_server((host, port))
    SharedPort((host, port), bind_late=None).adopt(listener)
    return listener


@pytest.fixture(params=[bind_own_port, bind_shared_port, _bind_listener, open_listener])
def connection(request):
    with request.param("127.0.0.1", 0) as listener, socket.create_connection(listener.getsockname()):
        listener.setblocking(True)
        with listener.accept()[0] as connection:
            connection.setblocking(False)
            yield connection


def test_an_idle_connection_is_given_up_after_30_s_without_an_answer(connection):
    options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
    idle_s, interval_s, count = (connection.getsockopt(socket.IPPROTO_TCP, option) for option in options)
    assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) and idle_s + interval_s * count == 30


def test_a_client_that_does_not_read_is_spared_and_one_that_does_not_acknowledge_is_not(connection, monkeypatch):
    with suppress(BlockingIOError):
        while True:
            connection.send(bytes(2**20))
    contact = Contact.of(connection)._replace(silent_ms=100_000)
    port = connection.getsockname()[1]
    monkeypatch.setattr(Contact, "of", lambda sock: contact if sock.getsockname()[1] == port else Contact(0, 0, 0))
    vanished_clients.drop_vanished_clients()
    with pytest.raises(BlockingIOError):
        connection.recv(1)
    contact = contact._replace(retransmissions=7)
    vanished_clients.drop_vanished_clients()
    with pytest.raises((BrokenPipeError, TimeoutError)):
        connection.send(b"more")
