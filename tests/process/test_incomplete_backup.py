"""`backup`, `restore` and `recover` name the objects that they lack, and keep a factor that was set by address."""

import shutil

import pytest

from tenfold import SyncClient
from tests.process.command import run_failing, run_json, running_cluster, tenfold

pytestmark = pytest.mark.long

DATA = bytes(300_000)


def lost_keys(document):
    return [name["key"] for name in document["lost_objects"]]


def test_lost_objects_are_named_and_do_not_cost_the_last_good_backup(tmp_path, monkeypatch):
    directory, good, incomplete = tmp_path / "cluster", tmp_path / "good", tmp_path / "incomplete"
    with running_cluster(2, directory, "--shards", "1", "--replicas", "1", "--protocols", "none"):
        with monkeypatch.context() as remote:
            remote.setenv("TENFOLD_ADDRESS", run_json(directory, "node", "list")["members"][0]["address"])
            assert tenfold("replicas", "2").returncode == 0
        with SyncClient.from_directory(directory, deadline_s=60) as client:
            client.blob.create("files")
            client.blob.put("files", "lost", DATA)
            assert lost_keys(run_json(directory, "backup", good)) == []
            for path in list(directory.glob("n*/chunks/*")):
                path.unlink()
            client.blob.put("files", "kept", DATA)
        content = good.read_bytes()
        assert "files/lost" in run_failing(directory, "backup", good)
        assert "never replaces a file" in run_failing(directory, "backup", good, "--allow-loss")
        assert good.read_bytes() == content
        assert lost_keys(run_json(directory, "backup", incomplete, "--allow-loss")) == ["lost"]

        run_json(directory, "kill", "n2")
        shutil.rmtree(directory / "n2")
        recovered = run_json(directory, "recover", "--yes")
        run_json(directory, "down", "--purge")
        restored = run_json(directory, "restore", incomplete)
        for result in (recovered, restored):
            assert (lost_keys(result), result["replication_factor"]) == (["lost"], 2)
        with SyncClient.from_directory(directory, deadline_s=60) as client:
            assert client.blob.get("files", "kept") == DATA
