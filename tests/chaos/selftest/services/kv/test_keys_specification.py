"""A stale read may return an earlier write, but only as it was written, and it must admit its age."""

import pytest

from tenfold.chaos.selftest.sequences.conformance import Conformance, Difference, Request
from tenfold.chaos.selftest.services.kv.specification import KeysSpecification
from tenfold.chaos.selftest.specification import Call

KEY = "{a}key"


def read_after_three_writes(value, version, stale_ms):
    """No reply shows the version of the second write."""
    conformance = Conformance(KeysSpecification({"{a}": 1}))
    conformance.check(Request("put", [KEY, b"1"], {}), Call(0, 0, 5))
    conformance.check(Request("increment", [KEY], {}), Call(0, 0, 2))
    conformance.check(Request("put", [KEY, b"3"], {}), Call(0, 0, 9))
    reply = value and {"value": value, "version": version, "ttl": None, "stale_ms": stale_ms}
    conformance.check(Request("get", [KEY], {"consistency": "stale"}), Call(0.1, 0.1, reply))


@pytest.mark.parametrize("reply", [(None, 0, 0), (b"1", 5, 300), (b"2", 7, 300), (b"3", 9, 300), (b"3", 9, 0)])
def test_any_write_conforms(reply):
    read_after_three_writes(*reply)


@pytest.mark.parametrize(
    "reply",
    [(b"4", 9, 300), (b"1", 9, 300), (b"2", 5, 300), (b"1", 5, 0)],
    ids=["never-written", "newer-version", "older-version", "claims-to-be-current"],
)
def test_a_wrong_reply_is_a_difference(reply):
    with pytest.raises(Difference):
        read_after_three_writes(*reply)
