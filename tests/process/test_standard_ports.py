"""`--standard-ports`. Free ports stand in for the real ones, which a developer's own servers may have."""

import asyncio
import os
import socket

import pytest
import redis

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local import free_ports
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.protocols import STANDARD_PORTS, update_settings
from tenfold.extensions.explorer.explore.command.session import ExploreOptions, build_explored_experiment, explore
from tenfold.extensions.explorer.runtime.experiment_file import format_experiment
from tenfold.extensions.explorer.runtime.options import Options, build_experiment
from tenfold.node.protocols.endpoints.listeners import OwnSocket, listen


@pytest.fixture
def ports(monkeypatch):
    ports = dict(zip(STANDARD_PORTS, free_ports.free_ports(len(STANDARD_PORTS)), strict=True))
    monkeypatch.setattr(free_ports, "STANDARD_PORTS", ports)
    return ports


async def test_a_client_needs_only_the_port(ports):
    async with LocalCluster(1, shards=1, standard_ports=True) as cluster:
        assert ports.items() <= cluster.settings.protocols.ports.items()
        with redis.Redis("127.0.0.1", ports["redis"], socket_timeout=60) as store:
            assert store.incr("visits") == 1
        with pytest.raises(OSError, match=r"in use|Cannot assign|not supported"):  # The host may lack IPv6.
            socket.create_server(("::1", ports["redis"]), family=socket.AF_INET6).close()


async def test_a_taken_port_is_an_error_before_the_command_starts(ports, tmp_path):
    options = ExploreOptions(Options(["touch", str(tmp_path / "ran")], standard_ports=True), out=tmp_path / "out")
    with (
        socket.create_server(("127.0.0.1", ports["redis"]), reuse_port=True),
        pytest.raises(TenfoldError, match=rf"port {ports['redis']} \(redis\) is in use"),
    ):
        await explore(build_explored_experiment(options), options)
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(("uid_offset", "reply"), [(0, b"hello"), (1, b"")])
async def test_only_the_own_user_is_admitted(monkeypatch, uid_offset, reply):
    class Greeter(asyncio.Protocol):
        def connection_made(self, transport):
            transport.write(b"hello")
            transport.close()

    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + uid_offset)
    monkeypatch.setattr("tenfold.cluster.security.closed_clients.kernel_keeps_owner", lambda: False)
    sock = OwnSocket()
    sock.bind(("127.0.0.1", 0))
    sock.admits_only_own_user = True
    address = sock.getsockname()
    listener = await listen(sock, Greeter)
    reader, writer = await asyncio.open_connection(*address)
    assert await reader.read() == reply
    writer.close()
    listener.close()


def test_the_setting_lasts_and_the_password_returns_when_it_ends():
    kept = update_settings(update_settings(None, None, None, standard_ports=True), None, None)
    assert (kept.has_standard_ports, kept.secret) == (True, "")
    assert update_settings(kept, None, None, standard_ports=False).secret


def test_a_written_experiment_keeps_the_option_and_refuses_parallel_jobs(tmp_path):
    path = tmp_path / "finding.yaml"
    path.write_text(format_experiment(build_experiment(Options(["true"], standard_ports=True), None), tmp_path))
    with pytest.raises(TenfoldError, match="jobs: must be 1 with --standard-ports"):
        build_explored_experiment(ExploreOptions(Options([str(path)]), jobs=2))
