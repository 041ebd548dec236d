"""A violation through SQS casts doubt on the guarantees of queues."""

import pytest

from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.overlaps import withdraw_overlapping


@pytest.mark.parametrize(
    ("violated", "other", "result"),
    [("sqs-durable", "queue-moved-once", "undecided")],
)
def test_a_violation_withdraws_the_promises_that_it_may_break(violated, other, result):
    rows = [Assessment(violated, GuaranteeResult.VIOLATED, 1, ""), Assessment(other, GuaranteeResult.HELD, 1, "")]
    first, second = withdraw_overlapping(rows)
    assert (first, second.result, violated in second.evidence) == (rows[0], result, result != "held")
