"""Which scenarios run, which run again in a later failover, and what their errors mean."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.chaos.nemesis.failover import Failover
from tenfold.chaos.selftest.scenarios.runner import ScenarioRunner
from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, OnFailover, Scenario, Violated, journeys
from tenfold.chaos.selftest.services.queue.probes import MOVED_ONCE
from tests.chaos.selftest.scenarios.stages import mock_stage


@pytest.mark.parametrize(("error", "trials"), [(None, 3), (NoOccasion("too late"), 3), (Violated("lost"), 1)])
async def test_a_probe_is_repeated_until_it_finds_a_violation(error, trials):
    function = AsyncMock(side_effect=error)
    runner = ScenarioRunner(mock_stage(), [Scenario(MOVED_ONCE, function)])
    for _ in range(3):
        await runner.failovers.prepare(Failover("n1", [1]))
        await runner.read_back()
    assert function.await_count == trials


async def test_a_repeated_failover_runs_only_the_probes_that_missed_their_occasion():
    timely = Scenario(MOVED_ONCE, AsyncMock(), trigger=OnFailover(needs_unconfirmed_writes=True))
    late = Scenario(MOVED_ONCE, AsyncMock(side_effect=[NoOccasion("too late"), None]))
    probes = ScenarioRunner(mock_stage(), [timely, late]).failovers
    for has_missed in (True, False):
        await probes.prepare(Failover("n1", [1]))
        assert await probes.have_missed(is_pause=True) == has_missed and not probes.wants_unconfirmed_writes
    assert (timely.function.await_count, late.function.await_count) == (1, 2)


def test_a_scenario_runs_only_on_a_stage_that_meets_its_needs():
    probes = [Scenario(MOVED_ONCE, AsyncMock(), needs_processes="Files.")]
    assert ScenarioRunner(mock_stage(), probes).failovers is not None
    assert ScenarioRunner(mock_stage(is_simulated=True), probes).failovers is None


@pytest.mark.parametrize(("error", "ends_the_run"), [(TimeoutError(), False), (PermissionError(), True)])
async def test_an_error_of_the_host_in_a_journey_ends_the_run_unless_it_is_a_timeout(error, ends_the_run):
    async def fail(journey):
        raise error

    recorder = MagicMock()
    runner = ScenarioRunner(mock_stage(recorder=recorder), journeys(MOVED_ONCE, fail))
    await runner.open()
    with pytest.raises(PermissionError) if ends_the_run else nullcontext():
        await runner.read_back()
    outcomes = [call.args[0] for call in recorder.record_probe.call_args_list]
    assert outcomes == (["invoke"] if ends_the_run else ["invoke", "info"])
