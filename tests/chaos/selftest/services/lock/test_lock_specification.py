"""A session may be lost if `confirm` ends its lease before it has learned of a forced release."""

import pytest

from tenfold.chaos.selftest.sequences.conformance import Conformance, Difference, Request, to_plain
from tenfold.chaos.selftest.services.lock.specification import LocksSpecification
from tenfold.chaos.selftest.specification import Call
from tenfold.client.lock.arguments import LockOptions


def lose_session_after_confirm(*, is_taken_away):
    conformance = Conformance(LocksSpecification())

    def check(name, reply, *arguments, **options):
        conformance.check(Request(name, arguments, to_plain(options)), Call(0, 0, reply))

    check("session", None, 0)
    for name in "ab":
        check("acquire_in_session", {name: 1}, 0, [name], how=LockOptions(metadata=name.encode()))
    if is_taken_away:
        check("force_release", True, "a")
    else:
        check("release", True, b"a")
    check("confirm", 1, b"b", ["b"])
    check("renew_session", {"error": "LEASE_LOST", "type": "LeaseLost"}, 0)


def test_a_session_may_be_lost_after_a_forced_release():
    lose_session_after_confirm(is_taken_away=True)


def test_a_session_that_has_given_up_its_locks_itself_is_not_lost():
    with pytest.raises(Difference) as difference:
        lose_session_after_confirm(is_taken_away=False)
    assert difference.value.actual["error"] == "LEASE_LOST"
