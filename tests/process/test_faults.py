"""Infrastructure faults on real nodes, as unchanged clients see them, and the commands that set them."""

import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count

import boto3
import psycopg
import pytest
import redis
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from redis.backoff import NoBackoff
from redis.retry import Retry

from tenfold import SyncClient, SyncLocalCluster
from tests.process.command import LIMIT_S, run_failing, run_json, run_text, wait_until

pytestmark = pytest.mark.long

REFUSED_S = 2
"""How long a write that must not be acknowledged gets."""
CLIENT_ERRORS = (BotoCoreError, ClientError, redis.RedisError, psycopg.Error)


class Clients:
    """Unchanged clients without retries, of one node's own ports or else of the shared ports."""

    def __init__(self, cluster, node=None, timeout_s=LIMIT_S):
        addresses = cluster.layout.read_run(node).endpoints if node else cluster.endpoints()[0]
        self.variables = {}
        for protocol, address in addresses.items():
            self.variables |= cluster.settings.protocols.variables(protocol, address)
        self._timeout_s = timeout_s

    def aws(self, service):
        return boto3.client(
            service,
            endpoint_url=self.variables["AWS_ENDPOINT_URL"],
            aws_access_key_id=self.variables["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=self.variables["AWS_SECRET_ACCESS_KEY"],
            region_name="us-east-1",
            config=Config(read_timeout=self._timeout_s, retries={"total_max_attempts": 1}),
        )

    def redis(self):
        return redis.from_url(self.variables["REDIS_URL"], socket_timeout=self._timeout_s, retry=Retry(NoBackoff(), 0))

    def postgres(self):
        return psycopg.connect(self.variables["DATABASE_URL"], autocommit=True)

    def insert(self):
        with self.postgres() as connection:
            connection.execute("insert into t values (1)")


def eventually(request):
    """Repeat a request until it succeeds, and return its result."""
    deadline = time.monotonic() + LIMIT_S
    while True:
        try:
            return request()
        except CLIENT_ERRORS:
            assert time.monotonic() < deadline
            time.sleep(0.05)


def are_refused(threads, writes):
    """Make the writes at the same time, and return for each whether it failed."""
    attempts = [threads.submit(write) for write in writes]
    return [isinstance(attempt.exception(LIMIT_S), CLIENT_ERRORS) for attempt in attempts]


def seconds_of(request):
    started_at = time.monotonic()
    request()
    return time.monotonic() - started_at


def sql_primary(cluster):
    with eventually(Clients(cluster).postgres) as connection:
        return connection.execute("show cluster_name").fetchone()[0]


@pytest.fixture(scope="module")
def shared_cluster():
    with SyncLocalCluster(nodes=3, shards=1) as cluster:
        clients = Clients(cluster)
        with clients.postgres() as connection:
            connection.execute("create table t (n int)")
        clients.aws("sqs").create_queue(QueueName="q")
        clients.aws("s3").create_bucket(Bucket="bucket")
        yield cluster
        cluster.kill(*cluster.nodes)  # This is faster than a clean stop.


@pytest.fixture
def cluster(shared_cluster):
    yield shared_cluster
    shared_cluster.faults.heal()
    shared_cluster.wait_ready()


def test_latency_and_slow_disks_delay_every_kind_of_write_until_they_end(cluster):
    clients = Clients(cluster, sql_primary(cluster))
    sqs, s3, cache = clients.aws("sqs"), clients.aws("s3"), clients.redis()
    with clients.postgres() as connection:
        writes = [
            lambda: sqs.send_message(QueueUrl="q", MessageBody="m"),
            lambda: s3.put_object(Bucket="bucket", Key="k", Body=bytes(1 << 20)),
            lambda: cache.set("k", "v"),
            lambda: connection.execute("insert into t values (1)"),
        ]
        for write in writes:
            eventually(write)
        with cluster.faults.latency("n1", by="50ms"), cluster.faults.latency("n2", peers="n3", by="50ms"):
            assert min(map(seconds_of, writes)) > 0.089  # On a busy node, a message may be 5.5 ms early.
        with cluster.faults.slow_disk("n1", "n2", "n3", by="100ms"):
            assert min(map(seconds_of, writes)) > 0.089
            assert cluster.faults.list()[0].hits >= 3
        wait_until(lambda: min(map(seconds_of, writes)) < 0.098, "the delays did not end")


@pytest.mark.parametrize(("role", "direction"), [("standby", "both"), ("primary", "out")])
def test_an_isolated_node_acknowledges_no_write_while_the_shared_ports_keep_working(cluster, role, direction):
    primary = sql_primary(cluster)
    node = primary if role == "primary" else min(set(cluster.nodes) - {primary, cluster.wait_ready()[1]})
    direct, shared = Clients(cluster, node, REFUSED_S), Clients(cluster, timeout_s=10)
    sqs, cache, connection = direct.aws("sqs"), direct.redis(), eventually(direct.postgres)
    writes = [
        lambda: sqs.send_message(QueueUrl="q", MessageBody="m"),
        lambda: cache.set("k", "v"),
        lambda: connection.execute("insert into t values (1)"),
    ]
    for write in writes:  # The connections are open before the partition.
        eventually(write)
    with ThreadPoolExecutor() as threads, closing(connection), cluster.faults.partition(node, direction=direction):
        assert are_refused(threads, writes) == [True] * 3
        eventually(lambda: shared.aws("sqs").send_message(QueueUrl="q", MessageBody="m"))
        eventually(lambda: shared.redis().set("k", role))
        eventually(shared.insert)
        assert sql_primary(cluster) != node
    patient = Clients(cluster, node)
    sqs, cache = patient.aws("sqs"), patient.redis()
    for write in (*writes[:2], patient.insert):
        eventually(write)


def test_nodes_with_full_disks_acknowledge_nothing_and_recover_without_a_restart(cluster):
    pids = [status.pid for status in cluster.status()]
    clients = Clients(cluster, timeout_s=REFUSED_S)
    cache, s3 = clients.redis(), clients.aws("s3")
    writes = [lambda: cache.set("k", "v"), lambda: s3.put_object(Bucket="bucket", Key="k", Body=bytes(1 << 20))]
    with ThreadPoolExecutor() as threads, cluster.faults.disk_full("n1", "n2", "n3"):
        assert are_refused(threads, writes) == [True] * 2
    patient = Clients(cluster)
    cache, s3 = patient.redis(), patient.aws("s3")
    for write in (*writes, patient.insert):
        eventually(write)
    assert [status.pid for status in cluster.status()] == pids


def test_a_skew_of_all_clocks_shows_in_dates_and_expires_redis_keys_early(cluster):
    cache, s3 = Clients(cluster).redis(), Clients(cluster).aws("s3")

    def hours_ahead():
        s3.put_object(Bucket="bucket", Key="dated", Body=b"")
        modified = s3.head_object(Bucket="bucket", Key="dated")["LastModified"].timestamp()
        return [round((seconds - time.time()) / 3600) for seconds in (cache.time()[0], modified)]

    eventually(lambda: cache.set("lock", "held", ex=3600))
    with cluster.faults.clock("n1", "n2", "n3", skew="2h"):
        wait_until(lambda: eventually(hours_ahead) == [2, 2], "the dates did not follow the clocks")
        wait_until(lambda: eventually(lambda: cache.get("lock")) is None, "the key did not expire")
    wait_until(lambda: eventually(hours_ahead) == [0, 0], "the dates did not return")


def test_a_partition_keeps_an_edge_from_the_cache_of_its_shield(cluster):
    fetched = []

    class Origin(BaseHTTPRequestHandler):
        def do_GET(self):
            fetched.append(self.path)
            self.send_response(200)
            self.send_header("Cache-Control", "max-age=600")
            self.send_header("Content-Length", "0")
            self.end_headers()

    edges = [Clients(cluster, node).variables["TENFOLD_EDGE_URL"] for node in cluster.nodes]
    paths = (f"/{number}" for number in count())

    def fetches_for_all_edges():
        path = next(paths)
        with suppress(OSError):
            for edge in edges:
                urllib.request.urlopen(edge + path, timeout=REFUSED_S).close()
            return fetched.count(path)

    with ThreadingHTTPServer(("127.0.0.1", 0), Origin) as origin, SyncClient(cluster.addresses) as client:
        threading.Thread(target=origin.serve_forever, args=(0.02,), daemon=True).start()
        services = {"origin": f"127.0.0.1:{origin.server_port}"}
        route = {"path": "/", "services": "origin", "policies": ["shielded"]}
        policies = {"shielded": {"cache": {"shield": True}}}
        client.edge.apply({"services": services, "policies": policies, "routes": {"all": route}})
        wait_until(lambda: fetches_for_all_edges() == 1, "no shield is used")
        with cluster.faults.partition("n1"), cluster.faults.partition("n2"):
            wait_until(lambda: fetches_for_all_edges() == 3, "a shield is reached through the partition")
        wait_until(lambda: fetches_for_all_edges() == 1, "the shield is not used again")
        origin.shutdown()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("partition n9", "NODE: 'n9' is not a node of this cluster"),
        ("partition n1 --from n2,n9", "--from: 'n9' is not a node"),
        ("partition n1 n2 n3", "needs a node on the other side"),
        ("partition n1 --for soon", "--for: 'soon' is not a duration"),
        ("latency n1 --by 10ms --jitter 20ms", "--jitter: 0.02 s"),
        ("clock n1", "--skew: a clock fault needs"),
        ("throttle smtp", "PROTOCOL: 'smtp'"),
        ("error s3 --rate 10", "--rate: 10.0, must be above 0 and at most 1"),
        ("lose-reply sqs --first 0", "--first: 0"),
        ("remove f1", "ID: 'f1' is not an active fault"),
    ],
)
def test_a_mistake_is_refused_by_name_and_changes_nothing(cluster, words, message):
    assert message in run_failing(cluster.layout.root, "fault", *words.split(), expect=64)
    assert cluster.faults.list() == []


def test_commands_add_show_and_remove_faults_and_heal_needs_no_majority(cluster):
    directory = cluster.layout.root
    clock = run_json(directory, "fault", "clock", "n1", "--skew", "-5m")
    slow = run_json(directory, "fault", "slow", "redis", "--by", "200ms", "--op", "GET", "--for", "1h")
    run_text(directory, "fault", "disk-full", "n3", "--for", "100ms")
    wait_until(lambda: len(cluster.faults.list()) == 2, "the fault did not expire")
    listed = run_json(directory, "fault", "list")["faults"]
    assert [(fault["id"], fault["kind"], fault["target"], fault["hits"]) for fault in listed] == [
        (clock["id"], "clock", "n1", 1),
        (slow["id"], "slow", "redis GET", 0),
    ]
    assert 3000 < listed[1]["expires_in_s"] <= 3600
    assert [fault["id"] for fault in run_json(directory, "status")["faults"]] == [clock["id"], slow["id"]]
    assert "clock n1 (skew -5m)" in run_text(directory, "status")

    with cluster.faults.kill("n1"):
        run_text(directory, "fault", "remove", slow["id"])
    wait_until(lambda: "its clock is" in run_text(directory, "status"), "the restarted node does not follow the rule")

    cluster.kill("n2")
    cluster.pause("n3")
    healed = run_json(directory, "heal")
    assert healed == {"removed": [clock["id"]], "resumed": ["n3"], "started": ["n2"], "needs_rebalance": False}
    assert run_text(directory, "fault", "list") == "no faults are active"
