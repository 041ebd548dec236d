"""A host that joins a running cluster is refused if its command line asks for other settings."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.ring.shard_map import first_map
from tenfold.cluster.security.host_directory import TrustFiles
from tenfold.node.config import NodeConfig, Sharding
from tenfold.node.serve.host import _check_settings_unchanged
from tenfold.node.serve.options import NewCluster
from tenfold.node.serve.trust_service import TrustService
from tenfold.proto.gen.trust_pb2 import EnrollRequest


@pytest.mark.parametrize(
    ("created_with", "options", "refusal"),
    [
        (Sharding(3, 2), {}, ""),
        (Sharding(3, 2), {"shards": 3, "replicas": 2}, ""),  # `tenfold replicas` has changed the map since.
        (Sharding(3, 2), {"shards": 4}, "shards: .* as 3"),
        (Sharding(3, 2), {"replicas": 5}, "replicas: .* as 2"),
        (None, {"replicas": 1}, ""),
        (None, {"replicas": 5}, "replicas: .* as 1"),
    ],
)
async def test_a_host_with_other_settings_is_no_member(tmp_path, monkeypatch, created_with, options, refusal):
    monkeypatch.setattr("tenfold.node.serve.trust_service._name_for", lambda *_: "n2")
    shard_map = first_map(b"0" * 16, [("n1", "one:1", "")], 3, 1)
    meta = SimpleNamespace(leader_map=lambda: shard_map, propose=AsyncMock(side_effect=TimeoutError))
    node = SimpleNamespace(address="one:1", meta=meta, config=SimpleNamespace(sharding=created_with))
    security = SimpleNamespace(files=TrustFiles(tmp_path))
    service = TrustService(security, tmp_path)
    service._require_host = lambda: (node, security)
    with pytest.raises(InvalidArgument, match=refusal) if refusal else pytest.raises(TimeoutError):
        await service.enroll(EnrollRequest(enrollment=32 * "a", address="two:1", **options), None)
    assert meta.propose.called == (not refusal)


@pytest.mark.parametrize(
    "requested",
    [NewCluster(services=["redis"]), NewCluster(repair_after_s=9), NewCluster(shards=4), NewCluster(replicas=5)],
)
def test_a_joined_host_compares_the_settings_that_it_stores(requested):
    config = NodeConfig(
        1,
        "",
        "n2",
        "two:1",
        join=["one:1"],
        doors=ProtocolSettings(only=["s3"]),
        repair_after_s=5,
        created_with=Sharding(3, 3),
    )
    _check_settings_unchanged(config, NewCluster(shards=3, replicas=3, services=["s3"], repair_after_s=5))
    with pytest.raises(InvalidArgument, match="was fixed when"):
        _check_settings_unchanged(config, requested)
