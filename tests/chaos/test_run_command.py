"""What `chaos run` makes of its arguments, and of an experiment that fails by itself."""

import asyncio
import json

import pytest

from tenfold.chaos.cli import app
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.history import PROBE, Recorder, make_header
from tenfold.chaos.selftest.workloads.registry import load_spec
from tenfold.client.cli.output import run_app
from tenfold.cluster.errors import Code, TenfoldError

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
