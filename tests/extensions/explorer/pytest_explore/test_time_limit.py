"""A suite whose time ends between two runs of one plan."""

import math
import time
from unittest import mock

import pytest

from tenfold.extensions.explorer.explore.running.budget import OutOfTime
from tenfold.extensions.explorer.gating.pacing import Pacing
from tenfold.extensions.explorer.in_process.pytest_plugin.messages import CaseStatus
from tenfold.extensions.explorer.pytest_explore.runner import CaseRunner, TimeLimit
from tests.extensions.explorer.pytest_explore.suite_world import MemoryRunner, Suite


async def count_visit(db):
    await db.incr("visits")


def explore_until(monkeypatch, tmp_path, run_count):
    """Return the result of a test with one plan, whose lost reply doubles a write, if only so many runs fit."""
    attempt = MemoryRunner.attempt

    async def attempt_in_time(self, *arguments, **keywords):
        if self.run_count >= run_count:
            self._quickest_rerun_s = math.inf  # No further step is begun either.
            raise OutOfTime
        return await attempt(self, *arguments, **keywords)

    monkeypatch.setattr(MemoryRunner, "attempt", attempt_in_time)
    return Suite({"a": [count_visit]}, attempts=2).explore(tmp_path, "lose-reply").results["a"]


@pytest.mark.parametrize("run_count", [1, 2, 3])
def test_a_plan_that_has_not_run_leaves_the_first_round_incomplete(monkeypatch, tmp_path, run_count):
    result = explore_until(monkeypatch, tmp_path, run_count)
    assert (result.status, result.complete, result.first_round_complete) == (CaseStatus.NO_TIME, False, False)


def test_a_failure_that_could_not_be_confirmed_is_not_lost(monkeypatch, tmp_path):
    result = explore_until(monkeypatch, tmp_path, run_count=4)
    assert result.findings or "the budget ended before this could be confirmed" in result.reason
    assert result.status is CaseStatus.UNREPEATABLE or result.findings


async def test_no_run_begins_after_the_limit():
    resources = mock.Mock(limit=TimeLimit(time.monotonic() - 1))
    with pytest.raises(OutOfTime):
        await CaseRunner(mock.Mock(), resources).attempt((), Pacing())
