"""The client and `tenfold kv` against real nodes, including while nodes are killed."""

import asyncio
import json
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress

import psutil
import pytest

from tenfold import LocalCluster
from tenfold.client.client import Client
from tenfold.client.kv.results import Put
from tenfold.client.sync import SyncClient
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.layout import Layout
from tenfold.cluster.wire.frames import PING, PONG
from tenfold.cluster.wire.local import FRAME, connect_local
from tenfold.cluster.wire.services import METHODS
from tests.process.command import (
    LIMIT_S,
    REPOSITORY,
    TENFOLD,
    read_line,
    run_failing,
    run_json,
    run_text,
    start_command,
    tenfold,
)


@pytest.mark.parametrize(("is_guarded", "files_max"), [(False, 8), (True, 9)])
async def test_a_put_makes_few_calls_in_few_files(cluster_dir, is_guarded, files_max):
    """This keeps the hot path short and easy to follow. A directory's client also passes the guard against copies.

    A coroutine counts once each time it resumes. The shortest of many puts is used, because timers can fire during one.
    """
    traces = []

    def record_call(frame, event, _):
        if event == "call" and frame.f_code.co_filename.startswith(str(REPOSITORY / "tenfold")):
            traces[-1].append(frame.f_code.co_filename)

    addresses = list(LocalCluster.at(cluster_dir).addresses.values())
    async with Client.from_directory(cluster_dir) if is_guarded else Client(addresses) as client:
        for _ in range(20):
            await asyncio.sleep(0)  # Let the previous put finish its background work.
            traces.append([])
            sys.setprofile(record_call)
            try:
                await client.kv.put("path", "v")
            finally:
                sys.setprofile(None)
    shortest = min(traces, key=len)
    assert 20 < len(shortest) <= 45 and len(set(shortest)) <= files_max


def test_the_blocking_client_works_from_many_threads(cluster_dir):
    with SyncClient.from_directory(cluster_dir) as client:
        kv = client.kv
        with kv.watch(prefix="s/") as watch:
            threads = [threading.Thread(target=lambda: [kv.increment("s/n") for _ in range(25)]) for _ in range(4)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            kv.put("s/brief", "v", ttl_ms=300)
            changes = [(result.change, result.value) for _, result in zip(range(102), watch, strict=False)]
            assert changes == [*(("put", b"%d" % number) for number in range(1, 101)), ("put", b"v"), ("expire", b"")]
        assert kv.put("s/a", "x") and kv.delete("s/a") and kv.get("s/a") is None
        assert all(result.error is None for result in kv.batch([Put(f"s/b{i}", "v") for i in range(30)]))
        assert [result is not None for result in kv.get_many(["s/b0", "s/none"])] == [True, False]
        version = kv.compare_and_set("s/c", "x", version=0)
        lease = kv.get("s/c", consistency="lease")
        assert lease is not None and (lease.value, lease.version) == (b"x", version)
        assert kv.compare_and_delete("s/c", version=version)
        assert kv.transaction([], [Put("s/{t}", "v")]).succeeded
        keys = [item.key for item in kv.scan(prefix="s/b")]
        assert keys == sorted(keys) and len(keys) == 30 == kv.count("s/b")
        assert len(kv.scan(prefix="s/b").page(7).items) == 7
        with pytest.raises(TenfoldError):
            kv.put("", "x")
    client.close()


def test_kv_commands_have_the_expected_output_and_exit_codes(cluster_dir, tmp_path):
    """Each case has the arguments, the exit code, stdout, and a part of the last line of stderr."""
    bad, in_cluster = tmp_path / "bad.jsonl", ("--dir", cluster_dir)
    bad.write_bytes(b'{"id": "1"}\n{"id": "2"}\noops\n{"id": "4"}\n')
    expected = [
        (("put", "c/1", "one", *in_cluster), 0, None, b""),
        (("put", "c/2", "-", *in_cluster), 0, None, b""),
        (("get", "c/1", *in_cluster), 0, b"one\n", b""),
        (("get", "c/2", *in_cluster), 0, b"\xff\x00\n", b""),
        (("get", "c/3", *in_cluster, "--json"), 1, b"", b"error: no such key: c/3\n"),
        (("put", "c/1", "x", "--if-version", "0", *in_cluster), 1, b"", b"version: expected no key but found "),
        (("scan", "--prefix", "c/", *in_cluster), 0, b"c/1\tone\nc/2\t\xff\x00\n", b""),
        (("scan", "--prefix", "c/", "--keys-only", "--reverse", "--limit", "1", *in_cluster), 0, b"c/2\n", b"cursor: "),
        (("count", "--prefix", "c/", "--json", *in_cluster), 0, b'{"count": 2}\n', b""),
        (("delete", "c/2", *in_cluster), 0, b"deleted\n", b""),
        (("delete", "c/2", *in_cluster, "--json"), 0, b'{"found": false}\n', b""),
        (("load", bad, "--format", "jsonl", "--key", "id", *in_cluster), 1, None, b"line 3: not JSON: "),
        (("count", "--prefix", "bad.jsonl/", *in_cluster), 0, b"2\n", b""),
        (("load", tmp_path / "none", *in_cluster), 64, b"", b"is not a file\n"),
        (("put", "", "x", *in_cluster), 64, b"", b"KEY: 0 bytes, must be 1 to 4096\n"),
        (("put", "c/1", "x", "--if-fence", "a:b", *in_cluster), 64, b"", b"'--if-fence': 'a:b' must be NAME:TOKEN\n"),
        (("scan", "--cursor", "junk", *in_cluster), 64, b"", b" --cursor: malformed;"),
        (("scan", "--limit", "0", *in_cluster), 64, b"", b" --limit: 0, must be at least 1\n"),
        (("put", "c/1", "x", "--ttl-ms", "0", *in_cluster), 64, b"", b" --ttl-ms: 0, must be 1 to"),
        (
            ("load", bad, "--format", "lines", "--key", "id", *in_cluster),
            64,
            b"",
            b" --key: a line file has no columns",
        ),
        (("watch", *in_cluster), 64, b"", b"pass either KEY or --prefix"),
        (("get", "c/1", *in_cluster, "--deadline", "nan"), 64, b"", b"InvalidArgument: --deadline: nan"),
        (("get", "c/1", *in_cluster, "--deadline", "-1"), 64, b"", b"InvalidArgument: --deadline: -1"),
        (("get", "c/1", *in_cluster, "--deadline", "0.0001"), 1, b"", b"no node sent the shard map within 0.0001 s"),
        (("get", "c/1", *in_cluster, "--deadline", "0"), 1, b"", b"passed before the request was sent"),
        (("get", "c/1", "--dir", tmp_path), 64, b"", b"creates one\n"),
    ]
    for arguments, code, output, error in expected:
        process = tenfold("kv", *arguments, stdin=b"\xff\x00")
        assert process.returncode == code, (arguments, process)
        assert output is None or process.stdout == output, (arguments, process)
        last_line = process.stderr.splitlines(keepends=True)[-1:] or [b""]
        assert error in last_line[0] and b"Traceback" not in process.stderr, (arguments, process)


def test_an_interrupted_watch_exits_cleanly_and_prints_a_resume_token(cluster_dir):
    with start_command("kv", "watch", "--prefix", "wi/", "--json", "--dir", cluster_dir) as watching:
        assert read_line(watching, error=True) == "watching\n"
        run_text(cluster_dir, "kv", "put", "wi/1", "a")
        event = json.loads(read_line(watching))
        watching.send_signal(signal.SIGINT)
        rest, stderr = watching.communicate(timeout=LIMIT_S)
        assert (watching.returncode, stderr) == (0, b"")
    run_text(cluster_dir, "kv", "delete", "wi/1")
    assert (event["change"], event["key"], event["value"]) == ("put", "wi/1", "a")
    for token in (event["token"], json.loads(rest)["token"]):
        resumed = tenfold("kv", "watch", "--prefix", "wi/", "--token", token, "--events", 1, "--dir", cluster_dir)
        assert resumed.stdout.split(b"\t")[1:3] == [b"delete", b"wi/1"] and b"token: " in resumed.stderr


@pytest.mark.long
def test_an_interrupted_load_reports_what_was_written(cluster_dir, tmp_path):
    file = tmp_path / "long"
    file.write_bytes((b"y" * 99 + b"\n") * 1_000_000)
    with start_command("kv", "load", file, "--json", "--dir", cluster_dir) as loading:
        while tenfold("kv", "get", "long/000000000001", "--dir", cluster_dir).returncode:
            assert loading.poll() is None
        loading.send_signal(signal.SIGINT)
        written, stderr = loading.communicate(timeout=LIMIT_S)
        assert loading.returncode == 1 and stderr.splitlines()[-1] == b"error: interrupted"
    loaded = json.loads(written)
    assert loaded["interrupted"] is True and (loaded["failed"], loaded["malformed"]) == (0, 0)
    stored = run_json(cluster_dir, "kv", "count", "--prefix", "long/")["count"]
    assert 0 < loaded["acknowledged"] <= stored <= loaded["acknowledged"] + loaded["unknown"] < 1_000_000


@pytest.mark.long
def test_errors_without_a_majority_and_with_all_nodes_down(cluster_dir, tmp_path):
    (tmp_path / "f").write_bytes(b"one\n")
    try:
        run_text(cluster_dir, "kill", "n1", "n2")
        while run_json(cluster_dir, "status")["led"]:
            pass
        for work in (("put", "q", "1"), ("get", "q"), ("get", "q", "--consistency", "lease"), ("count",)):
            error = run_failing(cluster_dir, "kv", *work, "--deadline", 1)
            assert error.startswith("error: NotLeader: shard ") and "no leader found for " in error
        run_text(cluster_dir, "kill", "n3")
        started = time.monotonic()
        assert " is down; start it with `tenfold up --dir " in run_failing(
            cluster_dir, "kv", "get", "q", "--deadline", LIMIT_S
        )
        assert time.monotonic() - started < LIMIT_S / 2, "it does not wait for its deadline"
        loaded = tenfold("kv", "load", tmp_path / "f", "--json", "--dir", cluster_dir)
        assert loaded.returncode == 1 and b" is down; start it with `tenfold up --dir " in loaded.stderr
        assert json.loads(loaded.stdout)["acknowledged"] == 0
    finally:
        run_text(cluster_dir, "up")


@pytest.mark.long
def test_a_node_reserves_file_descriptors_however_many_clients_connect(tmp_path):
    cluster_dir, files = tmp_path / "c", 256
    up = [*TENFOLD, "up", "--nodes", "1", "--replicas", "1", "--shards", "1", "--dir", str(cluster_dir)]
    limited = f'ulimit -Sn {files // 2} && ulimit -Hn {files} && exec "$@"'
    subprocess.run(["sh", "-c", limited, "sh", *up], cwd=REPOSITORY, check=True)
    try:
        run = Layout(cluster_dir).read_run("n1")
        node = psutil.Process(run.pid)
        assert node.rlimit(psutil.RLIMIT_NOFILE) == (files, files), "the node raises its soft limit to the hard limit"
        with ExitStack() as connections, SyncClient([run.address]) as early:
            early.kv.put("k", "v")
            answer = PONG
            while answer == PONG:  # A node that used up its descriptors could not reject the last client.
                connection = connections.enter_context(connect_local(run.address, METHODS["Node", "Calls"]))
                connection.settimeout(5)
                greeting = connection.recv(FRAME.size)
                with suppress(BrokenPipeError):  # The node has already rejected the connection.
                    connection.sendall(FRAME.pack(PING, 0))
                (answer, _) = FRAME.unpack(connection.recv(FRAME.size))
                assert greeting == FRAME.pack(PONG, 0)
            assert node.num_fds() < files / 2
            with (
                pytest.raises(TenfoldError, match="this node has reached its limit"),
                SyncClient([run.address]) as late,
            ):
                late.kv.put("k", "late", deadline_s=1)
            early.kv.put("k", "still")
    finally:
        run_text(cluster_dir, "down", "--purge")
