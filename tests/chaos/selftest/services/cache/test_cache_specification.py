"""The copy and the store of a bound database need not expire a key at one instant, but both do so on time."""

from contextlib import nullcontext

import pytest

from tenfold.chaos.selftest.sequences.conformance import Conformance, Difference, Request
from tenfold.chaos.selftest.services.cache.specification import CacheSpecification
from tenfold.chaos.selftest.specification import Call

STORED = {"value": b"1", "ttl": 0.001}


def check(conformance, name, reply, at_s):
    conformance.check(Request(name, ["key"], {}), Call(at_s, at_s, reply, has_kept_leaders=lambda since, until: True))


def with_key_for_ten_seconds(write):
    conformance = Conformance(CacheSpecification(0, {0: {"write": write, "bytes_max": 0, "ttl_ms": 0, "jitter": 0}}))
    conformance.check(Request("put", ["key", b"1"], {"ttl": 10}), Call(0, 0))
    check(conformance, "get_from_store", STORED | {"ttl": 9}, 1)
    return conformance


def outcome(is_allowed):
    return nullcontext() if is_allowed else pytest.raises(Difference)


@pytest.mark.parametrize(
    ("write", "at_s", "is_allowed"),
    [("back", 10.04, True), ("through", 10.04, False), ("around", 10.04, False), ("back", 11.2, False)],
)
def test_only_write_back_lets_an_expiry_reach_the_store_late(write, at_s, is_allowed):
    conformance = with_key_for_ten_seconds(write)
    check(conformance, "get", None, 10)
    with outcome(is_allowed):
        check(conformance, "get_from_store", STORED, at_s)


@pytest.mark.parametrize("write", ["through", "back"])
@pytest.mark.parametrize(("at_s", "is_allowed"), [(11, True), (11.2, False)])
def test_a_copy_outlasts_the_stores_expiry_only_by_the_margin(write, at_s, is_allowed):
    conformance = with_key_for_ten_seconds(write)
    check(conformance, "get_from_store", None, 10)
    with outcome(is_allowed):
        check(conformance, "get", b"1", at_s)


def test_a_copy_does_not_outlast_a_deletion_from_the_store():
    conformance = with_key_for_ten_seconds("through")
    check(conformance, "delete_from_store", True, 10)
    with pytest.raises(Difference):
        check(conformance, "get", b"1", 10)
