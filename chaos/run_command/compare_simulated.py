"""Runs the variants of `tenfold sim run` in worker processes, and checks their histories as `chaos run` does."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.base.run_directory import create_run_directory
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.run_command.comparison import Comparison, Series
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.sim.case import Case, check_bug_name
from tenfold.chaos.selftest.sim.faults.target import check_simulated
from tenfold.chaos.selftest.sim.jobs import Budget, run_cases
from tenfold.chaos.selftest.sim.measurement import ROUND_TRIP_S, Measurement
from tenfold.chaos.selftest.sim.run import Options, SeedResult
from tenfold.chaos.selftest.workloads.registry import DEFAULT_WORKLOAD, is_workload_file, load_spec, workloads_with
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.cluster.errors import invalid

SEEDS = range(1, 11)
RESULTS = Path("build/sim")
HARDWARE = (
    f"This is simulated. A round trip takes {1000 * ROUND_TRIP_S:g} ms on average, plus that between the zones. CPU "
    "time is not simulated, so a node starts at once, and is never overloaded."
)


def _to_case(options: experiment.Options) -> Case:
    """Raises InvalidArgument for an experiment that the simulator cannot measure."""
    advice = "`tenfold chaos run` can"
    for name in options.workloads:
        has_own_simulation = name in workloads_with("simulation") and name != DEFAULT_WORKLOAD
        if is_workload_file(name) or has_own_simulation or not load_spec(name).simulated:
            raise invalid("workload", f"the simulator cannot compare settings under {name}, but {advice}")
    if options.faults:
        raise invalid("faults", f"the simulator cannot compare settings under {options.faults[0]}, but {advice}")
    for entry in options.timeline:
        check_simulated(entry, options.replicas)
    check_bug_name(options.bug)
    simulated = Options(
        options.seed,
        options.duration_s,
        options.nodes,
        options.shards,
        workload=",".join(options.workloads),
        replicas=options.replicas,
        timeline=options.timeline,
        zones=options.zones,
        topology=options.topology,
    )
    measurement = Measurement(
        options.simulated_sync_ms / 1000,
        options.workload_rate_per_s,
        options.intensity,
        options.lock_ttl_ms,
        options.for_header(),
    )
    return Case(simulated, options.bug, measurement=measurement)


def compare(comparison: Comparison, seeds: Iterable[int], jobs: int, budget_s: float | None, output: Output) -> int:
    """Simulate and compare the variants, and return the exit code of the worst verdict."""
    series, arguments = comparison.series, comparison.arguments
    for variant in series:
        _to_case(comparison.options_of(variant, SEEDS[0]))
    name = arguments.name or "-".join(series[0].options.workloads)
    directory = create_run_directory(arguments.out or RESULTS / name, name)
    for text in comparison.notes:
        note(text)
    comparison.notes.append(HARDWARE)
    started: dict[int, tuple[Series, experiment.Options]] = {}  # by the identity of the case
    total = "" if budget_s else f" of {len(series) * len(seeds := list(seeds))}"

    def cases() -> Iterator[Case]:
        for seed in seeds:
            for variant in series:
                case = _to_case(options := comparison.options_of(variant, seed))
                started[id(case)] = variant, options
                yield case

    def add(case: Case, result: SeedResult) -> None:
        variant, options = started.pop(id(case))
        if result.verdict is Verdict.CRASH:
            fail(Exit.CRASH, f"the simulation of {variant.label} crashed with seed {result.seed}: {result.reasons[0]}")
        folder = comparison.create_next_folder(variant, directory)
        experiment.write_options(options, folder)
        (folder / experiment.HISTORY).write_bytes(result.history)
        check = experiment.check_run(folder, lambda line: None, ClusterTimeline())
        comparison.add_run(variant, folder, check)
        note(f"run {len(comparison.checks)}{total}, {variant.label}, seed {result.seed}: {check.result.verdict}")

    run_cases(cases(), jobs, add, budget=Budget(budget_s, len(series)) if budget_s else None)
    return comparison.finish(directory, output)
