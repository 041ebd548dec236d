"""Reads the experiment files of `chaos run` and `sim run`, which name workloads instead of commands."""

from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from shlex import quote

from tenfold.chaos.base.yaml_file import read_yaml
from tenfold.chaos.nemesis.aiming import check_entry
from tenfold.chaos.nemesis.catalog import FAULTS, NODE_FAULTS
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.faults.clients import FAULTS_OF_CLIENTS
from tenfold.chaos.nemesis.faults.holders import (
    HOLDER_ENTRIES_MAX,
    LOCK_DELAY,
    TIMED_HOLDER_FAULTS,
    check_holder_entry,
    zone_of_holder,
)
from tenfold.chaos.nemesis.file_format import (
    TIMING_KEYS,
    WORKLOAD_KEYS,
    ClusterSize,
    name_of_fault,
    read_cluster,
    read_parameters,
    read_targets,
    read_timeline,
    read_timing,
)
from tenfold.chaos.nemesis.schedules.timeline import draw_times
from tenfold.chaos.selftest.duration import parse_lock_ttl_ms
from tenfold.chaos.selftest.workloads.registry import (
    DEFAULT_WORKLOAD,
    LOCK_WORKLOAD,
    find_workload_file,
    is_workload_file,
)
from tenfold.chaos.selftest.workloads.requirements import load_model
from tenfold.cluster.faults.commands import RUN, describe_other_commands
from tenfold.cluster.faults.rule import INTEGER_MAX
from tenfold.cluster.formats.yaml_fields import Value
from tenfold.cluster.ring.zones import require_zone
from tenfold.cluster.suggestions import describe_unknown

KEYS = ("name", "cluster", *WORKLOAD_KEYS, "lock_ttl", "duration", "seed", "faults", "timeline")
PROGRAM_KEYS = ("command", "processes")


class ExperimentFile:
    """A parsed file. Reading and checking it raise InvalidArgument with the line of the first mistake."""

    def __init__(self, path: Path, command: str, fault_names: Collection[str] = FAULTS) -> None:
        """Read the file for a command, such as `tenfold sim run`, whose `--faults` accepts `fault_names`."""
        self._directory = path.parent
        self._command = command
        self._fault_names = fault_names
        self._sources: dict[Entry, Value] = {}
        document = read_yaml(path)
        for key, value in document.entries().items():
            if key in PROGRAM_KEYS:
                raise value.error(
                    f"`{command}` has built-in workloads; run yours with `tenfold chaos test {quote(str(path))}`"
                )
        self.fields = fields = document.fields("an experiment with built-in workloads", KEYS)
        self.name = fields["name"].text() if "name" in fields else path.stem
        self.cluster = read_cluster(fields["cluster"]) if "cluster" in fields else ClusterSize()
        self.seed = fields["seed"].integer(0, INTEGER_MAX) if "seed" in fields else None
        self.lock_ttl = self._read_lock_ttl(fields["lock_ttl"]) if "lock_ttl" in fields else None
        """As `--lock-ttl` takes it."""
        self.faults: list[str] = []
        """The random faults that are only named. They mean the same as in `--faults`."""
        self.detailed_faults: list[Entry] = []
        """The random faults that have a target, a length or a parameter. The seed adds them to the timeline."""
        for value in fields["faults"].words() if "faults" in fields else ():
            self._add_random_fault(value)
        timeline, self.duration_s = read_timeline(fields, self._read_timed_entry, None)
        self.holder_entries = [entry for entry in timeline if entry.kind in TIMED_HOLDER_FAULTS]
        if len(self.holder_entries) > HOLDER_ENTRIES_MAX:
            problem = f"{len(self.holder_entries)} entries hit a lock holder, and {HOLDER_ENTRIES_MAX} are allowed"
            raise fields["timeline"].error(f"{problem}; repeat one with `every`")

    def workloads(self, check: Callable[[str], object]) -> list[str]:
        """Return the workloads. `check` raises InvalidArgument for a name that the command does not have."""
        keys = [key for key in WORKLOAD_KEYS if key in self.fields]
        if not keys:
            return [LOCK_WORKLOAD if self.holder_entries or self.lock_ttl else DEFAULT_WORKLOAD]
        values = [value for key in keys for value in self.fields[key].words()]
        if not values:
            raise self.fields[keys[0]].error("the list is empty; name a workload, such as kv")
        if files := [value for value in values if is_workload_file(value.text())]:
            path = self._directory / files[0].text()
            with files[0].locating_errors():
                find_workload_file(",".join(value.text() for value in values) if values[1:] else str(path))
                load_model(path)
            return [str(path)]
        for value in values:
            name = value.text()
            with value.locating_errors():
                check(name)
        return list(dict.fromkeys(value.text() for value in values))

    def replace_faults(self, names: Iterable[str]) -> None:
        """Use the value of `--faults` instead of all random faults."""
        self.faults, self.detailed_faults = list(names), []

    def check_entries(self, check: Callable[[Entry], None]) -> None:
        """Call `check` for each entry, and add the line to its error."""
        for entry, value in self._sources.items():
            with value.locating_errors():
                check(entry)

    def timeline(self, nodes: Sequence[str], zones: Iterable[str], duration_s: float, seed: int) -> tuple[Entry, ...]:
        """Return the timeline for one run, in which options may have replaced the file's cluster and duration."""
        zones = list(zones)

        def check(entry: Entry) -> None:
            if entry.kind not in TIMED_HOLDER_FAULTS:
                check_entry(entry, nodes, zones)
            elif zone := zone_of_holder(entry):
                require_zone("target", zone, zones)

        self.check_entries(check)
        written, _ = read_timeline(self.fields, self._read_timed_entry, duration_s)
        drawn = list(draw_times(self.detailed_faults, written, duration_s, seed))
        if len(drawn) < len(self.detailed_faults):
            raise self.fields["faults"].error(f"{duration_s:g} s leave no time for each of these; raise `duration`")
        return (*written, *drawn)

    def require_holders(self, workloads: Collection[str]) -> None:
        """Raise InvalidArgument if an entry hits a lock holder, and the run's workloads have none."""
        for entry, value in self._sources.items():
            if entry.kind in TIMED_HOLDER_FAULTS and LOCK_WORKLOAD not in workloads:
                raise value.error(f"{entry.kind} needs the workload {LOCK_WORKLOAD}; add it to `workload`")

    def _read_lock_ttl(self, value: Value) -> str:
        self._require_processes("lock_ttl", value)
        text = value.text()
        with value.locating_errors():
            parse_lock_ttl_ms(text)
        return text

    def _require_processes(self, name: str, value: Value) -> None:
        if self._command != RUN:
            raise value.error(f"`{self._command}` has holder processes only in a comparison; use `{RUN}` for {name}")

    def _add_random_fault(self, value: Value) -> None:
        written = (name_of_fault(value) if value.is_mapping else value).text()
        if (kind := written.partition(":")[0].lower()) in TIMED_HOLDER_FAULTS:
            raise value.error(f"{kind} is an entry of `timeline`; here, `holder` kills random holders")
        if value.is_mapping and value.entries().keys() != {"fault"}:
            if misplaced := [field for key, field in value.entries().items() if key in ("at", "every")]:
                raise misplaced[0].error("the seed decides this for a random fault; move the entry to `timeline`")
            self.detailed_faults += self._read_timed_entry(value)
            return
        name, _, target = written.partition(":")
        name = name.lower()
        if (of_client := f"{name}:{target.strip()}") in FAULTS_OF_CLIENTS:
            self.faults.append(self._check_name(of_client, value, self._fault_names))
        elif target:
            entry = Entry(self._check_name(name, value, NODE_FAULTS), target.strip())
            self._sources[entry] = value
            self.detailed_faults.append(entry)
        elif name != "none":
            self.faults.append(self._check_name(name, value, self._fault_names))

    def _read_timed_entry(self, value: Value) -> list[Entry]:
        name = name_of_fault(value)
        kind = self._check_name(name.text(), name, [*NODE_FAULTS, *TIMED_HOLDER_FAULTS])
        parameters = [LOCK_DELAY] if kind in TIMED_HOLDER_FAULTS else NODE_FAULTS[kind].parameters
        entry = Entry(kind, **read_parameters(value, parameters, TIMING_KEYS))
        fields = value.entries()
        entry = read_timing(fields, entry.aimed_at(read_targets(fields["target"])) if "target" in fields else entry)
        if kind in TIMED_HOLDER_FAULTS:
            self._require_processes(kind, value)
            with value.locating_errors():
                check_holder_entry(entry)
        if "client" in entry.targets:
            raise value.error("a client's fault chooses its own time; list it under `faults`, as in [pause:client]")
        self._sources[entry] = value
        return [entry]

    def _check_name(self, written: str, value: Value, choices: Collection[str]) -> str:
        """Return the standard name of a fault that is among `choices`."""
        name = written.lower()
        if name in choices:
            return name
        if name in self._fault_names:
            raise value.error(f"{name} chooses its own times and nodes; list only its name, under `faults`")
        raise value.error(describe_other_commands(name, self._command) or describe_unknown(name, "a fault", choices))
