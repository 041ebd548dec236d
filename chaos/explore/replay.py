"""`tenfold chaos test` for an experiment file with a `plan`, which replays a finding."""

from __future__ import annotations

from pathlib import Path

from tenfold.chaos.explore.runs import TRIED, Result
from tenfold.chaos.explore.sentences import describe_plan
from tenfold.chaos.explore.session import open_search, print_report, settings_for, write_report
from tenfold.chaos.run_directory import create_run_directory
from tenfold.chaos.user_test.options import NO_FAULTS, Options, build_experiment
from tenfold.chaos.user_test.plan_file import planned_fault_document
from tenfold.chaos.user_test.yaml_fields import read_yaml
from tenfold.client.cli.output import Exit, Output
from tenfold.cluster.errors import invalid


def is_replay(options: Options) -> bool:
    """Return whether the options name a file with a plan, and `--faults none` does not remove it."""
    if options.file is None or options.faults == NO_FAULTS:
        return False
    document = read_yaml(options.file)
    return document.is_mapping and "plan" in document.entries()


async def replay(options: Options, out: Path | None, minimize: bool, output: Output) -> Exit:
    """Run the file's plan on a fresh cluster, print the result and return the exit code."""
    unusable = {"faults": options.faults, "duration": options.duration, "dir": options.directory, "minimize": minimize}
    for name, value in unusable.items():
        if value:
            raise invalid(name, "cannot be combined with a `plan`, which names exact faults for a fresh cluster")
    experiment = build_experiment(options, None)
    if not experiment.plan:
        raise invalid("plan", "is empty; add a fault or remove the key")
    directory = create_run_directory(out, f"replay-{experiment.file_name}")
    async with open_search(experiment, settings_for(experiment), directory, jobs=1) as search:
        assessment = await search.replay(experiment.plan)
    if assessment is not None and assessment.result is Result.INCONCLUSIVE:
        search.exploration.obstacle = f"{assessment.excuses[0].evidence}, which may explain the failure; run it again"
    elif assessment is not None and not search.exploration.obstacle and assessment.result not in TRIED:
        search.exploration.obstacle = (
            f"the plan did not take effect ({describe_plan(experiment.plan)}); "
            "if the program has changed, run `tenfold chaos explore` on this file"
        )
    return print_report(
        write_report(experiment, search.exploration, directory),
        output,
        seed=experiment.seed,
        faults=[planned_fault_document(fault) for fault in assessment.run.trace.hits] if assessment else [],
        repeat=options.repeat_command(experiment.seed),
    )
