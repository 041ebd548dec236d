"""`tenfold sim`: test a whole cluster, or your design, in a deterministic simulation.

A seed determines a whole run: the cluster, the clients' requests and the schedule of faults. A case is the full
description of one run, which can be saved to a file. `run` simulates seeds or replays a case, `shrink` reduces a
failing seed to a small case, and `bugs` checks that the simulator finds deliberately injected bugs.

The simulator is imported inside the commands so that `tenfold --help` starts quickly.
"""

import os
import re
import secrets
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.catalog import NODE_FAULTS
from tenfold.chaos.nemesis.faults.clients import FAULTS_OF_CLIENTS
from tenfold.chaos.run_command.arguments import is_experiment_file, resolve
from tenfold.chaos.run_command.options import Experiment, LockTtl
from tenfold.chaos.run_command.presets import PRESETS
from tenfold.chaos.run_command.variants import Choice, split_variants, typed_words
from tenfold.chaos.selftest.duration import parse_duration
from tenfold.chaos.selftest.sim.commands.bugs import bugs
from tenfold.chaos.selftest.sim.commands.settings import NODES_MIN, Settings, fault_names, has_duration
from tenfold.chaos.selftest.sim.knobs import CLIENTS, NODES_MAX, SHARDS_MAX
from tenfold.chaos.selftest.workloads.registry import (
    is_workload_file,
)
from tenfold.client.cli.cluster.options import (
    ElectionTimeout,
    Leaders,
    ZoneRtt,
    Zones,
    nodes_option,
    replicas_option,
    shards_option,
)
from tenfold.client.cli.command import command, was_passed
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.commands import SIMULATE
from tenfold.cluster.faults.durations import to_seconds

if TYPE_CHECKING:
    from tenfold.chaos.selftest.experiment_file import ExperimentFile
    from tenfold.chaos.selftest.sim.case import Case
    from tenfold.chaos.selftest.sim.commands.report import RunReport
    from tenfold.chaos.selftest.sim.run import SeedResult

MINUTES_MIN = 0.05
MINUTES_MAX = 600.0
SEEDS_MAX = 1_000_000
JOBS_MAX = 64
OPTIONS_ALLOWED_WITH_CASE = frozenset({"case", "jobs", "json", "page", "out", "fail_fast", "verbose"})
"""The options that do not affect the run itself."""
OPTIONS_OF_CLUSTER = ("nodes", "shards", "replicas", "zones", "zone_rtt", "leaders", "election_timeout", "bug")
"""A light seed could not honour these."""
SETTINGS = (
    "duration",
    "faults",
    "workload",
    "nodes",
    "shards",
    "replicas",
    "zones",
    "zone_rtt",
    "leaders",
    "election_timeout",
)
"""The options that a preset can set."""
OPTIONS_OF_COMPARISON = (*SETTINGS, "experiment", "lock_ttl", "sync_time", "rate", "out", "bug")
OPTIONS_OF_SEEDS = ("seed", "seeds", "budget", "jobs", "json", "out")
SYNC_TIME = "1ms"
SEED_DECIDES = "Default: the seed decides."

app = typer.Typer(no_args_is_help=True)
command(app)(bugs)

File = Annotated[
    Path | None,
    typer.Argument(
        metavar="FILE", help="An experiment file in YAML, as for `tenfold chaos run`. Options replace its values."
    ),
]
Duration = Annotated[
    str,
    typer.Option(
        help="Inject faults for this much simulated time for each seed, from 3s to 10h. "
        "A workload file gets 30s by default."
    ),
]
Replicas = Annotated[int | None, replicas_option("Default: 3.", low=NODES_MIN, high=NODES_MAX)]
Out = Annotated[
    Path | None,
    typer.Option(help="Write the results to this directory. Default: only a workload file's failure, under build/sim."),
]
Page = Annotated[
    Path | None,
    typer.Option(help="Write an HTML page that steps through the run's messages, terms and logs to this file."),
]
Minutes = Annotated[
    float,
    typer.Option(parser=float, help="Give the simulated duration of each seed in minutes."),
]
Faults = Annotated[
    str,
    typer.Option(
        help=f"Inject these comma-separated faults: {', '.join(NODE_FAULTS)}, the simulator's own in "
        "`tenfold docs reference/faults`, or the groups all, usual, planned, losses, damage, members or none. "
        "Default: usual, planned and losses, plus damage and members for two in five seeds each. "
        "A workload file gets kill, pause and partition, and kill:client, pause:client, partition:client, "
        "lost-reply:client and late-request:client. It may also get clock:client."
    ),
]
Workload = Annotated[
    str,
    typer.Option(
        help="Run your own workload file, FILE.py, or these comma-separated workloads: kv, lock, queue, stream, blob, "
        "cache, an extension's, or all. `tenfold docs simulator` lists them."
    ),
]
Nodes = Annotated[int, nodes_option(f"The simulator takes {NODES_MIN} to {NODES_MAX}. With 0, the seed decides.")]
Shards = Annotated[int, shards_option("With 0, the seed decides.", low=0, high=SHARDS_MAX)]
Clients = Annotated[
    int,
    typer.Option(
        help="Simulate this many clients, in addition to two that send raw requests. "
        "A workload file gets 4 by default.",
        min=1,
        max=64,
    ),
]
Bug = Annotated[
    str, typer.Option(metavar="NAME", help="Inject this bug from the catalogue that `tenfold sim bugs` searches for.")
]


@app.callback()
def group() -> None:
    """Test a whole cluster, or your design, in a deterministic simulation."""


@command(app)
def run(
    context: typer.Context,
    output: Output,
    experiment: Experiment = None,
    seed: Annotated[int | None, typer.Option(help="Run this seed. Default: a random seed.", min=0)] = None,
    seeds: Annotated[
        str, typer.Option(metavar="FIRST..LAST", help="Run this inclusive range of seeds, such as 1..40.")
    ] = "",
    duration: Duration = "2m",
    minutes: Minutes = 2.0,
    faults: Faults = "",
    workload: Workload = "kv",
    nodes: Annotated[str | None, nodes_option(f"The simulator takes {NODES_MIN} to {NODES_MAX}.", SEED_DECIDES)] = None,
    shards: Annotated[str | None, shards_option(SEED_DECIDES)] = None,
    replicas: Annotated[str | None, replicas_option("Default: 3.")] = None,
    clients: Clients = CLIENTS,
    zones: Zones = None,
    zone_rtt: ZoneRtt = None,
    leaders: Leaders = None,
    election_timeout: ElectionTimeout = None,
    lock_ttl: LockTtl = None,
    sync_time: Annotated[
        str, typer.Option(metavar="DURATION", help="In a comparison, let a sync take this long on average.")
    ] = SYNC_TIME,
    rate: Annotated[
        int | None, typer.Option(help="In a comparison, send this many requests a second. Default: 6 per shard.", min=1)
    ] = None,
    jobs: Annotated[
        int | None,
        typer.Option(help="Run this many seeds in parallel. Default: one for each core.", min=1, max=JOBS_MAX),
    ] = None,
    budget: Annotated[
        str,
        typer.Option(
            "--for", metavar="DURATION", help="Run seeds for this much real time, such as 60m, and at least one."
        ),
    ] = "",
    case: Annotated[
        Path | None, typer.Option(help="Replay a case file from `tenfold sim shrink` instead of a seed.")
    ] = None,
    bug: Bug = "",
    page: Page = None,
    out: Out = None,
    fail_fast: Annotated[
        bool, typer.Option("--fail-fast", help="Stop at the first seed that fails. A workload file always does.")
    ] = False,
    verbose: Annotated[
        bool, typer.Option("--verbose", help="Also print every seed, every guarantee and the steps of shrinking.")
    ] = False,
) -> int:
    """Simulate a cluster under faults, and check its invariants or your own workload file.

    The simulation runs in one process and in simulated time. On one Python version, a seed repeats exactly.

    The workload of a core service is followed by its scenarios and generated sequences. The command prints the
    verdict, and the guarantees that are violated or undecided.

    Several values, as in --replicas 3,5, are compared as by `tenfold chaos run`, with the seeds 1 to 10.

    With a workload file, the command stops at the first failing seed, shrinks it, and prints how to replay it. Without
    --seed, --seeds, --for or --page, it searches for about a minute, with faults that outlast the file's timeouts.

    The exit code is 0 if all seeds pass, 1 for a violation, 2 if a verdict is unknown or a fault in --faults never ran,
    3 if the cluster did not recover, and 4 if the simulator crashed.
    """
    from tenfold.chaos.selftest.sim import case as cases
    from tenfold.chaos.selftest.sim.commands.report import RunReport
    from tenfold.chaos.selftest.sim.jobs import Budget

    typed = {name: value for name, value in context.params.items() if was_passed(context, name)}
    varied, choices = split_variants(typed)
    jobs = jobs or (min(os.process_cpu_count() or 1, JOBS_MAX) if seeds or budget else 1)
    budget_s = parse_duration(budget, "for") if budget else None
    values = {**context.params, **_values_of_name(experiment), **choices[0].options}
    if case is None and (varied or typed.keys() & {"lock_ttl", "sync_time", "rate"} or values["faults"] == "zone"):
        return _compare(context, varied, choices, budget_s, output)
    if page is not None and (seeds or budget):
        raise invalid("page", "a page shows one run, so it cannot be combined with --seeds or --for")
    file = Path(experiment) if experiment and is_experiment_file(experiment) else None
    settings = _read_settings(context, values)
    faults, workload = settings.faults, settings.workload
    if case is not None:
        _reject_options_with_case(context)
        to_run: Iterable[Case] = [_read_case(case)]
        run_report = RunReport(str(case))
    else:
        cases.check_bug_name(bug)  # check now, because in a worker it would crash every seed
        if file is None and is_workload_file(workload) and seed is None and not (seeds or budget or page):
            to_run, run_report = _plan_search(context, settings.with_defaults_of_file(context))
        elif file is None:
            settings = settings.with_defaults_of_file(context)
            all_options = map(settings.to_options, parse_seeds(seed, seeds, endless=bool(budget)))
            to_run = (cases.Case(options, bug) for options in all_options)
            run_report = RunReport(quiet=bool(budget), requested_faults=fault_names(faults))
        else:
            to_run, run_report = _plan_experiment(context, file, settings)
    run_report.is_verbose = verbose
    run_report.budget = Budget(budget_s) if budget_s else None
    fields, lines = _run_cases(iter(to_run), jobs, run_report, page, out, fail_fast)
    return _report(output, run_report, fields | ({"page": str(page)} if page else {}), lines)


def _values_of_name(name: str | None) -> Mapping[str, object]:
    """Return the options that a preset or a workload stands for. Those that the simulator lacks are refused later."""
    if name is None or is_experiment_file(name):
        return {}
    if name not in PRESETS or name == "all":
        return {"workload": name}
    return {option: value for option, value in PRESETS[name].defaults.items() if option in SETTINGS}


def _read_settings(context: typer.Context, values: Mapping[str, Any]) -> Settings:
    """Raises InvalidArgument."""
    nodes, shards, replicas = (values[name] for name in ("nodes", "shards", "replicas"))
    if not 0 <= (shards or 0) <= SHARDS_MAX:
        raise invalid("shards", f"must be 1 to {SHARDS_MAX}, not {shards}")
    if replicas is not None and not NODES_MIN <= replicas <= NODES_MAX:
        raise invalid("replicas", f"must be {NODES_MIN} to {NODES_MAX}, not {replicas}")
    duration_s = _choose_duration(context, values["duration"], values["minutes"])
    others = ("faults", "workload", "clients", "zones", "zone_rtt", "leaders", "election_timeout", "replicas")
    return Settings(duration_s, nodes=nodes or 0, data_shards=shards or 0, **{name: values[name] for name in others})


def _compare(
    context: typer.Context, varied: str | None, choices: Sequence[Choice], budget_s: float | None, output: Output
) -> int:
    """Measure the experiment of `chaos run` in virtual time, with one variant or several."""
    from tenfold.chaos.run_command.compare_simulated import SEEDS, compare
    from tenfold.chaos.run_command.comparison import Comparison

    if unknown := choices[0].options.keys() - {*OPTIONS_OF_COMPARISON, *OPTIONS_OF_SEEDS}:
        raise invalid(min(unknown), "does not apply to a comparison")
    variants = []
    for choice in choices:
        typed = {name: value for name, value in choice.options.items() if name in OPTIONS_OF_COMPARISON}
        typed["out"] = Path(typed["out"]) if "out" in typed else None
        variants.append((choice, resolve({"experiment": "any", "sync_time": SYNC_TIME, **typed})))
    command_line = shlex.join([*SIMULATE.split(), *typed_words(context, OPTIONS_OF_SEEDS)])
    comparison = Comparison(varied, variants, lambda seed: f"{command_line} --seed {seed}")
    seed, seeds, jobs = (context.params[name] for name in ("seed", "seeds", "jobs"))
    numbers: Iterable[int] = range(SEEDS[0], SEEDS_MAX) if budget_s else SEEDS
    if seeds or seed is not None:
        numbers = parse_seeds(seed, seeds, endless=bool(budget_s))
    return compare(comparison, numbers, jobs or min(os.process_cpu_count() or 1, JOBS_MAX), budget_s, output)


def _report(output: Output, run_report: RunReport, fields: dict[str, object], lines: list[str]) -> int:
    """Print and save the result, with further `fields` for `--json` and `lines` of text. Return the exit code."""
    document = run_report.document() | fields
    if run_report.out is not None:
        document["out"] = str(run_report.out.path)
        run_report.out.finish(document, run_report.final_text(lines, verbose=True))
    output.report(document, run_report.final_text(lines, verbose=run_report.is_verbose))
    if run_report.worst_verdict() == Verdict.UNKNOWN:  # A failure ends a run before its later faults.
        for doubt in run_report.doubts():
            note(f"error: {doubt}")
    return run_report.exit_code()


def _plan_search(context: typer.Context, settings: Settings) -> tuple[Iterable[Case], RunReport]:
    """Return the runs of a search, each of which is planned only when it is due, and their report."""
    from tenfold.chaos.designs.search.planner import Planner
    from tenfold.chaos.selftest.sim.case import Case
    from tenfold.chaos.selftest.sim.commands.search import SearchReport, seeds_of_a_minute

    requested = fault_names(context.params["faults"])
    has_node_faults = not {"none", *FAULTS_OF_CLIENTS}.issuperset(requested)
    needs_cluster = has_node_faults or any(was_passed(context, name) for name in OPTIONS_OF_CLUSTER)
    is_duration_fixed = has_duration(context)
    planner = Planner(settings.to_options, allows_light=not needs_cluster, is_duration_fixed=is_duration_fixed)
    to_run = (Case(planner.plan(seed), context.params["bug"]) for seed in seeds_of_a_minute())
    return to_run, SearchReport(planner, requested)


def _read_case(path: Path) -> Case:
    """Read a case file, and adjust its timing if another version wrote it."""
    from tenfold.chaos.selftest.sim.case import check_bug_name, read
    from tenfold.chaos.selftest.sim.jobs import Worker
    from tenfold.chaos.selftest.sim.retiming import needs_retiming, retime

    case = read(path)
    if not needs_retiming(case):
        return case
    check_bug_name(case.bug)
    with Worker() as worker:
        return retime(case, worker.run, note)


def _run_cases(
    to_run: Iterator[Case], jobs: int, run_report: RunReport, page: Path | None, out: Path | None, fails_fast: bool
) -> tuple[dict[str, object], list[str]]:
    """Run the cases and add them to `run_report`. Return further fields for `--json`, and further lines of text."""
    from tenfold.chaos.selftest.sim.case import check_writable
    from tenfold.chaos.selftest.sim.commands.results import ResultDirectory, keeping_history
    from tenfold.chaos.selftest.sim.jobs import run_cases

    first = next(to_run)
    if page is not None:
        check_writable(page, "page")
    if out is not None:
        run_report.out = ResultDirectory(out)
        first, to_run = keeping_history(first), map(keeping_history, to_run)
    if is_workload_file(first.options.workload):
        from tenfold.chaos.selftest.sim.commands.workload_file import run_seeds

        return run_seeds(chain([first], to_run), jobs, run_report, page)

    def add(case: Case, result: SeedResult) -> None:
        if not run_report.has_stopped:  # With several jobs, later seeds may have started already.
            run_report.has_stopped = fails_fast and result.verdict not in (Verdict.OK, Verdict.UNKNOWN)
            run_report.add(case, result)

    if page is None:
        run_cases(
            takewhile(lambda _: not run_report.has_stopped, chain([first], to_run)), jobs, add, budget=run_report.budget
        )
    else:
        _run_with_page(first, page, run_report)
    return {}, []


def _read_experiment(context: typer.Context, path: Path, typed: Settings) -> tuple[ExperimentFile, Settings]:
    """Return an experiment file and its settings. The options that the user `typed` replace its values."""
    from tenfold.chaos.selftest.sim.commands.experiment import read_file
    from tenfold.chaos.selftest.sim.workloads.combined import load_workload

    file = read_file(path, typed.replicas)
    if typed.faults:
        file.replace_faults(typed.faults.split(","))
    return file, Settings(
        duration_s=typed.duration_s if has_duration(context) else file.duration_s,
        faults=",".join(file.faults) or "none",
        workload=typed.workload if was_passed(context, "workload") else ",".join(file.workloads(load_workload)),
        nodes=typed.nodes or file.cluster.nodes,
        data_shards=typed.data_shards or file.cluster.shards,
        replicas=file.cluster.replicas if typed.replicas is None else typed.replicas,
        clients=typed.clients,
        zones=typed.zones or ",".join(file.cluster.zones) or None,
        **{name: getattr(typed, name) or value for name, value in file.cluster.topology.arguments().items()},
    ).with_defaults_of_file(context, is_experiment=True)


def _plan_experiment(context: typer.Context, path: Path, typed: Settings) -> tuple[Iterable[Case], RunReport]:
    """Return the runs of an experiment file and their report."""
    from tenfold.chaos.selftest.sim.case import Case
    from tenfold.chaos.selftest.sim.commands.experiment import ExperimentReport, complete_options

    file, settings = _read_experiment(context, path, typed)
    seed, seeds, budget, bug = (context.params[name] for name in ("seed", "seeds", "budget", "bug"))
    numbers = parse_seeds(file.seed if seed is None and not seeds else seed, seeds, endless=bool(budget))
    to_run = (Case(complete_options(settings.to_options(number), file), bug) for number in numbers)
    repeated = typed_words(context, except_for={*OPTIONS_ALLOWED_WITH_CASE, "seed", "seeds", "budget"})
    repeat_command = shlex.join([*SIMULATE.split(), *repeated])
    return to_run, ExperimentReport(repeat_command, quiet=bool(budget), requested_faults=fault_names(settings.faults))


def _run_with_page(case: Case, path: Path, run_report: RunReport) -> None:
    """Run and record one case in this process, add its result to `run_report`, and write its page to `path`."""
    from tenfold.chaos.selftest.sim.replay.page import write_page
    from tenfold.chaos.selftest.sim.replay.recorder import Recorder

    recorder = Recorder()
    result = case.run(recorder.run)
    run_report.add(case, result)
    write_page(path, case, result, recorder, run_report.command_for(case))
    note(f"wrote {path}; open it in a browser")


@command(app)
def shrink(
    context: typer.Context,
    output: Output,
    seed: Annotated[int, typer.Argument(metavar="SEED", help="The seed that fails.", min=0)],
    file: File = None,
    duration: Duration = "2m",
    minutes: Minutes = 2.0,
    faults: Faults = "",
    workload: Workload = "kv",
    nodes: Nodes = 0,
    shards: Shards = 0,
    replicas: Replicas = None,
    clients: Clients = CLIENTS,
    zones: Zones = None,
    zone_rtt: ZoneRtt = None,
    leaders: Leaders = None,
    election_timeout: ElectionTimeout = None,
    out: Annotated[
        Path | None, typer.Option(help="Write the case to this file. Default: build/sim/case-SEED.json.")
    ] = None,
    tries: Annotated[int, typer.Option(help="Run at most this many simulations.", min=1)] = 400,
    bug: Bug = "",
) -> None:
    """Reduce a failing seed to a minimal case.

    The command removes faults, clients and time for as long as the run fails in the same way. It writes a case file for
    `tenfold sim run --case`. Pass the file and options of the failing run. The exit code is 64 if the seed passes.
    """
    from tenfold.chaos.selftest.sim import case as cases
    from tenfold.chaos.selftest.sim.commands.experiment import complete_options
    from tenfold.chaos.selftest.sim.jobs import Worker
    from tenfold.chaos.selftest.sim.shrink import NothingToShrink, Shrinker

    settings = _read_settings(context, context.params)
    if file is None:
        options = settings.with_defaults_of_file(context).to_options(seed)
    else:
        experiment, settings = _read_experiment(context, file, settings)
        options = complete_options(settings.to_options(seed), experiment)
    path = out or Path("build/sim") / f"case-{seed}.json"
    cases.check_writable(path)  # before the search, whose result would be lost
    with Worker() as worker:
        simulate = worker.run if is_workload_file(options.workload) else cases.Case.run
        shrinker = Shrinker(cases.Case(options, bug), note, tries, simulate)
        try:
            smallest = shrinker.run()
        except NothingToShrink:
            fail(Exit.USAGE, f"seed {seed} passes, so there is nothing to shrink")
    cases.write(smallest, path)
    output.result(cases.to_document(smallest, path, shrinker.tries), cases.format_case(smallest, path))


def _reject_options_with_case(context: typer.Context) -> None:
    """Raise InvalidArgument if the user typed an option that the case file would override, even with its default."""
    words = typed_words(context, except_for=OPTIONS_ALLOWED_WITH_CASE)
    if conflicting := [word for word in words if word.startswith("--")] or words:
        raise invalid("case", f"a case file has its own options and cannot be combined with {', '.join(conflicting)}")


def parse_seeds(seed: int | None, seeds: str, *, endless: bool) -> Iterable[int]:
    """Return the seeds to run. Raises InvalidArgument for a bad range, or if both `seed` and `seeds` are given.

    `seeds` is a range such as `1..40`. Without it, the result is `seed` or else a random seed. If `endless`, the
    following seeds come too, up to `SEEDS_MAX` in all, and the first is printed.
    """
    if not seeds:
        first = seed if seed is not None else secrets.randbelow(SEEDS_MAX)
        if not endless:
            return range(first, first + 1)
        note(f"starting at seed {first}")
        return range(first, first + SEEDS_MAX)
    if seed is not None:
        raise invalid("seeds", "pass either --seed or --seeds")
    matched = re.fullmatch(r"(\d+)\.\.(\d+)", seeds)
    if matched is None:
        raise invalid("seeds", f"{seeds!r} is not a range such as 1..40")
    first, last = int(matched[1]), int(matched[2])
    if not first <= last < first + SEEDS_MAX:
        raise invalid("seeds", f"{seeds} must contain 1 to {SEEDS_MAX} seeds")
    return range(first, last + 1)


def _choose_duration(context: typer.Context, duration: str, minutes: float) -> float:
    """Return the seconds of `--duration` or `--minutes`. Raises InvalidArgument for both, or if out of range."""
    if was_passed(context, "minutes"):
        if was_passed(context, "duration"):
            raise invalid("duration", "pass either --duration or --minutes")
        check_minutes(minutes)
        return minutes * 60
    seconds = to_seconds("duration", duration)
    if not MINUTES_MIN * 60 <= seconds <= MINUTES_MAX * 60:
        raise invalid("duration", f"must be {MINUTES_MIN * 60:g}s to {MINUTES_MAX / 60:g}h, not {duration}")
    return seconds


def check_minutes(minutes: float) -> None:
    """Raise InvalidArgument if `--minutes` is out of range."""
    if not MINUTES_MIN <= minutes <= MINUTES_MAX:
        raise invalid("minutes", f"must be {MINUTES_MIN:g} to {MINUTES_MAX:g}, not {minutes:g}")
