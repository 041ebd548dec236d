"""The commands that print a table about a cluster fit 80 columns, and each core service can locate a name."""

import pytest

from tenfold import SyncClient, compose
from tenfold.client.cli.output import run_app
from tests.client.cli.command_tree import COMMANDS
from tests.client.cli.screen import terminal
from tests.process.command import run_failing, run_json

pytestmark = pytest.mark.extended

NAME = "a-name-that-is-long-enough-to-make-every-table-too-wide"
LISTINGS = [
    path.removeprefix("tenfold ")
    for path, command in COMMANDS.items()
    if path.split()[-1] in ("list", "show", "status", "groups", "hits", "ring")
    and not any(parameter.required for parameter in command.params)
]
WITH_ARGUMENTS = [
    *(f"{service} locate {NAME}" for service in ("kv", "lock", "queue", "stream", "cache")),
    *(f"{command} --iterations 1" for command in ("queue top", "stream top", "cache stats")),
    f"blob locate {NAME}/{NAME}",
    f"queue peek {NAME}",
    f"stream describe {NAME}",
    f"explain put {NAME} value",
    f"explain get {NAME}",
    "explain shard 1",
    "explain moves",
    "ring --positions",
    "rebalance --dry-run",
]


@pytest.fixture(scope="module")
def client(cluster_dir):
    with SyncClient.from_directory(cluster_dir, deadline_s=60) as client:
        client.queue.create(NAME, partitions=3)
        client.queue.send(NAME, "a body of many words " * 10)
        client.stream.create(NAME, partitions=3)
        client.blob.create(NAME)
        client.blob.put(NAME, NAME, bytes(100_000))
        with client.lock.hold(NAME, ttl=60, owner=NAME):
            yield client
        client.blob.delete(NAME, [NAME])
        client.kv.delete(NAME)
        for service in (client.queue, client.stream, client.blob):
            service.drop(NAME)


@pytest.mark.parametrize("line", [*LISTINGS, *WITH_ARGUMENTS])
def test_a_command_fits_80_columns(line, cluster_dir, client, monkeypatch):
    monkeypatch.setattr("tenfold.client.cli.monitor.CLEAR_SCREEN", "")
    words = [*line.split(), "--dir", str(cluster_dir)]
    with terminal(80) as screen:
        assert run_app(compose(words), words, "tenfold") == 0, screen.getvalue()


def test_every_core_service_names_the_shard_that_serves_a_name(cluster_dir, client):
    def shards(*words):
        return [place["shard"] for place in run_json(cluster_dir, words[0], "locate", *words[1:])]

    (shard,) = shards("keys", NAME)
    assert shards("locks", NAME) == shards("blobs", f"{NAME}/{NAME}") == [shard]
    assert shards("queues", NAME)[0] == shard and len(set(shards("queues", NAME))) == 3
    assert shards("streams", NAME) == [part["shard"] for part in run_json(cluster_dir, "stream", "describe", NAME)]
    assert shards("cache", *"abcdef") == shards("kv", "{redis/0}") * 6
    assert len(set(shards("cache", *"abcdef", "--db", 2))) > 1
    assert "--db: " in run_failing(cluster_dir, "cache", "locate", "a", "--db", 16, expect=64)
    assert "does not exist" in run_failing(cluster_dir, "stream", "locate", "never-created")
