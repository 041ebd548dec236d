"""An experiment that needs two groups, because search runs apart from keys."""

import msgspec
import pytest

from tenfold.chaos.selftest.experiment import HISTORY, Options, Outcome
from tenfold.chaos.selftest.groups import (
    WORKLOAD_RATE_PER_S,
    check_groups,
    plan_groups,
    run_in_groups,
)
from tenfold.chaos.selftest.history import CLUSTER, Recorder, make_header, read_history
from tenfold.chaos.selftest.report.experiment_page import repeat_command
from tenfold.chaos.selftest.verdict import check_history

TWO_GROUPS = Options(workloads=("kv", "elastic"))


@pytest.mark.parametrize(("rate", "expected"), [(None, WORKLOAD_RATE_PER_S), (7, 7)])
def test_the_replay_command_of_a_group_has_its_rate(rate, expected):
    group = plan_groups(msgspec.structs.replace(TWO_GROUPS, rate=rate))["kv"]
    assert f" --rate {expected} " in repeat_command(make_header(group.seed, msgspec.to_builtins(group), {}))


def experiments(*comparisons, recovery_error=""):
    """Return a function that records one put, a kill, and the next of these results of a comparison."""
    remaining = iter(comparisons)

    async def run(options, directory, progress):
        path = directory / HISTORY
        with Recorder(path, make_header(options.seed, msgspec.to_builtins(options), {})) as recorder:
            recorder.record(1, "invoke", "put", key="k", value="a")
            recorder.record(1, "ok", "put", key="k", version=1)
            for step in ("kill", "restart"):
                recorder.record_fault("invoke", step, node="n1")
                recorder.record_fault("ok", step, node="n1")
            recorder.record_fault("ok", "healed")
            recorder.record(1, "invoke", "get", key="k", final=True)
            recorder.record(1, "ok", "get", key="k", value="a", version=1)
            recorder.record(CLUSTER, "info", "torn_tails", node="n1")
            recorder.record(CLUSTER, next(remaining), "compared", note="they differ")
        return Outcome(check_history(read_history(path), path), recovery_error)

    return run


@pytest.mark.parametrize(
    ("comparisons", "verdict", "result"),
    [(("ok", "ok"), "ok", "held"), (("fail", "ok"), "violation", "violated"), (("ok", "info"), "unknown", "undecided")],
)
async def test_the_worst_group_decides_also_when_the_run_is_checked_again(comparisons, verdict, result, tmp_path):
    lines = []
    check, _ = await run_in_groups(experiments(*comparisons), TWO_GROUPS, tmp_path, lines.append)
    assert lines[0] == "2 workloads run in 2 groups, which takes about 6 minutes"
    assert (check.result.verdict, [*check.result.loads]) == (verdict, ["kv", "elastic"])
    assert [row.result for row in check.guarantees if row.name == "replicas-agree"] == [result]
    assert check.situations["torn_tails"] == check.result.faults == 2
    assert all(name in (tmp_path / "report.html").read_text() for name in ("kv-durable", "elastic-durable"))
    assert check_groups(read_history(tmp_path / HISTORY).header, tmp_path / HISTORY).result == check.result


async def test_a_group_that_did_not_run_and_an_unmet_requirement_are_no_pass(tmp_path):
    options = msgspec.structs.replace(TWO_GROUPS, require=("kv-watched",))
    check, _ = await run_in_groups(experiments("ok", recovery_error="n1 is down"), options, tmp_path, print)
    not_run, unmet = check.undecided
    assert not_run == "the group elastic did not run" and unmet.startswith("kv-watched is required")
