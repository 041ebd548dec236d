"""`reset` on a real cluster: every service, connected clients, and failures in the middle of it."""

import os
import pty
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import psycopg
import pytest
import redis
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient

from tenfold import DeadlineExceeded, StaleToken, SyncClient, SyncLocalCluster, TenfoldError
from tenfold.client.kv.watch import Change
from tenfold.cluster import extensions
from tenfold.cluster.extensions import Part
from tests.process.command import (
    LIMIT_S,
    REPOSITORY,
    TENFOLD,
    run_failing,
    run_json,
    run_text,
    start_command,
    wait_until,
)
from tests.process.reset_services import CHECKS, WITHOUT_DATA, Clients


@pytest.fixture(scope="module")
def running():
    with SyncLocalCluster(nodes=3, shards=3) as cluster:
        yield cluster
        cluster.faults.heal()
        cluster.kill(*cluster.nodes)  # A graceful stop of Postgres would take seconds.


@pytest.fixture
def cluster(running):
    running.faults.heal()
    running.reset()
    return running


@pytest.fixture
def client(cluster):
    with SyncClient(cluster.addresses, deadline_s=LIMIT_S) as client:
        yield client


def test_every_engine_and_protocol_has_a_check():
    """A new one needs a function in reset_services.py, which fails unless a reset empties it."""
    engines = {f"engines/{name}" for name in extensions.folders(Part.ENGINE)}
    protocols = {f"protocols/{name}" for name in extensions.folders(Part.PROTOCOL)}
    assert engines | protocols == CHECKS.keys() | WITHOUT_DATA


def test_a_reset_does_not_start_postgres(cluster):
    assert list(cluster.layout.root.glob("n*/postgres")) == []


def test_versions_and_tokens_keep_rising_and_watchers_and_holders_are_told(cluster, client):
    key_version = client.kv.put("key", "old")
    held = client.lock.acquire("leader", ttl=600)
    with client.kv.watch(prefix="key") as watch:
        cluster.reset()
        event = next(iter(watch))
    assert (event.key, event.change) == (b"key", Change.DELETE)
    assert client.kv.put("key", "new") > event.version > key_version

    with client.lock.hold("leader", wait=0) as successor:
        assert successor.token > held.token
        client.kv.put("guarded", "new", if_fence=successor)
    cluster.reset()
    with pytest.raises(StaleToken):
        client.kv.put("guarded", "late", if_fence=("leader", held.token))


def test_the_command_needs_yes_without_a_terminal(cluster, client):
    client.kv.put("key", "value")
    settings = cluster.env()
    assert "--yes" in run_failing(cluster.layout.root, "reset", expect=64)
    assert client.kv.get("key") is not None
    assert run_json(cluster.layout.root, "reset", "--yes") == {"dir": str(cluster.layout.root), "reset": True}
    assert client.kv.get("key") is None
    assert cluster.env() == settings


@pytest.mark.long
@pytest.mark.parametrize(("answer", "exit_code"), [(b"\n", 1), (b"y\n", 0)])
def test_the_command_asks_on_a_terminal(cluster, client, answer, exit_code):
    client.kv.put("key", "value")
    keyboard, terminal = pty.openpty()
    os.write(keyboard, answer)
    command = [*TENFOLD, "reset", "--dir", cluster.layout.root]
    process = subprocess.run(command, stdin=terminal, capture_output=True, timeout=LIMIT_S, cwd=REPOSITORY)
    os.close(keyboard)
    os.close(terminal)
    assert (process.returncode, b"[y/N]" in process.stderr) == (exit_code, True)
    assert (client.kv.get("key") is None) == (exit_code == 0)


@pytest.mark.long
def test_waiting_consumers_carry_on(cluster, client):
    env = cluster.env()
    kafka = {"bootstrap.servers": env["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}
    client.stream.produce("events", "old")
    with (
        redis.Redis.from_url(env["REDIS_URL"], socket_timeout=LIMIT_S) as database,
        closing(Consumer(kafka | {"group.id": "billing", "auto.offset.reset": "earliest"})) as consumer,
        ThreadPoolExecutor() as threads,
    ):
        popped = threads.submit(database.blpop, "jobs", LIMIT_S)
        consumer.subscribe(["events"])
        assert consumer.poll(LIMIT_S).value() == b"old"
        cluster.reset()
        database.rpush("jobs", "new")
        assert popped.result() == (b"jobs", b"new")
        # The member is forgotten at once. It would notice at its next heartbeat, and joins again only in `poll`.
        admin = AdminClient(kafka)
        assert admin.describe_consumer_groups(["billing"])["billing"].result(LIMIT_S).members == []


@pytest.mark.long
def test_a_reset_that_has_begun_is_finished_after_a_crash_of_all_nodes(cluster, client):
    def has_unfinished_reset():
        shard_map = cluster.fetch_shard_map()
        return shard_map.resets_begun > shard_map.resets_finished

    for batch in range(3):  # more than one log entry deletes
        keys = [f"{{tag}}/{batch}/{number}" for number in range(1000)]
        with ThreadPoolExecutor(50) as threads:
            list(threads.map(lambda key: client.kv.put(key, "value"), keys))
    resets_before = cluster.fetch_shard_map().resets_begun
    cluster.faults.slow_disk(cluster.nodes, by="200ms")
    with ThreadPoolExecutor() as threads:
        reset = threads.submit(cluster.reset, 3)
        wait_until(
            lambda: cluster.fetch_shard_map().resets_begun > resets_before or reset.done(), "the reset never began"
        )
        has_begun = cluster.fetch_shard_map().resets_begun > resets_before
        cluster.kill(*cluster.nodes)
        with suppress(TenfoldError):
            reset.result()
    cluster.up()
    if not has_begun:  # This host is very slow.
        cluster.reset()
    wait_until(lambda: not has_unfinished_reset(), "the reset never finished")
    assert client.kv.count(prefix="{tag}/") == 0


@pytest.mark.extended
def test_an_interrupted_reset_is_visible_and_deletes_no_later_write(tmp_path):
    silent_fallback = socket.create_server(("127.0.0.1", 0))  # The reset waits for it until it is closed.
    url = f"http://127.0.0.1:{silent_fallback.getsockname()[1]}"
    with (
        ThreadPoolExecutor() as threads,
        SyncLocalCluster(nodes=1, shards=2, dir=tmp_path, aws_fallback=url) as cluster,
        closing(psycopg.connect(cluster.env()["DATABASE_URL"], autocommit=True)) as sql,
    ):
        sql.execute("CREATE TABLE old()")
        with silent_fallback:
            with start_command("reset", "--yes", "--dir", tmp_path) as reset:
                wait_until(lambda: cluster.fetch_shard_map().resets_begun, "the reset never began")
                reset.send_signal(signal.SIGINT)
                assert b"the reset is pending" in reset.stderr.read() and reset.wait() == 1
            write = threads.submit(sql.execute, "CREATE TABLE new()")
            assert run_json(tmp_path, "status")["pending_reset"]["waiting_for"]
            assert "a reset is pending" in run_text(tmp_path, "status")
            assert "pending reset" in run_failing(tmp_path, "up", "--timeout", 1)
            assert not write.done(), write.exception()
        cluster.wait_ready()
        write.result(LIMIT_S)
        assert sql.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'").fetchall() == [("new",)]


@pytest.mark.long
def test_without_a_majority_nothing_is_deleted(cluster, client):
    client.kv.put("key", "value")
    with cluster.faults.pause("n2", "n3"), pytest.raises(DeadlineExceeded, match="nothing was deleted"):
        cluster.reset(timeout_s=0.5)
    assert client.kv.get("key").value == b"value"


@pytest.mark.long
def test_every_service_is_empty_and_its_names_are_free_again_also_with_a_node_down(cluster):
    with Clients(cluster) as clients:

        def check_and_fill_all():
            for check in dict.fromkeys(CHECKS.values()):
                check(clients)

        check_and_fill_all()
        cluster.reset()
        check_and_fill_all()

    cluster.kill(cluster.leaders()[0])
    cluster.reset()
    with Clients(cluster) as clients:
        check_and_fill_all()


@pytest.mark.long
def test_commands_that_delete_or_back_up_data_name_their_cluster(cluster, client, tmp_path):
    def run(line, check=True):
        command = [*TENFOLD, *line.split(), "--dir", cluster.layout.root]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=check)

    location = f"the cluster in {cluster.layout.root}"
    client.queue.create("jobs")
    client.blob.create("photos")
    # Scripts read the standard output of these.
    for line in ("queue purge jobs", "blob rm -r photos", "cache run flushall", "cache invalidate --tag t", "kv dump"):
        process = run(line)
        assert location in process.stderr and location not in process.stdout, line
    # The cluster comes first, so it is named also if it lacks what the user meant.
    for line in ("node remove n9", "sql dump missing", "sql load missing"):
        assert location in run(line, check=False).stderr, line
    for line in ("backup file", "reset --yes"):
        assert location in run(line).stdout, line
    assert not run("cache run get key").stderr
    process = run("env")
    assert f"give them --dir {cluster.layout.root}" in process.stdout + process.stderr
