"""Where the adapters lead a client. These tests open no connection."""

import socket
from contextlib import closing
from types import SimpleNamespace

import pytest
import uvloop
from botocore.loaders import Loader

from tenfold.extensions.explorer.in_process.pytest_plugin.adapters import botocore, fixed_addresses, libpq
from tenfold.extensions.explorer.in_process.pytest_plugin.adapters.context import Context
from tenfold.extensions.explorer.in_process.pytest_plugin.messages import Cluster

OWN = {"host": "127.0.0.1", "hostaddr": "127.0.0.1", "port": "20000"}


def context(**ports):
    return Context(Cluster("", {}, ports, {"postgres": 5432, "redis": 6379}, [], [], None, []))


@pytest.mark.parametrize(
    ("parameters", "changes"),
    [
        ({}, OWN),
        ({"host": "localhost", "port": 5432}, OWN),
        ({"host": "/var/run/postgresql", "port": "5433"}, OWN),
        ({"host": "db.invalid", "hostaddr": "::1"}, OWN),
        ({"host": "localhost", "port": "20000"}, {}),
        ({"host": "localhost", "port": "20001"}, {}),
        ({"host": "db.invalid"}, {}),
    ],
)
def test_libpq_is_led_away_from_the_hosts_own_server(monkeypatch, parameters, changes):
    for name in ("PGHOST", "PGPORT"):
        monkeypatch.delenv(name, raising=False)
    assert libpq._changes(parameters, context(postgres=20000)) == changes


def test_without_a_server_in_the_cluster_the_hosts_own_is_refused():
    with pytest.raises(ConnectionRefusedError):
        libpq._changes({"host": "localhost", "port": 5432}, context())
    with pytest.raises(ConnectionRefusedError):
        fixed_addresses._redirect(socket.AF_INET, ("127.0.0.1", 5432), context())


def test_only_the_standard_ports_of_this_host_are_redirected():
    served = context(redis=20000, postgres=20001)
    assert fixed_addresses._redirect(socket.AF_INET, ("localhost", 6379), served) == ("127.0.0.1", 20000)
    for address in (("127.0.0.1", 6380), ("cache.invalid", 6379)):
        assert fixed_addresses._redirect(socket.AF_INET, address, served) == address
    for family, address in ((socket.AF_INET6, ("::1", 6379, 0, 0)), (socket.AF_UNIX, "/tmp/.s.PGSQL.5432")):
        with pytest.raises(ConnectionRefusedError):
            fixed_addresses._redirect(family, address, served)


def test_uvloop_is_led_away_from_the_hosts_own_servers():
    class RecordingLoop(uvloop.Loop):
        async def create_connection(self, _, host, port):
            return host, port

        async def create_unix_connection(self, _, path):
            return path

    fixed_addresses.PATCHES["uvloop"](SimpleNamespace(Loop=RecordingLoop), context(redis=20000))
    with closing(RecordingLoop()) as loop:
        for host, port in (("localhost", 6379), ("127.0.0.1", "6379"), ("::1", 6379), ("127.1", 6379)):
            assert loop.run_until_complete(loop.create_connection(None, host, port)) == ("127.0.0.1", 20000)
        assert loop.run_until_complete(loop.create_connection(None, "localhost", 6380)) == ("localhost", 6380)
        for refused in (
            loop.create_connection(None, "localhost", 5432),
            loop.create_unix_connection(None, "/tmp/.s.PGSQL.5432"),
        ):
            with pytest.raises(ConnectionRefusedError):
                loop.run_until_complete(refused)


def test_sessions_share_a_model_only_if_they_search_the_same_folders(tmp_path):
    loader_class = type("PatchedLoader", (Loader,), {})
    botocore._share_models(SimpleNamespace(Loader=loader_class), context())
    assert loader_class().load_data("partitions") is loader_class().load_data("partitions")
    (tmp_path / "partitions.json").write_text('{"mine": true}')
    assert loader_class(extra_search_paths=[str(tmp_path)]).load_data("partitions") == {"mine": True}


def test_the_endpoint_of_one_aws_service_wins_over_the_general_one(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    monkeypatch.setenv("AWS_ENDPOINT_URL_SECRETS_MANAGER", "http://127.0.0.1:2")
    assert botocore._configured_endpoint("Secrets Manager") == "http://127.0.0.1:2"
    assert botocore._configured_endpoint("SQS") == "http://127.0.0.1:1"
