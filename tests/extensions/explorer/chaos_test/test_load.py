"""The load and the request log against a real server, and against load generators that are not ours."""

import asyncio
import json
import re
import shutil
import time
from collections import Counter
from contextlib import asynccontextmanager
from statistics import median

import pytest

from tenfold.extensions.explorer.chaos_test import load_generator
from tenfold.extensions.explorer.chaos_test.load_generator import LoadGenerator
from tenfold.extensions.explorer.chaos_test.load_session import SessionError
from tenfold.extensions.explorer.chaos_test.request_log import RequestLog
from tenfold.extensions.explorer.runtime.load import Load, RequestTemplate
from tests.extensions.explorer.serving.servers import running


@asynccontextmanager
async def recorded(directory, **settings):
    async with running(directory, **settings) as program:
        proxy, log = program.front_proxies["web"], RequestLog(directory)
        proxy.observers.append(log)
        yield program, proxy, log


def generator(proxy, rate, duration_s, *requests, **settings):
    return LoadGenerator(
        Load(rate, requests, ("web",), **settings), proxy, duration_s, {"TEXT": 'a"&b', "LINES": "a\nb"}
    )


def get(target):
    return RequestTemplate("GET", target)


async def test_each_round_fills_in_its_number_and_only_acknowledged_writes_are_listed(tmp_path):
    order = RequestTemplate("POST", "/é/{n}?user=u{n}", '{"id": {n}}', {"cookie": "c{n}"})
    refused, failed = RequestTemplate("POST", "/status/409"), RequestTemplate("POST", "/status/500")
    async with recorded(tmp_path) as (_, proxy, log):
        await generator(proxy, 100, 0.1, order, refused, failed, get("/"), get("/hang-up")).run()
    assert Counter((record.route, record.status, bool(record.error)) for record in log.records) == {
        ("POST /é/{n}", 200, False): 2,
        ("POST /status/409", 409, False): 2,
        ("POST /status/500", 500, True): 2,
        ("GET /", 200, False): 2,
        ("GET /hang-up", 0, True): 2,
    }
    log.mark_file_unread()
    assert not log.was_file_read()
    lines = map(json.loads, (tmp_path / "acknowledged.jsonl").read_text().splitlines())
    _, second = sorted(lines, key=lambda line: line["path"])
    assert (second["path"], second["query"], second["body"]) == ("/%C3%A9/2", {"user": "u2"}, {"id": 2})
    assert json.loads(second["reply"])["cookie"] == "c2"


async def test_the_load_goes_on_while_the_server_is_paused_and_counts_the_whole_wait(tmp_path):
    async with recorded(tmp_path) as (program, proxy, log), asyncio.timeout(60):
        async with program.replicas[0].paused():
            load = asyncio.create_task(generator(proxy, 50, 0.2, get("/"), timeout_s=60).run())
            while proxy.request_count < 10:
                await asyncio.sleep(0.01)
            resumed_s = time.time()
        await load
    starts_s = sorted(record.start_s for record in log.records)
    assert [start_s - starts_s[0] for start_s in starts_s] == pytest.approx([n / 50 for n in range(10)], abs=0.005)
    assert all(record.end_s >= resumed_s and record.status == 200 for record in log.records)


async def test_a_request_without_a_reply_times_out(tmp_path):
    async with recorded(tmp_path) as (_, proxy, log):
        await generator(proxy, 10, 0.1, get("/sleep/60000"), timeout_s=0.05).run()
    assert [record.has_timed_out for record in log.records] == [True]


async def test_a_late_generator_says_so_and_counts_its_lateness(tmp_path):
    async with recorded(tmp_path) as (_, proxy, log):
        load = generator(proxy, 100, 0.1, get("/"))
        asyncio.get_running_loop().call_later(0.005, time.sleep, 0.3)  # This stands for a host without a free core.
        await load.run()
    assert "could not offer 100 requests a second" in load.offer.shortfall
    assert median(record.latency_s for record in log.records) > 0.2
    assert median(record.lateness_s for record in log.records) > 0.2


async def test_the_generator_does_not_use_up_the_descriptors(tmp_path, monkeypatch):
    monkeypatch.setattr(load_generator.resource, "getrlimit", lambda _: (load_generator.SPARE_DESCRIPTORS + 2, 0))
    async with recorded(tmp_path) as (_, proxy, log):
        load = generator(proxy, 1000, 0.005, get("/sleep/60000"), timeout_s=0.5)
        await load.run()
    assert len(log.records) == 2 and "3 of 5 were not sent" in load.offer.shortfall


async def output_of(*command):
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed")
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    return (await process.communicate())[0].decode()


@pytest.mark.long
@pytest.mark.parametrize("status", [200, 503])
async def test_the_counts_agree_with_those_of_wrk(tmp_path, status):
    connections = 4
    async with recorded(tmp_path, replicas=2) as (_, proxy, log):
        url = f"http://{proxy.address}/status/{status}"
        output = await output_of("wrk", "--threads=1", f"--connections={connections}", "--duration=2s", url)
        await log.finish(60)
    completed = int(re.search(r"(\d+) requests in", output)[1])
    errors = int(match[1]) if (match := re.search(r"Non-2xx or 3xx responses: (\d+)", output)) else 0
    # wrk leaves out the request that each connection has in flight when the time is up.
    assert 0 < completed <= len(log.records) <= completed + connections, output
    assert errors <= sum(bool(record.error) for record in log.records) <= errors + connections * (errors > 0), output


async def test_a_load_sends_its_variables_and_what_its_login_has_kept(tmp_path):
    login = RequestTemplate("GET", "/ann", "", {"x-set-cookie": "id=7; Secure"}, kept={"HOME": "path", "ID": "id"})
    headers = {"content-type": "application/json", "cookie": "home=$HOME"}
    order = RequestTemplate("POST", "/?q=$TEXT", '{"$set": "${TEXT}{n}", "id": $ID}', headers)
    async with recorded(tmp_path) as (_, proxy, _):
        load = generator(proxy, 100, 0.02, order, RequestTemplate("POST", "/status/307"), login=(login,))
        await load.session.open()
        await load.run()
    [line] = map(json.loads, (tmp_path / "acknowledged.jsonl").read_text().splitlines())
    assert (line["query"], line["body"]) == ({"q": 'a"&b'}, {"$set": 'a"&b1', "id": 7})
    assert json.loads(line["reply"])["cookie"] == "id=7; home=/ann"


async def test_a_failed_login_says_why(tmp_path):
    async with recorded(tmp_path) as (_, proxy, _):
        for login, message in (
            (get("/status/401"), "failed at GET /status/401: it got status 401"),
            (get("/hang-up"), "the connection broke"),
            (RequestTemplate("GET", "/", kept={"TOKEN": "path.token"}), "nor a cookie 'path.token'"),
            (RequestTemplate("GET", "/", "", {"x-a": "$LINES"}), "header x-a is not one line"),
        ):
            with pytest.raises(SessionError, match=message):
                await generator(proxy, 1, 1, get("/"), login=(login,)).session.open()


async def test_deleted_cookies_are_not_sent_and_a_variable_stays_one_segment_of_a_path(tmp_path):
    cookies = (
        "a=1",
        'a=""; Max-Age=0',
        "b=deleted; expires=Thu, 01-Jan-1970 00:00:01 GMT",
        "c=1; Expires=Thu, 01 Jan 1970 00:00:00 GMT; max-age=60",
        "d=1; Expires=Fri, 31 Dec 9999 23:59:59 GMT",
    )
    login = [RequestTemplate("GET", "/a/b", "", {"x-set-cookie": text}, kept={"NAME": "path"}) for text in cookies]
    async with recorded(tmp_path) as (_, proxy, _):
        session = generator(proxy, 1, 1, get("/"), login=tuple(login)).session
        await session.open()
        call = session.fill_in(get("/files/$NAME"), 1)
    assert (call.path, call.headers["cookie"]) == ("/files/%2Fa%2Fb", "c=1; d=1")
