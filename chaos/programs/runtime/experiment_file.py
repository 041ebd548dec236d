"""Read and write experiment files, the YAML files that describe a run of `tenfold chaos test`.

docs/reference/experiment-files.md describes the format. A file lists the user's commands, which are called steps, the
user's long-running processes, and the faults. The entries of `faults` are random faults, whose timing the seed decides.
The entries of `timeline` have fixed times. An endpoint fault affects the client requests to a service, such as SQS.

A `Value` is one value of the file together with its key and line. Its methods convert it to a type, and raise
InvalidArgument with that line if they cannot. `Value.locating_errors` adds the line to the errors of other checks.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from tenfold.chaos.base.yaml_fields import BOOLEANS, Value, read_yaml
from tenfold.chaos.programs.isolation.options import Isolation, parse_further_ports
from tenfold.chaos.programs.runtime.dependencies_file import NAME, dependencies_document, read_dependencies
from tenfold.chaos.programs.runtime.experiment import (
    DEFAULT_DURATION_S,
    DEFAULT_NODES,
    DEFAULT_SHARDS,
    DEFAULT_TIMEOUT_S,
    DURATION_S_MAX,
    FAULT_NAMES,
    VARIABLE_NAME,
    Command,
    Experiment,
    Fault,
    NodeChoice,
    Process,
    Scope,
    StopCondition,
    check_duration,
    check_fault,
    check_variable,
    is_node_target,
    parameters_of,
    parse_fault_name,
)
from tenfold.chaos.programs.runtime.load_file import expectations_document, load_document, read_load_and_expectations
from tenfold.chaos.programs.runtime.plan_file import planned_fault_document, read_exploration
from tenfold.client.node_roles import PRIMARY
from tenfold.cluster.faults.commands import TEST, describe_other_commands
from tenfold.cluster.faults.durations import format_seconds
from tenfold.cluster.faults.kinds import ENDPOINT_KINDS, Direction
from tenfold.cluster.faults.parameters import REQUEST_CHOICE, Parameter, ValueType
from tenfold.cluster.faults.rule import INTEGER_MAX
from tenfold.cluster.local.aws_fallback import parse_aws_fallback
from tenfold.cluster.local.cluster_file import check_settings

SUFFIXES = (".yaml", ".yml")
STEP_KEYS = ("setup", "command", "drain", "check")
EXPERIMENT_KEYS = (
    *("name", "cluster", "env", "arguments", "directory", *STEP_KEYS, "invariant", "processes", "dependencies"),
    *("faults", "timeline", "seed", "duration", "until", "timeout", "explore", "plan", "standard_ports"),
    *("aws_fallback", "isolate", "ports", "load", "expect"),
)
PROCESS_KEYS = ("command", "replicas", "env", "ready", "wait", "serves")
TIMING_KEYS = ("at", "every")
REQUEST_KEYS = (*(parameter.name for parameter in REQUEST_CHOICE), "positions")
"""The keys that select requests. Like TIMING_KEYS, they are valid only in `timeline`; in `faults` the seed decides."""
REPLICAS_MAX = 64
"""The most copies of one of the user's processes."""
INTERVAL_S_MIN = 0.05
"""The shortest interval at which a timeline entry may repeat."""
OPEN_ENDED_FAULT_S_MIN = 1.0
"""The default duration of a run leaves a timeline entry without `for` at least this long."""
DEFAULT_REPLICAS = 3
"""The replication factor of a cluster that has at least this many nodes."""
LINE_WIDTH = 1000
"""Wide enough that the YAML writer does not fold commands and timeline entries."""


@dataclass(frozen=True)
class Overrides:
    """The command line's values that decide whether a file's faults are valid. None keeps the file's value."""

    nodes: int | None = None
    node_names: list[str] | None = None
    """The nodes of the existing cluster that the run uses."""
    duration_s: float | None = None


# -- reading -----------------------------------------------------------------------------------------------------------


def read_experiment(path: Path, default_seed: int, overrides: Overrides) -> Experiment:
    """Return the experiment in a file. Raises InvalidArgument with the line of the first mistake.

    `default_seed` applies if the file has no `seed`. The values of `overrides` win over the file's.
    """
    document = read_yaml(path)
    fields = document.fields("an experiment", EXPERIMENT_KEYS)
    processes = _read_processes(fields["processes"]) if "processes" in fields else {}
    if "command" not in fields and not processes:
        raise document.error("the experiment needs a `command` or `processes`")
    steps = {key: _read_command(fields[key]) for key in STEP_KEYS if key in fields}
    experiment = Experiment(
        name=fields["name"].text() if "name" in fields else _default_name(path),
        directory=_read_directory(path, fields.get("directory")),
        seed=fields["seed"].integer(0, INTEGER_MAX) if "seed" in fields else default_seed,
        env=_read_env(fields.get("env")),
        arguments=tuple(word.text() for word in fields["arguments"].items()) if "arguments" in fields else (),
        setup=steps.get("setup"),
        processes=processes,
        dependencies=read_dependencies(fields["dependencies"]) if "dependencies" in fields else {},
        command=steps.get("command"),
        drain=steps.get("drain"),
        check=steps.get("check"),
        invariant=_read_command(fields["invariant"]) if "invariant" in fields else None,
        until=StopCondition(fields["until"].choice("an end of the faults", StopCondition))
        if "until" in fields
        else StopCondition.DURATION,
        timeout_s=_read_duration(fields["timeout"]) if "timeout" in fields else DEFAULT_TIMEOUT_S,
        standard_ports="standard_ports" in fields and fields["standard_ports"].boolean(),
        isolation=_read_isolation(fields),
    )
    if "aws_fallback" in fields:
        with fields["aws_fallback"].locating_errors():
            experiment = replace(experiment, aws_fallback=parse_aws_fallback(fields["aws_fallback"].text()))
    if "cluster" in fields:
        experiment = _read_cluster(fields["cluster"], experiment)
    if overrides.nodes is not None:
        experiment = replace(experiment, nodes=overrides.nodes)
    experiment = _read_schedule(fields, read_exploration(fields, experiment), overrides)
    return read_load_and_expectations(fields, experiment)


def _read_isolation(fields: Mapping[str, Value]) -> Isolation:
    is_required = "isolate" in fields and fields["isolate"].boolean()
    if "ports" not in fields:
        return Isolation(is_required)
    texts = [word.text() for word in fields["ports"].words()]
    with fields["ports"].locating_errors():
        return Isolation(is_required, parse_further_ports(texts))


def _default_name(path: Path) -> str:
    """Return the file's name, or its directory's name if the file is just called `experiment`."""
    directory_name = path.absolute().parent.name  # empty for the root directory
    if path.stem == "experiment" and directory_name:
        return directory_name
    return path.stem


def _read_directory(path: Path, value: Value | None) -> Path:
    """Return the commands' working directory: `value` relative to the file's directory, which is the default."""
    directory = path.absolute().parent
    if value is None:
        return directory
    directory /= value.text()
    if not os.path.isdir(directory):
        raise value.error(f"{directory} is not a directory")
    return directory.resolve()


def _read_command(value: Value) -> Command:
    """Read a shell command from text, or the words of a command from a list. It must not be empty."""
    command = tuple(word.text() for word in value.items()) if value.is_list else value.text().strip()
    if not command or not command[0]:  # The first word of a list is the program.
        raise value.error("the command is empty")
    return command


def _read_duration(value: Value) -> float:
    """Read a positive duration of at most `DURATION_S_MAX`, and return it in seconds."""
    seconds = value.seconds()
    with value.locating_errors():
        return check_duration(value.key, seconds)


def _read_env(value: Value | None) -> dict[str, str]:
    """Read a mapping of environment variables. None gives an empty one."""
    variables = {}
    for name, entry in (value.entries() if value else {}).items():
        variables[name] = entry.text()
        with entry.locating_errors():
            check_variable(name, variables[name])
    return variables


def _read_cluster(value: Value, experiment: Experiment) -> Experiment:
    """Return the experiment with the counts and zones of a `cluster` mapping."""
    fields = value.fields("the cluster", ("nodes", "shards", "replicas", "zones"))
    zones = tuple(zone.text() for zone in fields.pop("zones").words()) if "zones" in fields else ()
    counts = {key: count.integer(1, INTEGER_MAX) for key, count in fields.items()}
    nodes = counts.get("nodes", DEFAULT_NODES)
    shards = counts.get("shards", DEFAULT_SHARDS)
    with value.locating_errors():
        check_settings(nodes, counts.get("replicas", min(nodes, DEFAULT_REPLICAS)), shards, zones)
    return replace(experiment, nodes=nodes, shards=shards, replicas=counts.get("replicas"), zones=zones)


def _read_processes(value: Value) -> dict[str, Process]:
    """Read the processes by name. Each is either a mapping of `PROCESS_KEYS` or just a command."""
    processes = {}
    for name, entry in value.entries().items():
        if not NAME.fullmatch(name):
            raise entry.error("the name of a process is a letter and up to 63 letters, digits, dashes and underscores")
        if (is_node_target(name) and name != PRIMARY) or name in STEP_KEYS:
            raise entry.error("this name stands for a node or a step; choose another for the process")
        processes[name] = _read_process(entry) if entry.is_mapping else Process(_read_command(entry))
    return processes


def _read_process(value: Value) -> Process:
    """Parse and validate the definition of one process."""
    fields = value.fields("a process", PROCESS_KEYS)
    if "command" not in fields:
        raise value.error("the process needs a `command`")
    return Process(
        command=_read_command(fields["command"]),
        replicas=fields["replicas"].integer(1, REPLICAS_MAX) if "replicas" in fields else 1,
        env=_read_env(fields.get("env")),
        ready=_read_command(fields["ready"]) if "ready" in fields else None,
        wait="wait" in fields and fields["wait"].boolean(),
        serves=_read_served_variable(fields["serves"]) if "serves" in fields else "",
    )


def _read_served_variable(value: Value) -> str:
    variable = value.text()
    if not VARIABLE_NAME.fullmatch(variable) or variable.lower() in BOOLEANS:
        raise value.error(f"{variable!r} must be the name of the variable that gets the server's URL, such as APP_URL")
    return variable


def _read_schedule(fields: Mapping[str, Value], experiment: Experiment, overrides: Overrides) -> Experiment:
    """Return the experiment with its random faults, its timeline and its duration.

    The duration comes from `overrides`, or else from the file. Without either it is `DEFAULT_DURATION_S`, extended to
    the end of the timeline. Raises InvalidArgument if a fault is invalid or would start after the duration.
    """
    nodes = overrides.node_names or experiment.node_names

    def read_checked(entry: Value, is_timed: bool) -> list[Fault]:
        """Parse an entry and validate it against the nodes and processes. Errors point to the entry."""
        faults = _read_faults(entry, is_timed, experiment.processes)
        with entry.locating_errors():
            for fault in faults:
                check_fault(fault, nodes, experiment.processes, experiment.dependencies, experiment.zones)
        return faults

    random_entries = fields["faults"].words() if "faults" in fields else []
    timed_entries = fields["timeline"].items() if "timeline" in fields else []
    faults = tuple(fault for entry in random_entries for fault in read_checked(entry, is_timed=False))
    timed = [(entry, fault) for entry in timed_entries for fault in read_checked(entry, is_timed=True)]
    timeline = tuple(fault for _, fault in timed)
    if "duration" in fields:
        file_duration_s = _read_duration(fields["duration"])
    else:
        ends_s = [fault.at_s + (fault.for_s or OPEN_ENDED_FAULT_S_MIN) for fault in timeline]
        file_duration_s = max([DEFAULT_DURATION_S, *ends_s])
    duration_s = min(overrides.duration_s or file_duration_s, DURATION_S_MAX)
    for entry, fault in timed:
        if fault.at_s >= duration_s:
            raise entry.error(f"at {fault.at_s:g} s is not within the duration of {duration_s:g} s")
    return replace(experiment, faults=faults, timeline=timeline, duration_s=duration_s)


def _read_faults(value: Value, is_timed: bool, processes: Mapping[str, Process]) -> list[Fault]:
    """Read an entry of `timeline` if `is_timed`, and otherwise one of `faults`.

    An entry is a mapping. An entry of `faults` may also be just `NAME` or `NAME:TARGET`. The nodes in a list of
    targets become one fault, which hits them at once. Each process or service gets its own.
    """
    if not value.is_mapping and not is_timed:
        name = value.text()
        with value.locating_errors():
            return [parse_fault_name(name).among(processes)]
    entries = value.entries()
    if "fault" not in entries:
        raise value.error("the entry needs the key `fault`, as in {fault: kill, target: n1}")
    if advice := describe_other_commands(entries["fault"].text(), TEST):
        raise entries["fault"].error(advice)
    kind = entries["fault"].choice("a fault", FAULT_NAMES)
    fields = value.fields(f"a {kind} fault", _keys_of_fault(kind, is_timed, entries))
    settings = {
        parameter.field: _read_setting(parameter, fields[parameter.name])
        for parameter in parameters_of(kind)
        if parameter.name in fields
    }
    fault = Fault(kind, **settings)
    if "positions" in fields:
        fault = replace(fault, positions=tuple(word.integer(1, INTEGER_MAX) for word in fields["positions"].words()))
    targets = _read_targets(fields["target"]) if "target" in fields else [""]
    aimed = [_read_timing(fields, replace(fault, target=target).among(processes)) for target in targets]
    of_nodes = [fault for fault in aimed if fault.scope is Scope.NODE]
    others = [fault for fault in aimed if fault.scope is not Scope.NODE]
    if not of_nodes:
        return others
    return [replace(of_nodes[0], further_targets=tuple(fault.target for fault in of_nodes[1:])), *others]


def _read_targets(value: Value) -> list[str]:
    """Read one target or a list of them. Only a `NodeChoice` may be repeated, and then stands for another node."""
    if not value.is_list:
        return [value.text()]
    targets = [item.text() for item in value.items()]
    if not targets or not all(targets):
        raise value.error("a list of targets needs at least one, and none may be empty")
    if repeated := [target for target in targets if targets.count(target) > 1 and target not in tuple(NodeChoice)]:
        raise value.error(f"{repeated[0]} is listed twice")
    return targets


def _read_setting(parameter: Parameter, value: Value) -> Any:
    """Read the value of one of a fault's parameters."""
    readers: dict[ValueType, Callable[[], object]] = {
        ValueType.DURATION: value.seconds,
        ValueType.NODES: lambda: tuple(node.text() for node in value.words()),
        ValueType.DIRECTION: lambda: Direction(value.choice("a direction", Direction)),
        ValueType.NAME: value.text,
        ValueType.NUMBER: value.number,
        ValueType.INTEGER: lambda: value.integer(0, INTEGER_MAX),
        ValueType.FLAG: value.boolean,
    }
    return readers[parameter.type]()


def _keys_of_fault(kind: str, is_timed: bool, entries: Mapping[str, Value]) -> list[str]:
    """Return the keys that an entry for this kind of fault may have. `entries` are the keys and values that it has.

    Raises InvalidArgument if the entry is a random fault and has a key that is valid only in the timeline.
    """
    keys = ["fault", "target"]
    keys += [parameter.name for parameter in parameters_of(kind) if parameter not in REQUEST_CHOICE]
    timeline_keys = [*TIMING_KEYS]
    if kind in ENDPOINT_KINDS:  # A random endpoint fault lasts for the whole run, so it has no `for`.
        timeline_keys += ["for", *REQUEST_KEYS]
    else:
        keys.append("for")
    if is_timed:
        return keys + timeline_keys
    if misplaced := [key for key in timeline_keys if key in entries]:
        raise entries[misplaced[0]].error("the seed decides this for a random fault; move the entry to `timeline`")
    return keys


def _read_timing(fields: Mapping[str, Value], fault: Fault) -> Fault:
    """Return the fault with its `at`, `for` and `every`. Raises InvalidArgument if they are inconsistent."""
    at_s = fields["at"].seconds() if "at" in fields else 0.0
    if at_s < 0:
        raise fields["at"].error("must not be negative")
    for_s = _read_duration(fields["for"]) if "for" in fields else None
    every_s = _read_duration(fields["every"]) if "every" in fields else None
    fault = replace(fault, at_s=at_s, for_s=for_s, every_s=every_s)
    if every_s is not None:
        if for_s is None and not fault.restarts_at_once:
            raise fields["every"].error("a fault that repeats needs `for`")
        if every_s < max(INTERVAL_S_MIN, for_s or 0.0):
            raise fields["every"].error(f"must be at least {format_seconds(INTERVAL_S_MIN)}, and at least `for`")
    return fault


# -- writing -----------------------------------------------------------------------------------------------------------


def format_experiment(experiment: Experiment, location: Path) -> str:
    """Return the text of an experiment file that will be stored in the directory `location`."""
    document: dict[str, object] = {
        "name": experiment.name,
        "directory": os.path.relpath(experiment.directory.resolve(), location.resolve()),
        "cluster": _without_empty(
            {
                "nodes": experiment.nodes,
                "shards": experiment.shards,
                "replicas": experiment.replicas,
                "zones": list(experiment.zones),
            }
        ),
        "standard_ports": experiment.standard_ports or None,
        "isolate": experiment.isolation.is_required or None,
        "ports": list(map(str, experiment.isolation.further_ports)),
        "aws_fallback": experiment.aws_fallback or None,
        "env": dict(experiment.env),
        "arguments": list(experiment.arguments),
        "dependencies": dependencies_document(experiment),
        "setup": experiment.setup,
        "processes": {name: _process_document(process) for name, process in experiment.processes.items()},
        "command": experiment.command,
        "load": load_document(experiment.load),
        "expect": expectations_document(experiment.expectations),
        "drain": experiment.drain,
        "invariant": experiment.invariant,
        "check": experiment.check,
        "seed": experiment.seed,
        "duration": None if experiment.plan else format_seconds(experiment.duration_s),
        "until": experiment.until.value if experiment.until is not StopCondition.DURATION else None,
        "timeout": format_seconds(experiment.timeout_s),
        "faults": [_fault_document(fault) for fault in experiment.faults],
        "timeline": [_fault_document(fault) for fault in experiment.timeline],
        "explore": {name: value for name, value in asdict(experiment.explore).items() if value},
        "plan": [planned_fault_document(fault) for fault in experiment.plan],
    }
    document = _without_empty(document)
    return yaml.safe_dump(document, sort_keys=False, default_flow_style=None, allow_unicode=True, width=LINE_WIDTH)


def format_timeline_entry(fault: Fault) -> str:
    """Return a fault as one line of YAML."""
    return yaml.safe_dump(_fault_document(fault), sort_keys=False, default_flow_style=True, width=LINE_WIDTH).strip()


def _process_document(process: Process) -> dict[str, object]:
    """Return a process as a mapping for YAML, without its empty fields."""
    return _without_empty(
        {
            "command": process.command,
            "replicas": process.replicas,
            "env": dict(process.env),
            "ready": process.ready,
            "wait": process.wait or None,
            "serves": process.serves,
        }
    )


def _fault_document(fault: Fault) -> dict[str, object]:
    """Return a fault as a mapping for YAML, without the fields that have their default values."""

    def duration(seconds: float | None) -> str | None:
        return format_seconds(seconds) if seconds else None

    writers: dict[ValueType, Callable[[Any], object]] = {
        ValueType.DURATION: duration,
        ValueType.NODES: ",".join,
        ValueType.DIRECTION: str,
    }
    settings = {}
    for parameter in parameters_of(fault.kind):
        value = getattr(fault, parameter.field)
        if value != getattr(Fault, parameter.field):  # The class holds the defaults.
            settings[parameter.name] = writers[parameter.type](value) if parameter.type in writers else value
    return _without_empty(
        {
            "at": duration(fault.at_s),
            "for": duration(fault.for_s),
            "every": duration(fault.every_s),
            "fault": str(fault.kind),
            "target": list(fault.targets) if fault.further_targets else str(fault.target),
            **settings,
            "positions": list(fault.positions),
        }
    )


def _without_empty(document: Mapping[str, object]) -> dict[str, object]:
    """Return the mapping without the values that are None or an empty string, list or dict. 0 and False stay."""
    return {key: value for key, value in document.items() if value not in (None, "", [], {})}
