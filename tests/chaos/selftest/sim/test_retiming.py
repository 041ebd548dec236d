"""A case of another version is tried with other timings before it passes."""

import pytest
from msgspec.structs import replace

from tenfold.chaos.selftest.sim.case import Case, ExpectedOutcome, expected_from
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tenfold.chaos.selftest.sim.retiming import needs_retiming, retime
from tenfold.chaos.selftest.sim.run import Options, SeedResult

OPTIONS = Options(1, schedule=(Fault(4.0, "kill", 1.0, (0.1, 0.2, 0.3)),))
OLD_CASE = Case(OPTIONS, expected=ExpectedOutcome("violation"))


def result(verdict):
    return SeedResult(1, verdict, "", 0, 0, 1.0, 1.0)


def test_only_a_failure_of_another_version_is_retimed():
    assert needs_retiming(OLD_CASE)
    assert not needs_retiming(Case(OPTIONS, expected=expected_from(result("violation"))))
    assert not needs_retiming(Case(OPTIONS))


@pytest.mark.parametrize("other", [{"version": "0.11.0"}, {"python": "3.10"}], ids=["tenfold", "python"])
def test_another_version_of_either_tenfold_or_python_is_enough(other):
    expected = replace(expected_from(result("violation")), **other)
    assert needs_retiming(Case(OPTIONS, expected=expected))


@pytest.mark.parametrize(("fails_from_s", "replayed_at_s"), [(4.0, 4.0), (4.02, 4.021), (9.0, 4.0)])
def test_the_nearest_timing_that_fails_is_replayed_or_else_the_recorded_one(fails_from_s, replayed_at_s):
    def simulate(case):
        return result("violation" if case.options.schedule[0].at_s >= fails_from_s else "ok")

    (fault,) = retime(OLD_CASE, simulate, print).options.schedule
    assert fault.at_s == pytest.approx(replayed_at_s)
