"""Chosen ports are free and outside the kernel's ephemeral range."""

import socket

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local import free_ports as ports
from tenfold.cluster.local.cluster_file import HOST


def test_ports_are_distinct_free_and_not_ephemeral():
    chosen = ports.free_ports(20)
    assert len(set(chosen)) == 20
    assert all(ports.LOWEST <= port < ports.ephemeral_low() for port in chosen)
    assert all(map(ports.is_free, chosen))


@pytest.mark.parametrize("option", [None, socket.SO_REUSEADDR, socket.SO_REUSEPORT])
def test_a_port_someone_listens_on_is_taken(option):
    with socket.socket() as listener:
        if option is not None:
            listener.setsockopt(socket.SOL_SOCKET, option, 1)
        listener.bind((HOST, 0))
        listener.listen()
        assert not ports.is_free(listener.getsockname()[1])
    assert ports.is_free(ports.free_ports(1)[0])


def test_a_port_with_connections_in_time_wait_is_free():
    """A node that was restarted finds its own old connections in TIME_WAIT."""
    port = ports.free_ports(1)[0]
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((HOST, port))
        listener.listen()
        with socket.create_connection((HOST, port)) as peer:
            served, _ = listener.accept()
            served.close()  # the server closes first, so the TIME_WAIT is on its side
            assert peer.recv(1) == b""
    assert ports.is_free(port)


def test_ports_in_avoid_are_not_chosen():
    low = ports.ephemeral_low()
    allowed = ports.free_ports(3)
    with pytest.raises(TenfoldError, match="only 3 of 4 ports are free"):
        ports.free_ports(4, avoid=set(range(1024, low)) - set(allowed))
    assert sorted(ports.free_ports(3, avoid=set(range(1024, low)) - set(allowed))) == sorted(allowed)
    assert ports.free_ports(0) == []


def test_a_claimed_port_is_left_alone_until_its_claim_ends():
    first, second = ports.PortClaims(), ports.PortClaims()
    (port,) = ports.free_ports(1, claims=first)
    assert first.claim(port)
    assert not second.claim(port)
    first.close()
    assert second.claim(port)
    second.close()
