"""The guards of `tenfold bench compare`: noise does not fail them, and a regression does."""

import asyncio
import json
from collections import Counter
from functools import partial
from itertools import cycle, islice, product

import pytest

from tenfold import compose
from tenfold.bench.harness.load import through_idle_client
from tenfold.bench.harness.peers import etcd
from tenfold.bench.harness.targets import Target
from tenfold.bench.internal import bounds as setter
from tenfold.bench.studies.compare import bounds, services
from tenfold.bench.studies.compare import command as compare
from tenfold.bench.studies.compare.comparisons import minio, resources
from tenfold.bench.studies.compare.guards import Guard, Verdict, higher_is_better, lower_is_better
from tenfold.client.cli.output import run_app
from tests.bench.busy_host import set_other_programs
from tests.tidy import tree

PUT = "a put of a single caller, p50, against etcd's from h2load"
RELEASED_FIELDS = {"name", "unit", "figure", "spread", "bound", "bound_is", "met", "skipped", "rounds"}


def rounds_of(ratios, baseline=1.0):
    return [{"tenfold": ratio * baseline, "baseline": baseline} for ratio in ratios]


def scripted_part(name, ratios, baseline=1.0):
    """Return a part whose rounds have these ratios, over and over. `part.runs` has the rounds of each of its runs."""
    remaining = cycle(ratios)

    async def part(rounds, seconds):
        part.runs.append(rounds)
        comparison = lower_is_better(
            name, "tenfold", "baseline", rounds_of(islice(remaining, rounds), baseline), label=name
        )
        return [comparison.with_absolute("absolute", "ms", "tenfold", label="absolute")]

    part.runs = []
    return part


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Run the command with one part and three rounds. Return its exit code and the entries of its report."""

    def run(part, only="sql"):
        monkeypatch.setitem(compare.COMPARISONS, "sql", part)
        arguments = ["bench", "compare", "--only", only, "--rounds", "3", "--out", str(tmp_path)]
        exit_code = run_app(compose(arguments), arguments)
        return exit_code, json.loads((tmp_path / "compare.json").read_text())["findings"]

    return run


@pytest.fixture
def table(tmp_path, monkeypatch):
    """Replace the table of bounds by one in which `PUT` has a reference, and "x" must stay below 3."""
    monkeypatch.setattr(bounds, "TABLE_PATH", tmp_path / "bounds.json")
    put_bound = setter.compute_bound([1.35, 2.81], at_least=False)
    bounds.TABLE_PATH.write_text(setter.render_table({PUT: {"bound": put_bound}, "x": {"bound": 3}}))


@pytest.mark.parametrize(("slowdown", "exit_code"), [(1, 0), (2, 1)])
def test_a_put_of_unchanged_code_passes_and_one_that_takes_twice_as_long_fails(run, table, slowdown, exit_code):
    """Unchanged code has given medians of 2.24 and 2.69 on one host."""
    assert run(scripted_part(PUT, [slowdown * ratio for ratio in (2.24, 2.69, 2.81)]))[0] == exit_code


@pytest.mark.parametrize(("baseline_ms", "exit_code"), [(28.4, 0), (14.2, 1)])
def test_a_slow_search_fails_only_if_its_baseline_was_not_slow_too(run, table, baseline_ms, exit_code):
    code, (absolute, ratio) = run(scripted_part("x", [56.8 / baseline_ms], baseline_ms))
    assert code == exit_code and absolute.keys() >= RELEASED_FIELDS <= ratio.keys()
    assert (absolute["figure"], absolute["unit"], absolute["met"]) == (56.8, "ms", not exit_code)
    assert absolute["bound"] == pytest.approx(3 * baseline_ms)
    assert ratio["medians"] == {"tenfold": 56.8, "baseline": baseline_ms}


@pytest.mark.parametrize(
    ("ratios", "runs", "verdict", "met", "exit_code"),
    [
        ([2, 2, 2.9], [3], "ok", True, 0),
        ([2, 2, 9], [3], "open", None, 0),
        ([9, 9, 9, 2, 2, 2, 2, 2, 2], [3, 6], "open", None, 0),
        ([9, 9, 9, 9, 9, 9, 9, 2, 2], [3, 6], "open", None, 0),
        ([9, 9, 9, 9, 9, 9, 9, 9, 2], [3, 6], "regression", False, 1),
        ([3], [3, 6], "regression", False, 1),
    ],
)
def test_a_guard_fails_only_if_further_rounds_confirm_it(run, table, capsys, ratios, runs, verdict, met, exit_code):
    part = scripted_part("x", ratios)
    code, (_, entry) = run(part)
    assert (part.runs, entry["verdict"], entry["met"], code) == (runs, verdict, met, exit_code)
    assert len(entry["rounds"]) == sum(runs)
    row = capsys.readouterr().out.splitlines()[3].lower().split()
    assert row[2:] == [f"{min(ratios):.2f}", "to", f"{max(ratios):.2f}", "times", "<", "3", verdict]


async def test_a_ratio_that_is_exactly_at_its_bound_rarely_fails(monkeypatch):
    """Each round is then equally likely to be on either side, so all sequences can be counted."""
    monkeypatch.setattr(compare, "read_bounds", lambda: {"x": 3})
    monkeypatch.setattr(compare, "note", lambda text: None)
    sequences = list(product((2.9, 3.1), repeat=compare.DECIDING_ROUNDS_MIN))
    guards = [await compare.measure_guards(scripted_part("x", ratios), compare.ROUNDS, 1) for ratios in sequences]
    assert 0 < sum(guard.verdict is Verdict.REGRESSION for (guard,) in guards) / len(sequences) <= 0.025


@pytest.mark.parametrize(
    ("ratios", "verdict"),
    [([3] * 6, Verdict.OK), ([2.9] * 6, Verdict.REGRESSION), ([2.9] * 5, Verdict.OPEN), ([2.9, 4] * 3, Verdict.OPEN)],
)
def test_a_rate_must_reach_its_bound(ratios, verdict):
    assert Guard(higher_is_better("x", "tenfold", "baseline", rounds_of(ratios), label="x"), bound=3).verdict is verdict


def test_a_busy_host_leaves_a_guard_open(run, table, monkeypatch):
    set_other_programs(monkeypatch, 0.0, 0.9)
    code, entries = run(scripted_part("x", [9]))
    assert code == 0 and {(entry["verdict"], entry["met"]) for entry in entries} == {("open", None)}


def test_a_missing_baseline_is_skipped_with_its_reason(run, table, capsys):
    async def part(rounds, seconds):
        return [
            lower_is_better("x", "tenfold", "missing", rounds_of([1]), "no peer", label="x").with_absolute(
                "y", "ms", "z", label="y"
            )
        ]

    code, entries = run(part)
    assert code == 0 and [(entry["figure"], entry["met"]) for entry in entries] == [(None, None)] * 2
    assert capsys.readouterr().out.count("skipped: no peer") == 2


@pytest.mark.parametrize(("size_mib", "exit_code"), [(499, 0), (500, 1)])
def test_the_limit_on_memory_needs_no_further_rounds(run, monkeypatch, size_mib, exit_code):
    async def measure_memory():
        return Target("memory", "MiB", 500, at_least=False, figure=size_mib)

    monkeypatch.setattr(resources, "measure_memory", measure_memory)
    assert run(None, only="memory")[0] == exit_code


def test_a_report_becomes_the_reference_of_only_its_own_ratios(run, table, tmp_path):
    before = bounds.read_table()
    run(scripted_part("x", [1.8, 2.0, 2.4]))
    setter.main([str(tmp_path / "compare.json")])
    assert bounds.read_table() == before | {"x": {"bound": 3.6, "median": 2.0, "interval": [1.8, 2.4]}}
    assert setter.compute_bound([1.8, 2.4], at_least=True) == 1.2


@pytest.mark.parametrize("report", ["{", "[]", '{"findings": [{"interval": [1, 1], "rounds": [{}, {}]}]}'])
def test_a_broken_or_too_short_report_changes_no_bound(table, tmp_path, report):
    before = bounds.read_table()
    (tmp_path / "report.json").write_text(report)
    with pytest.raises(SystemExit, match=r"not a report|at least 3 rounds"):
        setter.main([str(tmp_path / "report.json")])
    assert bounds.read_table() == before


def test_every_bound_follows_from_its_reference():
    for name, line in bounds.read_table().items():
        if "interval" in line:
            at_least = line["bound"] < line["median"]
            assert line["bound"] == setter.compute_bound(line["interval"], at_least=at_least), name


@pytest.mark.parametrize(("ratios", "verdict"), [([0.45, 0.5], Verdict.OK), ([0.25, 0.29], Verdict.REGRESSION)])
def test_the_guard_of_large_gets_accepts_what_a_fast_client_measures(ratios, verdict):
    name = minio.LARGE_GETS.name
    comparison = higher_is_better(name, "tenfold", "baseline", rounds_of(3 * ratios), label=name)
    assert Guard(comparison, bounds.read_bounds()[name]).verdict == verdict


def test_the_rows_of_one_batching_client_come_with_that_of_separate_clients(run, monkeypatch):
    monkeypatch.setattr(etcd, "describe_missing", lambda: "no etcd")
    _, entries = run(None, only="etcd")
    assert entries[-1]["name"] == "single puts, 64 separate clients, against etcd"
    manual = tree.read("docs/reference/benchmarks.md")
    further = [entry["label"] for entry in entries if entry["name"] not in {row.name for row in services.ROWS}]
    assert not [label for label in further if f"| {label} |" not in manual]


async def test_a_separate_client_has_one_request_at_a_time_even_if_it_is_slow():
    requests, has_answered = Counter(), asyncio.Event()

    async def put(client):
        requests[client] += 1
        if client == "slow":
            await has_answered.wait()
        return 1

    async def call_repeatedly():
        for _ in range(6):
            await operation()
        has_answered.set()

    operation = through_idle_client([partial(put, client) for client in ("slow", "a", "b")])
    await asyncio.wait_for(asyncio.gather(operation(), call_repeatedly()), 10)
    assert requests == {"slow": 1, "a": 3, "b": 3}
