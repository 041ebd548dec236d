"""A message's age is as exact as a timer, with or without a retention."""

import pytest

from tenfold.chaos.selftest.sequences.conformance import Conformance, Difference, Request
from tenfold.chaos.selftest.services.queue.specification import QueuesSpecification
from tenfold.chaos.selftest.specification import Call

PEEKED = {"id": 1, "status": "ready", "body": b"a", "size": 1, "receives": 0, "hidden_for": 0}


def peek_after_ten_seconds(age, retention):
    conformance = Conformance(QueuesSpecification({}))
    conformance.check(Request("create", ["q"], {"retention": retention}), Call(0, 0))
    conformance.check(Request("send", ["q", b"a"], {}), Call(0, 0, 1))
    message = PEEKED | {"age": age, "group": "", "source": "", "attributes": {}}
    conformance.check(Request("peek", ["q"], {}), Call(10, 10, {"messages": [message], "cursor": None}))


@pytest.mark.parametrize(("age", "retention"), [(9, None), (10, 60)])
def test_an_allowed_age_conforms(age, retention):
    peek_after_ten_seconds(age, retention)


@pytest.mark.parametrize(("age", "retention"), [(4, 60), (8, None), (11, None)])
def test_a_wrong_age_is_a_difference(age, retention):
    with pytest.raises(Difference):
        peek_after_ten_seconds(age, retention)
