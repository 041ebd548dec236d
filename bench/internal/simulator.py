"""`tenfold bench sim`: measure the simulator's speed in simulated seconds per CPU second.

The cluster size and the seeds are fixed. The default seeds cover every fault profile once, so the faults and the
workload match the average of a run over many seeds. All oracles and checkers are on, and a seed that fails invalidates
the result. The benchmark counts CPU time because that is what a run costs on a machine with other work to do.
"""

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from tenfold.bench.harness.points import Rows, every_field
from tenfold.bench.harness.report import DEFAULT_OUT, Report
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.sim.knobs import CLIENTS
from tenfold.chaos.sim_cli import Minutes, check_minutes, parse_seeds
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note, render_table

if TYPE_CHECKING:
    from tenfold.chaos.selftest.sim.run import SeedResult

app = typer.Typer()

NODES = 5
SHARDS = 3
RATE_PER_S = 10
"""The workload's rate. With the requests of its checkers, the total is a little over 50 operations per second."""
ROUNDS = 3
"""The cheapest run of each seed counts, because other work on the machine can only make a run more expensive."""
WARM_UP_S = 2.0
"""The virtual time of the warm-up run."""
COLUMNS = ("seed", "virtual s", "CPU s", "ratio", "operations/s", "faults/s", "verdict")


class TimedRun(NamedTuple):
    """The result of one seed and the CPU time that it took."""

    result: SeedResult
    cpu_s: float


def measure(seeds: Sequence[int], minutes: float, log: Callable[[str], None]) -> list[TimedRun]:
    """Run every seed `ROUNDS` times and return the run of each that took the least CPU time.

    Each run simulates `minutes` of virtual time, and `log` gets a line per round. Raises AssertionError if two runs of
    a seed differ in their trace hash, which means that the simulation is not deterministic.
    """
    _run_timed(seeds[0], WARM_UP_S)  # The first run in a process pays for imports, so it does not count.
    cheapest: dict[int, TimedRun] = {}
    for number in range(1, ROUNDS + 1):
        runs = [_run_timed(seed, minutes * 60) for seed in seeds]
        for seed, run in zip(seeds, runs, strict=True):
            best = cheapest.setdefault(seed, run)
            assert best.result.trace_hash == run.result.trace_hash, (
                f"the simulation is not deterministic: two runs of seed {seed} have different trace hashes"
            )
            if run.cpu_s < best.cpu_s:
                cheapest[seed] = run
        log(f"bench: round {number} of {ROUNDS}: {summarize(runs)['ratio']} times real time")
    return list(cheapest.values())


def _run_timed(seed: int, duration_s: float) -> TimedRun:
    """Simulate one seed for `duration_s` of virtual time, and measure the CPU time that this takes."""
    # Imported late so that `tenfold sim --help` does not load the simulator.
    from tenfold.chaos.selftest.sim.run import Options, run_seed

    started = time.process_time()
    options = Options(seed, duration_s=duration_s, nodes=NODES, shards=SHARDS, clients=CLIENTS, rate_per_s=RATE_PER_S)
    result = run_seed(options)
    return TimedRun(result, time.process_time() - started)


def summarize(runs: Sequence[TimedRun]) -> dict[str, float]:
    """Return the total times of the runs and their average rates."""
    virtual_s = sum(run.result.virtual_s for run in runs)
    cpu_s = sum(run.cpu_s for run in runs)
    return {
        "virtual_s": round(virtual_s, 1),
        "cpu_s": round(cpu_s, 2),
        "ratio": round(virtual_s / cpu_s, 2),
        "operations_per_s": round(sum(run.result.operations for run in runs) / virtual_s, 1),
        "faults_per_s": round(sum(run.result.faults for run in runs) / virtual_s, 2),
    }


def _seed_document(run: TimedRun) -> dict[str, object]:
    result = run.result
    return {"seed": result.seed, **summarize([run]), "verdict": result.verdict, "trace_hash": result.trace_hash}


def _render_runs(runs: Sequence[TimedRun]) -> str:
    rows = [[run.result.seed, *summarize([run]).values(), run.result.verdict] for run in runs]
    return render_table(COLUMNS, [*rows, ["all", *summarize(runs).values(), ""]])


@command(app, "sim", hidden=True)
def bench(
    output: Output,
    seeds: Annotated[
        str, typer.Option(help="Run this inclusive range of seeds. The default covers every fault profile.")
    ] = "1..8",
    minutes: Minutes = 0.5,
    out: Annotated[Path, typer.Option(help="Write the report to this directory.", file_okay=False)] = DEFAULT_OUT,
) -> None:
    """Measure the simulator's speed in simulated seconds per CPU second.

    The simulation has five nodes, three data shards and eight clients, with all checks on. The exit code is 1 if a seed
    fails, which makes the measurement invalid.
    """
    check_minutes(minutes)
    runs = measure(list(parse_seeds(None, seeds, endless=False)), minutes, note)
    document = {
        "nodes": NODES,
        "data_shards": SHARDS,
        "clients": CLIENTS,
        **summarize(runs),
        "seeds": [_seed_document(run) for run in runs],
    }
    failed = [run.result for run in runs if run.result.verdict != Verdict.OK]
    failure = f"seed {failed[0].seed} ended with {failed[0].verdict}" if failed else ""
    points = every_field(document, seeds=Rows(settings=("seed",)))
    Report("sim", document, [_render_runs(runs)], points=points, failure=failure).publish(output, out)
