"""No guarantee reads `held` beside a violation of its promise."""

import pytest

from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.overlaps import withdraw_overlapping
from tenfold.chaos.selftest.service import CORE_SERVICES, load_service
from tenfold.chaos.selftest.verdict import guarantees_of


@pytest.mark.parametrize(
    ("violated", "other", "result"),
    [
        ("lock-renewed", "lock-failover", "undecided"),
        ("queue-durable", "queue-moved-once", "undecided"),
        ("cache-durable", "redis-durable", "undecided"),
        ("queue-fault-transparent", "queue-moved-once", "undecided"),
        ("queue-dead-letters", "queue-retention", "held"),
        ("queue-durable", "stream-durable", "held"),
        ("blob-redundant", "blob-fault-transparent", "held"),
    ],
)
def test_a_violation_withdraws_the_promises_that_it_may_break(violated, other, result):
    rows = [Assessment(violated, GuaranteeResult.VIOLATED, 1, ""), Assessment(other, GuaranteeResult.HELD, 1, "")]
    first, second = withdraw_overlapping(rows)
    assert (first, second.result, violated in second.evidence) == (rows[0], result, result != "held")


@pytest.mark.long
def test_the_overlaps_name_existing_guarantees():
    names = {
        f"{service}-{name}"
        for service in CORE_SERVICES
        for first, others in load_service(service).overlaps.items()
        for name in (first, *others.split())
    }
    replaced = {old.full_name("") for service in CORE_SERVICES for old in load_service(service).replaced_probes}
    assert names - replaced <= guarantees_of([*CORE_SERVICES, "redis"]).keys()
