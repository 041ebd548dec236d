"""The replication benchmark with computed latencies instead of a cluster."""

import json
from dataclasses import replace

import pytest

from tenfold import compose
from tenfold.bench.harness.load import Phase
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.studies.replication import command as replication
from tenfold.bench.studies.replication.cases import SLOW_FOLLOWER_MS, Case, Followers, Work
from tenfold.bench.studies.replication.counts import Counts
from tenfold.bench.studies.replication.follower_faults import FollowerFault, summarize_trials
from tenfold.bench.studies.replication.modes import MODES, LeaderFault, ModeResult, Tally
from tenfold.bench.studies.replication.recovery import LIMITS_MIB_PER_S, NarrowRebuild, Rebuild, Recovery
from tenfold.bench.studies.replication.results import Results
from tenfold.client.cli.output import run_app


def ideal_ms(case):
    """Return the latency of a system that takes the theoretical minimum plus a millisecond per replica."""
    waits_for_slow = case.setup.followers is Followers.ALL_SLOW
    return case.setup.replicas + case.minimum_ms(0.0) + (SLOW_FOLLOWER_MS if waits_for_slow else 0)


def model_results(plan, model, lossy_mode=""):
    def phase(case):
        latency_s = model(case) / 1000
        return Phase("", latency_s, case.callers * case.batch, latencies=[latency_s])

    modes = [ModeResult(mode, 1.0, dict.fromkeys(LeaderFault, Tally(int(mode == lossy_mode), 9))) for mode in MODES]
    trials = {fault: [[model(Case(Work.PUT))] * 200] for fault in FollowerFault}
    recovery = [
        Recovery(
            mib, [Rebuild(mib / 500, Phase(latencies=[0.004]), Phase("", 1 + mib / 50, latencies=[0.009]), 0, 1)] * 3
        )
        for mib in (10, 100)
    ]
    bandwidth = [
        NarrowRebuild(10, limit, Figure.of([1000 + 10_000 / (limit or 1e9)] * 3)) for limit in LIMITS_MIB_PER_S
    ]
    return Results(
        plan,
        {case: [phase(case)] * plan.rounds for case in plan.cases()},
        disk_fsync_ms=0.1,
        counts=dict.fromkeys(plan.counted_cases(), Counts(2, 300, 2)) if plan.includes("counts") else {},
        modes=modes if plan.includes("modes") else [],
        follower_faults=summarize_trials(trials) if plan.includes("followers") and not plan.is_quick else [],
        recovery=recovery if plan.includes("recovery") else [],
        bandwidth=bandwidth if plan.includes("bandwidth") else [],
    )


def with_latencies(results, latencies_ms):
    """Return the results with these latencies, three for each case, repeated over the rounds."""
    rounds = {
        case: [Phase("", 1, 1, latencies=[ms / 1000]) for ms in values * 3] for case, values in latencies_ms.items()
    }
    return replace(results, rounds=results.rounds | rounds)


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Run the command with the latencies of a model, and return its JSON. `run.plan` is the plan of that run."""

    def run(*options, model=ideal_ms, lossy_mode="Redis SET, volatile", exit_code=0):
        async def run_plan(plan):
            run.plan = plan
            return model_results(plan, model, lossy_mode)

        arguments = ["bench", "replication", "--json", "--out", str(tmp_path / "deep" / "er"), *options]
        assert run_with(run_plan, arguments) == exit_code
        return json.loads(capsys.readouterr().out)

    def run_with(run_plan, arguments):
        for writer in replication.WRITERS.values():
            monkeypatch.setattr(writer, "describe_missing", lambda: "")
        monkeypatch.setattr(replication, "run_plan", run_plan)
        return run_app(compose(arguments), arguments)

    return run
