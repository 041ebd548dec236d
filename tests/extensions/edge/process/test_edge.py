"""The `tenfold edge` commands, against real nodes and worker processes."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import urlopen

import boto3
import psutil
import pytest

from tests.process.command import (
    LIMIT_S,
    is_alive,
    read_line,
    run_failing,
    run_text,
    start_command,
    tenfold,
    wait_until,
)

INVALID_FILE = [
    ("services:", []),
    (
        "  shop: {servers: [127.0.0.1:9000], sticky: yes, tires: 3}",
        [
            "services.shop.sticky: 'yes' must be true or false",
            "services.shop.tires: there is no such field; did you mean 'tries'?",
            "services.shop: is defined again on line 6; remove one definition",
        ],
    ),
    (
        "  mine: {servers: [127.0.0.1:9000], balance: leest}",
        [
            (
                "services.mine.balance: 'leest' must be one of least, round_robin, two_choices, consistent; did "
                "you mean 'least'?"
            )
        ],
    ),
    ("  none: {servers: []}", ["services.none: servers: at least one is required"]),
    (
        "  odd: ftp://127.0.0.1:9000",
        [("services.odd.servers: 'ftp://127.0.0.1:9000' must be HOST:PORT or http://HOST:PORT, without TLS or a path")],
    ),
    ("  shop: 127.0.0.1:9001", []),
    ("routes:", []),
    (
        "  /api: {services: shop, timeout_s: 0}",
        ["routes./api.timeout_s: '0' must be a number above 0 and at most 86,400"],
    ),
    ("  shop.test:80/: shop", ["routes.shop.test:80/.host: 'shop.test:80' must be a host name without a port"]),
    (
        "  /a/../b: {services: {shop: 1001}}",
        [
            "routes./a/../b.path: '/a/../b' must be a URL path that starts with / and has no .., // or query",
            "routes./a/../b.services.shop: '1001' must be a whole number from 0 to 1,000",
        ],
    ),
    (
        "  one: {path: /, policies: [cache, {limit: 0}]}",
        [
            "routes.one.policies.1.limit.rate: '0' must be a whole number from 1 to 1,000,000,000",
            "routes.one: 'services' is missing",
        ],
    ),
    ("policys: {}", ["policys: there is no such field; did you mean 'policies'?"]),
    (
        "policies: {both: {cache: , basic: }}",
        ["policies.both: must be exactly one of key, basic, jwt, limit, cache, cors, nearest, firewall"],
    ),
    (
        "ports: {70000: shop, 5432: [shop]}",
        ["ports.5432: ['shop'] must be text", "ports: '70000' must be a whole number from 1 to 65,535"],
    ),
    (
        "regions: {berlin: {nodes: n1, clients: nowhere}}",
        ["regions.berlin: 'nowhere' does not appear to be an IPv4 or IPv6 network"],
    ),
]
"""The lines of a configuration file, each with the errors that must be reported for it."""
HELD_REQUEST_ARRIVED = Event()
MAY_RESPOND = Event()


class Service(BaseHTTPRequestHandler):
    """Responds with the path of the request. A request for /held waits for MAY_RESPOND."""

    def do_GET(self):
        if self.path.endswith("/held"):
            HELD_REQUEST_ARRIVED.set()
            assert MAY_RESPOND.wait(LIMIT_S)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.path.encode())


def fetch(url):
    with suppress(HTTPError), urlopen(url, timeout=LIMIT_S) as response:
        return response.read().decode()


@pytest.mark.long
def test_workers_serve_are_replaced_when_killed_and_finish_their_requests_before_stopping(cluster_dir):
    with ThreadingHTTPServer(("127.0.0.1", 0), Service) as server, ThreadPoolExecutor(1) as pool:
        Thread(target=server.serve_forever, daemon=True).start()
        run_text(cluster_dir, "edge", "route", "/served", f"127.0.0.1:{server.server_port}")
        with start_command("edge", "serve", "--workers", 2, "--port", 0, "--json", "--dir", cluster_dir) as process:
            url = json.loads(read_line(process))["url"] + "/served"
            assert fetch(f"{url}/a") == "/served/a"
            workers = psutil.Process(process.pid).children()
            assert len(workers) == 2
            for worker in workers:
                worker.kill()
            assert fetch(f"{url}/b") == "/served/b", "a new client waits for a replacement worker"
            port = url.split(":")[2].split("/")[0]
            assert "--port" in run_failing(cluster_dir, "edge", "serve", "--port", port, expect=64), (
                "a port that is in use is refused"
            )
            held_request = pool.submit(fetch, f"{url}/held")
            assert HELD_REQUEST_ARRIVED.wait(LIMIT_S)
            workers = psutil.Process(process.pid).children()
            process.terminate()
            while "in progress" not in read_line(process, error=True):
                pass
            MAY_RESPOND.set()
            assert held_request.result() == "/served/held"
            assert process.wait(LIMIT_S) == 0 and not any(is_alive(worker.pid) for worker in workers)
        url = re.search("TENFOLD_EDGE_URL='?([^'\n]+)", run_text(cluster_dir, "env"))[1]
        wait_until(lambda: fetch(f"{url}/served/c") == "/served/c", "no node serves it")
        wait_until(lambda: "connections" in run_text(cluster_dir, "edge", "status"), "no node reports its status")
        server.shutdown()


def test_apply_reports_every_mistake_of_an_invalid_file_and_changes_nothing(cluster_dir, tmp_path):
    valid = tmp_path / "good.yaml"
    invalid = tmp_path / "bad.yaml"
    valid.write_text("services: {s: a:1}\nroutes: {/a: s}\npolicies: {buyers: {key: {roles: buyer}}}")
    planned = run_text(cluster_dir, "edge", "apply", valid, "--check")
    assert "+ routes./a" in planned.splitlines() and planned == run_text(cluster_dir, "edge", "apply", valid)
    invalid.write_text("".join(f"{line}\n" for line, _ in INVALID_FILE))
    result = tenfold("edge", "apply", invalid, "--dir", cluster_dir)
    expected = [
        f"{invalid}:{number}: {error}" for number, (_, errors) in enumerate(INVALID_FILE, 1) for error in errors
    ]
    assert (result.returncode, result.stdout) == (64, b"")
    assert result.stderr.decode().replace("error: ", "").splitlines() == expected
    assert run_text(cluster_dir, "edge", "apply", valid) == "no changes"
    assert "a:1" in run_text(cluster_dir, "edge", "route", "/new", "a:1", "--methods", "GET", "--policies", "buyers")
    assert "--policies" in run_failing(cluster_dir, "edge", "route", "/new", "a:1", "--policies", "sellers", expect=64)
    assert not tenfold(
        "edge", "user", "ann", "-", "--roles", "buyer", "--dir", cluster_dir, stdin=b"secret\n"
    ).stdout.strip()
    assert run_text(cluster_dir, "edge", "revoke", run_text(cluster_dir, "edge", "key", "shop")) == "1"
    assert "ann" in run_text(cluster_dir, "edge", "consumers")


@pytest.mark.long
def test_one_command_puts_the_cache_in_front_of_a_bucket(cluster_dir):
    variables = dict(re.findall(r"(\w+)='?([^'\n]+)", run_text(cluster_dir, "env")))
    edge_url = variables["TENFOLD_EDGE_URL"]
    s3 = boto3.client(
        "s3",
        endpoint_url=variables["AWS_ENDPOINT_URL"],
        region_name=variables["AWS_REGION"],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
    )
    s3.create_bucket(Bucket="cdn")
    s3.put_object(Bucket="cdn", Key="a b", Body=b"first")
    assert "bucket cdn" in run_text(cluster_dir, "edge", "bucket", "cdn", "--ttl", 3600)
    assert "name: cdn" in run_text(cluster_dir, "edge", "show")
    connection = HTTPConnection(urlsplit(edge_url).netloc, timeout=LIMIT_S)  # it stays with one node and its cache

    def download(url):
        connection.request("GET", "/" + url.split("/", 3)[3])
        response = connection.getresponse()
        return response.status, response.read(), "; hit" in response.getheader("cache-status", "")

    url = run_text(cluster_dir, "blob", "presign", "cdn/a b", "--edge")
    assert url.startswith(f"{edge_url}/cdn/a%20b?")
    with closing(connection):
        wait_until(lambda: download(url) == (200, b"first", True), "the object is not cached")
        s3.put_object(Bucket="cdn", Key="a b", Body=b"second")
        assert download(s3.generate_presigned_url("get_object", {"Bucket": "cdn", "Key": "a b"})) == (
            200,
            b"first",
            True,
        )
        assert download(url[:-1])[0] == download(url.partition("?")[0])[0] == 403
        run_text(cluster_dir, "edge", "purge", "--url", f"{edge_url}/cdn/a b")
        wait_until(lambda: download(url)[1] == b"second", "the purge has no effect")
    with start_command("edge", "serve", "--port", 0, "--workers", 1, "--json", "--dir", cluster_dir) as process:
        version_2_url = s3.generate_presigned_url("get_object", {"Bucket": "cdn", "Key": "a b"})  # it signs no host
        worker_url = json.loads(read_line(process))["url"]
        assert fetch(version_2_url.replace(variables["AWS_ENDPOINT_URL"], worker_url)) == "second"
        process.terminate()
    run_text(cluster_dir, "edge", "remove", "/cdn")
