"""A copy of a cluster's directory never reaches its original, and a moved directory is no copy."""

import shutil

import pytest

from tenfold import Code, SyncClient
from tenfold.cluster.local.cluster_file import new_cluster
from tenfold.cluster.local.copies import exclusive_start
from tenfold.cluster.local.layout import Layout
from tests.process.command import run_failing, run_json, run_text, running_cluster, tenfold
from tests.refused import refused

pytestmark = pytest.mark.long

COMMANDS = (
    *("up", "restart n1", "heal", "kill n1", "stop n1", "pause n1", "kv put key copy", "env", "trace", "ring"),
    *("reset --yes", "explain put key copy"),
)


def test_a_copy_runs_only_alone_and_no_command_or_client_reaches_the_other(tmp_path):
    copy, moved = tmp_path / "copy", tmp_path / "moved"
    with running_cluster(1, tmp_path / "original", "--shards", 1, "--protocols", "none") as original:
        run_text(original, "kv", "put", "key", "original")
        pid = run_json(original, "status")["nodes"][0]["pid"]
        shutil.copytree(original, copy)
        try:
            errors = {command: run_failing(copy, *command.split()) for command in COMMANDS}
            assert f"stop it with `tenfold down --dir {original}`" in errors["up"]
            with refused(Code.UNREACHABLE, "copies of one cluster"), SyncClient.from_directory(copy):
                pass
            assert run_json(shutil.copytree(copy, tmp_path / "purged"), "down", "--purge")["stopped"] == []
            assert run_json(original, "status")["nodes"][0]["pid"] == pid

            with SyncClient.from_directory(original) as client:
                assert client.kv.get("key").value == b"original"
                run_text(original, "down")
                run_text(copy, "up")
                with refused(Code.UNREACHABLE, "copies of one cluster"):
                    client.kv.put("key", "stray", deadline_s=1)
            assert "copies of one cluster" in run_failing(original, "up")

            with SyncClient.from_directory(copy, deadline_s=60) as client:
                copy.rename(moved)
                run_text(moved, "restart", "n1")
                assert client.kv.get("key").value == b"original"

            unrelated = Layout(tmp_path / "unrelated")
            unrelated.create(new_cluster(1, 1, 1, [], Layout(moved).read().ports))
            with refused(Code.UNREACHABLE, "has its port"), SyncClient.from_directory(unrelated.root):
                pass
        finally:
            for directory in (copy, moved):
                tenfold("down", "--dir", directory)


def test_a_node_whose_folder_is_a_link_belongs_to_its_cluster(tmp_path):
    with running_cluster(2, tmp_path / "cluster", "--shards", 1, "--protocols", "none") as cluster:
        run_text(cluster, "down")
        (cluster / "n1").rename(tmp_path / "elsewhere")
        (cluster / "n1").symlink_to(tmp_path / "elsewhere")
        run_text(cluster, "up")
        run_text(cluster, "restart", "n2")
        assert run_json(cluster, "down")["stopped"] == ["n1", "n2"]
        assert f"is a link to {tmp_path / 'elsewhere'}" in run_failing(cluster, "down", "--purge", expect=64)
        (cluster / "n1").unlink()


def test_two_copies_cannot_start_at_the_same_time(tmp_path):
    original = Layout(tmp_path / "original")
    original.create(new_cluster(1, 1, 1, [], [7001]))
    copy = Layout(shutil.copytree(original.root, tmp_path / "copy"))
    with exclusive_start(original), refused(Code.ALREADY_EXISTS, "is starting"), exclusive_start(copy):
        pass
