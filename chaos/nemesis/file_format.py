"""Reads what all experiment files share: the cluster, the entries of faults, and the timeline.

docs/reference/experiment-files.md describes the format. A mistake raises InvalidArgument with its line.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import takewhile
from math import inf
from typing import Any, NamedTuple

from tenfold.chaos.nemesis.catalog import step_named
from tenfold.chaos.nemesis.entry import PAUSE_HOLDER, Entry, NodeChoice
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.durations import format_seconds
from tenfold.cluster.faults.parameters import Direction, Parameter, ValueType
from tenfold.cluster.faults.rule import INTEGER_MAX
from tenfold.cluster.formats.yaml_fields import Value
from tenfold.cluster.local.cluster_file import check_settings
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology, parse_topology

SUFFIXES = (".yaml", ".yml")
WORKLOAD_KEYS = ("workload", "workloads")
TIMING_KEYS = ("at", "for", "every")
HEAL = "heal"
ENDINGS = (HEAL, "restart", "resume")
"""The commands that end faults, which a timeline accepts as entries too."""
DEFAULT_NODES = 3
DEFAULT_SHARDS = 3
DEFAULT_DURATION_S = 30.0
DURATION_S_MAX = 12 * 3600.0
INTERVAL_S_MIN = 0.05
"""The shortest interval at which a timeline entry may repeat."""
OPEN_ENDED_FAULT_S_MIN = 1.0
"""The default duration of a run leaves a timeline entry without `for` at least this long."""
DEFAULT_REPLICAS = 3
"""The replication factor of a cluster that has at least this many nodes."""
CLUSTER_KEYS = ("nodes", "shards", "replicas", "zones", "zone_rtt", "leaders", "election_timeout")


class ClusterSize(NamedTuple):
    """The key `cluster`. `replicas` is None for the default."""

    nodes: int = DEFAULT_NODES
    shards: int = DEFAULT_SHARDS
    replicas: int | None = None
    zones: tuple[str, ...] = ()
    topology: Topology = DEFAULT_TOPOLOGY


def read_cluster(value: Value) -> ClusterSize:
    fields = value.fields("the cluster", CLUSTER_KEYS)
    zones = tuple(zone.text() for zone in fields.pop("zones").words()) if "zones" in fields else ()
    zone_rtt = _read_round_trips(fields.pop("zone_rtt")) if "zone_rtt" in fields else None
    leaders = fields.pop("leaders").text() if "leaders" in fields else None
    election_timeout = fields.pop("election_timeout").text() if "election_timeout" in fields else None
    counts = {key: count.integer(1, INTEGER_MAX) for key, count in fields.items()}
    with value.locating_errors():
        size = ClusterSize(zones=zones, topology=parse_topology(zones, zone_rtt, leaders, election_timeout), **counts)
        check_settings(
            size.nodes, size.replicas or min(size.nodes, DEFAULT_REPLICAS), size.shards, zones, size.topology
        )
    return size


def _read_round_trips(value: Value) -> str:
    """Read a mapping such as `{us:eu: 10ms}`, a list, or the text of `--zone-rtt`, and return that text."""
    if value.is_mapping:
        return ",".join(f"{pair}={duration.text()}" for pair, duration in value.entries().items())
    return ",".join(word.text() for word in value.words())


def check_duration(name: str, seconds: float) -> float:
    """Return `seconds` if it is a usable length of time. Raises InvalidArgument for the field `name`."""
    if not 0 < seconds <= DURATION_S_MAX:
        raise invalid(name, f"{seconds:g} s, must be above 0 and at most {DURATION_S_MAX / 3600:g} hours")
    return seconds


def read_duration(value: Value) -> float:
    """Read a positive duration of at most `DURATION_S_MAX`, and return it in seconds."""
    seconds = value.seconds()
    with value.locating_errors():
        return check_duration(value.key, seconds)


def read_timeline[E: Entry](
    fields: Mapping[str, Value], read_entry: Callable[[Value], Sequence[E]], duration_s: float | None
) -> tuple[tuple[E, ...], float]:
    """Return a file's timeline and its duration. An entry that ends faults becomes their `for`.

    The duration is `duration_s`, or else the file's, or else `DEFAULT_DURATION_S`, extended to the timeline's end.
    """
    values = fields["timeline"].items() if "timeline" in fields else []
    endings = [value for value in values if name_of_fault(value).text().lower() in ENDINGS]
    located = [(value, entry) for value in values if value not in endings for entry in read_entry(value)]
    timeline = [entry for _, entry in located]
    for ending in endings:
        timeline = _apply_ending(ending, timeline)
    if "duration" in fields:
        file_duration_s = read_duration(fields["duration"])
    else:
        ends_s = [entry.at_s + (entry.for_s or OPEN_ENDED_FAULT_S_MIN) for entry in timeline]
        file_duration_s = max([DEFAULT_DURATION_S, *ends_s])
    duration_s = min(duration_s or file_duration_s, DURATION_S_MAX)
    for value, entry in located:
        if entry.at_s >= duration_s:
            raise value.error(f"at {entry.at_s:g} s is not within the duration of {duration_s:g} s")
    return tuple(timeline), duration_s


def _apply_ending[E: Entry](value: Value, timeline: Sequence[E]) -> list[E]:
    """Return the timeline with the faults cut short that an entry such as `{at: 7s, fault: heal}` ends."""
    action = name_of_fault(value).text().lower()
    fields = value.fields(action, ("at", "fault", "target"))
    if "at" not in fields:
        raise value.error(f"{action} needs the key `at`")
    at_s = read_duration(fields["at"])
    targets = set(read_targets(fields["target"])) if "target" in fields else None

    def is_meant(entry: E) -> bool:
        has_target = targets is None or not targets.isdisjoint(entry.targets)
        undo_step = step_named("pause" if entry.kind == PAUSE_HOLDER else entry.kind).undo_step
        return entry.at_s < at_s and has_target and action in (HEAL, undo_step)

    def cut_short(entry: E) -> E:
        last_start_s = max(takewhile(lambda start_s: start_s < at_s, entry.times_s()))
        if entry.restarts_at_once or last_start_s + (entry.for_s or inf) <= at_s:
            return entry
        if entry.every_s is not None:
            raise value.error(f"{action} cannot interrupt {entry.label}, which repeats; shorten its `for` instead")
        if targets is not None and not targets.issuperset(entry.targets):
            raise value.error(f"{action} cannot end a part of {entry.label}; write one entry for each of its targets")
        return replace(entry, for_s=round(at_s - entry.at_s, 6))

    if not any(map(is_meant, timeline)):
        advice = "; write its `target` as in that entry" if targets else ""
        raise value.error(f"{action} at {at_s:g} s follows no entry of the timeline that it could end{advice}")
    return [cut_short(entry) if is_meant(entry) else entry for entry in timeline]


def name_of_fault(value: Value) -> Value:
    """Return the key `fault` of an entry."""
    if "fault" not in value.entries():
        raise value.error("the entry needs the key `fault`, as in {fault: kill, target: n1}")
    return value.entries()["fault"]


def read_parameters(value: Value, parameters: Collection[Parameter], other_keys: Iterable[str]) -> dict[str, Any]:
    """Return the parameters that an entry sets, by field. It may also have `fault`, `target` and `other_keys`.

    A parameter may also go by its option of `tenfold fault`, such as `from` for `peers`.
    """
    by_key = {parameter.name: parameter for parameter in parameters}
    by_key |= {parameter.flag.removeprefix("--"): parameter for parameter in parameters if parameter.flag}
    keys = dict.fromkeys(["fault", "target", *by_key, *other_keys])
    settings = {}
    for key, field in value.fields(f"a {name_of_fault(value).text()} fault", keys).items():
        if parameter := by_key.get(key):
            if parameter.field in settings:
                raise field.error(f"`{parameter.flag.removeprefix('--')}` means `{parameter.name}`; keep one of them")
            settings[parameter.field] = _read_setting(parameter, field)
    return settings


def read_targets(value: Value) -> list[str]:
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

    def read_with_unit() -> object:
        text = value.text()
        with value.locating_errors():
            return parameter.parse(text)

    readers: dict[ValueType, Callable[[], object]] = {
        ValueType.DURATION: read_with_unit,
        ValueType.BYTE_RATE: read_with_unit,
        ValueType.NODES: lambda: tuple(node.text() for node in value.words()),
        ValueType.DIRECTION: lambda: Direction(value.choice("a direction", Direction)),
        ValueType.NAME: value.text,
        ValueType.NUMBER: value.number,
        ValueType.INTEGER: lambda: value.integer(0, INTEGER_MAX),
        ValueType.FLAG: value.boolean,
    }
    return readers[parameter.type]()


def read_timing[E: Entry](fields: Mapping[str, Value], fault: E) -> E:
    """Return the fault with its `at`, `for` and `every`. Raises InvalidArgument if they are inconsistent."""
    at_s = fields["at"].seconds() if "at" in fields else 0.0
    if at_s < 0:
        raise fields["at"].error("must not be negative")
    for_s = read_duration(fields["for"]) if "for" in fields else None
    every_s = read_duration(fields["every"]) if "every" in fields else None
    fault = replace(fault, at_s=at_s, for_s=for_s, every_s=every_s)
    if every_s is not None:
        if for_s is None and not fault.restarts_at_once:
            raise fields["every"].error("a fault that repeats needs `for`")
        if every_s < max(INTERVAL_S_MIN, for_s or 0.0):
            raise fields["every"].error(f"must be at least {format_seconds(INTERVAL_S_MIN)}, and at least `for`")
    return fault
