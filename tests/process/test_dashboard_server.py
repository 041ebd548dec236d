"""The dashboard's guards and its handling of bad input. The cluster exists, but none of its nodes runs."""

import re
import shutil
import socket

import aiohttp
import pytest
from yarl import URL

from tenfold.client.ui.connection import Connection
from tenfold.client.ui.server import STATIC_DIRECTORY, serve
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.ring.ring import shard_of
from tests.client.ui.dashboard_world import parse_command
from tests.process.command import run_failing

SHARDS = 12
ROUTES = [
    ("GET", "/"),
    ("GET", "/static/wrong/app.js"),
    ("GET", "/api/setup"),
    ("GET", "/api/state"),
    ("GET", "/api/locate"),
    ("GET", "/api/services/keys"),
    ("POST", "/api/preview"),
    ("POST", "/api/actions"),
    ("GET", "/no/such/route"),
]


class Visitor:
    """Sends requests to a dashboard, by default with its token."""

    def __init__(self, session, url):
        self.url = URL(url)
        self.token = self.url.query["token"]
        self._session = session

    async def send(self, method, path, headers=None, **options):
        headers = {"Authorization": f"Bearer {self.token}"} | (headers or {})
        url = URL(f"{self.url.origin()}{path}", encoded=True)
        response = await self._session.request(method, url, headers=headers, **options)
        await response.read()
        return response


@pytest.fixture
async def cluster(tmp_path):
    cluster = LocalCluster(nodes=1, shards=SHARDS, dir=tmp_path / "cluster")
    await cluster.create()
    yield cluster
    await cluster.close()


@pytest.fixture
async def visitor(cluster):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with serve(Connection(cluster), listener) as url, aiohttp.ClientSession() as session:
            yield Visitor(session, url)


@pytest.mark.parametrize("authorization", ["", "Bearer wrong", "Bearer é"])
async def test_every_route_needs_the_token(visitor, authorization):
    for method, path in ROUTES:
        response = await visitor.send(method, f"{path}?token=", {"Authorization": authorization})
        assert response.status == 401, path
        assert visitor.token not in await response.text()


async def test_foreign_origins_and_hosts_are_refused_even_with_the_token(visitor):
    port = visitor.url.port
    foreign_headers = [
        {"Origin": "http://example.test"},
        {"Origin": "null"},
        {"Origin": f"http://127.0.0.1:{port + 1}"},
        {"Host": f"example.test:{port}"},
        {"Host": f"127.0.0.1.example.test:{port}"},
        {"Host": f"example.test:{port}", "Origin": f"http://example.test:{port}"},
    ]
    for headers in foreign_headers:
        for method, path in ROUTES:
            assert (await visitor.send(method, path, headers)).status == 403, (headers, path)
    tunnel = {"Host": "localhost:8000", "Origin": "http://localhost:8000"}
    assert (await visitor.send("GET", "/api/setup", tunnel)).status == 200


async def test_the_page_loads_only_its_own_files_under_a_strict_policy(visitor):
    index = await visitor.send("GET", f"/?token={visitor.token}", {"Authorization": ""})
    policy = index.headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy
    paths = re.findall(r'(?:href|src)="([^"]+)"', await index.text())
    assert paths
    for path in paths:
        assert (await visitor.send("GET", path, {"Authorization": ""})).status == 200, path
    for name in "../server.py", "%2e%2e%2fserver.py", "index.html":
        assert (await visitor.send("GET", f"/static/{visitor.token}/{name}")).status == 404


def test_no_script_parses_markup():
    scripts = list(STATIC_DIRECTORY.rglob("*.js"))
    parsers = re.compile(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|DOMParser|\beval\(")
    assert scripts and not [script.name for script in scripts if parsers.search(script.read_text(encoding="utf-8"))]


@pytest.mark.parametrize(
    ("body", "named"),
    [
        (b'{"action": "purge"}', "action"),
        (b'{"action": "kill"}', "node"),
        (b'{"action": "kill", "node": "../n1"}', "../n1"),
        (b'{"action": "kill", "node": "n1", "force": true}', "force"),
        (b'{"action": "kill", "node": "\xff"}', "UTF-8"),
        (b'{"action": "inject-fault", "kind": "partition", "target": "n1", "duration": "soon"}', "duration"),
        (b'{"action": "inject-fault", "kind": "error", "target": "s3", "duration": "1s", "rate": "half"}', "rate"),
        (b"kill n1", "JSON"),
    ],
)
async def test_a_bad_action_is_refused_with_its_cause(visitor, body, named):
    response = await visitor.send("POST", "/api/actions", data=body)
    assert response.status == 400 and named in (await response.json())["error"]


@pytest.mark.parametrize(
    ("path", "named"),
    [("state?after=x", "after"), ("locate", "key"), ("services/keys?limit=9", "limit"), ("services/x", "queues")],
)
async def test_a_bad_query_is_refused_with_its_cause(visitor, path, named):
    response = await visitor.send("GET", f"/api/{path}")
    assert response.status == 400 and named in (await response.json())["error"]


async def test_a_stopped_cluster_shows_its_nodes_and_locates_keys(visitor):
    (node,) = (await (await visitor.send("GET", "/api/state")).json())["cluster"]["nodes"]
    assert (node["status"], node["buttons"][0]["command"]) == ("down", "tenfold restart n1")
    location = await (await visitor.send("GET", "/api/locate?key=%7Buser7%7D/name")).json()
    assert location["tag"] == "user7"
    assert location["shard"] == shard_of(b"user7", SHARDS) == 1 + int(location["position"] * SHARDS)
    assert (await visitor.send("GET", "/api/services/keys")).status == 503


@pytest.mark.long
async def test_a_purged_directory_is_reported_and_a_new_cluster_is_picked_up(visitor, cluster):
    async def wait_for(condition):
        update = {"sequence": 0}
        for _ in range(10):
            update = await (await visitor.send("GET", f"/api/state?after={update['sequence']}")).json()
            if condition(update["cluster"]):
                return
        pytest.fail(str(update))

    shutil.rmtree(cluster.layout.root)
    await wait_for(lambda snapshot: "contains no cluster" in snapshot["problem"])
    await LocalCluster(nodes=2, dir=cluster.layout.root).create()
    await wait_for(lambda snapshot: [node["name"] for node in snapshot["nodes"]] == ["n1", "n2"])


@pytest.mark.parametrize("name", ["jobs", "--help", "it's $(date); x"])
def test_a_name_in_a_command_line_stays_one_argument(cluster, name):
    connection = Connection(cluster, ("--dir", "my cluster"))
    arguments = parse_command(connection.command_line("queue", "peek", name=name))
    assert (arguments["queue"], str(arguments["directory"])) == (name, "my cluster")
    assert connection.command_line("queue", "peek", name=f"{name}\x1b[2J") == ""


def test_a_port_in_use_and_a_missing_cluster_are_reported(cluster, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert "--port: cannot listen" in run_failing(cluster.layout.root, "ui", "--port", port, expect=64)
    assert "contains no cluster" in run_failing(tmp_path / "missing", "ui", expect=64)
