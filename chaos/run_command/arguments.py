"""The arguments of `tenfold chaos run`, and how they become the options of an experiment.

Each argument comes from the first of these that has it: the command line, the experiment file, --quick, the preset,
the workload, and `RunArguments`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from tenfold.chaos.base.run_directory import to_directory_name
from tenfold.chaos.nemesis.catalog import runs_in_rounds
from tenfold.chaos.run_command.options import (
    Duration,
    Experiment,
    FailFast,
    Faults,
    Fencing,
    Junit,
    LockTtl,
    Out,
    PlantedBug,
    Quick,
    Rate,
    Repeat,
    Require,
    Rounds,
    RunningCluster,
    Seed,
    ShippedLimits,
    StrictTiming,
    Verbose,
    Workloads,
    check_cluster,
    parse_bug,
    parse_faults,
    parse_lock_ttl,
    parse_names,
    parse_required,
    parse_sync_time,
    parse_workloads,
)
from tenfold.chaos.run_command.presets import DEFAULT_PRESET, PRESETS, QUICK_DEFAULTS, Preset
from tenfold.chaos.selftest.duration import parse_duration
from tenfold.chaos.selftest.workloads.registry import (
    DEFAULT_WORKLOAD,
    FILE_FAULTS,
    LOCK_WORKLOAD,
    is_workload_file,
    load_spec,
    workloads_with,
)
from tenfold.client.cli.cluster.options import (
    USUAL_REPLICAS,
    ElectionTimeout,
    Leaders,
    Sync,
    ZoneRtt,
    Zones,
    nodes_option,
    parse_zones,
    replicas_option,
    shards_option,
)
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.commands import RUN
from tenfold.cluster.service_names import respell
from tenfold.cluster.topology import parse_topology

if TYPE_CHECKING:
    from tenfold.chaos.selftest.experiment import Options

FILE_STEPS_PER_S = 200
SELECTING_OPTIONS = frozenset({"experiment", "workload", "faults", "lock_ttl"})
"""Without any of these, the default preset runs."""


@dataclass(frozen=True)
class RunOptions:
    """The command line, in the order of its help."""

    experiment: Experiment = None
    workload: Workloads = DEFAULT_WORKLOAD
    faults: Faults = "kill"
    duration: Duration = "60s"
    quick: Quick = False
    seed: Seed = None
    out: Out = None
    require: Require = None
    fail_fast: FailFast = False
    verbose: Verbose = False
    junit: Junit = None
    nodes: Annotated[int, nodes_option("Default: 5.")] = 5
    replicas: Annotated[int | None, replicas_option(f"Default: {USUAL_REPLICAS}.")] = None
    shards: Annotated[int, shards_option("Default: 12.")] = 12
    election_timeout: ElectionTimeout = None
    zones: Zones = None
    zone_rtt: ZoneRtt = None
    leaders: Leaders = None
    directory: RunningCluster = None
    repeat: Repeat = None
    rounds: Rounds = 0
    rate: Rate = None
    lock_ttl: LockTtl = None
    fencing: Fencing = True
    strict_timing: StrictTiming = False
    sync: Sync = True
    shipped_limits: ShippedLimits = False
    bug: PlantedBug = None


@dataclass(frozen=True)
class RunArguments(RunOptions):
    """The options with their defaults, and what follows from the name of the experiment."""

    name: str = ""
    """The name of the preset or of the file, with which the directory of the results begins."""
    file: Path | None = None
    in_groups: bool = False
    """Whether the workloads run in groups, one after the other."""
    sync_time: str | None = None
    """Set only in the simulator."""
    typed: frozenset[str] = frozenset()
    """The options that were on the command line."""


def resolve(typed: Mapping[str, Any]) -> RunArguments:
    """Return the arguments for the options on a command line. Raises InvalidArgument for an unknown name."""
    name = typed.get("experiment", "any" if typed.keys() & SELECTING_OPTIONS else DEFAULT_PRESET)
    preset = PRESETS.get(name, Preset("", {}))
    values: dict[str, Any] = {"workload": LOCK_WORKLOAD} if "lock_ttl" in typed else {}
    values |= preset.defaults
    if "duration" in typed and "duration" not in preset.defaults:  # Its rounds only stood for a duration.
        values.pop("rounds", None)
    if typed.get("quick"):
        values |= {**QUICK_DEFAULTS, **preset.quick_defaults}
    values |= ({"name": name} if preset.defaults else {}) if name in PRESETS else _read_name(name)
    values |= typed
    arguments = RunArguments(**values, typed=frozenset(typed))
    return replace(arguments, **(_defaults_of_workload(arguments.workload) | values))


def is_experiment_file(name: str) -> bool:
    from tenfold.chaos.nemesis.file_format import SUFFIXES

    return name.lower().endswith(SUFFIXES)


def _read_name(name: str) -> dict[str, object]:
    """Return the arguments that a name other than a preset's stands for."""
    if is_experiment_file(name):
        return _read_experiment_file(Path(name))
    workloads = workloads_with("workload")
    if not is_workload_file(name) and respell(name.partition(",")[0], workloads) not in workloads:
        choices = f"a preset ({', '.join(PRESETS)}), a workload ({', '.join(workloads)}) or a YAML file"
        raise invalid("experiment", f"{name!r} is not {choices}")
    return {"workload": name}


def _defaults_of_workload(text: str) -> dict[str, Any]:
    if is_workload_file(text):
        return {"name": to_directory_name(Path(text).stem), "rate": FILE_STEPS_PER_S, "faults": FILE_FAULTS}
    first, *others = parse_workloads(text)
    return {} if others else {"faults": load_spec(first).default_faults}


def _read_experiment_file(path: Path) -> dict[str, object]:
    """Return the arguments that an experiment file sets."""
    from tenfold.chaos.selftest.experiment_file import ExperimentFile

    file = ExperimentFile(path, RUN)
    return {
        "file": path,
        "nodes": file.cluster.nodes,
        "shards": file.cluster.shards,
        "replicas": file.cluster.replicas,
        **file.cluster.topology.arguments(),
        "zones": ",".join(file.cluster.zones) or None,
        "name": to_directory_name(file.name),
        "workload": ",".join(file.workloads(lambda name: parse_names("workload", name, workloads_with("workload")))),
        "faults": ",".join(file.faults),
        "duration": f"{file.duration_s:f}s",
        "seed": file.seed,
        "lock_ttl": file.lock_ttl,
    }


def to_options(arguments: RunArguments, *, is_variant: bool = False) -> Options:
    """Return the options of the experiment. Raises InvalidArgument for a bad argument, or for two that conflict."""
    from tenfold.chaos.selftest import experiment
    from tenfold.chaos.selftest.workloads.requirements import require_file_for_client_faults, require_timing_checks

    replicas = min(USUAL_REPLICAS, arguments.nodes) if arguments.replicas is None else arguments.replicas
    zones = parse_zones(arguments.zones)
    may_omit_faults = arguments.file or is_workload_file(arguments.workload)
    faults = () if may_omit_faults and arguments.faults in ("", "none") else parse_faults(arguments.faults)
    topology = parse_topology(zones, arguments.zone_rtt, arguments.leaders, arguments.election_timeout)
    check_cluster(arguments.nodes, replicas, arguments.shards, zones, topology, faults)
    workloads = parse_workloads(arguments.workload)
    require_file_for_client_faults(workloads, faults)
    if arguments.strict_timing:
        require_timing_checks(workloads)
    if not arguments.fencing and LOCK_WORKLOAD not in workloads:
        raise invalid("--no-fencing", f"applies only to the workload {LOCK_WORKLOAD}")
    has_rounds = any(map(runs_in_rounds, faults))
    if "rounds" in arguments.typed and not has_rounds:
        raise invalid("--rounds", "applies only to faults that run in rounds, such as power; use --duration instead")
    is_variant |= arguments.sync_time is not None
    # Frequent flushes would save what --no-sync is meant to lose, and would distort the figures of a variant.
    small_limits = arguments.sync and not arguments.shipped_limits and not is_variant
    return experiment.Options(
        nodes=arguments.nodes,
        replicas=replicas,
        shards=arguments.shards,
        duration_s=parse_duration(arguments.duration),
        seed=experiment.draw_seed() if arguments.seed is None else arguments.seed,
        rounds=arguments.rounds if has_rounds else 0,
        fencing=arguments.fencing,
        lock_ttl_ms=parse_lock_ttl(arguments.lock_ttl, workloads),
        strict_timing=arguments.strict_timing,
        faults=faults,
        workloads=workloads,
        zones=tuple(zones),
        topology=topology,
        require=parse_required(arguments.require, workloads),
        bug=parse_bug(arguments.bug),
        sync=arguments.sync,
        rate=arguments.rate,
        is_quick=arguments.quick,
        is_variant=is_variant,
        simulated_sync_ms=parse_sync_time(arguments.sync_time),
        fails_fast=arguments.fail_fast,
        file=str(arguments.file or ""),
        has_faults_of_file=arguments.file is not None and "faults" not in arguments.typed,
        small_limits=small_limits,
        aims_faults=small_limits,  # With the shipped limits, a fault would wait in vain for a flush or a snapshot.
        # Feeds of the shipped size take long to compare.
        compares_under_load=small_limits and not arguments.strict_timing,
    )
