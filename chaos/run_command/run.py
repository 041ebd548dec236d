"""Runs the experiment of `tenfold chaos run` on a temporary or a running cluster, and prints its verdict."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from tenfold.chaos.base.run_directory import create_run_directory
from tenfold.chaos.nemesis.catalog import fault_named
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.faults.process import Kill
from tenfold.chaos.run_command.arguments import RunArguments, to_options
from tenfold.chaos.run_command.options import (
    parse_faults,
)
from tenfold.chaos.selftest.workloads.registry import (
    is_workload_file,
)
from tenfold.client.cli.lookup import DEFAULT_DIRECTORY, open_cluster
from tenfold.client.cli.output import Exit, Failure, Output, error_message, exit_code, fail, note
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.commands import RUN
from tenfold.cluster.remote.target import target_in_environment
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology

if TYPE_CHECKING:
    from tenfold.chaos.selftest.checkers.result import CheckResult
    from tenfold.chaos.selftest.experiment import Options, Outcome
    from tenfold.chaos.selftest.groups import RunExperiment
    from tenfold.cluster.handle import ClusterHandle

REPEATED_CHARACTERS_MAX = 160
SUBSTITUTE_FAULT = "partition"
"""It deposes leaders as a kill does, and needs no control of the nodes' processes."""

# Commands import the experiment and the checkers late, so that other `tenfold` commands start fast.


@contextmanager
def reserving_violation_code() -> Iterator[None]:
    """Keep the exit code 1 for violations. Other commands also use it for failed requests, files and interruptions."""
    try:
        yield
    except Failure:
        raise
    except asyncio.CancelledError:
        fail(Exit.UNKNOWN, "interrupted")
    except Exception as error:
        if exit_code(error) != Exit.FAILED:
            raise
        fail(Exit.CRASH, error_message(error))


async def _perform(
    run_one: RunExperiment, options: Options, results: Path, output: Output, arguments: RunArguments
) -> Outcome:
    """Run an experiment, or its groups. After an interruption or a crash, report what the history shows so far."""
    from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
    from tenfold.chaos.run_command.progress_display import ProgressDisplay
    from tenfold.chaos.selftest import experiment, groups
    from tenfold.chaos.selftest.experiment.open_files import OutOfFiles

    in_groups, verbose = arguments.in_groups, arguments.verbose
    try:
        with ProgressDisplay(verbose=verbose) as display:
            if in_groups:
                return await groups.run_in_groups(run_one, options, results, display.report)
            return await run_one(options, results, display.report)
    except OutOfFiles as error:  # The history may show violations that only this has caused.
        fail(Exit.CRASH, str(error.strerror))
    except (Exception, asyncio.CancelledError) as error:
        first_run = results / next(iter(groups.plan_groups(options))) if in_groups else results
        if not (first_run / experiment.HISTORY).exists():
            raise
        if in_groups:
            findings = groups.check_grouped_run(results, note)
        else:
            findings = experiment.check_run(results, note, ClusterTimeline())
        is_interrupted = isinstance(error, asyncio.CancelledError)
        is_refused = exit_code(error) == Exit.USAGE
        if findings.violations or (findings.undecided and not is_refused) or is_interrupted:
            _report(findings, output, results, arguments)
        if findings.violations:
            fail(Exit.FAILED, "interrupted" if is_interrupted else f"the run ended early: {error!r}")
        if is_interrupted:
            fail(Exit.UNKNOWN, "interrupted")
        raise


def create_results(options: Options, arguments: RunArguments) -> Path:
    """Create the directory of the results and the JUnit file, now that the options are accepted."""
    from tenfold.chaos.selftest.report.junit import begin_junit

    if arguments.junit is not None:
        begin_junit(arguments.junit)
    if not arguments.typed & {"experiment", "workload"} and not arguments.name:
        note(f"this run has only the workload {arguments.workload}; `tenfold chaos run services` has all six services")
    return create_run_directory(arguments.out, f"{arguments.name or '-'.join(options.workloads)}-{options.seed}")


async def run(arguments: RunArguments, output: Output) -> int:
    """Run an experiment on a temporary cluster or a running one, print its verdict, and return the exit code."""
    from tenfold.chaos.base.saved_settings import keeping_settings
    from tenfold.chaos.selftest import experiment
    from tenfold.chaos.selftest.workloads.requirements import require_programs

    options = to_options(arguments)
    if arguments.directory is None and not target_in_environment():
        nodes = [f"n{number}" for number in range(1, options.nodes + 1)]
        options = with_timeline(options, nodes, options.zones[: options.nodes])
        with reserving_violation_code():
            results = create_results(options, arguments)
            require_programs(options.workloads, results)
            outcome = await _perform(experiment.run, options, results, output, arguments)
        advice = f"its files are in {results if arguments.in_groups else results / 'cluster'}"
    else:
        with reserving_violation_code():
            directory = arguments.directory or DEFAULT_DIRECTORY
            async with open_cluster(directory) as cluster:
                options = await _prepare_running_cluster(cluster, options, arguments)
                results = create_results(options, arguments)
                run_on = partial(experiment.run_on, cluster)
                async with keeping_settings(cluster, directory):
                    outcome = await _perform(run_on, options, results, output, arguments)
        advice = "see `tenfold status`"
    with reserving_violation_code():
        code = _report(outcome.check, output, results, arguments)
    if outcome.recovery_error:
        note(f"error: the cluster never healed: {outcome.recovery_error} (cluster-recovers); {advice}")
        if code != Exit.FAILED:  # the exit code of a violation takes precedence
            return Exit.NEVER_HEALED
    return code


def with_timeline(options: Options, nodes: list[str], zones: Iterable[str]) -> Options:
    """Add the timeline of the experiment file, if there is one. Raises InvalidArgument unless it suits the cluster."""
    import msgspec

    from tenfold.chaos.selftest.experiment_file import ExperimentFile

    if options.file:
        file = ExperimentFile(Path(options.file), RUN)
        file.require_holders(options.workloads)
        if not options.has_faults_of_file:
            file.replace_faults(options.faults)
        timeline = file.timeline(nodes, zones, options.duration_s, options.seed)
        options = msgspec.structs.replace(options, timeline=timeline)
    if any(map(is_workload_file, options.workloads)) and "client-partition" in options.all_faults:
        raise invalid(
            "faults", "client-partition does not reach the processes of a workload file; use partition:client"
        )
    return options


async def _prepare_running_cluster(cluster: ClusterHandle, options: Options, arguments: RunArguments) -> Options:
    """Mark a running cluster as used by an experiment, and return the options with its size and the faults it allows.

    Raises InvalidArgument if the user passed a cluster size, if a remaining fault cannot be injected into this cluster,
    or if it holds data.
    """
    import msgspec

    from tenfold.chaos.base import running_cluster
    from tenfold.chaos.nemesis.injectable import require_injectable

    if options.bug:
        raise invalid("bug", "needs a temporary cluster; omit --dir, and unset TENFOLD_ADDRESS")
    if not options.sync:
        raise invalid("sync", "--no-sync needs a temporary cluster; omit --dir, and unset TENFOLD_ADDRESS")
    for size_option in ("nodes", "replicas", "shards", "zones"):
        if size_option in arguments.typed:
            raise invalid(size_option, f"sets the size of a temporary cluster, but the one {cluster.location} is used")
    topology = Topology.of(await cluster.shard_map())
    for name, value in options.topology.arguments().items():
        if name in arguments.typed or value not in (None, topology.arguments()[name]):
            raise invalid(name, f"is a setting of a temporary cluster, but the one {cluster.location} is used")
    if topology != DEFAULT_TOPOLOGY:  # The command that repeats the run needs the zones too.
        node_zones = list(cluster.faults.zones().values())
        zones = (*node_zones, *sorted(topology.distant_zones - set(node_zones))) if all(node_zones) else ()
        options = msgspec.structs.replace(options, zones=zones, topology=topology)
    is_requested = "faults" in arguments.typed or bool(options.file) or arguments.name == Kill.name
    faults = _choose_faults(cluster, options.faults, are_defaults=not is_requested)
    options = with_timeline(options, cluster.nodes, cluster.faults.zones().values())
    await require_injectable(cluster, [Entry(fault) for fault in faults], options.timeline)
    await running_cluster.claim_empty_cluster(cluster)
    settings = cluster.settings
    size = {"nodes": len(cluster.nodes), "replicas": settings.replication_factor, "shards": settings.shards}
    return msgspec.structs.replace(
        options, faults=faults, small_limits=False, aims_faults=False, compares_under_load=False, **size
    )


def _choose_faults(cluster: ClusterHandle, faults: tuple[str, ...], *, are_defaults: bool) -> tuple[str, ...]:
    """Return the faults for a running cluster. Raises InvalidArgument for one that runs in rounds.

    Defaults that the cluster cannot get are left out, and named. If none remains, partitions take their place.
    """
    from tenfold.chaos.nemesis.injectable import describe_left_out, find_obstacle

    if round_faults := [fault for fault in faults if fault_named(fault).rounds]:
        faults = tuple(fault for fault in faults if fault not in round_faults)
        if not are_defaults or not faults:
            problem = f"{round_faults[0]} needs a temporary cluster; omit --dir, and unset TENFOLD_ADDRESS"
            raise invalid("faults", problem)
        note(f"only a temporary cluster gets {' and '.join(round_faults)}")
    if not are_defaults:
        return faults
    for line in describe_left_out(cluster, faults):
        note(line)
    possible = tuple(fault for fault in faults if not find_obstacle(cluster, fault))
    if faults and not possible:
        note(f"it injects {SUBSTITUTE_FAULT} instead")
        return parse_faults(SUBSTITUTE_FAULT)
    return possible


def _report(findings: CheckResult, output: Output, results: Path, arguments: RunArguments) -> int:
    """Print the verdict, write the JUnit file if one is wanted, and return the exit code."""
    from tenfold.chaos.selftest.experiment import REPORT

    report_junit(arguments, {"": findings})
    return print_verdict(findings, output, results / REPORT, verbose=arguments.verbose)


def report_junit(arguments: RunArguments, checks: Mapping[str, CheckResult]) -> None:
    """Write the results of runs, by their labels, to the JUnit file if one is wanted."""
    from tenfold.chaos.selftest.report.junit import write_junit

    if arguments.junit is not None:
        try:
            write_junit(arguments.junit, checks)
        except OSError as error:  # The verdict matters more than its file.
            note(f"warning: cannot write {arguments.junit}: {error.strerror}")


def print_verdict(
    findings: CheckResult, output: Output, report_path: Path | None = None, *, verbose: bool = False
) -> int:
    """Print the verdict and return its exit code. Unless it is ok, also print its main reason as an error."""
    import msgspec

    from tenfold.chaos.base.report.markup import shorten
    from tenfold.chaos.selftest.report import summary
    from tenfold.chaos.selftest.verdict import EXIT_CODES, has_only_failed_to_recover

    document = msgspec.to_builtins(findings.result)
    document["guarantees"] = msgspec.to_builtins(findings.guarantees)
    document["outages"] = msgspec.to_builtins(findings.outages)
    if findings.timeline:
        document["timeline"] = msgspec.to_builtins(findings.timeline)
    if findings.zones:
        document["zones"] = msgspec.to_builtins(findings.zones)
    if findings.situations:
        document["situations"] = dict(findings.situations)
    if findings.faults_not_run:
        document["faults_not_run"] = findings.faults_not_run
    output.report(document, summary.format_summary(findings, report_path, verbose=verbose))
    if reasons := [*findings.violations, *findings.undecided]:
        reason = reasons[0]
        if findings.violations and not output.json_wanted:  # The summary has just explained it.
            reason = shorten(reason, REPEATED_CHARACTERS_MAX)
        if findings.faults_not_run and not findings.violations and not findings.ended_early:
            reason = f"requested faults never ran: {', '.join(findings.faults_not_run)}"
        note(f"error: verdict {findings.result.verdict}: {reason}")
    return Exit.NEVER_HEALED if has_only_failed_to_recover(findings) else EXIT_CODES[findings.result.verdict]
