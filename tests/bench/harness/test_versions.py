"""The reports record the versions of the peers."""

from tenfold.bench.harness.peers.kafka import CLASSPATH_VARIABLE
from tenfold.bench.harness.peers.versions import read_versions


def test_a_version_is_read_from_each_peer_that_is_installed(tmp_path, monkeypatch):
    outputs = {
        "etcd": "etcd Version: 3.4.23\\nGo Version: go1.19.8",
        "minio": "minio version RELEASE.2025-01-20T14-49-07Z\\nRuntime: go1.23.5",
    }
    for program, output in outputs.items():
        (tmp_path / program).write_text(f"#!/bin/sh\nprintf '{output}'")
        (tmp_path / program).chmod(0o755)
    (tmp_path / "kafka_2.13-4.1.0.jar").touch()
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv(CLASSPATH_VARIABLE, f"{tmp_path}/*")
    versions = read_versions(["etcd", "MinIO", "Kafka", "Redis"])
    assert versions == {"etcd": "3.4.23", "MinIO": "RELEASE.2025-01-20", "Kafka": "4.1.0"}
