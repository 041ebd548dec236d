"""The top level of `tenfold chaos test`, which runs the user's program under faults.

A session is one invocation of that command. It runs the experiment (the user's commands and the faults to inject) on a
fresh or an existing cluster and writes the reports. With `--minimize`, it then repeats a failed run with fewer and
fewer faults, to find those that cause the failure.
"""

import shlex
import shutil
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from shlex import quote

from tenfold.chaos.base.run_directory import create_run_directory
from tenfold.chaos.base.running_cluster import require_empty_cluster
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.injectable import describe_left_out, find_obstacle, require_injectable
from tenfold.client.cli.lookup import DEFAULT_DIRECTORY, open_cluster
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.client.cli.values import JsonObject
from tenfold.cluster.errors import invalid
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.remote.target import target_in_environment
from tenfold.cluster.security.token import ADDRESS_VARIABLE
from tenfold.extensions.explorer.chaos_test.minimize import find_minimal_failure, split_into_parts
from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.chaos_test.reports import Report
from tenfold.extensions.explorer.chaos_test.runner import run_experiment
from tenfold.extensions.explorer.runtime.clusters import borrowed_cluster, temporary_cluster
from tenfold.extensions.explorer.runtime.experiment import Experiment, Fault, Scope
from tenfold.extensions.explorer.runtime.experiment_file import format_experiment, format_timeline_entry
from tenfold.extensions.explorer.runtime.guarding import guard_fresh_cluster, guard_running_cluster
from tenfold.extensions.explorer.runtime.options import Options, build_experiment
from tenfold.extensions.explorer.runtime.program import Progress

MINIMAL_EXPERIMENT = "minimal.yaml"
MINIMAL_RUN = "minimal"


async def run_session(options: Options, out: Path | None, minimize: bool, output: Output) -> Exit:
    """Run the test, print its result and return the exit code. Invalid options raise InvalidArgument first.

    The test uses an existing cluster if `--dir` or the environment names one, and otherwise starts a fresh one. The
    reports go to `out`, or to a new directory. With `minimize`, further runs reduce the faults behind a violation.
    """
    outcome, directory = await _run_test(options, out, minimize)
    report = Report(outcome, directory, options.repeat_command(outcome.experiment.seed))
    report.write_files()
    document = report.document()
    text = report.summary()
    if minimize and outcome.verdict is Verdict.VIOLATION:
        fields, lines = await _minimize(outcome, directory)
        document |= fields
        text = "\n".join([text, *lines])
    output.result(document, text)
    if output.json_wanted and outcome.exit_code is not Exit.OK:
        note(f"error: verdict {outcome.verdict}: {outcome.reason}")
    return outcome.exit_code


async def _run_test(options: Options, out: Path | None, minimize: bool) -> tuple[Outcome, Path]:
    """Run the experiment once, on an existing or a fresh cluster. Return its outcome and the run's new directory.

    `minimize` is only validated here, because it cannot be combined with an existing cluster.
    """
    async with AsyncExitStack() as stack:
        existing = None
        if options.directory is not None or target_in_environment():
            _refuse_options_for_fresh_clusters(options, minimize)
            existing = await stack.enter_async_context(open_cluster(options.directory or DEFAULT_DIRECTORY))
            _require_running(existing)
        experiment = build_experiment(options, existing.nodes if existing else None)
        if existing is None:
            guard_fresh_cluster(experiment)
        else:
            guard_running_cluster(experiment, existing)
            _check_ports(experiment, existing)
            experiment = await _with_possible_faults(experiment, existing)
            if options.directory is None:  # The variable may be left over from other work on that cluster.
                await require_empty_cluster(existing)
        directory = create_run_directory(out, f"test-{experiment.file_name}-{experiment.seed}")
        if existing is None:
            note(f"starting {format_count(experiment.nodes, 'node')}; seed {experiment.seed}")
            outcome = await _run_on_fresh_cluster(experiment, directory, note)
        else:
            note(f"using the cluster {existing.location}; seed {experiment.seed}")
            async with borrowed_cluster(existing):
                outcome = await run_experiment(experiment, existing, directory, note)
    return outcome, directory


def _refuse_options_for_fresh_clusters(options: Options, minimize: bool) -> None:
    """Raise InvalidArgument for `--minimize`, `--nodes` and `--shards`, which an existing cluster cannot honour."""
    chosen_by = ADDRESS_VARIABLE if options.directory is None else "--dir"
    if minimize:
        raise invalid("minimize", f"each of its runs needs an empty cluster, so it cannot be combined with {chosen_by}")
    for name, value in (("nodes", options.nodes), ("shards", options.shards)):
        if value is not None:
            raise invalid(name, f"sets the size of a fresh cluster, so it cannot be combined with {chosen_by}")


def _check_ports(experiment: Experiment, cluster: ClusterHandle) -> None:
    """Raise InvalidArgument if the program expects standard ports or an AWS fallback, and this cluster lacks them."""
    protocols = cluster.settings.protocols
    if experiment.standard_ports and not (protocols and protocols.has_standard_ports):
        raise invalid("standard_ports", "the running cluster was not started with `tenfold up --standard-ports`")
    if experiment.aws_fallback and not (protocols and protocols.aws_fallback == experiment.aws_fallback):
        raise invalid("aws_fallback", "the running cluster was not started with this `--aws-fallback`")


def _require_running(cluster: ClusterHandle) -> None:
    """Exit with a usage error if the cluster is local and none of its nodes is running."""
    if isinstance(cluster, LocalCluster) and not cluster.launcher.processes(cluster.nodes):
        root = cluster.directory
        fail(Exit.USAGE, f"--dir: the cluster in {root} is down; start it with `tenfold up --dir {quote(str(root))}`")


async def _with_possible_faults(experiment: Experiment, cluster: ClusterHandle) -> Experiment:
    """Return the experiment without the default faults that this cluster cannot inject, and print a note about them.

    Faults such as a kill need control over the nodes' processes, which a remote cluster may lack. Raises
    InvalidArgument if the user asked for such a fault and it cannot be injected, or if one would delete data.
    """
    if experiment.faults_are_optional:
        kinds = [fault.kind for fault in experiment.faults if fault.scope is Scope.NODE]
        for line in describe_left_out(cluster, kinds):
            note(line)
        faults = tuple(
            fault
            for fault in experiment.faults
            if not (fault.scope is Scope.NODE and find_obstacle(cluster, fault.kind))
        )
        experiment = replace(experiment, faults=faults)
    await require_injectable(
        cluster,
        [fault for fault in experiment.faults if fault.scope is Scope.NODE],
        [fault for fault in experiment.timeline if fault.scope is Scope.NODE],
    )
    return experiment


async def _run_on_fresh_cluster(experiment: Experiment, directory: Path, progress: Progress) -> Outcome:
    async with temporary_cluster(experiment, directory / "logs") as cluster:
        return await run_experiment(experiment, cluster, directory, progress)


async def _minimize(failed: Outcome, directory: Path) -> tuple[JsonObject, list[str]]:
    """Search for the fewest faults that still fail, and save that experiment. Return JSON fields and lines of text.

    The file is `minimal.yaml` in `directory`, and the reports of that run go to the folder `minimal`. The field
    `minimal` has the path of the file, or None if the failure did not happen again.
    """
    path = directory / MINIMAL_EXPERIMENT
    repeat_command = shlex.join(["tenfold", "chaos", "test", str(path)])
    trial_directory = directory / "trial"
    parts = split_into_parts(failed.injected)  # the single faults that the search may keep or drop
    note(f"{failed.reason}; minimizing {format_count(len(parts), 'fault')}")

    async def fails(timeline: list[Fault]) -> bool:
        """Run with only these faults, and return whether the same command of the user's fails.

        A failing run is saved at once, so that an interrupted search leaves its smallest failure.
        """
        experiment = failed.experiment.with_timeline(timeline)
        outcome = await _run_on_fresh_cluster(experiment, trial_directory, lambda _: None)
        is_same_failure = outcome.verdict is Verdict.VIOLATION and outcome.failed_step == failed.failed_step
        note(f"with {format_count(len(timeline), 'fault')}: {outcome.reason}")
        if is_same_failure:
            path.write_text(format_experiment(experiment, directory), encoding="utf-8")
            shutil.rmtree(directory / MINIMAL_RUN, ignore_errors=True)
            Report(outcome, trial_directory.rename(directory / MINIMAL_RUN), repeat_command).write_files()
        shutil.rmtree(trial_directory, ignore_errors=True)
        return is_same_failure

    reduction = await find_minimal_failure(parts, fails)
    if reduction.parts is None:
        return {"minimal": None}, ["minimal: the same faults did not fail again, so the failure depends on timing"]
    if reduction.parts:
        limit = "" if reduction.is_complete else f" (the search ended after {reduction.runs} runs)"
        heading = f"minimal: it still fails with {len(reduction.parts)} of {len(parts)} faults{limit}:"
    else:
        heading = "minimal: it also fails without any fault"
    entries = [f"  {format_timeline_entry(entry)}" for entry in reduction.parts]
    return {"minimal": str(path.absolute())}, [heading, *entries, f"repeat:  {repeat_command}"]
