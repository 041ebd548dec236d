"""`tenfold chaos`: test Tenfold, your design or your program under faults.

This module checks guarantees: Tenfold's own, or those of a user's design. An extension adds the commands that test the
user's own program, and is imported only for them.

`chaos run` runs an experiment: workloads use a cluster while faults are injected, the cluster is healed (all
faults are undone), and checkers give a verdict on the history, which is the record of all operations and faults.
`chaos check` checks a stored history again. `chaos nemesis` only injects faults, and `chaos watch` only runs clients.
"""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tenfold.chaos.base.run_directory import create_run_directory
from tenfold.chaos.run_command.command import PRESETS_HELP, run_command
from tenfold.chaos.run_command.options import Duration, Out, Require, Seed, Verbose, parse_required
from tenfold.chaos.run_command.run import print_verdict
from tenfold.chaos.selftest.duration import parse_duration
from tenfold.client.cli.command import DEFAULT_DIRECTORY, Dir, Group, command
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.client.cli.overview import CHOOSING_FAULTS, GUARANTEES, YOUR_PROGRAM
from tenfold.cluster.errors import invalid

if TYPE_CHECKING:
    from tenfold.cluster.local.local_cluster import LocalCluster

# Commands import the experiment and the checkers late, so that other `tenfold` commands start fast.

INTERRUPTED_MESSAGE = "interrupted; undoing the faults"

app = typer.Typer(no_args_is_help=True, epilog=CHOOSING_FAULTS, cls=Group.with_extension_commands("chaos"))
nemesis_app = typer.Typer(no_args_is_help=True, cls=Group)
command(app, "run", interrupted=INTERRUPTED_MESSAGE, epilog=PRESETS_HELP, rich_help_panel=GUARANTEES)(run_command)
app.add_typer(
    nemesis_app,
    name="nemesis",
    help="Kill random nodes of a running cluster, without a workload or checks.",
    rich_help_panel=YOUR_PROGRAM,
)


@command(app, rich_help_panel=GUARANTEES)
async def watch(
    output: Output,
    directory: Dir = DEFAULT_DIRECTORY,
    duration: Annotated[
        str | None, typer.Option(help="Stop after this long, such as 60s or 5m. Default: run until Ctrl-C.")
    ] = None,
    out: Out = None,
    dashboard: Annotated[bool, typer.Option("--dashboard", hidden=True, help="Serve `tenfold ui`.")] = False,
) -> int:
    """Show what clients experience while you break a running cluster by hand.

    Light clients use keys, locks, queues, streams, blobs and the cache, under names of their own. A table shows their
    errors, the requests that wait, and lost writes. The command injects no fault into a node. At the end, it reads
    the data back and removes it. The verdict, the report and the exit codes are those of `tenfold chaos run`.
    """
    from tenfold.chaos import watch_command

    duration_s = None if duration is None else parse_duration(duration)
    return await watch_command.watch(directory, duration_s, out, output, for_dashboard=dashboard)


@command(app, rich_help_panel=GUARANTEES)
def check(
    output: Output,
    history: Annotated[
        Path,
        typer.Argument(
            metavar="HISTORY", help="The history.jsonl of an experiment, or JSON lines with Jepsen's fields."
        ),
    ],
    model: Annotated[
        str | None,
        typer.Option(help="Check linearizability under this model: register, counter, set, FILE.py or FILE.py:NAME."),
    ] = None,
    page: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Draw the history and the proof in this HTML file.")
    ] = None,
    time_limit: Annotated[
        str | None, typer.Option(metavar="DURATION", help="Give the search this much CPU time. Default: 30s.")
    ] = None,
    memory_limit: Annotated[
        int | None, typer.Option(metavar="MIB", min=1, help="Give the search this many MiB. Default: 1024.")
    ] = None,
    require: Require = None,
    verbose: Verbose = False,
) -> int:
    """Check the history of an experiment again, or that of your own system.

    The verdict and the exit codes are the same as for `tenfold chaos run`. A search that reaches a limit gives the
    verdict unknown. `tenfold docs reference/workload-files` describes the models and the format.
    """
    from tenfold.chaos import check_command
    from tenfold.chaos.designs.models.check import DEFAULT_LIMITS, MIB, Limits
    from tenfold.chaos.selftest.history import HistoryError, parse_history
    from tenfold.chaos.selftest.verdict import workload_names

    if history.is_dir():
        fail(Exit.USAGE, f"{history}: is a directory; pass the history file, such as {history / 'history.jsonl'}")
    limits = Limits(
        DEFAULT_LIMITS.seconds if time_limit is None else parse_duration(time_limit, "time_limit"),
        DEFAULT_LIMITS.memory_bytes if memory_limit is None else memory_limit * MIB,
    )
    try:
        content = history.read_bytes()
        is_of_experiment = check_command.is_of_experiment(content, model)
        for option, value in {"time_limit": time_limit, "memory_limit": memory_limit}.items():
            if value is not None and (model is None or is_of_experiment):
                raise invalid(option, "applies only with --model, and not to the history of an experiment")
        if page is not None:
            check_command.prepare_page(page, history)
        if not is_of_experiment:
            if require is not None or verbose:
                raise invalid(
                    "verbose" if require is None else "require", "applies only to the history of an experiment"
                )
            return check_command.check_other_program(content, history, model, limits, page, output)
        recorded = parse_history(content.split(b"\n"))
        if require is not None:
            recorded.header.options["require"] = parse_required(require, workload_names(recorded.header))
        return print_verdict(check_command.check_experiment(recorded, history, model, page), output, verbose=verbose)
    except OSError as error:
        fail(Exit.USAGE, f"{error.filename or history}: {error.strerror}")
    except HistoryError as error:
        fail(Exit.USAGE, f"{history}: {error}")


@command(nemesis_app, "kill", interrupted=INTERRUPTED_MESSAGE)
async def kill(
    cluster: LocalCluster, output: Output, duration: Duration = "60s", seed: Seed = None, out: Out = None
) -> int:
    """Kill and restart random nodes of a running cluster.

    Every shard keeps a majority of its replicas, and all nodes are running at the end. The exit code is 2 if no node
    could be killed, and 3 if the cluster did not recover.
    """
    from tenfold.chaos.base.convergence import RecoveryError
    from tenfold.chaos.selftest import experiment

    seed = seed if seed is not None else experiment.draw_seed()
    duration_s = parse_duration(duration)
    history = create_run_directory(out, f"nemesis-{seed}") / experiment.HISTORY
    try:
        kills = await experiment.inject_kills(cluster, duration_s, seed, history, note)
    except RecoveryError as error:
        fail(Exit.NEVER_HEALED, f"the cluster never healed: {error}")
    document = {"faults": kills, "healed": True, "seed": seed, "history": str(history)}
    output.result(document, f"{kills} kills, all nodes are running again; seed {seed}; {history}")
    if not kills:
        note("error: no node was killed; raise --duration, and check that every shard can lose a replica")
        return Exit.UNKNOWN
    return Exit.OK
