"""`tenfold chaos`: test your program, or Tenfold itself, under faults.

`chaos explore`, `chaos test` and `chaos replay` test the user's own program. They are defined in `programs/`, which is
imported only for them. The rest of this module is about testing Tenfold itself.

`chaos run` runs an experiment: built-in workloads use a cluster while faults are injected, the cluster is healed (all
faults are undone), and checkers give a verdict on the history, which is the record of all operations and faults.
`chaos check` checks a stored history again, and `chaos nemesis` only injects faults.

Each subcommand of `chaos run` is a preset: the function `run` with its own defaults and a subset of its options.
Most faults follow a random schedule. The others run in rounds, which are fixed sequences of steps, such as a restart of
every node in turn.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterable
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from tenfold.chaos.base.run_directory import create_run_directory, to_directory_name
from tenfold.chaos.nemesis.catalog import FAULTS, fault_named, has_effect
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.faults.outages import KillAll, PowerCut
from tenfold.chaos.selftest.duration import parse_duration
from tenfold.chaos.selftest.workloads.registry import (
    DEFAULT_WORKLOAD,
    FILE_FAULTS,
    find_workload_file,
    is_workload_file,
    load_modules,
    workloads_with,
)
from tenfold.client.cli.cluster.options import ElectionTimeout, Leaders, ZoneRtt, Zones, parse_zones
from tenfold.client.cli.command import Group, command, was_passed
from tenfold.client.cli.lookup import DEFAULT_DIRECTORY, open_cluster
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.client.cli.overview import CHOOSING_FAULTS, TENFOLD_ITSELF, YOUR_PROGRAM
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.commands import RUN, describe_other_commands
from tenfold.cluster.remote.target import target_in_environment
from tenfold.cluster.renamed import standard_fault_name, stored_fault_name
from tenfold.cluster.ring.zones import ZONES_MIN
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology, parse_topology

if TYPE_CHECKING:
    from tenfold.chaos.selftest.checkers.result import CheckResult
    from tenfold.chaos.selftest.experiment import Options, Outcome
    from tenfold.chaos.selftest.groups import RunExperiment
    from tenfold.cluster.handle import ClusterHandle
    from tenfold.cluster.local.local_cluster import LocalCluster

INTERRUPTED_MESSAGE = "interrupted; undoing the faults"
WORKLOAD_NAMES = ", ".join(workloads_with("workload"))
WORKLOADS_BY_SERVICE = {"cache": "redis", "sql": "postgres"}
"""The services whose workload has another name."""
ALL_SERVICES = ",".join(workloads_with("workload"))
ALL_INFRASTRUCTURE_FAULTS = "kill,pause,cut,latency,slow-disk,full,clock,kill-all,power"
PROGRAM_COMMANDS = "tenfold.chaos.programs.commands"
DEFAULT_REPLICAS = 3
FILE_STEPS_PER_S = 200

# Commands import the experiment and the checkers late, so that other `tenfold` commands start fast.


class PresetGroup(Group):
    """The `chaos run` group. It runs `core` without arguments, and `any` for options or the name of a workload."""

    def parse_args(self, context: Any, arguments: list[str]) -> list[str]:
        """Parse the command line, after inserting the preset if it names none."""
        from tenfold.chaos.nemesis.file_format import SUFFIXES

        if not arguments and not context.resilient_parsing:  # The latter is shell completion.
            arguments = ["core"]
        first = arguments[0] if arguments else ""
        if first.lower().endswith(SUFFIXES) or (first.startswith("--") and first != "--help"):
            arguments = ["any", *arguments]
        elif is_workload_file(first) or (
            first not in self.commands and first in (*workloads_with("workload"), *WORKLOADS_BY_SERVICE)
        ):
            arguments = ["any", "--workload", *arguments]
        return super().parse_args(context, arguments)

    def format_help(self, context: Any, formatter: Any) -> None:
        """List the presets, and then the options of `any`."""
        super().format_help(context, formatter)
        default = self.commands["any"]
        # The new context has this group's name and parent, so that the usage line does not show the word `any`.
        default.format_help(type(context)(default, parent=context.parent, info_name=context.info_name), formatter)


app = typer.Typer(
    no_args_is_help=True,
    epilog=CHOOSING_FAULTS,
    cls=Group.with_late_commands(["explore", "test", "replay"], lambda _: import_module(PROGRAM_COMMANDS).app),
)
nemesis_app = typer.Typer(no_args_is_help=True, cls=Group)
RUN_HELP = (
    "Test Tenfold's own guarantees with built-in workloads under faults.\n\n"
    "An experiment uses a temporary cluster, or the one that TENFOLD_ADDRESS or --dir names. It runs a workload while "
    "it injects faults, heals the cluster, and checks the recorded history. "
    "Without arguments, it runs `core`. Otherwise name a preset, a workload or an experiment file, "
    "or pass the options of `any`.\n\n"
    "The exit code is 0 if the verdict is ok, 1 for a violation, 2 if the verdict is unknown, 3 if the cluster did not "
    "recover, and 4 if the experiment itself crashed."
)


def _list_faults(*, in_rounds: bool) -> str:
    return ", ".join(name for name, fault in FAULTS.items() if bool(fault.rounds) == in_rounds)


Duration = Annotated[
    str, typer.Option(help="Inject faults for this long, such as 60s or 5m. A round that has started is finished.")
]
File = Annotated[
    Path | None,
    typer.Argument(help="An experiment file in YAML, with a timeline of faults. Options replace its values."),
]
Workloads = Annotated[
    str,
    typer.Option(
        "--workload",
        metavar="NAMES",
        help=f"Run your own workload file, FILE.py, or these comma-separated workloads: {WORKLOAD_NAMES}.",
    ),
]
Faults = Annotated[
    str,
    typer.Option(
        help=f"Inject these comma-separated faults: {_list_faults(in_rounds=False)}. These run in rounds after the "
        f"others: {_list_faults(in_rounds=True)}. `tenfold docs reference/faults` describes them. A workload file "
        "gets kill, pause and partition by default, of nodes and of clients."
    ),
]
Seed = Annotated[
    int | None,
    typer.Option(help="Use this seed to repeat a workload and fault schedule. Default: a random seed.", min=0),
]
Out = Annotated[
    Path | None, typer.Option(help="Write the results to this directory. Default: a directory under build/chaos.")
]
Require = Annotated[
    str | None,
    typer.Option(
        metavar="NAMES",
        help="Give the verdict unknown unless these comma-separated guarantees were exercised. `all` means those of "
        "the workloads, and `cluster` those of the cluster. Default: none.",
    ),
]
Rounds = Annotated[
    int,
    typer.Option(
        help="Run this many rounds of each fault that runs in rounds. 0 runs as many as start within --duration.",
        min=0,
    ),
]
Replicas = Annotated[
    int | None,
    typer.Option(help="Keep this many replicas of each shard. Default: 3, or the number of nodes if there are fewer."),
]
Fencing = Annotated[
    bool,
    typer.Option(
        help="Check fencing tokens on writes under a lock. Turn this off to see the stale writes that fencing prevents."
    ),
]
StrictTiming = Annotated[
    bool,
    typer.Option(
        "--strict-timing",
        help="Also report a lock that is freed over 500 ms late, or a short lease that a rolling restart costs. "
        "This needs a quiet host.",
    ),
]
PlantedBug = Annotated[
    str | None,
    typer.Option(
        metavar="NAME",
        help="Plant this bug in the temporary cluster, to see a check fail. `tenfold docs reference/guarantees` "
        "names one for each guarantee. Default: none.",
    ),
]
Sync = Annotated[
    bool,
    typer.Option(
        help="Sync the log before acknowledging a write. Turn this off in a temporary cluster to see what "
        "--faults power then loses."
    ),
]
ShippedLimits = Annotated[
    bool,
    typer.Option(
        "--shipped-limits",
        help="Keep the usual sizes of the log and the change feed. By default, a temporary cluster gets small ones, "
        "so that a short run reaches flushes and snapshots.",
    ),
]
Rate = Annotated[
    int | None,
    typer.Option(
        help="Share this many operations per second among the workloads. Those with their own processes or large "
        "objects keep their own pace. Default: 800, in `all` 60 for each workload, and 200 steps for a workload file.",
        min=1,
    ),
]
RunningCluster = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        help="Use the empty, running cluster in this directory. Default: that of TENFOLD_ADDRESS, or else a temporary "
        "one.",
    ),
]


def parse_names(field: str, text: str, choices: Iterable[str]) -> tuple[str, ...]:
    """Split a comma-separated list of `choices` and drop duplicates. Raises InvalidArgument for the option `field`."""
    valid_names = list(choices)
    names = tuple(dict.fromkeys(word.strip() for word in text.split(",") if word.strip()))
    if not names:
        raise invalid(field, f"the list is empty; choose from {', '.join(valid_names)}")
    if unknown := [name for name in names if name not in valid_names]:
        raise invalid(field, f"{unknown[0]!r} is not one of {', '.join(valid_names)}")
    return names


def _parse_faults(text: str) -> tuple[str, ...]:
    """Parse `--faults`, which accepts old names too. Return the names that histories store. Raises InvalidArgument."""
    names = [standard_fault_name(name.strip()) for name in text.split(",")]
    for name in names:
        if name not in FAULTS and (advice := describe_other_commands(name, RUN)):
            raise invalid("faults", advice)
    return tuple(map(stored_fault_name, parse_names("faults", ",".join(names), FAULTS)))


def _check_cluster(
    nodes: int, replicas: int, shards: int, zone_names: list[str], topology: Topology, kinds: tuple[str, ...]
) -> None:
    """Raise InvalidArgument unless such a cluster is valid and suits these kinds of faults."""
    from tenfold.cluster.local.cluster_file import check_settings

    check_settings(nodes, replicas, shards, zone_names, topology)
    if "zone" in kinds and min(replicas, len(set(zone_names[:nodes]))) < ZONES_MIN:
        raise invalid("zones", f"the fault zone needs {ZONES_MIN} replicas and as many zones, as in --zones a,b,c")
    if "replicas" in kinds and replicas == nodes:
        raise invalid("nodes", f"{nodes}, must be more than --replicas so that the replication factor can rise")


def _parse_workloads(text: str) -> tuple[str, ...]:
    """Parse `--workload`. Raises InvalidArgument for an unknown name, or if libraries are missing."""
    from tenfold.chaos.selftest.workloads.requirements import load_model, require_libraries

    if path := find_workload_file(text):
        load_model(path)  # Its mistakes are reported before anything starts.
        return (text,)
    names = (WORKLOADS_BY_SERVICE.get(name.strip(), name) for name in text.split(","))
    workloads = parse_names("load", ",".join(names), workloads_with("workload"))
    require_libraries(workloads)
    return workloads


def _parse_required(text: str | None, workloads: Iterable[str]) -> tuple[str, ...]:
    """Parse `--require`. Raises InvalidArgument for a guarantee that none of the workloads checks."""
    from tenfold.chaos.selftest.verdict import requirable_names

    return () if text is None else parse_names("require", text, requirable_names(workloads))


def _parse_bug(name: str | None) -> str:
    """Return the value of `--bug`, or "" for none. Raises InvalidArgument if the catalogue has no such bug."""
    if name is None:
        return ""
    from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS

    if name not in ALL_BUGS:
        raise invalid("bug", f"{name!r} is not a planted bug; `tenfold docs reference/guarantees` lists them")
    return name


async def _perform(
    run_one: RunExperiment, options: Options, results: Path, output: Output, *, in_groups: bool
) -> Outcome:
    """Run an experiment, or its groups. After an interruption or a crash, report what the history shows so far."""
    from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
    from tenfold.chaos.selftest import experiment, groups

    try:
        if in_groups:
            return await groups.run_in_groups(run_one, options, results, note)
        return await run_one(options, results, note)
    except (Exception, asyncio.CancelledError) as error:
        first_run = results / next(iter(groups.plan_groups(options))) if in_groups else results
        if not (first_run / experiment.HISTORY).exists():
            raise
        if in_groups:
            findings = groups.check_grouped_run(results, note)
        else:
            findings = experiment.check_run(results, note, ClusterTimeline())
        is_interrupted = isinstance(error, asyncio.CancelledError)
        if findings.violations or is_interrupted:
            _print_verdict(findings, output, results / experiment.REPORT)
        if findings.violations and not is_interrupted:
            fail(Exit.FAILED, f"the run ended early: {error!r}")
        if is_interrupted and not findings.violations:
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
) -> int:
    """Run an experiment and return the exit code. Each preset offers a subset of these options.

    `name` is the preset's name, after which the directory of the results is named. If it is empty, the names of the
    workloads are used. `load` is the value of --workload; the parameter keeps the option's old name, --load.
    """
    from tenfold.chaos.selftest import experiment
    from tenfold.chaos.selftest.workloads.requirements import require_file_for_client_faults

    replicas = min(DEFAULT_REPLICAS, nodes) if replicas is None else replicas
    zone_names = parse_zones(zones)
    if is_workload_file(load):
        name = name or to_directory_name(Path(load).stem)
        rate = rate or FILE_STEPS_PER_S
        if file is None and faults == "kill" and not was_passed(context, "faults"):
            faults = FILE_FAULTS
    kinds = () if (file or is_workload_file(load)) and faults in ("", "none") else _parse_faults(faults)
    topology = parse_topology(zone_names, zone_rtt, leaders, election_timeout)
    _check_cluster(nodes, replicas, shards, zone_names, topology, kinds)
    workloads = _parse_workloads(load)
    require_file_for_client_faults(workloads, kinds)
    if strict_timing and not {"lock", "zookeeper"}.intersection(workloads):
        raise invalid("strict_timing", "applies only to the workloads lock and zookeeper")
    options = experiment.Options(
        nodes=nodes,
        replicas=replicas,
        shards=shards,
        duration_s=parse_duration(duration),
        seed=seed if seed is not None else experiment.draw_seed(),
        rounds=rounds,
        fencing=fencing,
        strict_timing=strict_timing,
        faults=kinds,
        workloads=workloads,
        zones=tuple(zone_names),
        topology=topology,
        require=_parse_required(require, workloads),
        bug=_parse_bug(bug),
        sync=sync,
        rate=rate,
        file=str(file or ""),
        has_faults_of_file=file is not None and not was_passed(context, "faults"),
        small_limits=sync and not shipped_limits,  # Frequent flushes would save what --no-sync is meant to lose.
    )
    run_name = f"{name or '-'.join(workloads)}-{options.seed}"
    return await _run_and_report(
        options, directory, partial(create_run_directory, out, run_name), context, output, in_groups=in_groups
    )


async def _run_and_report(
    options: Options,
    directory: Path | None,
    create_results: Callable[[], Path],
    context: typer.Context,
    output: Output,
    *,
    in_groups: bool,
) -> int:
    """Run an experiment on a temporary cluster or a running one, print its verdict, and return the exit code."""
    from tenfold.chaos.selftest import experiment
    from tenfold.chaos.selftest.workloads.requirements import require_postgres

    if directory is None and not target_in_environment():
        nodes = [f"n{number}" for number in range(1, options.nodes + 1)]
        options = _with_timeline(options, nodes, options.zones[: options.nodes])
        results = create_results()
        require_postgres(options.workloads, results)
        outcome = await _perform(experiment.run, options, results, output, in_groups=in_groups)
        advice = f"its files are in {results if in_groups else results / 'cluster'}"
    else:
        async with open_cluster(directory or DEFAULT_DIRECTORY) as cluster:
            options = await _prepare_running_cluster(cluster, options, context)
            results = create_results()
            outcome = await _perform(partial(experiment.run_on, cluster), options, results, output, in_groups=in_groups)
        advice = "see `tenfold status`"
    code = _print_verdict(outcome.check, output, results / experiment.REPORT)
    if outcome.recovery_error:
        note(f"error: the cluster never healed: {outcome.recovery_error} (cluster-recovers); {advice}")
        if code != Exit.FAILED:  # the exit code of a violation takes precedence
            return Exit.NEVER_HEALED
    return code


def _arguments_from_file(path: Path, context: typer.Context) -> dict[str, object]:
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
    }
    return {name: value for name, value in arguments.items() if not was_passed(context, name)}


def _with_timeline(options: Options, nodes: list[str], zones: Iterable[str]) -> Options:
    """Add the timeline of the experiment file, if there is one. Raises InvalidArgument unless it suits the cluster."""
    import msgspec

    from tenfold.chaos.selftest.experiment_file import ExperimentFile

    if options.file:
        file = ExperimentFile(Path(options.file), RUN)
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

    Kills and pauses need control of the nodes' processes. Without that control they are dropped, provided that other
    faults remain and that the user did not pass --faults.

    Raises InvalidArgument if the user passed a cluster size or if a remaining fault cannot be injected into this
    cluster. Raises ConditionFailed if the cluster holds data.
    """
    import msgspec

    from tenfold.chaos.base import running_cluster
    from tenfold.chaos.nemesis.real_target import require_injectable
    from tenfold.cluster.remote.node_control import NO_CONTROL_MESSAGE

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
    faults = options.faults
    are_defaults = not was_passed(context, "faults") and not options.file
    joint_faults = [fault for fault in faults if fault in (KillAll.name, PowerCut.name)]
    if joint_faults and are_defaults:
        note(f"only a temporary cluster gets {' and '.join(joint_faults)}")
        faults = tuple(fault for fault in faults if fault not in joint_faults)
    if round_faults := [fault for fault in faults if fault_named(fault).rounds]:
        name = standard_fault_name(round_faults[0])
        raise invalid("faults", f"{name} needs a temporary cluster; omit --dir, and unset TENFOLD_ADDRESS")
    non_process_faults = tuple(fault for fault in faults if not has_effect(fault, Effect.STOPS))
    has_both_kinds = bool(non_process_faults) and non_process_faults != faults
    if has_both_kinds and not cluster.controls_processes and are_defaults:
        note(f"no node is killed or paused: {NO_CONTROL_MESSAGE}")
        faults = non_process_faults
    options = _with_timeline(options, cluster.nodes, cluster.faults.zones().values())
    require_injectable(cluster, [*faults, *(entry.kind for entry in options.timeline)])
    await running_cluster.claim_empty_cluster(cluster)
    settings = cluster.settings
    size = {"nodes": len(cluster.nodes), "replicas": settings.replication_factor, "shards": settings.shards}
    return msgspec.structs.replace(options, faults=faults, small_limits=False, **size)


class Preset(NamedTuple):
    """A command under `chaos run`."""

    name: str
    help: str
    defaults: Iterable[tuple[str, object]]
    """Parameters of `run` with their defaults in this preset. `load` is the parameter behind --workload."""
    hidden_options: str
    """The parameters of `run` that the user cannot set, separated by spaces."""


CLUSTER_PRESETS = (
    Preset(
        "core",
        """Check keys and locks under kills, pauses, partitions and a power cut, in about a minute.

        This is what `tenfold chaos run` does without arguments.
        """,
        defaults=(
            ("load", "kv,lock"),
            ("faults", "kill,pause,cut,power"),
            ("nodes", 3),
            ("shards", 2),
            ("duration", "40s"),
            ("rounds", 1),
        ),
        hidden_options="load faults",
    ),
    Preset(
        "any",
        """Run any combination of workloads and faults.

        For example, run `tenfold chaos run --workload kv,queue --faults kill,partition`. The word `any` is optional.
        """,
        defaults=(),
        hidden_options="",
    ),
    Preset(
        "all",
        """Run every workload under every infrastructure fault, and give one verdict.

        Nodes are killed, paused, partitioned and slowed down, their disks fill up and their clocks jump. Then all of
        them are killed at once, and lose power. The workloads run in small groups, each for --duration, so that the
        host is not overloaded. This takes about 20 minutes.
        """,
        defaults=(
            ("load", ALL_SERVICES),
            ("faults", ALL_INFRASTRUCTURE_FAULTS),
            ("nodes", 3),
            ("shards", 4),
            ("in_groups", True),
        ),
        hidden_options="load faults rounds fencing",
    ),
    Preset(
        "kill",
        """Kill nodes under load and check that no acknowledged write is lost.""",
        defaults=(),
        hidden_options="load faults rounds fencing",
    ),
    Preset(
        "members",
        """Add, destroy and drain nodes under load, and check that no acknowledged write is lost.

        In each round, two nodes join and receive replicas. One node is then killed and its data deleted, so that its
        replicas are rebuilt elsewhere, and another is drained. Both are removed.
        """,
        defaults=(("faults", "members"), ("nodes", 3)),
        hidden_options="load faults fencing",
    ),
    Preset(
        "zone",
        """Kill each zone in turn under load, and check that every shard keeps a leader and loses no write.""",
        defaults=(("faults", "zone"), ("nodes", 6), ("zones", "a,b,c")),
        hidden_options="faults fencing",
    ),
    Preset(
        "replicas",
        """Change the replication factor under load and kills, and check that no acknowledged write is lost.

        Each round adds two replicas to every shard and removes two again. A node is killed during each change.
        """,
        defaults=(("faults", "replicas"),),
        hidden_options="faults fencing",
    ),
    Preset(
        "rolling",
        """Restart one node at a time under load and check that clients see no errors.

        The exit code is also 1 if an operation failed, and 2 if an operation's outcome is unknown.
        """,
        defaults=(("faults", "rolling"), ("nodes", 3)),
        hidden_options="load faults fencing",
    ),
)
"""The presets that belong to no single service. A service defines its own in `experiment.py` beside its workload."""


def _with_default(parameter: inspect.Parameter, default: Any) -> inspect.Parameter:
    """Return the parameter with another default.

    A default for --faults may contain old names, such as `cut`. It is kept as it is, but the help shows the standard
    names, such as `partition`.
    """
    if parameter.name == "faults":
        shown = ",".join(map(standard_fault_name, default.split(",")))
        if shown != default:
            original_option = parameter.annotation.__metadata__[0]  # the typer.Option in `Annotated`
            option = typer.Option(help=original_option.help, show_default=shown)
            parameter = parameter.replace(annotation=Annotated[str, option])
    return parameter.replace(default=default)


def _find_preset(name: str) -> Preset:
    """Return the preset in the `experiment.py` of a service, or one of those for the cluster itself."""
    if module := load_modules("experiment").get(name):
        return Preset(name, module.__doc__ or "", module.DEFAULTS, module.HIDDEN_OPTIONS)
    return next(preset for preset in CLUSTER_PRESETS if preset.name == name)


def _load_preset(name: str) -> typer.Typer:
    """Return an app whose command calls `run` with a preset's defaults, and offers only its visible options."""
    preset = _find_preset(name)
    defaults: dict[str, Any] = {"name": "" if preset.name == "any" else preset.name, **dict(preset.defaults)}
    hidden = {"name", "in_groups", *preset.hidden_options.split()}
    if preset.name != "any":
        hidden.add("file")
    if "fencing" in hidden:  # Both concern only locks.
        hidden.add("strict_timing")

    async def run_preset(**arguments: Any) -> int:
        if file := arguments.get("file"):
            arguments |= _arguments_from_file(file, arguments["context"])
        return await run(**(defaults | arguments))

    parameters = [
        _with_default(parameter, defaults.get(parameter.name, parameter.default))
        for parameter in inspect.signature(run, eval_str=True).parameters.values()
        if parameter.name not in hidden
    ]
    # Typer reads the options from this attribute, which function types do not declare.
    run_preset.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    run_preset.__doc__ = preset.help
    preset_app = typer.Typer()
    command(preset_app, name, interrupted=INTERRUPTED_MESSAGE)(run_preset)
    return preset_app


PRESET_NAMES = (*(preset.name for preset in CLUSTER_PRESETS), *workloads_with("experiment"))
run_app = typer.Typer(no_args_is_help=True, cls=PresetGroup.with_late_commands(PRESET_NAMES, _load_preset))
app.add_typer(run_app, name="run", help=RUN_HELP, rich_help_panel=TENFOLD_ITSELF)
app.add_typer(
    nemesis_app,
    name="nemesis",
    help="Kill random nodes of a running cluster, without a workload or checks.",
    rich_help_panel=YOUR_PROGRAM,
)


def _print_verdict(findings: CheckResult, output: Output, report_path: Path | None = None) -> int:
    """Print the verdict and return its exit code. Unless it is ok, also print its main reason as an error."""
    import msgspec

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
    output.result(document, summary.format_summary(findings, report_path))
    if reasons := [*findings.violations, *findings.undecided]:
        reason = reasons[0]
        if findings.faults_not_run and not findings.violations and not findings.ended_early:
            reason = f"requested faults never ran: {', '.join(map(standard_fault_name, findings.faults_not_run))}"
        note(f"error: verdict {findings.result.verdict}: {reason}")
    return Exit.NEVER_HEALED if has_only_failed_to_recover(findings) else EXIT_CODES[findings.result.verdict]


@command(app, rich_help_panel=TENFOLD_ITSELF)
def check(
    output: Output,
    history: Annotated[
        Path, typer.Argument(help="The history.jsonl of an experiment, or JSON lines with Jepsen's fields.")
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
) -> int:
    """Check the history of an experiment again, or that of your own system.

    The verdict and the exit codes are the same as for `tenfold chaos run`. A search that reaches a limit gives the
    verdict unknown. `tenfold docs reference/models` describes the models and the format.
    """
    from tenfold.chaos import check_command
    from tenfold.chaos.selftest.history import HistoryError, parse_history
    from tenfold.chaos.selftest.models.check import DEFAULT_LIMITS, MIB, Limits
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
            if require is not None:
                raise invalid("require", "applies only to the history of an experiment")
            return check_command.check_other_program(content, history, model, limits, page, output)
        recorded = parse_history(content.split(b"\n"))
        if require is not None:
            recorded.header.options["require"] = _parse_required(require, workload_names(recorded.header))
        return _print_verdict(check_command.check_experiment(recorded, history, model, page), output)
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
