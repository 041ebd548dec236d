"""A rolling upgrade may be left undecided only by lag that its checker has observed."""

import pytest

from tenfold.chaos.selftest.checkers.excuses import blame_machine
from tenfold.chaos.selftest.checkers.result import Verdict
from tests.process.busy_machine import is_undecided_only_by_lag

LAPSED_LEASE = blame_machine("lock: token 7 ran out during rolling restarts")
LOCK_UNKNOWN = {"lock": Verdict.UNKNOWN, "queue": Verdict.OK}


def test_a_short_lease_that_ran_out_while_the_machine_lagged_is_expected():
    assert is_undecided_only_by_lag(LOCK_UNKNOWN, [LAPSED_LEASE])


@pytest.mark.parametrize(
    ("verdicts", "undecided"),
    [
        (LOCK_UNKNOWN, [LAPSED_LEASE, "lock: the final read is missing"]),
        (LOCK_UNKNOWN, []),
        (LOCK_UNKNOWN | {"queue": Verdict.UNKNOWN}, [LAPSED_LEASE]),
        (LOCK_UNKNOWN | {"queue": Verdict.VIOLATION}, [LAPSED_LEASE]),
    ],
)
def test_any_other_reason_is_not(verdicts, undecided):
    assert not is_undecided_only_by_lag(verdicts, undecided)
