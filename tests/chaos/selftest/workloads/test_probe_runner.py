"""Which probes run again in a later failover."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from tenfold.chaos.nemesis.failover import Failover
from tenfold.chaos.selftest.services.queue.probes import REDELIVERED
from tenfold.chaos.selftest.workloads.probes import runner
from tenfold.chaos.selftest.workloads.probes.trial import NoOccasion, Probe, Violated


@pytest.mark.parametrize(("error", "trials"), [(None, 3), (NoOccasion("too late"), 3), (Violated("lost"), 1)])
async def test_a_probe_is_repeated_until_it_finds_a_violation(error, trials, monkeypatch):
    monkeypatch.setattr(runner, "CallRecorder", Mock())
    scenario = AsyncMock(side_effect=error)
    probe = Probe(REDELIVERED, scenario, "messages returned")
    probes = runner.ProbeRunner(Mock(), [probe], MagicMock, shards=1, seed=1, faults=["kill"])
    for _ in range(3):
        await probes.prepare(Failover("n1", [1]))
        await probes.read_back()
    assert scenario.await_count == trials


async def test_a_repeated_failover_runs_only_the_probes_that_missed_their_occasion(monkeypatch):
    monkeypatch.setattr(runner, "CallRecorder", Mock())
    timely = Probe(REDELIVERED, AsyncMock(), "", needs_unconfirmed_writes=True)
    late = Probe(REDELIVERED, AsyncMock(side_effect=[NoOccasion("too late"), None]), "")
    probes = runner.ProbeRunner(Mock(), [timely, late], MagicMock, shards=1, seed=1, faults=["kill"])
    for has_missed in (True, False):
        await probes.prepare(Failover("n1", [1]))
        assert await probes.have_missed(is_pause=True) == has_missed and not probes.wants_unconfirmed_writes
    assert (timely.scenario.await_count, late.scenario.await_count) == (1, 2)
