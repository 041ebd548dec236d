"""Which versions a lifecycle rule expires."""

from tenfold.node.engines.blob.lifecycle import expired_versions
from tenfold.proto.gen.blob_pb2 import BlobObject, BlobPair, BlobRule


def test_a_rule_that_filters_by_tag_does_not_expire_delete_markers():
    marker = BlobObject(key="k", marker=True)
    assert list(expired_versions([BlobRule(gone_ms=1)], [marker], now_ms=5)) == [marker]
    assert list(expired_versions([BlobRule(gone_ms=1, tags=[BlobPair(name="temporary")])], [marker], now_ms=5)) == []
