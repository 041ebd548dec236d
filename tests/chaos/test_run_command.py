"""What `chaos run` makes of its arguments, and of an experiment that fails by itself."""

import asyncio
import json
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.chaos.base import running_cluster
from tenfold.chaos.cli import app
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.experiment.sequences import workload_rate_beside_sequences
from tenfold.chaos.selftest.history import PROBE, Recorder, make_header
from tenfold.chaos.selftest.workloads.registry import load_spec
from tenfold.client.cli.output import run_app
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology

FILE_ERROR = NotADirectoryError(20, "Not a directory", "chunks")


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Runs the command with an experiment that records `events`, if there are any, and raises `error`."""
    monkeypatch.chdir(tmp_path)

    def run(line, error=FILE_ERROR, events=()):
        async def fail(options, directory, progress):
            run.options = options
            if events:
                with Recorder(directory / experiment.HISTORY, make_header(1, {"faults": []}, {})) as recorder:
                    for type in events:
                        recorder.record(PROBE, type, "kv-durable", note="a note")
            raise error

        monkeypatch.setattr(experiment, "run", fail)
        return run_app(app, ["run", *line.split()])

    return run


@pytest.mark.parametrize(
    ("error", "code"),
    [(FILE_ERROR, 4), (TenfoldError(Code.CONDITION_FAILED), 4), (KeyError(), 4), (asyncio.CancelledError(), 2)],
)
def test_an_error_of_the_harness_is_no_violation(run, error, code):
    assert run("kill", error) == code


@pytest.mark.parametrize(
    ("stage", "error", "code"),
    [
        ("open", FILE_ERROR, 4),
        ("read", TenfoldError(Code.UNREACHABLE), 4),
        ("read", asyncio.CancelledError(), 2),
        ("claim", TenfoldError(Code.DEADLINE_PASSED), 4),
        ("claim", TenfoldError(Code.CONDITION_FAILED), 64),
    ],
)
def test_an_error_while_a_running_cluster_is_prepared_is_no_violation(run, monkeypatch, stage, error, code):
    cluster = MagicMock(shard_map=AsyncMock(), close=AsyncMock())
    stages = {"open": MagicMock(return_value=cluster), "read": cluster.shard_map, "claim": AsyncMock()}
    stages[stage].side_effect = error
    monkeypatch.setattr(LocalCluster, "at", stages["open"])
    monkeypatch.setattr(Topology, "of", lambda shard_map: DEFAULT_TOPOLOGY)
    monkeypatch.setattr(running_cluster, "claim_empty_cluster", stages["claim"])
    assert run("kill --dir cluster") == code
    stages[stage].assert_called_once()


@pytest.mark.parametrize(("event", "code", "verdict"), [("ok", 4, "unknown"), ("fail", 1, "violation")])
def test_a_run_that_crashes_reports_what_it_had_seen(run, capsys, event, code, verdict):
    assert run("kill --json", events=[event]) == code
    assert json.loads(capsys.readouterr().out)["verdict"] == verdict


def test_a_bare_run_covers_the_core_services_without_optional_libraries(run):
    run("")
    assert run.options.workloads == ("kv", "lock", "queue", "stream", "blob", "redis")
    assert not any(load_spec(name).libraries for name in run.options.workloads)


@pytest.mark.parametrize(("option", "each_per_s"), [("--rate 500", 100), ("", 16)])
def test_only_the_default_rate_is_lowered_for_many_workloads(run, option, each_per_s):
    run(f"--workload kv,lock,queue,stream,blob {option}")
    assert run.options.workload_rate_per_s == each_per_s


@pytest.mark.parametrize(("rate", "each_per_s"), [(120, 8), (672, 100)])
def test_sequences_take_only_their_own_steps_out_of_the_rate(run, rate, each_per_s):
    run(f"services --rate {rate}")
    assert workload_rate_beside_sequences(run.options) == each_per_s


@pytest.mark.parametrize("line", ["", "lock", "--faults pause"])
def test_verbose_selects_no_other_experiment(run, monkeypatch, line):
    monkeypatch.setattr(experiment, "draw_seed", lambda: 1)
    run(line)
    plain = run.options
    run(f"--verbose {line}")
    assert run.options == plain and run.options is not plain
