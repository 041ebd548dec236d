"""Servers of an experiment behind their front proxy, as real processes without a cluster."""

import asyncio
import json
import os
import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tenfold.chaos.programs.dependencies.http_messages import Call
from tenfold.chaos.programs.gating.routes import route_of
from tenfold.chaos.programs.runtime.experiment_file import format_experiment
from tenfold.chaos.programs.runtime.options import Options, build_experiment
from tenfold.chaos.programs.serving.exchange import NoReply
from tenfold.chaos.programs.serving.listener import find_listener
from tenfold.cluster.errors import TenfoldError
from tests.chaos.programs.serving.servers import running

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
