"""Grants on the services and protocols of the extensions."""

import pytest

from tenfold import InvalidArgument, PermissionDenied
from tenfold.cluster.access.credential import Credential
from tenfold.cluster.access.grants import Right, parse_grant, right_for
from tenfold.cluster.access.keys import require_key
from tests.cluster.access.granted import credential


def test_s3_stands_for_blobs():
    assert str(parse_grant("read:s3")) == "read:blob"


@pytest.mark.parametrize(
    ("right", "key", "enough"),
    [
        (Right.READ, b"{edge}/certificate/a", "admin:edge"),
        (Right.WRITE, b"{edge}/route/a", "admin:edge"),
        (Right.WRITE, b"{edge}/purge/a", "write:edge"),
        (Right.WRITE, b"{edge}/port/1", "admin:all"),
        (Right.WRITE, b"{search}/index", "admin:all"),
        (Right.READ, b"{search-cursors}/a", "admin:all"),
        (Right.WRITE, b"{search-templates}/a", "admin:all"),
        (Right.WRITE, b"{postgres}/state", "admin:all"),
    ],
)
def test_a_grant_on_keys_excludes_the_settings_of_other_services(right, key, enough):
    require_key(credential(enough), right, key)
    with pytest.raises(PermissionDenied):
        require_key(credential("admin:kv", "read:edge", "admin:search"), right, key)


def test_the_right_of_an_operation_follows_from_the_catalogue():
    rights = [right_for("sqs", name) for name in ("GetQueueUrl", "ReceiveMessage", "PurgeQueue", "Invented")]
    assert rights == [Right.READ, Right.WRITE, Right.ADMIN, None]
    assert [right_for("kafka", name) for name in ("OffsetCommit", "InitProducerId")] == [Right.READ, Right.WRITE]


@pytest.mark.parametrize(
    ("text", "problem"),
    [("read:postgres", "its own roles")],
    ids=lambda text: text[:20],
)
def test_a_malformed_grant_is_refused(text, problem):
    with pytest.raises(InvalidArgument, match=problem):
        parse_grant(text)


def test_only_a_prefix_of_graphs_ignores_letter_case():
    credential = Credential("shop", "secret", [parse_grant("write:all:Shop")])
    assert credential.allows(Right.WRITE, "graph", "shop")
    assert not credential.allows(Right.WRITE, "kv", "shop")
