"""`tenfold explain` on a real cluster. The last test leaves a node down."""

import pytest

from tests.process.command import run_json, run_text, running_cluster

pytestmark = pytest.mark.long

DELAY_MS = 400


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    directory = tmp_path_factory.mktemp("explain") / "cluster"
    with running_cluster(3, directory, "--shards", 1):
        yield directory


def steps_of(explanation, kind, **fields):
    return [step for step in explanation["steps"] if step["kind"] == kind and fields.items() <= step.items()]


def follower_of(explanation):
    return next(node for node in explanation["replicas"] if node != explanation["leader"])


def test_a_put_is_real_and_its_steps_are_in_causal_order(directory):
    put = run_json(directory, "explain", "put", "greeting", "hello")
    stored = run_json(directory, "kv", "get", "greeting")
    assert (stored["value"], stored["version"]) == ("hello", put["version"])
    assert len(put["majority"]) >= 2
    for node in put["majority"]:
        causes = [("append", node), ("fsync", node), *((kind, put["node"]) for kind in ("commit", "apply", "reply"))]
        positions = [put["steps"].index(steps_of(put, kind, node=actor)[0]) for kind, actor in causes]
        assert positions == sorted(positions)


def test_a_linearizable_read_asks_a_majority_and_a_stale_one_nobody(directory):
    run_text(directory, "kv", "put", "read", "me")
    read = run_json(directory, "explain", "get", "read")
    assert read["value"] == "me" and len(read["majority"]) >= 2 and steps_of(read, "read-index")
    follower = follower_of(read)
    stale = run_json(directory, "explain", "get", "read", "--consistency", "stale", "--node", follower)
    assert [(step["node"], step["kind"]) for step in stale["steps"]] == [(follower, "request"), (follower, "reply")]


def test_a_slow_disk_shows_as_the_fsync_of_its_follower(directory):
    slow = follower_of(run_json(directory, "explain", "put", "slow", "1"))
    run_text(directory, "fault", "slow-disk", slow, "--by", f"{DELAY_MS}ms")
    try:
        put = run_json(directory, "explain", "put", "slow", "2")
    finally:
        run_text(directory, "heal")
    (fsync,) = steps_of(put, "fsync", node=slow)
    (acknowledgement,) = steps_of(put, "ack", peer=slow)
    assert 0.95 * DELAY_MS <= fsync["duration_ms"] <= acknowledgement["duration_ms"]


def test_a_write_succeeds_without_a_dead_follower(directory):
    dead = follower_of(run_json(directory, "explain", "put", "dead", "1"))
    run_text(directory, "kill", dead)
    put = run_json(directory, "explain", "put", "dead", "2")
    assert put["absent"] == {dead: f"{dead} is down"}
    assert put["majority"] == sorted(set(put["replicas"]) - {dead})
    text = run_text(directory, "explain", "shard", 1)
    assert "put dead" in text and f"{dead} is down" in text and "candidate" in text
    assert run_json(directory, "explain", "moves") == {"nodes": []}
