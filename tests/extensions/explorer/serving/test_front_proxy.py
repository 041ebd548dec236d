"""Servers of an experiment behind their front proxy, as real processes without a cluster."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.explorer.dependencies.http_messages import Call
from tenfold.extensions.explorer.gating.routes import route_of
from tenfold.extensions.explorer.runtime.experiment_file import format_experiment
from tenfold.extensions.explorer.runtime.options import Options, build_experiment
from tenfold.extensions.explorer.serving import wrong_port
from tenfold.extensions.explorer.serving.exchange import NoReply
from tenfold.extensions.explorer.serving.listener import find_listener
from tests.extensions.explorer.serving.servers import running

GET = Call("GET", "/", "", {}, b"")


class Log:
    def __init__(self):
        self.events = []

    def on_begin(self, exchange):
        self.events.append(("begin", exchange.route, exchange.replica))

    def on_end(self, exchange):
        self.events.append(("end", exchange.status, exchange.failure))


async def fetch(proxy, method="GET", path="/", body=None, **headers):
    def send():
        with closing(HTTPConnection(proxy.address, timeout=60)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.read()

    return await asyncio.to_thread(send)


async def test_requests_reach_the_replicas_in_turn_unchanged_and_are_observed(tmp_path):
    async with running(tmp_path, replicas=2, ready='echo "$PORT" >> probed') as program:
        proxy, log = program.front_proxies["web"], Log()
        proxy.observers.append(log)
        replies = [await fetch(proxy, "POST", "/v1/orders/17?a=%2F", "text", Cookie="id=1") for _ in range(2)]
        assert (await fetch(proxy, Host="example.com"))[0] == 403
        ports = [str(backend.port) for backend in proxy.backends.values()]
    echo = {"path": "/v1/orders/17?a=%2F", "body": "text", "cookie": "id=1", "host": proxy.address}
    assert [json.loads(body) for _, body in replies] == [echo | {"replica": "1"}, echo | {"replica": "2"}]
    route = "POST /v1/orders/{id}"
    assert log.events == [("begin", route, "web.1"), ("end", 200, None), ("begin", route, "web.2"), ("end", 200, None)]
    assert (tmp_path / "probed").read_text().split() == ports


async def test_a_killed_replica_is_skipped_and_a_stranger_on_its_port_gets_nothing(tmp_path):
    async with running(tmp_path, replicas=2) as program, asyncio.timeout(60):
        proxy, (first, second) = program.front_proxies["web"], program.replicas
        assert (await fetch(proxy, path="/hang-up"))[0] == 502
        assert proxy.request_count == 1
        async with first.killed():
            with socket.create_server(("127.0.0.1", proxy.backends["web.1"].port)) as stranger:
                assert [(await proxy.send(GET)).replica for _ in range(3)] == ["web.2"] * 3
                assert (await proxy.send(GET, "web.1")).failure is NoReply.NO_REPLICA
                async with second.killed():
                    assert (await fetch(proxy))[0] == 503
                assert await program.wait_until_answering(second, float("inf"))
                stranger.setblocking(False)
                with pytest.raises(BlockingIOError):
                    stranger.accept()
        assert await program.wait_until_answering(first, float("inf"))
        assert (await proxy.send(GET, "web.1")).status == 200


@pytest.mark.parametrize(
    ("command", "timeout_s", "reason"),
    [("sleep 600", 0.2, "web.1 did not answer HTTP on its $PORT"), ("true", 60, "code 0 before it answered on $PORT")],
)
async def test_a_server_that_never_answers_fails_the_start(tmp_path, command, timeout_s, reason):
    async with running(tmp_path, command, timeout_s) as program:
        assert reason in program.failures[0].reason


def test_a_listener_counts_only_while_its_own_process_holds_it():
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert find_listener(port, lambda: [os.getppid()]) is None
        listener = find_listener(port, lambda: [os.getpid()])
        assert listener.origin == f"http://127.0.0.1:{port}" and listener.is_open()
    assert not listener.is_open()


def test_a_route_hides_ids_but_not_versions():
    assert route_of("GET", "/api/v2/users/u7/cart") == "GET /api/v2/users/{id}/cart"


def read(tmp_path, text):
    (tmp_path / "test.yaml").write_text(text)
    return build_experiment(Options([str(tmp_path / "test.yaml")], seed=1), None)


def test_serves_is_written_back(tmp_path):
    experiment = read(tmp_path, "processes: {web: {command: serve, serves: APP_URL}}")
    assert read(tmp_path, format_experiment(experiment, tmp_path)).servers["web"].serves == "APP_URL"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("processes: {a: {command: x, serves: true}}", "line 1: serves: 'true' must be the name of the variable"),
        ("processes: {a: {command: x, serves: 'http://localhost:1'}}", "must be the name of the variable"),
        ("processes: {a: {command: x, serves: U}, b: {command: x, serves: U}}", "already set by the process a"),
        ("processes: {a: {command: x, serves: U}}\nenv: {U: x}", "already set by `env`"),
        ("processes: {a: {command: x, serves: U, env: {PORT: 80}}}", "PORT is chosen for each replica of a"),
    ],
)
def test_a_variable_of_a_server_is_valid_and_set_once(tmp_path, text, message):
    with pytest.raises(TenfoldError, match=message):
        read(tmp_path, text)


async def test_long_headers_and_bytes_outside_utf_8_pass_in_both_directions(tmp_path):
    def echo(address, value):
        with closing(HTTPConnection(address, timeout=60)) as connection:
            connection.request("GET", f"/?q={'x' * 9000}", headers={"X-Set-Cookie": value})
            with connection.getresponse() as response:
                return response.getheader("Set-Cookie")

    async with running(tmp_path) as program:
        for value in ("a=" + "x" * 40_000, "a=caf\xe9", "a=caf\xc3\xa9"):
            assert await asyncio.to_thread(echo, program.front_proxies["web"].address, value) == value


@pytest.mark.long
def test_a_listener_on_only_ipv6_is_reached_there():
    with socket.create_server(("::", 0), family=socket.AF_INET6) as server:
        port = server.getsockname()[1]
        assert find_listener(port, lambda: [os.getpid()]).origin == f"http://[::1]:{port}"


@pytest.mark.long
@pytest.mark.parametrize(
    ("argument", "timeout_s", "reason"), [("", 60, "loopback; it listens on 127."), ("$PORT", 2, "within 2 s")]
)
async def test_a_server_that_rests_on_another_port_fails_early_unless_it_was_told_its_port(
    tmp_path, monkeypatch, argument, timeout_s, reason
):
    monkeypatch.setattr(wrong_port, "REST_S", 0.2)
    code = "import socket; socket.create_server(('127.0.0.1', 0)).accept()"
    async with running(tmp_path, (sys.executable, "-c", code, argument), timeout_s) as program:
        assert reason in program.failures[0].reason


def test_only_the_url_is_expanded_in_the_arguments_of_a_client():
    words = ["echo", "-c", "$APP_URL/a", "it's ${APP_URL}b", "$APP_URL_2 $HOME"]
    command = build_experiment(Options(words, seed=1, serve="serve"), None).command
    output = subprocess.check_output(command, shell=True, env={"APP_URL": "url"}, text=True)
    assert output == "-c url/a it's urlb $APP_URL_2 $HOME\n"
