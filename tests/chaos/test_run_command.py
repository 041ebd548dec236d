"""What `chaos run` makes of its arguments, and of an experiment that fails by itself."""

import asyncio
import json
from unittest.mock import AsyncMock, MagicMock

import msgspec
import pytest

from tenfold.chaos.base import running_cluster
from tenfold.chaos.cli import app
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.experiment.sequences import workload_rate_beside_sequences
from tenfold.chaos.selftest.history import PROBE, Recorder, make_header
from tenfold.chaos.selftest.report.experiment_page import repeat_command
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
        ("claim", TenfoldError(Code.INVALID_ARGUMENT), 64),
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


@pytest.mark.parametrize(("rate", "each_per_s"), [(120, 8), (60, 2.5), (672, 100)])
def test_sequences_take_only_their_own_steps_out_of_the_rate(run, rate, each_per_s):
    run(f"services --rate {rate}")
    assert workload_rate_beside_sequences(run.options) == each_per_s


@pytest.mark.parametrize("line", ["", "lock", "--faults pause"])
@pytest.mark.parametrize(
    ("option", "change"),
    [
        ("--verbose --json --out results --junit junit.xml", {}),
        ("--seed 7", {"seed": 7}),
        ("--nodes 4 --fail-fast", {"nodes": 4, "fails_fast": True}),
        ("--duration 5s --require all", {"duration_s": 5, "require": ("all",)}),
    ],
)
def test_an_option_selects_no_other_experiment(run, monkeypatch, line, option, change):
    monkeypatch.setattr(experiment, "draw_seed", lambda: 1)
    run(line)
    plain = run.options
    run(f"{option} {line}")
    assert run.options == msgspec.structs.replace(plain, **change) and run.options is not plain


@pytest.mark.parametrize(
    ("name", "faults"), [("queue", "kill"), ("blobs", "kill"), ("lock", "kill,pause,partition,clock")]
)
def test_the_name_of_a_workload_means_that_workload(run, name, faults):
    run(f"{name} --seed 1")
    named = run.options
    run(f"--workload {name} --seed 1")
    assert run.options == named and (named.workloads, ",".join(named.faults)) == ((name.removesuffix("s"),), faults)


@pytest.mark.parametrize(("line", "rounds"), [("zone", 1), ("zone --duration 5m", 0), ("core --duration 5m", 1)])
def test_a_duration_replaces_the_rounds_of_a_preset_that_has_none(run, line, rounds):
    run(line)
    assert run.options.rounds == rounds


@pytest.mark.parametrize(
    ("line", "workloads", "faults", "duration_s"),
    [
        ("--quick", 6, ("kill",), 10),
        ("--seed 1 --json --quick --fail-fast", 6, ("kill",), 10),
        ("--quick services --faults pause --duration 20s", 6, ("pause",), 20),
        ("--quick core", 2, ("kill", "pause", "partition", "power"), 10),
        ("--quick kv", 1, ("kill",), 10),
        ("--quick --workload=kv,queue", 2, ("kill",), 10),
        ("--quick --seed 1 mine.yaml", 1, ("pause",), 7),
    ],
)
def test_quick_selects_the_services_unless_something_else_is_named(run, tmp_path, line, workloads, faults, duration_s):
    (tmp_path / "mine.yaml").write_text("duration: 7s\nfaults: [pause]")
    run(line)
    options = run.options
    assert (len(options.workloads), options.faults, options.duration_s) == (workloads, faults, duration_s)
    assert options.is_quick and options.has_tour


@pytest.mark.parametrize("line", ["", "--quick --fail-fast", "services --faults kill"])
def test_the_replay_line_selects_the_same_experiment(run, line):
    run(line)
    first = run.options
    run(repeat_command(make_header(first.seed, msgspec.to_builtins(first), {})).removeprefix("tenfold chaos run"))
    assert run.options == first


def test_rounds_need_a_fault_that_runs_in_rounds(run, capsys):
    run("--faults kill --rounds 2")
    assert "--rounds: applies only" in capsys.readouterr().err and not hasattr(run, "options")
    assert "--rounds" not in repeat_command(make_header(1, {"faults": ["kill"], "rounds": 1}, {}))


@pytest.mark.parametrize(("line", "is_noted"), [("--faults pause", True), ("--seed 1", False), ("kv", False)])
def test_a_run_that_names_only_faults_says_that_it_checks_only_keys(run, capsys, line, is_noted):
    run(line)
    assert ("only the workload kv" in capsys.readouterr().err) == is_noted


def test_a_crash_leaves_an_error_in_the_junit_file(run, tmp_path):
    assert run("--junit ci/junit.xml") == 4
    assert 'errors="1"' in (tmp_path / "ci/junit.xml").read_text()


def test_a_violation_before_a_crash_is_a_failure_in_the_junit_file(run, tmp_path):
    assert run("kill --junit junit.xml", events=["fail"]) == 1
    assert '<failure message="violated: ' in (tmp_path / "junit.xml").read_text()


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("", "with --out"),
        ("kill --out build/a", "with --out"),
        ("--junit build/junit.xml", "junit: cannot write"),
    ],
)
def test_an_unwritable_output_is_a_usage_error(run, tmp_path, capsys, line, advice):
    (tmp_path / "build").touch()
    assert run(line) == 64 and not hasattr(run, "options")
    assert advice in capsys.readouterr().err
