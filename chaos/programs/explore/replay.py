"""`tenfold chaos test` for an experiment file with a `plan`, which replays a finding."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import structlog

from tenfold.chaos.base.run_directory import create_run_directory
from tenfold.chaos.programs.against.ports import identify
from tenfold.chaos.programs.against.servers import RealServer, parse_servers
from tenfold.chaos.programs.explore.confirmation import conclude, find_obstacle, require_confirmable
from tenfold.chaos.programs.explore.exploration import Exploration
from tenfold.chaos.programs.explore.judge import Assessment
from tenfold.chaos.programs.explore.runs import TRIED, Result
from tenfold.chaos.programs.explore.sentences import describe_plan
from tenfold.chaos.programs.explore.session import open_search, print_report, settings_for, write_report
from tenfold.chaos.programs.gating.pacing import Shortcut
from tenfold.chaos.programs.runtime.experiment import Experiment
from tenfold.chaos.programs.runtime.guarding import guard_fresh_cluster
from tenfold.chaos.programs.runtime.options import NO_FAULTS, Options, build_experiment
from tenfold.chaos.programs.runtime.plan_file import planned_fault_document
from tenfold.chaos.programs.runtime.terminal import printable
from tenfold.chaos.programs.runtime.yaml_fields import read_yaml
from tenfold.client.cli.output import Exit, Output, note
from tenfold.cluster.errors import invalid


def is_replay(options: Options) -> bool:
    """Return whether the options name a file with a plan, and `--faults none` does not remove it."""
    if options.file is None or options.faults == NO_FAULTS:
        return False
    document = read_yaml(options.file)
    return document.is_mapping and "plan" in document.entries()


async def replay(options: Options, out: Path | None, minimize: bool, against: Sequence[str], output: Output) -> Exit:
    """Run the file's plan on a fresh cluster, print the result and return the exit code."""
    unusable = {"faults": options.faults, "duration": options.duration, "dir": options.directory, "minimize": minimize}
    for name, value in unusable.items():
        if value:
            raise invalid(name, "cannot be combined with a `plan`, which names exact faults for a fresh cluster")
    experiment = build_experiment(options, None)
    if not experiment.plan:
        raise invalid("plan", "is empty; add a fault or remove the key")
    if servers := parse_servers(against):
        require_confirmable(experiment)
    guard_fresh_cluster(experiment, against=[server.url for server in servers])
    names = {server: await identify(server) for server in servers}
    directory = create_run_directory(out, f"replay-{experiment.file_name}")
    assessment, exploration = await _run_plan(experiment, directory)
    confirmation = find_obstacle(experiment.plan, assessment, exploration, names) if servers else None
    if servers and confirmation is None:
        assert assessment is not None
        note(f"the plan fails on Tenfold; running it on {' and '.join(names.values())}")
        on_tenfold = assessment
        assessment, exploration = await _run_plan(experiment, directory, servers)
        confirmation = conclude(on_tenfold, assessment, exploration, names)
    report = write_report(experiment, exploration, directory)
    fields = {
        "seed": experiment.seed,
        "faults": [planned_fault_document(fault) for fault in assessment.run.trace.hits] if assessment else [],
        "repeat": options.repeat_command(experiment.seed),
    }
    if confirmation is None:
        return print_report(report, output, **fields)
    fields["against"] = {"answer": confirmation.answer.value, "text": confirmation.text, "servers": [*names.values()]}
    output.result(report.document() | fields, f"{report.summary()}\n{printable(confirmation.text)}")
    return confirmation.exit_code


async def _run_plan(
    experiment: Experiment, directory: Path, servers: Sequence[RealServer] = ()
) -> tuple[Assessment | None, Exploration]:
    settings = settings_for(experiment)
    if servers:
        settings = replace(settings, shortcuts=settings.shortcuts - {Shortcut.SNAPSHOT})
        structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # The protocols would log to stdout.
    async with open_search(experiment, settings, directory, jobs=1, servers=servers) as search:
        assessment = await search.replay(experiment.plan)
    exploration = search.exploration
    if assessment is not None and assessment.result is Result.INCONCLUSIVE:
        exploration.unknown_reason = f"{assessment.excuses[0].evidence}, which may explain the failure; run it again"
    elif assessment is not None and not exploration.unknown_reason and assessment.result not in TRIED:
        exploration.unknown_reason = (
            f"the plan did not take effect ({describe_plan(experiment.plan)}); "
            "if the program has changed, run `tenfold chaos explore` on this file"
        )
    return assessment, exploration
