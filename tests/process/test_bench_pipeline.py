"""A benchmark whose reader has gone, as in `tenfold bench ... 2>&1 | head`, ends and removes its data."""

import os
import signal
import subprocess
import sys

import pytest

from tenfold import SyncClient, SyncLocalCluster

LIMIT_S = 120


def break_pipe(line, after, scratch, *, presses_ctrl_c=False):
    """Run a benchmark, close its pipe once it has printed `after`, and return its exit code."""
    command = [sys.executable, "-m", "tenfold", "bench", *line.split(), "--out", scratch / "out"]
    environment = os.environ | {"TMPDIR": str(scratch)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment) as bench:
        try:
            printed = b""
            while after not in printed:
                message = bench.stdout.readline()
                assert message, printed.decode()
                printed += message
            bench.stdout.close()
            if presses_ctrl_c:
                bench.send_signal(signal.SIGINT)
            return bench.wait(LIMIT_S)
        finally:
            bench.kill()


@pytest.mark.extended
@pytest.mark.parametrize(("workload", "presses_ctrl_c"), [("kv", True), ("cache", False)])
def test_a_running_cluster_keeps_only_its_own_data(tmp_path, workload, presses_ctrl_c):
    directory = tmp_path / "cluster"
    with SyncLocalCluster(1, shards=1, dir=directory), SyncClient.from_directory(directory) as client:
        client.kv.put("mine", "1")
        client.cache.put("mine", "1")
        line = f"load --workload {workload} --keys 20 --seconds 0.3 --dir {directory}"
        assert break_pipe(line, b"offered", tmp_path, presses_ctrl_c=presses_ctrl_c) == 1
        assert (client.kv.count(), client.cache.run("KEYS", "*")) == (1, [b"mine"])


@pytest.mark.extended
def test_a_temporary_cluster_is_removed(tmp_path):
    assert break_pipe("compare --only singles --rounds 100 --seconds 1", b"round 1", tmp_path) == 1
    assert not [path for path in tmp_path.rglob("*") if path.is_file()]
