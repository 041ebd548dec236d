"""`chaos run` with several values of an option, on recorded experiments."""

import asyncio
import json
import re
from xml.etree import ElementTree

import pytest

from tenfold.chaos.base.outage import OutageCause
from tenfold.chaos.cli import app
from tenfold.chaos.run_command import compare
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.checkers.leaders import Interval
from tenfold.chaos.selftest.checkers.outage_evidence import Obstacle, OutageEvidence
from tenfold.chaos.selftest.checkers.zones import DuringLoss, LossKind, ZoneFigures
from tenfold.chaos.selftest.experiment.forecast import starting_phase
from tenfold.client.cli.output import Exit, run_app
from tests.chaos.variants.recorded import record


def outage_by_replicas(options):
    return {"outage_s": (8 if options.replicas == 3 else 0.3) + options.seed / 100}


@pytest.fixture
def run(monkeypatch, tmp_path, capsys):
    """Runs the command. `behave` gets the options of each run, and returns the arguments of `record`."""
    monkeypatch.chdir(tmp_path)

    def run(line, behave=outage_by_replicas):
        run.options = []

        async def run_recorded(options, directory, progress):
            run.options.append(options)
            progress(starting_phase(options))
            arguments = behave(options)
            error, recovery_error = arguments.pop("error", None), arguments.pop("recovery_error", "")
            check = record(options, directory, **arguments)
            if error:
                raise error
            return experiment.Outcome(check, recovery_error)

        monkeypatch.setattr(experiment, "run", run_recorded)
        code = run_app(app, ["run", *line.split(), "--seed", "1", "--out", "out"])
        run.out, run.err = capsys.readouterr()
        return code

    return run


def test_the_variants_take_turns_with_the_same_seeds_and_only_a_clear_gap_is_rated(run):
    assert run("kill --replicas 3,5 --json") == 0
    assert [(options.replicas, options.seed) for options in run.options] == [(r, s) for s in (1, 2, 3) for r in (3, 5)]
    assert all(options.is_variant for options in run.options)
    result = json.loads(run.out)
    three, five = result["variants"]
    assert (result["varied"], three["value"], five["value"], five["verdict"]) == ("replicas", 3, 5, "ok")
    assert five["figures"]["max_unavailable_ms"] == {"median": 320, "min": 310, "max": 330, "rating": "better"}
    assert five["figures"]["p50_before_ms"] == {"median": 2, "min": 2, "max": 2, "rating": None}
    assert five["figures"]["elections"]["median"] == 1 and "lock_wait_ms" not in five["figures"]


@pytest.mark.parametrize(
    ("line", "kinds"),
    [
        ("--faults pause,kill --election-timeout 300ms,2s", {"kill", "pause"}),
        ("kill --nodes 3,7", {"kill"}),
        ("zone --leaders a,c", {"kill", "kill-holder", "partition"}),
    ],
)
def test_the_variants_get_the_same_faults_at_the_same_times(run, monkeypatch, line, kinds):
    planned = []
    monkeypatch.setattr(compare._Turns, "run_all", lambda turns, *_: planned.extend(turns._turns) or 1 / 0)
    run(f"{line} --repeat 1")
    (_, first), (_, second) = planned
    assert first.timeline == second.timeline and {entry.kind for entry in first.timeline} == kinds
    assert not first.faults and all(entry.target for entry in first.timeline) and first.obstacle_to_probes


def test_an_overloaded_host_is_named_once_and_no_latency_is_rated(run, monkeypatch):
    monkeypatch.setattr("tenfold.chaos.selftest.verdict.measure_overload", lambda history: 0.5)
    run("kill --replicas 3,5 --repeat 2")
    assert run.out.count("overloaded") == 1 and "The host was overloaded in 4 of 4 runs" in run.out.split("\n\n")[0]
    assert "is better in longest outage." in run.out


def test_an_outage_that_the_host_has_caused_is_not_rated(run, monkeypatch):
    overload = Obstacle(OutageCause.OVERLOAD, Interval(0, 10**12), {})
    monkeypatch.setattr(OutageEvidence, "obstacles", lambda *arguments: [overload])
    run("kill --replicas 3,5 --repeat 2")
    assert "The host was overloaded in" in run.out and "better in longest outage" not in run.out


def test_a_client_that_is_stuck_does_not_improve_the_latency(run):
    run("kill --replicas 3,5 --repeat 1 --json")
    during = [variant["figures"]["p50_during_ms"]["median"] for variant in json.loads(run.out)["variants"]]
    assert during == [8010, 1]  # Of 26 requests, 25 took 1 ms in both.


@pytest.mark.long
def test_the_page_and_the_table_have_the_settings_and_the_same_axes(run, tmp_path):
    run("kill --zones a,b,c --zone-rtt a:b=2ms --replicas 5,3 --repeat 2")
    page = (tmp_path / "out/comparison.html").read_text()
    for text in (run.out, page, (tmp_path / "out/comparison.md").read_text()):
        assert "replicas 3 is worse in longest outage" in text and "round trips a:b=2ms" in text
        assert re.search(r"The longest outage of replicas 3: .*8\.0 s", text)
    charts = json.loads(re.search(r'id="data">(.*?)</script>', page)[1])["charts"]
    first, second = (chart for chart in charts if chart["isLatency"])
    assert first["extent"] == second["extent"] and first["extent"][1] > 7
    assert first["bands"][0]["end"] < 2 < second["bands"][0]["end"]
    assert all((tmp_path / "out" / link).exists() for link in re.findall(r'<a href="(.*?)"', page))


@pytest.mark.long
def test_the_time_left_includes_the_later_runs(run):
    run("kill --replicas 3,5 --repeat 1 --duration 30s")
    (left_s,) = re.findall(r"run 1 of 2, replicas 3: preparing .* about (\d+) s left", run.err)
    assert int(left_s) >= 2 * starting_phase(run.options[0]).remaining_s


@pytest.mark.long
def test_the_worst_run_gives_the_exit_code_and_every_run_is_in_the_junit_file(run, tmp_path):
    def lose_once(options):
        return {"outage_s": 1, "loses_write": (options.nodes, options.seed) == (3, 1)}

    assert run("kill --nodes 3,5 --repeat 2 --junit out.xml --json", lose_once) == Exit.FAILED
    assert [variant["verdict"] for variant in json.loads(run.out)["variants"]] == ["violation", "ok"]
    assert "error: verdict violation in nodes-3.run-1: " in run.err
    failures = {}
    for suite in ElementTree.parse(tmp_path / "out.xml").getroot():
        label = suite.get("name").rpartition(".")[0]
        failures[label] = failures.get(label, False) or suite.get("failures") != "0"
    assert failures == {"nodes-3.run-1": True, "nodes-5.run-1": False, "nodes-3.run-2": False, "nodes-5.run-2": False}


@pytest.mark.parametrize(("pauses", "remark"), [(0, "looks worse"), (4, "unequal faults")])
def test_more_elections_are_not_worse_if_more_faults_explain_them(run, pauses, remark):
    def behave(options):
        return {"outage_s": 1, **({"pauses": pauses, "elections": 5} if options.replicas == 5 else {})}

    run("kill --replicas 3,5 --repeat 1", behave)
    assert re.search(rf"faults of nodes +1 +{1 + pauses}", run.out) and re.search(f"elections +1 +5 {remark}", run.out)
    assert "Faults of that run: kill of n1 at 0.5 s" in run.out


@pytest.mark.long
def test_a_comparison_of_leaders_has_the_zone_tables_and_a_latency_before_the_faults(run, tmp_path, monkeypatch):
    writes = {"acknowledged": 0, "failed": 1, "unknown": 0, "latencies": []}
    loss = DuringLoss(**writes, lost_zone="a", loss=LossKind.CUT_OFF, longest_wait_ms=5000)
    unmeasured = {"round_trips_ms": {}, "write_ms": None, "minimum_ms": None, "lock_holders": []}
    zones = {"a": ZoneFigures(**writes, **unmeasured, nodes=["n1"], losses=[loss])}
    monkeypatch.setattr("tenfold.chaos.selftest.verdict.measure_zones", lambda *arguments: zones)
    run("kill --zones a,b,c --leaders a,c --repeat 1")
    assert "median latency before the faults" in run.out and "use --zone-rtt" in run.out
    for name in ("comparison.html", "comparison.md"):
        text = (tmp_path / "out" / name).read_text()
        assert "Zones in the first run of leaders c" in text and "a cut off" in text


def test_a_cluster_that_never_healed_gives_its_exit_code(run):
    assert run("kill --repeat 1", lambda options: {"outage_s": 1, "recovery_error": "no leader"}) == Exit.NEVER_HEALED


@pytest.mark.parametrize(
    ("error", "loses_write", "code"),
    [(asyncio.CancelledError(), False, 2), (asyncio.CancelledError(), True, 1), (KeyError(), False, 4)],
)
@pytest.mark.long
def test_an_early_end_reports_the_finished_runs_and_is_never_ok(run, error, loses_write, code):
    def end_in_third_run(options):
        return {"outage_s": 1, **({"error": error, "loses_write": loses_write} if options.seed == 2 else {})}

    assert run("kill --shards 1,2 --json", end_in_third_run) == code
    result = json.loads(run.out)
    assert result["notes"] == ["The comparison ended early, after 2 of 6 runs."]
    assert result["verdict"] == ("violation" if loses_write else "unknown")


def test_a_timeout_between_two_ticks_is_rounded_with_a_note(run):
    run("kill --election-timeout 1s,1001ms --repeat 1")
    assert [options.topology.election_timeout_ms for options in run.options] == [1000, 1000]
    assert "1001ms runs as 1000ms" in run.out


def test_several_lock_ttls_select_the_lock_workload(run):
    def refuse(options):
        raise KeyError

    run("--lock-ttl 1s,5s", refuse)
    assert (run.options[0].workloads, run.options[0].lock_ttl_ms) == (("lock",), 1000)


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("--nodes 3,5 --shards 1,2", "--shards: only one option may have several values, and --nodes"),
        ("kill --replicas 3,7", "7 replicas need at least as many nodes"),
        ("--replicas 3,3", "has a value twice"),
        ("--replicas 3,", "has an empty value"),
        ("--nodes three", "--nodes: 'three' must be a whole number"),
        ("--shards 1,2,3,4,5,6,7", "7 values, at most 6"),
        ("--election-timeout 1s,199ms", "must be 200ms to 5s"),
        ("zone --leaders a,d", "--leaders: "),
        ("kill --replicas 3,5 --dir cluster", "needs temporary clusters"),
        ("all --repeat 2", "`all` cannot be compared"),
    ],
)
def test_a_bad_variant_is_refused_before_any_runs(run, tmp_path, line, problem):
    assert run(line) == Exit.USAGE
    assert problem in run.err and not run.options and not (tmp_path / "out").exists()
