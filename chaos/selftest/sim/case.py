"""A case describes one run of the deterministic simulator: its options, faults, planted bug and expected outcome.

The schedule of a run is its list of faults. If it is None, the faults are drawn from the seed. A planted bug is a
deliberate mistake that is patched into the code, to check that the simulator detects it.

`tenfold sim shrink` reduces a failing run to a small case and writes it to a file, which `tenfold sim run --case`
replays exactly. Worker processes receive their work as cases too. The file is JSON with a format number, and any other
format is rejected.
"""

import shlex
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from importlib import metadata
from pathlib import Path
from typing import Any

import msgspec

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.catalog import NODE_FAULTS
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.history_upgrade import upgrade_fault_name
from tenfold.chaos.selftest.service import scenarios_of
from tenfold.chaos.selftest.sim.faults.schedule import ALL_KINDS, abbreviate_kinds
from tenfold.chaos.selftest.sim.faults.staged import STAGED_BY_KIND
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tenfold.chaos.selftest.sim.knobs import CLIENTS
from tenfold.chaos.selftest.sim.measurement import Measurement, measure
from tenfold.chaos.selftest.sim.run import REPLICATION_FACTOR, Options, SeedResult, run_seed
from tenfold.chaos.selftest.workloads.registry import is_workload_file
from tenfold.cluster.errors import invalid
from tenfold.cluster.formats.counts import format_count

FORMAT = 1
PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"

JsonObject = dict[str, Any]


class ExpectedOutcome(msgspec.Struct, frozen=True):
    """The outcome when the case was written. Another hash means that the code or the version of Python differs."""

    verdict: Verdict
    reason: str = ""
    trace_hash: str = ""
    """A hash of everything that happened in the run. An exact replay has the same hash."""
    version: str = ""
    """The version of Tenfold that wrote the case. Releases up to 0.8.0 did not record it."""
    python: str = ""
    """The version of Python that ran the case, such as "3.14". Releases up to 0.11.0 did not record it."""


class Case(msgspec.Struct, frozen=True):
    """One simulated run. `bug` names a planted bug that is injected only while the case runs, or is "" for none."""

    options: Options
    bug: str = ""
    expected: ExpectedOutcome | None = None
    measurement: Measurement | None = None
    """Set for a run of a comparison, which is never saved as a case file."""

    @property
    def faults(self) -> tuple[Fault | Entry, ...]:
        """The faults of the schedule, unless the seed draws it, and then the entries of the timeline."""
        return (*(self.options.schedule or ()), *self.options.timeline)

    def run(self, simulate: Callable[[Options], SeedResult] = run_seed) -> SeedResult:
        """Run the case in this process with `simulate`, leaving no global state behind."""
        with _bug_context(self.bug):
            return measure(self.measurement, self.options) if self.measurement else simulate(self.options)


def _bug_context(bug: str) -> AbstractContextManager[None]:
    """Return a context in which the named bug, if any, is injected."""
    if not bug:
        return nullcontext()
    # The catalogue imports most of the product, so it is loaded only when a bug is needed.
    from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
    from tenfold.chaos.selftest.bugs.patch import inject_bug

    check_bug_name(bug)
    return inject_bug(CATALOGUE[bug])


def check_bug_name(bug: str) -> None:
    """Raise InvalidArgument unless `bug` is empty or is in the catalogue."""
    if not bug:
        return
    from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE

    if bug not in CATALOGUE:
        raise invalid("bug", f"{bug!r} is not one of {', '.join(sorted(CATALOGUE))}")


def expected_from(result: SeedResult) -> ExpectedOutcome:
    """Return a result as the expected outcome of a case. Only the first line of its first failure reason is kept."""
    reason = result.reasons[0].splitlines()[0] if result.reasons else ""
    return ExpectedOutcome(result.verdict, reason, result.trace_hash, metadata.version("tenfold"), PYTHON_VERSION)


class _CaseFile(msgspec.Struct, forbid_unknown_fields=True):
    """The layout on disk, which has the seed and the faults at the top level for easy reading."""

    format: int
    seed: int
    options: JsonObject
    schedule: list[JsonObject] | None = None
    bug: str = ""
    expected: ExpectedOutcome | None = None


def check_writable(path: Path, option: str = "out") -> None:
    """Raise InvalidArgument, naming `option`, if `path` cannot be written. Creates missing directories, but no file."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        existed = path.exists()
        path.open("ab").close()  # permissions alone would not reveal a read-only file system
        if not existed:
            path.unlink()
    except OSError as error:
        raise invalid(option, f"{error.filename}: {error.strerror}") from None


def write(case: Case, path: Path) -> None:
    """Write a case file. Raises OSError if that fails."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.json.format(_encode(case), indent=2) + b"\n")


def _encode(case: Case) -> bytes:
    """Return the JSON of a case in the layout of `_CaseFile`."""
    options = msgspec.to_builtins(case.options)
    seed = options.pop("seed")
    schedule = case.options.schedule
    options.pop("schedule", None)
    faults = None if schedule is None else [_to_row(fault) for fault in schedule]
    return msgspec.json.encode(_CaseFile(FORMAT, seed, options, faults, case.bug, case.expected))


def _to_row(fault: Fault) -> JsonObject:
    return {name: value for name, value in fault._asdict().items() if value is not None}


def read(path: Path) -> Case:
    """Read a case file. Raises InvalidArgument if it is missing or malformed."""
    try:
        file = msgspec.json.decode(path.read_bytes(), type=_CaseFile)
        if file.format != FORMAT:
            raise invalid("case", f"{path}: format {file.format} is not supported; this version reads format {FORMAT}")
        faults = None if file.schedule is None else tuple(_parse_fault(row) for row in file.schedule)
        options = msgspec.convert({**file.options, "seed": file.seed}, type=Options)
    except (OSError, TypeError, msgspec.MsgspecError) as error:
        raise invalid("case", f"{path}: {error}") from None
    if unknown := [entry.kind for entry in options.timeline if entry.kind not in NODE_FAULTS]:
        raise invalid("case", f"{path}: the timeline has the unknown fault {unknown[0]!r}")
    if unknown := [kind for kind in options.failovers if kind not in STAGED_BY_KIND.values()]:
        raise invalid("case", f"{path}: {unknown[0]!r} cannot be staged")
    if options.guarantee and options.guarantee not in {scenario.name for scenario in scenarios_of(options.services)}:
        raise invalid("case", f"{path}: no scenario of its workloads checks {options.guarantee!r}")
    kinds = tuple(map(upgrade_fault_name, options.kinds))
    return Case(msgspec.structs.replace(options, kinds=kinds, schedule=faults), file.bug, file.expected)


def _parse_fault(row: JsonObject) -> Fault:
    """Convert a row of the file's schedule. Raises TypeError or a msgspec error if it is not a known fault."""
    # `Fault` is a named tuple, which msgspec converts from a list of values and not from an object.
    fault = msgspec.convert([row.get(name) for name in Fault._fields], type=Fault)
    fault = fault._replace(kind=upgrade_fault_name(fault.kind))
    if fault.kind not in ALL_KINDS or not set(row) <= set(Fault._fields):
        raise TypeError(f"{row}: unknown fault")
    return fault


def format_fault(fault: Fault | Entry) -> str:
    """Return one line with the fault's time, kind and duration."""
    duration = f" for {fault.for_s:g} s" if fault.for_s else ""
    if isinstance(fault, Entry):
        interval = f" every {fault.every_s:g} s" if fault.every_s else ""
        return f"{fault.at_s:9.3f} s  {fault.label}{duration}{interval}"
    return f"{fault.at_s:9.3f} s  {fault.kind}{duration}"


def reproduce_command(case: Case) -> str:
    """Return the command that repeats a run whose schedule was drawn from its seed."""
    options = case.options
    arguments = [
        "tenfold sim run",
        f"--seed {options.seed}",
        f"--duration {repr(options.duration_s).removesuffix('.0')}s",
        f"--faults {abbreviate_kinds(options.kinds)}",
    ]
    if options.nodes:
        arguments.append(f"--nodes {options.nodes}")
    if options.workload != "kv":
        arguments.append(f"--workload {shlex.quote(options.workload)}")
    if options.shards:
        arguments.append(f"--shards {options.shards}")
    if options.replicas != REPLICATION_FACTOR:
        arguments.append(f"--replicas {options.replicas}")
    if options.clients != CLIENTS or is_workload_file(options.workload):
        arguments.append(f"--clients {options.clients}")
    if options.zones:
        arguments.append(f"--zones {','.join(options.zones)}")
    arguments += options.topology.options()
    if options.shipped_limits and not options.topology.announced_timeout_ms:  # Only a stated time selects those.
        arguments.append(f"--election-timeout {options.topology.election_timeout_ms}ms")
    if case.bug:
        arguments.append(f"--bug {case.bug}")
    return " ".join(arguments)


def format_case(case: Case, path: Path) -> str:
    """Describe a shrunk case for people: its outcome, its remaining faults, and how to replay it.

    `path` is the case's file. The case must have a schedule and an expected outcome.
    """
    options = case.options
    expected = case.expected
    assert expected is not None and options.schedule is not None
    lines = [f"{expected.verdict}: {expected.reason}"]
    clients, faults = format_count(options.clients, "client"), format_count(len(case.faults), "fault")
    lines.append(f"seed {options.seed}, {options.duration_s:g} s, {clients}, {faults}:")
    lines += [format_fault(fault) for fault in sorted(case.faults, key=lambda fault: fault.at_s)]
    if options.part == "scenarios":
        staged = f", after a staged {' and a staged '.join(options.failovers)}" if options.failovers else ""
        lines.append(f"the scenarios of {options.guarantee or ', '.join(options.services)}{staged}")
    if options.script is not None:
        lines.append(f"{format_count(len(options.script.steps), 'step')} of a generated sequence:")
        lines += [f"{step.at_s:9.3f} s  {step}" for step in options.script.steps]
    return "\n".join([*lines, f"reproduce with: tenfold sim run --case {path}"])


def to_document(case: Case, path: Path, tries: int) -> JsonObject:
    """Return the `--json` output for a shrunk case. `tries` is the number of runs that shrinking it took."""
    fields: JsonObject = msgspec.json.decode(_encode(case))
    return {**fields, "case": str(path), "tries": tries}
