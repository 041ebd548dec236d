"""google-cloud-storage and gcsfs, unchanged and anonymous, across a kill and under exploration."""

import json
import os
import sys
from subprocess import PIPE, Popen, check_output

import pytest
import yaml

from tenfold import SyncLocalCluster
from tests.extensions.gcs.protocols.gcs_client import storage_client
from tests.process.command import REPOSITORY
from tests.process.explorations import assert_ok, chaos

pytestmark = pytest.mark.long

COUNTER = """
import sys
from google.api_core.exceptions import PreconditionFailed
from google.cloud import storage

bucket = storage.Client().bucket("counters")
if sys.argv[1] == "setup":
    bucket.create()
    bucket.blob("visits").upload_from_string("")
elif sys.argv[1] == "check":
    assert bucket.blob("visits").download_as_text() == "ann,"
else:
    while True:
        blob = bucket.blob("visits")
        visits = blob.download_as_text()
        if "--naive" not in sys.argv and "ann," in visits:
            break  # The 412 was caused by this program's own first attempt.
        try:
            bucket.blob("visits").upload_from_string(visits + "ann,", if_generation_match=blob.generation)
            break
        except PreconditionFailed:
            pass
"""


def test_uploads_continue_when_the_leader_dies():
    command = [sys.executable, REPOSITORY / "tests/extensions/gcs/protocols/interrupted_uploads.py"]
    with (
        SyncLocalCluster(nodes=3, shards=1, protocols=["gcs"]) as cluster,
        Popen(command, env=os.environ | cluster.env(), stdin=PIPE, stdout=PIPE) as program,
    ):
        try:
            assert program.stdout.readline() == b"ready\n"
            cluster.kill(cluster.leaders()[1])
            program.communicate(b"\n", timeout=300)
        finally:
            program.kill()
    assert program.returncode == 0


def test_a_backup_keeps_generations(tmp_path):
    def tenfold(*words):
        return check_output([sys.executable, "-m", "tenfold", *words], cwd=tmp_path, timeout=120)

    with SyncLocalCluster(nodes=1, shards=1, protocols=["gcs"]) as cluster:
        saved = storage_client(cluster.env()).create_bucket("saved").blob("a")
        saved.upload_from_string(bytes(100_000))
        tenfold("backup", "saved.backup", "--dir", cluster.layout.root)
    try:
        tenfold("restore", "saved.backup", "--nodes", "1")
        restored = storage_client(json.loads(tenfold("env", "--json"))).bucket("saved").blob("a")
        assert restored.download_as_bytes(if_generation_match=saved.generation) == bytes(100_000)
        restored.delete()
        restored.upload_from_string("new")
        assert restored.generation > saved.generation
    finally:
        tenfold("down")


@pytest.mark.extended
def test_exploration_finds_a_conditional_write_that_is_repeated_after_a_lost_reply(tmp_path):
    (tmp_path / "visits.py").write_text(COUNTER)
    steps = {step: f'{sys.executable} visits.py {step} "$@"' for step in ("setup", "command", "check")}
    (tmp_path / "app.yaml").write_text(yaml.safe_dump(steps | {"explore": {"preload": "google.cloud.storage"}}))
    (finding,) = chaos(tmp_path, "explore", "app.yaml", "--faults", "lose-reply", "--", "--naive")["findings"]
    assert "objects.insert" in finding["summary"]
    assert_ok(tmp_path, "--faults", "lose-reply")
