"""The guard's options, its search for the host's servers, and its decisions. tests/process has the namespaces."""

import socket
from pathlib import Path

import pytest

from tenfold import InvalidArgument
from tenfold.extensions.explorer.against.servers import parse_servers
from tenfold.extensions.explorer.isolation import guard, host_servers
from tenfold.extensions.explorer.isolation.namespace import NAMESPACE_VARIABLE, Address, current_namespace
from tenfold.extensions.explorer.isolation.options import ALLOW_VARIABLE, FurtherPort, Isolation, parse_isolation
from tenfold.extensions.explorer.runtime.experiment_file import format_experiment
from tenfold.extensions.explorer.runtime.options import Options, build_experiment


@pytest.fixture
def port(monkeypatch):
    """The port of a server of this host, which is the only one that the guard knows."""
    monkeypatch.delenv(ALLOW_VARIABLE)
    monkeypatch.setattr(guard, "STANDARD_PORTS", {})
    monkeypatch.setattr(guard, "find_default_sockets", lambda _: [])
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.mark.parametrize("has_tables", [True, False])
@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.1.1", "0.0.0.0", "::1", "::"])
def test_a_server_is_found_at_any_address(monkeypatch, host, has_tables):
    if not has_tables:
        monkeypatch.setattr(host_servers, "SOCKET_TABLES", Path("/nonexistent"))
    with socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as server:
        port = server.getsockname()[1]
        assert host_servers.find_listening_ports([port]) == {port}
    assert host_servers.find_listening_ports([port]) == set()


def test_a_socket_of_postgres_is_found_in_any_folder_but_only_for_a_guarded_port(tmp_path_factory):
    path = str(tmp_path_factory.mktemp("pg") / ".s.PGSQL.54329")
    with socket.create_server(path, family=socket.AF_UNIX):
        assert path in host_servers.find_default_sockets([54329])
        assert path not in host_servers.find_default_sockets([54328])


def test_a_command_that_cannot_be_isolated_stops_unless_the_user_allows_the_server(port, monkeypatch):
    further_ports = (FurtherPort("redis", port),)
    with pytest.raises(InvalidArgument, match=rf"own redis \(port {port}\).*no way.*--allow-host-servers"):
        guard.require_no_host_servers(Isolation(further_ports=further_ports), "no way")
    guard.require_no_host_servers(Isolation(), "no way")
    guard.require_no_host_servers(Isolation(further_ports=further_ports), "no way", cluster_ports=[port])
    guard.require_no_host_servers(Isolation(further_ports=further_ports, allows_host_servers=True), "no way")
    monkeypatch.setenv(ALLOW_VARIABLE, "1")
    guard.require_no_host_servers(Isolation(further_ports=further_ports), "no way")
    with pytest.raises(InvalidArgument, match="isolate: no way"):
        guard.require_no_host_servers(Isolation(is_required=True), "no way")


def test_a_named_server_keeps_its_address_unless_its_port_is_guarded(port):
    local, remote, not_started = Address("localhost", port), Address("bank.invalid", 443), Address("127.0.0.1", 1)
    routes = guard.plan_routes([local, remote, not_started], Isolation())
    assert {route.named: route.inside.port for route in routes} == {local: port, remote: guard.ANY_FREE_PORT}
    (route,) = guard.plan_routes([local], Isolation(further_ports=(FurtherPort("redis", port),)))
    assert route.inside.port == guard.ANY_FREE_PORT


@pytest.mark.parametrize("value", ["", "1", '{"inode": 1}'])
def test_the_variable_alone_does_not_pass_for_a_namespace(monkeypatch, value):
    monkeypatch.setenv(NAMESPACE_VARIABLE, value)
    assert current_namespace() is None


@pytest.mark.parametrize(
    ("ports", "problem"),
    [
        (["54321"], "must be PROTOCOL=PORT"),
        (["mysql=3306"], "with one of .*postgres"),
        (["redis=80"], "from 1024 to 65535"),
        (["redis=" + "9" * 5000], "from 1024 to 65535"),
        (["redis=5432"], "belongs to postgres"),
        (["redis=7000", "kafka=7000"], "belongs to redis"),
    ],
)
def test_a_wrong_port_is_refused(ports, problem):
    with pytest.raises(InvalidArgument, match=f"port: .*{problem}"):
        parse_isolation(False, ports, False)


def test_a_finding_file_keeps_the_isolation_but_not_the_permission(tmp_path):
    def written(isolation):
        path = tmp_path / "finding.yaml"
        path.write_text(format_experiment(build_experiment(Options(["true"], isolation=isolation), None), tmp_path))
        return str(path)

    allowing = parse_isolation(False, [], True)
    assert build_experiment(Options([written(allowing)]), None).isolation == Isolation()
    isolation = parse_isolation(True, ["postgres=54321"], False)
    assert build_experiment(Options([written(isolation)]), None).isolation == isolation
    assert not build_experiment(Options([written(isolation)], isolation=allowing), None).isolation.is_required


def test_against_hands_out_only_the_named_database():
    (server,) = parse_servers(["redis=redis://127.0.0.1:6379/5"])
    assert set(server.variables_for("127.0.0.1:1").values()) == {"redis://127.0.0.1:1/5"}
