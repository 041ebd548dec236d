"""Turns the options of `tenfold chaos run` into an experiment, runs it, and prints its verdict."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tenfold.chaos.base.run_directory import create_run_directory, to_directory_name
from tenfold.chaos.nemesis.catalog import fault_named
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.faults.outages import KillAll, PowerCut
from tenfold.chaos.nemesis.faults.process import Kill
from tenfold.chaos.run_command.options import (
    Duration,
    FailFast,
    Faults,
    Fencing,
    File,
    LockTtl,
    Out,
    PlantedBug,
    Quick,
    Rate,
    Replicas,
    Require,
    Rounds,
    RunningCluster,
    Seed,
    ShippedLimits,
    StrictTiming,
    Sync,
    Verbose,
    Workloads,
    check_cluster,
    parse_bug,
    parse_faults,
    parse_lock_ttl,
    parse_names,
    parse_required,
    parse_workloads,
)
from tenfold.chaos.selftest.duration import parse_duration
from tenfold.chaos.selftest.workloads.registry import (
    DEFAULT_WORKLOAD,
    FILE_FAULTS,
    LOCK_WORKLOAD,
    is_workload_file,
    workloads_with,
)
from tenfold.client.cli.cluster.options import ElectionTimeout, Leaders, ZoneRtt, Zones, parse_zones
from tenfold.client.cli.command import was_passed
from tenfold.client.cli.lookup import DEFAULT_DIRECTORY, open_cluster
from tenfold.client.cli.output import Exit, Failure, Output, error_message, exit_code, fail, note
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.faults.commands import RUN
from tenfold.cluster.remote.target import target_in_environment
from tenfold.cluster.renamed import standard_fault_name
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology, parse_topology

if TYPE_CHECKING:
    from tenfold.chaos.selftest.checkers.result import CheckResult
    from tenfold.chaos.selftest.experiment import Options, Outcome
    from tenfold.chaos.selftest.groups import RunExperiment
    from tenfold.cluster.handle import ClusterHandle

DEFAULT_REPLICAS = 3
FILE_STEPS_PER_S = 200
REPEATED_CHARACTERS_MAX = 160
SUBSTITUTE_FAULT = "partition"
"""It deposes leaders as a kill does, and needs no control of the nodes' processes."""

# Commands import the experiment and the checkers late, so that other `tenfold` commands start fast.


@contextmanager
def _reserving_violation_code() -> Iterator[None]:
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
    run_one: RunExperiment, options: Options, results: Path, output: Output, *, in_groups: bool, verbose: bool
) -> Outcome:
    """Run an experiment, or its groups. After an interruption or a crash, report what the history shows so far."""
    from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
    from tenfold.chaos.run_command.progress_display import ProgressDisplay
    from tenfold.chaos.selftest import experiment, groups

    try:
        with ProgressDisplay(verbose=verbose) as display:
            if in_groups:
                return await groups.run_in_groups(run_one, options, results, display.report)
            return await run_one(options, results, display.report)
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
            print_verdict(findings, output, results / experiment.REPORT, verbose=verbose)
        if findings.violations:
            fail(Exit.FAILED, "interrupted" if is_interrupted else f"the run ended early: {error!r}")
        if is_interrupted:
            fail(Exit.UNKNOWN, "interrupted")
        raise


async def run(
    output: Output,
    context: typer.Context,
    name: str = "",
    in_groups: bool = False,
    file: File = None,
    load: Workloads = DEFAULT_WORKLOAD,
    faults: Faults = "kill",
    nodes: Annotated[int, typer.Option(help="Start this many nodes.")] = 5,
    duration: Duration = "60s",
    rounds: Rounds = 0,
    seed: Seed = None,
    out: Out = None,
    replicas: Replicas = None,
    shards: Annotated[int, typer.Option(help="Split the data into this many shards.")] = 12,
    fencing: Fencing = True,
    lock_ttl: LockTtl = None,
    strict_timing: StrictTiming = False,
    directory: RunningCluster = None,
    zones: Zones = None,
    zone_rtt: ZoneRtt = None,
    leaders: Leaders = None,
    election_timeout: ElectionTimeout = None,
    require: Require = None,
    bug: PlantedBug = None,
    sync: Sync = True,
    shipped_limits: ShippedLimits = False,
    rate: Rate = None,
    quick: Quick = False,
    fail_fast: FailFast = False,
    verbose: Verbose = False,
) -> int:
    """Run an experiment and return the exit code. Each preset offers a subset of these options.

    `name` is that of the preset, or empty for `any`. `load` is the value of --workload, whose old name is --load.
    """
    from tenfold.chaos.selftest import experiment

    replicas = min(DEFAULT_REPLICAS, nodes) if replicas is None else replicas
    zone_names = parse_zones(zones)
    if lock_ttl is not None and not name and load == DEFAULT_WORKLOAD and not was_passed(context, "load"):
        load = LOCK_WORKLOAD
    if is_workload_file(load):
        name = name or to_directory_name(Path(load).stem)
        rate = rate or FILE_STEPS_PER_S
        if file is None and faults == "kill" and not was_passed(context, "faults"):
            faults = FILE_FAULTS
    kinds = () if (file or is_workload_file(load)) and faults in ("", "none") else parse_faults(faults)
    topology = parse_topology(zone_names, zone_rtt, leaders, election_timeout)
    check_cluster(nodes, replicas, shards, zone_names, topology, kinds)
    workloads = _parse_suitable_workloads(load, kinds, strict_timing=strict_timing)
    small_limits = sync and not shipped_limits  # Frequent flushes would save what --no-sync is meant to lose.
    options = experiment.Options(
        nodes=nodes,
        replicas=replicas,
        shards=shards,
        duration_s=parse_duration(duration),
        seed=seed if seed is not None else experiment.draw_seed(),
        rounds=rounds,
        fencing=fencing,
        lock_ttl_ms=parse_lock_ttl(lock_ttl, workloads),
        strict_timing=strict_timing,
        faults=kinds,
        workloads=workloads,
        zones=tuple(zone_names),
        topology=topology,
        require=parse_required(require, workloads),
        bug=parse_bug(bug),
        sync=sync,
        rate=rate,
        is_quick=quick,
        fails_fast=fail_fast,
        file=str(file or ""),
        has_faults_of_file=file is not None and not was_passed(context, "faults"),
        small_limits=small_limits,
        aims_faults=small_limits,  # With the shipped limits, a fault would wait in vain for a flush or a snapshot.
        compares_under_load=small_limits and not strict_timing,  # Feeds of the shipped size take long to compare.
    )
    new_results = partial(_begin_run, options, name, out)
    return await _run_and_report(options, directory, new_results, context, output, in_groups=in_groups, verbose=verbose)


def _parse_suitable_workloads(load: str, kinds: tuple[str, ...], *, strict_timing: bool) -> tuple[str, ...]:
    """Parse `--workload`. Raises InvalidArgument unless the workloads suit the faults and `--strict-timing`."""
    from tenfold.chaos.selftest.workloads.requirements import require_file_for_client_faults

    workloads = parse_workloads(load)
    require_file_for_client_faults(workloads, kinds)
    if strict_timing and not {"lock", "zookeeper"}.intersection(workloads):
        raise invalid("strict_timing", "applies only to the workloads lock and zookeeper")
    return workloads


def _begin_run(options: Options, name: str, out: Path | None) -> Path:
    """Create the directory of the results, now that the options are accepted. `name` is empty for `any`."""
    results = create_run_directory(out, f"{name or '-'.join(options.workloads)}-{options.seed}")
    if not name:
        _note_omitted_services(options.workloads)
    return results


def _note_omitted_services(workloads: Iterable[str]) -> None:
    """Any option selects `any` in place of `services`, which is easy to overlook."""
    from tenfold.chaos.selftest.service import CORE_SERVICES, services_of

    if omitted := [service for service in CORE_SERVICES if service not in services_of(workloads)]:
        advice = "`tenfold chaos run services` checks all six core services"
        note(f"this run leaves out {', '.join(omitted)}; {advice}")


async def _run_and_report(
    options: Options,
    directory: Path | None,
    create_results: Callable[[], Path],
    context: typer.Context,
    output: Output,
    *,
    in_groups: bool,
    verbose: bool,
) -> int:
    """Run an experiment on a temporary cluster or a running one, print its verdict, and return the exit code."""
    from tenfold.chaos.base.saved_settings import keeping_settings
    from tenfold.chaos.selftest import experiment
    from tenfold.chaos.selftest.workloads.requirements import require_postgres

    if directory is None and not target_in_environment():
        nodes = [f"n{number}" for number in range(1, options.nodes + 1)]
        options = _with_timeline(options, nodes, options.zones[: options.nodes])
        with _reserving_violation_code():
            results = create_results()
            require_postgres(options.workloads, results)
            outcome = await _perform(experiment.run, options, results, output, in_groups=in_groups, verbose=verbose)
        advice = f"its files are in {results if in_groups else results / 'cluster'}"
    else:
        with _reserving_violation_code():
            directory = directory or DEFAULT_DIRECTORY
            async with open_cluster(directory) as cluster:
                options = await _prepare_running_cluster(cluster, options, context)
                results = create_results()
                run_on = partial(experiment.run_on, cluster)
                async with keeping_settings(cluster, directory):
                    outcome = await _perform(run_on, options, results, output, in_groups=in_groups, verbose=verbose)
        advice = "see `tenfold status`"
    with _reserving_violation_code():
        code = print_verdict(outcome.check, output, results / experiment.REPORT, verbose=verbose)
    if outcome.recovery_error:
        note(f"error: the cluster never healed: {outcome.recovery_error} (cluster-recovers); {advice}")
        if code != Exit.FAILED:  # the exit code of a violation takes precedence
            return Exit.NEVER_HEALED
    return code


def arguments_from_file(path: Path, context: typer.Context) -> dict[str, object]:
    """Return the arguments of `run` that an experiment file sets, except those that the user passed as options."""
    from tenfold.chaos.selftest.experiment_file import ExperimentFile

    file = ExperimentFile(path, RUN)
    arguments = {
        "nodes": file.cluster.nodes,
        "shards": file.cluster.shards,
        "replicas": file.cluster.replicas,
        **file.cluster.topology.arguments(),
        "zones": ",".join(file.cluster.zones) or None,
        "name": to_directory_name(file.name),
        "load": ",".join(file.workloads(lambda name: parse_names("workload", name, workloads_with("workload")))),
        "faults": ",".join(file.faults),
        "duration": f"{file.duration_s:f}s",
        "seed": file.seed,
        "lock_ttl": file.lock_ttl,
    }
    return {name: value for name, value in arguments.items() if not was_passed(context, name)}


def _with_timeline(options: Options, nodes: list[str], zones: Iterable[str]) -> Options:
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
    if any(map(is_workload_file, options.workloads)) and "client-partition" in map(
        standard_fault_name, options.all_faults
    ):
        raise invalid(
            "faults", "client-partition does not reach the processes of a workload file; use partition:client"
        )
    return options


async def _prepare_running_cluster(cluster: ClusterHandle, options: Options, context: typer.Context) -> Options:
    """Mark a running cluster as used by an experiment, and return the options with its size and the faults it allows.

    Raises InvalidArgument if the user passed a cluster size or if a remaining fault cannot be injected into this
    cluster. A cluster that holds data is a usage error too.
    """
    import msgspec

    from tenfold.chaos.base import running_cluster
    from tenfold.chaos.nemesis.injectable import require_injectable

    if options.bug:
        raise invalid("bug", "needs a temporary cluster; omit --dir, and unset TENFOLD_ADDRESS")
    if not options.sync:
        raise invalid("sync", "--no-sync needs a temporary cluster; omit --dir, and unset TENFOLD_ADDRESS")
    for size_option in ("nodes", "replicas", "shards", "zones"):
        if was_passed(context, size_option):
            raise invalid(size_option, f"sets the size of a temporary cluster, but the one {cluster.location} is used")
    topology = Topology.of(await cluster.shard_map())
    for name, value in options.topology.arguments().items():
        if was_passed(context, name) or value not in (None, topology.arguments()[name]):
            raise invalid(name, f"is a setting of a temporary cluster, but the one {cluster.location} is used")
    if topology != DEFAULT_TOPOLOGY:  # The command that repeats the run needs the zones too.
        node_zones = list(cluster.faults.zones().values())
        zones = (*node_zones, *sorted(topology.distant_zones - set(node_zones))) if all(node_zones) else ()
        options = msgspec.structs.replace(options, zones=zones, topology=topology)
    is_requested = was_passed(context, "faults") or bool(options.file) or context.command.name == Kill.name
    faults = _choose_faults(cluster, options.faults, are_defaults=not is_requested)
    options = _with_timeline(options, cluster.nodes, cluster.faults.zones().values())
    await require_injectable(cluster, [Entry(fault) for fault in faults], options.timeline)
    try:
        await running_cluster.claim_empty_cluster(cluster)
    except TenfoldError as error:
        if error.code is Code.CONDITION_FAILED:
            fail(Exit.USAGE, error_message(error))
        raise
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

    joint_faults = [fault for fault in faults if fault in (KillAll.name, PowerCut.name)]
    if joint_faults and are_defaults:
        note(f"only a temporary cluster gets {' and '.join(joint_faults)}")
        faults = tuple(fault for fault in faults if fault not in joint_faults)
    if round_faults := [fault for fault in faults if fault_named(fault).rounds]:
        name = standard_fault_name(round_faults[0])
        raise invalid("faults", f"{name} needs a temporary cluster; omit --dir, and unset TENFOLD_ADDRESS")
    if not are_defaults:
        return faults
    for line in describe_left_out(cluster, faults):
        note(line)
    possible = tuple(fault for fault in faults if not find_obstacle(cluster, fault))
    if faults and not possible:
        note(f"it injects {SUBSTITUTE_FAULT} instead")
        return parse_faults(SUBSTITUTE_FAULT)
    return possible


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
    if findings.timeline:
        document["timeline"] = msgspec.to_builtins(findings.timeline)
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
            reason = f"requested faults never ran: {', '.join(map(standard_fault_name, findings.faults_not_run))}"
        note(f"error: verdict {findings.result.verdict}: {reason}")
    return Exit.NEVER_HEALED if has_only_failed_to_recover(findings) else EXIT_CODES[findings.result.verdict]
