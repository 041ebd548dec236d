"""Read and write experiment files, the YAML files that describe a run of `tenfold chaos test`.

docs/reference/experiment-files.md describes the format. A file lists the user's commands, which are called steps, the
user's long-running processes, and the faults. The entries of `faults` are random faults, whose timing the seed decides.
The entries of `timeline` have fixed times. An endpoint fault affects the client requests to a service, such as SQS.

A `Value` is one value of the file together with its key and line. Its methods convert it to a type, and raise
InvalidArgument with that line if they cannot. `Value.locating_errors` adds the line to the errors of other checks.
"""

import os
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Any

import yaml

from tenfold.chaos.base.yaml_file import read_yaml
from tenfold.chaos.nemesis.aiming import is_node_target
from tenfold.chaos.nemesis.file_format import (
    TIMING_KEYS,
    WORKLOAD_KEYS,
    name_of_fault,
    read_cluster,
    read_duration,
    read_parameters,
    read_targets,
    read_timeline,
    read_timing,
)
from tenfold.client.node_roles import PRIMARY
from tenfold.cluster.faults.commands import TEST, describe_other_commands
from tenfold.cluster.faults.durations import format_seconds
from tenfold.cluster.faults.kinds import ENDPOINT_KINDS
from tenfold.cluster.faults.parameters import REQUEST_CHOICE, ValueType
from tenfold.cluster.faults.rule import INTEGER_MAX
from tenfold.cluster.formats.sizes import format_bytes
from tenfold.cluster.formats.yaml_fields import BOOLEANS, Value
from tenfold.cluster.local.aws_fallback import parse_aws_fallback
from tenfold.cluster.suggestions import describe_unknown
from tenfold.extensions.explorer.isolation.options import Isolation, parse_further_ports
from tenfold.extensions.explorer.runtime.dependencies_file import NAME, dependencies_document, read_dependencies
from tenfold.extensions.explorer.runtime.experiment import (
    DEFAULT_TIMEOUT_S,
    FAULT_NAMES,
    VARIABLE_NAME,
    Command,
    Experiment,
    Fault,
    Process,
    Scope,
    StopCondition,
    check_fault,
    check_variable,
    parameters_of,
    parse_fault_name,
)
from tenfold.extensions.explorer.runtime.load_file import (
    expectations_document,
    load_document,
    read_load_and_expectations,
)
from tenfold.extensions.explorer.runtime.plan_file import planned_fault_document, read_exploration

STEP_KEYS = ("setup", "command", "drain", "check")
EXPERIMENT_KEYS = (
    *("name", "cluster", "env", "arguments", "directory", *STEP_KEYS, "invariant", "processes", "dependencies"),
    *("faults", "timeline", "seed", "duration", "until", "timeout", "explore", "plan", "standard_ports"),
    *("aws_fallback", "isolate", "ports", "load", "expect"),
)
MASK = "***"
PROCESS_KEYS = ("command", "replicas", "env", "ready", "wait", "serves")
REQUEST_KEYS = (*(parameter.name for parameter in REQUEST_CHOICE), "positions")
"""The keys that select requests. They are valid only in `timeline`; in `faults` the seed decides."""
REPLICAS_MAX = 64
"""The most copies of one of the user's processes."""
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
    for key in document.entries().keys() & WORKLOAD_KEYS:
        raise document.entries()[key].error(f"built-in workloads run with `tenfold chaos run {quote(str(path))}`")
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
        timeout_s=read_duration(fields["timeout"]) if "timeout" in fields else DEFAULT_TIMEOUT_S,
        standard_ports="standard_ports" in fields and fields["standard_ports"].boolean(),
        isolation=_read_isolation(fields),
    )
    if "aws_fallback" in fields:
        with fields["aws_fallback"].locating_errors():
            experiment = replace(experiment, aws_fallback=parse_aws_fallback(fields["aws_fallback"].text()))
    if "cluster" in fields:
        experiment = replace(experiment, **read_cluster(fields["cluster"])._asdict())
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


def _read_env(value: Value | None) -> dict[str, str]:
    """Read a mapping of environment variables. None gives an empty one."""
    variables = {}
    for name, entry in (value.entries() if value else {}).items():
        variables[name] = entry.text()
        with entry.locating_errors():
            check_variable(name, variables[name])
    return variables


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
    """Return the experiment with its random faults, its timeline and its duration."""
    nodes = overrides.node_names or experiment.node_names

    def read_checked(entry: Value, is_timed: bool) -> list[Fault]:
        """Parse an entry and validate it against the nodes and processes. Errors point to the entry."""
        faults = _read_faults(entry, is_timed, experiment.processes)
        with entry.locating_errors():
            for fault in faults:
                check_fault(fault, nodes, experiment.processes, experiment.dependencies, experiment.zones)
        return faults

    random_entries = fields["faults"].words() if "faults" in fields else []
    faults = tuple(fault for entry in random_entries for fault in read_checked(entry, is_timed=False))
    timeline, duration_s = read_timeline(fields, partial(read_checked, is_timed=True), overrides.duration_s)
    return replace(experiment, faults=faults, timeline=timeline, duration_s=duration_s)


def _read_faults(value: Value, is_timed: bool, processes: Mapping[str, Process]) -> list[Fault]:
    """Read an entry of `timeline` if `is_timed`, and otherwise one of `faults`.

    An entry is a mapping. An entry of `faults` may also be just `NAME` or `NAME:TARGET`. The nodes in a list of
    targets become one fault, which hits them at once. Each process or service gets its own.
    """
    if not value.is_mapping and not is_timed:
        name, colon, target = value.text().partition(":")
        with value.locating_errors():
            return [parse_fault_name(name.lower() + colon + target).among(processes)]
    written_kind = name_of_fault(value)
    kind = written_kind.text().lower()
    if kind not in FAULT_NAMES:
        raise written_kind.error(describe_other_commands(kind, TEST) or describe_unknown(kind, "a fault", FAULT_NAMES))
    fields = value.entries()
    parameters = [parameter for parameter in parameters_of(kind) if is_timed or parameter not in REQUEST_CHOICE]
    fault = Fault(kind, **read_parameters(value, parameters, _other_keys(kind, is_timed, fields)))
    if "positions" in fields:
        fault = replace(fault, positions=tuple(word.integer(1, INTEGER_MAX) for word in fields["positions"].words()))
    targets = read_targets(fields["target"]) if "target" in fields else [""]
    aimed = [read_timing(fields, replace(fault, target=target).among(processes)) for target in targets]
    of_nodes = [fault for fault in aimed if fault.scope is Scope.NODE]
    others = [fault for fault in aimed if fault.scope is not Scope.NODE]
    if not of_nodes:
        return others
    return [of_nodes[0].aimed_at([fault.target for fault in of_nodes]), *others]


def _other_keys(kind: str, is_timed: bool, entries: Mapping[str, Value]) -> list[str]:
    """Return the keys that an entry may have besides its fault's parameters. `entries` are those that it has.

    Raises InvalidArgument if the entry is a random fault and has a key that is valid only in the timeline.
    """
    is_endpoint_fault = kind in ENDPOINT_KINDS  # A random one lasts for the whole run, so it has no `for`.
    timeline_keys = [*TIMING_KEYS, *REQUEST_KEYS] if is_endpoint_fault else ["at", "every"]
    if is_timed:
        return [*TIMING_KEYS, *timeline_keys]
    if misplaced := [key for key in timeline_keys if key in entries]:
        raise entries[misplaced[0]].error("the seed decides this for a random fault; move the entry to `timeline`")
    return [] if is_endpoint_fault else ["for"]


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
                **experiment.topology.arguments(),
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


def mask_variables(experiment: Experiment) -> Experiment:
    """Return the experiment as a report may show it: without the values of its environment variables."""
    processes = {
        name: replace(process, env=dict.fromkeys(process.env, MASK)) for name, process in experiment.processes.items()
    }
    return replace(experiment, env=dict.fromkeys(experiment.env, MASK), processes=processes)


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
        ValueType.BYTE_RATE: format_bytes,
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
