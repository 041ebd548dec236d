"""Grants, the decisions of a credential, and the rights on keys."""

from itertools import combinations, product

import pytest

from tenfold import InvalidArgument, PermissionDenied
from tenfold.cluster.access.grants import Right, check_credential_name, parse_grant
from tenfold.cluster.access.keys import common_prefix, require_key
from tests.cluster.access.granted import credential


def test_a_protocol_stands_for_its_service_and_a_prefix_may_have_colons():
    assert str(parse_grant("WRITE:Redis:app:sessions:")) == "write:cache:app:sessions:"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("kv:read", "must be RIGHT:SERVICE"),
        ("read", "is not a service"),
        ("read:keys", "choose from kv"),
        ("read:kv:app/*", "not a pattern"),
        ("read:kv:a\nb", "printable"),
        ("read:kv:" + "a" * 1025, "at most 1024"),
    ],
    ids=lambda text: text[:20],
)
def test_a_malformed_grant_is_refused(text, problem):
    with pytest.raises(InvalidArgument, match=problem):
        parse_grant(text)


@pytest.mark.parametrize("name", ["", "tenfold", "default", "tenfold-node", "a:b", "-a", "a\n", "a" * 65])
def test_a_name_that_is_reserved_or_would_need_escaping_is_refused(name):
    with pytest.raises(InvalidArgument, match="name: "):
        check_credential_name(name)


def test_a_grant_covers_lower_rights_on_its_own_prefix_of_its_own_service():
    app = credential("write:kv:app/", "read:all:public/")
    assert app.allows(Right.READ, "kv", b"app/\xff") and app.allows(Right.WRITE, "kv", "app/")
    assert app.allows(Right.READ, "queue", "public/a")
    assert not app.allows(Right.ADMIN, "kv", "app/a")
    assert not app.allows(Right.WRITE, "kv", "app") and not app.allows(Right.READ, "kv")
    assert not app.allows(Right.READ, "lock", "app/a") and not app.allows(Right.WRITE, "kv", "public/a")


def test_only_admin_on_everything_administers_the_cluster():
    assert credential("admin:all").is_admin
    assert not credential("admin:all:app", "write:all", "admin:kv").is_admin


def test_revoking_takes_all_rights_and_calls_the_remaining_listeners():
    app = credential("admin:all")
    calls = []
    with app.on_revoked(lambda: calls.append("removed")):
        app.add_listener(lambda: calls.append("kept"))
    app.revoke()
    assert calls == ["kept"] and not app.is_admin
    with pytest.raises(PermissionDenied, match="no longer valid"):
        app.require(Right.READ, "kv", "a")


@pytest.mark.parametrize(
    ("right", "key", "enough"),
    [
        (Right.READ, b"{cache}/0", "read:cache:app"),
        (Right.WRITE, b"{cache}/0", "admin:all"),
        (Right.READ, b"{orders}/tenfold-states/a", "read:stream:orders"),
    ],
)
def test_a_grant_on_keys_excludes_the_settings_of_other_services(right, key, enough):
    require_key(credential(enough), right, key)
    with pytest.raises(PermissionDenied):
        require_key(credential("admin:kv", "admin:queue"), right, key)


def test_every_key_of_a_range_has_its_common_prefix():
    keys = [bytes(key) for length in range(4) for key in product(b"\0ab\xff", repeat=length)]
    for start, end in product(keys[:30], keys):
        prefix = common_prefix(start, end)
        assert all(key.startswith(prefix) for key in keys if start <= key and (key < end or not end)), (start, end)
    assert common_prefix(b"app/7", b"app0") == b"app/"
    assert common_prefix(b"app/", b"app1") == b"app"


def test_the_common_prefix_of_a_bounded_range_is_the_longest_one():
    keys = sorted(bytes(key) for length in range(5) for key in product(b"\0ab\xfe\xff", repeat=length))
    bounds = [(position, key) for position, key in enumerate(keys) if len(key) < 4 and not key.startswith(b"\xff")]
    for (first, start), (beyond_last, end) in combinations(bounds, 2):
        # A key just below `end` may contain a byte that the alphabet lacks.
        below_end = end[:-1] + bytes([end[-1] - 1]) + b"\xff" * 4 if end[-1] else end[:-1]
        in_range = [*keys[first:beyond_last], below_end]
        prefixes = (start[:length] for length in range(len(start), -1, -1))
        longest = next(prefix for prefix in prefixes if all(key.startswith(prefix) for key in in_range))
        assert common_prefix(start, end) == longest, (start, end)
    assert common_prefix(b"a\xff", b"b") == b"a\xff"
