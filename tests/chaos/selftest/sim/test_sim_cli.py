"""`tenfold sim`: exit codes, the report of a failing seed, and the command that reproduces it."""

import json
import shlex
from itertools import pairwise

import pytest

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.history import read_history
from tenfold.chaos.selftest.sim import case as cases
from tenfold.chaos.selftest.sim.case import Case
from tenfold.chaos.selftest.sim.commands import bugs
from tenfold.chaos.selftest.sim.commands.settings import Settings
from tenfold.chaos.selftest.sim.run import Options, SeedResult
from tenfold.node.engines.background import log_and_skip_errors
from tenfold.node.replication.replica import Replica

FAILS_QUICKLY = ("--minutes", "0.1", "--bug", "said-before-synced")
"""Almost every seed, including seed 1, finds this bug within a second."""


def test_a_failing_seed_is_reported_with_the_command_that_repeats_it(sim):
    """The first run is in a worker process and has a non-default size."""
    size = ("--nodes", "5", "--shards", "3", "--clients", "2")
    first = sim("run", "--seed", "1", *FAILS_QUICKLY, *size, "--jobs", "2", "--json")
    assert first.code == 1, first.err
    document = first.json()
    (bad,) = document["seeds"]
    assert document["verdict"] == bad["verdict"] == "violation" and document["trace_hash"] == bad["trace_hash"]
    assert all(f"n{number} " in first.err for number in range(1, 6))
    command = first.err.partition("reproduce with: tenfold sim ")[2].splitlines()[0]
    assert {"--nodes 5", "--shards 3", "--clients 2"} <= {*map(" ".join, pairwise(command.split()))}, command
    again = sim(*shlex.split(command), "--json")
    assert again.code == 1 and again.json()["trace_hash"] == bad["trace_hash"]


@pytest.mark.long
def test_the_options_of_chaos_run_shape_the_run_and_save_it(sim, tmp_path):
    shape = "--duration 3s --shards 1 --replicas 5 --clients 2 --workload kv,lock --bug said-before-synced"
    first = sim("run", "--seed", "1", *shape.split(), "--out", str(tmp_path), "--json")
    assert first.code == 1 and first.json() == json.loads((tmp_path / "result.json").read_text())
    options = cases.read(tmp_path / "case.json").options
    assert (options.duration_s, options.shards, options.replicas) == (3, 1, 5)
    assert read_history(tmp_path / "history-lock.jsonl").header.cluster == {"nodes": 5, "shards": 1}
    command = first.err.partition("reproduce with: tenfold sim ")[2].splitlines()[0]
    assert sim(*shlex.split(command), "--json").json()["trace_hash"] == first.json()["trace_hash"]


@pytest.mark.long
def test_an_exception_that_a_node_only_logs_is_a_violation(sim, monkeypatch):
    propose = Replica.propose

    def propose_after_a_bug(*arguments, **keywords):
        with log_and_skip_errors("a step failed"):
            raise KeyError("version")
        return propose(*arguments, **keywords)

    monkeypatch.setattr(Replica, "propose", propose_after_a_bug)
    result = sim(*shlex.split("run --seed 1 --duration 3s --nodes 3 --shards 1 --clients 1 --faults none --json"))
    violated = [row["name"] for row in result.json()["guarantees"] if row["result"] == "violated"]
    assert (result.code, violated) == (1, ["nodes-clean"])


def test_a_requested_fault_that_never_ran_makes_the_verdict_unknown(sim):
    """Nodes are killed within three seconds of this seed; `move-all` is never scheduled so early."""
    result = sim("run", "--seed", "1", "--minutes", "0.05", "--faults", "kill,move-all", "--json")
    assert (result.code, result.json()["verdict"], result.json()["faults_not_run"]) == (2, "unknown", ["move-all"])
    assert "never ran: move-all" in result.err.splitlines()[-1]


@pytest.mark.extended
def test_several_jobs_find_a_bug_and_the_unmodified_code_passes(sim, monkeypatch):
    monkeypatch.setattr(bugs, "DURATION_S", 3.0)
    result = sim("bugs", "--only", "said-before-synced", "--jobs", "2", "--seconds", "30", "--json")
    assert result.code == 0 and "also fails without the injected bug" not in result.err, result.err
    assert [row["found"] for row in result.json()["bugs"]] == [True]


def test_a_budget_drops_the_seeds_that_are_running_once_one_has_finished(sim, monkeypatch):
    """The second seed would take hours."""
    monkeypatch.setattr(Settings, "to_options", lambda _, seed: Options(seed, 1.0 if seed == 7 else 1e6, schedule=()))
    result = sim("run", "--for", "1s", "--seed", "7", "--jobs", "2", "--json")
    assert result.code == 0, result.err
    assert [row["seed"] for row in result.json()["seeds"]] == [7] and "starting at seed 7" in result.err


@pytest.mark.parametrize(
    ("name", "workload", "nodes"),
    [("core", "kv,lock", 3), ("services", "kv,lock,queue,stream,blob,cache", 3), ("queue", "queue", 0)],
)
def test_a_name_is_a_preset_or_a_workload(sim, monkeypatch, name, workload, nodes):
    ran = []
    monkeypatch.setattr(Case, "run", lambda case: ran.append(case.options) or SeedResult(1, Verdict.OK, "", 0, 0, 1, 1))
    sim("run", name, "--seed", "1", "--duration", "5s")
    assert [(options.workload, options.nodes, options.duration_s) for options in ran] == [(workload, nodes, 5)]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("run --faults earthquake", "earthquake"),
        ("run --seeds 9..1", "9..1"),
        ("run --seed 3 --seeds 1..2", "seeds: pass either --seed or --seeds"),
        ("run --for 0", "InvalidArgument: --for: "),
        ("run --duration 1s", "duration: must be 3s to 10h, not 1s"),
        ("run --duration 5s --minutes 1", "either --duration or --minutes"),
        ("run --replicas 2", "--replicas"),
        ("run --replicas 5 --nodes 3", "nodes: must be at least 5"),
        ("run --seed 4 --minutes 0.05 --nodes 2", "nodes: must be 3 to 9, not 2"),
        ("run --seed 4 --minutes 0.05 --nodes 10", "nodes: must be 3 to 9, not 10"),
        ("shrink 4 --minutes 0.05 --nodes 1 --tries 1", "nodes: must be 3 to 9, not 1"),
        ("run --case no-such-file", "no-such-file"),
        ("run --seed 1 --bug no-such-bug --minutes 0.05", "no-such-bug"),
        ("run --seed 1 --bug no-such-bug --minutes 0.05 --jobs 2", "no-such-bug"),
        ("bugs --only , --seconds 1", "only: the list is empty"),
        ("shrink 1 --minutes 0.05 --faults none", "nothing to shrink"),
    ],
)
def test_invalid_arguments_are_reported(sim, arguments, message):
    result = sim(*arguments.split())
    assert result.code == 64 and message in result.err.splitlines()[-1] and not result.out, result.err


@pytest.mark.long
@pytest.mark.parametrize("verbose", [False, True])
def test_a_passing_run_of_many_seeds_begins_with_its_verdict_and_is_short(sim, verbose):
    line = "run --seeds 1..12 --duration 3s --faults none --nodes 3 --shards 1 --clients 1"
    result = sim(*line.split(), *(["--verbose"] if verbose else []))
    assert result.out.startswith("ok: 12 of 12 seeds ok")
    assert ("seed 12: ok" in result.err) == ("nodes-clean" in result.out) == verbose
    assert verbose or len((result.err + result.out).splitlines()) <= 15


def test_a_case_takes_no_option_that_it_would_ignore(sim, tmp_path):
    path = tmp_path / "case.json"
    cases.write(Case(Options(seed=1, duration_s=1.0, schedule=())), path)
    options = [
        "--seed=1",
        "--minutes=2.0",
        "--faults=none",
        "--workload=kv",
        "--nodes=0",
        "--for=1s",
        "--bug=no-such-bug",
    ]
    result = sim("run", "--case", str(path), *options)
    assert result.code == 64 and all(option.partition("=")[0] in result.err.splitlines()[-1] for option in options), (
        result.err
    )
    fine = sim("run", "--case", str(path), "--jobs", "1", "--json")
    assert fine.code == 0 and fine.json()["verdict"] == "ok", fine.err


def test_an_unwritable_output_path_is_reported_before_the_search(sim, tmp_path):
    file = tmp_path / "file"
    file.touch()
    for out in (tmp_path, file / "case.json"):
        result = sim("shrink", "1", *FAILS_QUICKLY, "--tries", "1", "--out", str(out))
        (message,) = result.err.splitlines()
        assert result.code == 64 and not result.out and "out: " in message and str(tmp_path) in message
    written = tmp_path / "new" / "case.json"
    assert sim("shrink", "1", "--minutes", "0.05", "--faults", "none", "--out", str(written)).code == 64
    assert not written.exists()


@pytest.mark.parametrize(("options", "seeds"), [((), [1, 2, 3, 4]), (("--fail-fast",), [1, 2, 3])])
def test_fail_fast_stops_at_the_first_seed_that_fails_but_not_at_an_undecided_one(sim, monkeypatch, options, seeds):
    verdicts = {1: Verdict.OK, 2: Verdict.UNKNOWN, 3: Verdict.VIOLATION, 4: Verdict.OK}
    started = []

    def run(case):
        started.append(seed := case.options.seed)
        return SeedResult(seed, verdicts[seed], "", operations=1, faults=1, virtual_s=1.0, wall_s=1.0)

    monkeypatch.setattr(Case, "run", run)
    result = sim("run", "--seeds", "1..4", *options, "--json")
    assert result.code == 1 and started == [seed["seed"] for seed in result.json()["seeds"]] == seeds
