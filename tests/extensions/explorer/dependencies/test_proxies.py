"""The proxies and the stub, with clients of the standard library."""

import asyncio
import json
import os
import re
import time
from contextlib import asynccontextmanager, closing
from http.client import HTTPConnection, IncompleteRead
from types import SimpleNamespace

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.explorer.dependencies.dependency import Dependency, Stub
from tenfold.extensions.explorer.dependencies.http_messages import Call
from tenfold.extensions.explorer.dependencies.ports import DependencyPorts
from tenfold.extensions.explorer.runtime.experiment import Fault
from tenfold.extensions.explorer.runtime.experiment_file import format_experiment
from tenfold.extensions.explorer.runtime.options import Options, build_experiment
from tenfold.proto.gen.trace_pb2 import GateDecision

STUB = Dependency("API", stub=Stub(201, '{"id": 1}'))


@asynccontextmanager
async def serve(dependency, scratch, fault=None):
    with closing(DependencyPorts({"api": dependency})) as ports:
        async with ports.serving(scratch) as proxies:
            if fault:
                proxies["api"].add_rule(fault.to_service_rule("api", {"api": dependency}, 600))
            yield proxies["api"], ports.variables["API"].removeprefix("http://")


@asynccontextmanager
async def upstream(reply, end=b"\r\n\r\n"):
    received = []

    async def handle(reader, writer):
        with closing(writer):
            received.append(await reader.readuntil(end))
            writer.write(reply)

    with closing(await asyncio.start_server(handle, "127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", received


async def call(address, method="POST", path="/charges", body=None, timeout=60, **headers):
    def send():
        with closing(HTTPConnection(address, timeout=timeout)) as connection:
            connection.request(method, path, body, {name.replace("_", "-"): text for name, text in headers.items()})
            response = connection.getresponse()
            return response.status, response.read()

    return await asyncio.to_thread(send)


async def test_a_stub_counts_repeats_once_and_keeps_secrets_out_of_its_records(tmp_path):
    async with serve(STUB, tmp_path) as (proxy, address):
        for key in ("a", "a", "b", "", ""):
            assert await call(address, body='{"n": 1, "api_key": "x"}', idempotency_key=key) == (201, b'{"id": 1}')
        for method in ("GET", "PUT", "PUT", "DELETE", "PUT"):
            await call(address, method)
    calls = [json.loads(line) for line in (tmp_path / "api.jsonl").read_text().splitlines()]
    assert [call["idempotency_key"] or call["method"] for call in calls] == [
        "a",
        "b",
        "POST",
        "POST",
        "PUT",
        "DELETE",
        "PUT",
    ]
    assert proxy.records[0].value == {"body": {"n": 1, "api_key": proxy.records[1].value["body"]["api_key"]}}
    assert re.fullmatch(r"\*\*\*[0-9a-f]{8}", proxy.records[0].value["body"]["api_key"])


@pytest.mark.parametrize(
    ("first", "second", "is_equal"),
    [
        (100, 200, False),
        (100, "100", False),
        ("hunter", None, False),
        ({"hunter": [1]}, {"hunter": [2]}, False),
        ({"hunter": 1}, {"hunted": 1}, False),
        ({"a": "hunter", "b": 2}, {"b": 2, "a": "hunter"}, True),
        (int(time.time()), int(time.time()) + 5, True),
        (1_000_000_000, 1_000_000_005, False),
    ],
    ids=lambda _: "",
)
def test_hidden_values_are_compared_by_digests(first, second, is_equal):
    calls = [Call("POST", "/", "", {}, json.dumps({"input_tokens": value}).encode()) for value in (first, second)]
    compared = [call.compared_arguments() for call in calls]
    assert (compared[0] == compared[1]) == is_equal
    assert "hunte" not in f"{compared} {calls[0].details().summary}"


@pytest.mark.parametrize("headers", [{"host": "shop.example"}, {"origin": "https://shop.example"}])
async def test_a_web_page_reaches_no_dependency(tmp_path, headers):
    async with serve(STUB, tmp_path) as (proxy, address):
        assert (await call(address, **headers))[0] == 403
    assert (proxy.records, proxy.request_count) == ([], 0)
    async with (
        upstream(b"HTTP/1.1 204 No Content\r\n\r\n") as (server, received),
        serve(Dependency("API", server), tmp_path) as (proxy, address),
    ):
        for path in ("/", "/" + "x" * 100_000):
            with pytest.raises(ConnectionError):
                await call(address, path=path, **headers)
        assert (await call(address))[0] == 204
    assert len(received) == proxy.request_count == 1


@pytest.mark.parametrize("scheme", ["http://", ""])
async def test_another_user_reaches_no_dependency(tmp_path, monkeypatch, scheme):
    async with upstream(b"") as (server, received), serve(Dependency("API", scheme + server), tmp_path) as (_, address):
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        with pytest.raises(ConnectionError):
            await call(address)
    assert received == []


@pytest.mark.parametrize(
    ("fault", "result", "charges"),
    [
        (Fault("error"), 503, 0),
        (Fault("throttle"), 429, 0),
        (Fault("error", code="502", applied=True), 502, 1),
        (Fault("error", resource="/refunds"), 201, 1),
        (Fault("lose-reply"), ConnectionError, 1),
        (Fault("cut-reply", mode="close"), IncompleteRead, 1),
        (Fault("hang"), TimeoutError, 0),
    ],
)
async def test_http_faults(tmp_path, fault, result, charges):
    async with serve(STUB, tmp_path, fault) as (proxy, address):
        if isinstance(result, int):
            assert (await call(address))[0] == result
        else:
            with pytest.raises(result):
                await call(address, timeout=0.2 if result is TimeoutError else 60)
    assert len(proxy.records) == charges


async def test_a_request_reaches_the_upstream_unchanged(tmp_path):
    reply = b"HTTP/1.1 402 No\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n"
    async with (
        upstream(reply) as (target, received),
        serve(Dependency("API", f"http://{target}"), tmp_path) as (_, address),
    ):
        assert await call(address, path="/a%2Fb?q=%20", Authorization="Bearer x") == (402, b"no")
    assert received[0].startswith(b"POST /a%2Fb?q=%20 ") and b"Authorization: Bearer x" in received[0]


async def test_the_proxy_does_not_retry(tmp_path):
    async with (
        upstream(b"") as (target, received),
        serve(Dependency("API", f"http://{target}"), tmp_path) as (_, address),
    ):
        with pytest.raises(ConnectionError):
            await call(address, "DELETE")
    assert len(received) == 1


@pytest.mark.parametrize(("kind", "reply"), [("", b"DONE"), ("lose-reply", b""), ("cut-reply", b"DO")])
async def test_a_gate_decides_about_tcp_requests(tmp_path, kind, reply):
    summaries = []

    def on_request(gate, request):
        summaries.append((request.protocol, request.operation, request.summary))
        fault = next((fault for fault in request.faults if fault.kind == kind and fault.mode != "reset"), None)
        gate.decide(GateDecision(id=request.id, fault=fault))

    async with (
        upstream(b"DONE", b"\n") as (target, received),
        serve(Dependency("API", target), tmp_path) as (proxy, address),
        proxy.gated(SimpleNamespace(on_request=on_request, on_reply=lambda *_: None)),
    ):
        reader, writer = await asyncio.open_connection(*address.split(":"))
        with closing(writer):
            writer.write(b"PAY 1\n")
            assert await reader.read() == reply
    assert (received, summaries) == ([b"PAY 1\n"], [("api", "SEND", "SEND PAY <6 bytes>")])


def read(tmp_path, fields, **options):
    path = tmp_path / "app.yaml"
    path.write_text(f"command: app\ndependencies:\n  api: {{variable: API, {fields}}}\n")
    return build_experiment(Options([str(path)], **options), None)


@pytest.mark.parametrize(
    ("fields", "options", "message"),
    [
        ("upstream: 'http://127.0.0.1@pay.invalid'", {}, "line 3: upstream: pay.invalid is not a loopback"),
        ("upstream: localhost", {}, "needs a port"),
        ("upstream: 'localhost:1', stub: {}", {}, "either"),
        ("stub: {status: 99}", {}, "200 to 599"),
        ("stub: {}", {"env": ["API=x"]}, "API is set by the dependency"),
        ("upstream: 'localhost:1'", {"faults": "throttle:api"}, "not a fault of api"),
    ],
)
def test_mistakes_are_refused_when_the_file_is_read(tmp_path, fields, options, message):
    with pytest.raises(TenfoldError, match=message):
        read(tmp_path, fields, **options)


@pytest.mark.parametrize("fields", ["upstream: 'https://pay.invalid', allow_remote: true", "stub: {body: ''}"])
def test_a_written_experiment_keeps_its_dependencies(tmp_path, fields):
    experiment = read(tmp_path, fields, faults="lose-reply:api")
    (tmp_path / "copy.yaml").write_text(format_experiment(experiment, tmp_path))
    assert build_experiment(Options([str(tmp_path / "copy.yaml")]), None) == experiment


async def test_a_delay_that_the_gate_chooses_holds_the_request(tmp_path):
    def on_request(gate, request):
        gate.decide(GateDecision(id=request.id, fault={"kind": "slow", "amount_s": 3600}))

    scheduler = SimpleNamespace(on_request=on_request, on_reply=lambda *_: None)
    async with serve(STUB, tmp_path) as (proxy, address), proxy.gated(scheduler):
        with pytest.raises(TimeoutError):
            await call(address, timeout=0.3)
