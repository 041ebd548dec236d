"""What a comparison needs to know about a run, and how runs are read back from their folders.

OUT/comparison.html, comparison.md
OUT/replicas-3/run-1/   the files of an ordinary run; without a varied option, `run-1` lies in OUT itself
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path

import msgspec

from tenfold.chaos.base.outage import Outage, OutageCause, headline_outages
from tenfold.chaos.base.report.clock import counting_from
from tenfold.chaos.base.report.page import Series, Span
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.checkers.outages import completed_requests
from tenfold.chaos.selftest.checkers.overload import DISTORTING_SHARE
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.experiment import HISTORY, Options
from tenfold.chaos.selftest.experiment.artifacts import read_checkable_history
from tenfold.chaos.selftest.groups import GROUPS
from tenfold.chaos.selftest.history import History, HistoryError
from tenfold.chaos.selftest.report.experiment_page import repeat_command
from tenfold.chaos.selftest.report.node_faults import describe_faults, merge_by_entry, of_nodes
from tenfold.chaos.selftest.report.operation_series import client_series
from tenfold.chaos.selftest.report.zones import Zones
from tenfold.chaos.selftest.verdict import check_history
from tenfold.chaos.selftest.workloads.registry import shown_workload_name
from tenfold.chaos.variants.figures import WAITS, Figure, main_faults, measure
from tenfold.cluster.errors import invalid

RUN_FOLDER = re.compile(r"run-([0-9]+)")
REQUIRED_OPTIONS = frozenset({"nodes", "replicas", "shards", "rounds"})
"""Every release's experiments have recorded these. A simulation has no rounds."""


@dataclass(frozen=True)
class Charts:
    """The course of a run. Times count from the zero of its own report."""

    silent_shards: list[Series]
    throughput: list[Series]
    latency: list[Series]
    faults: list[Span]
    end_s: float


@dataclass(frozen=True)
class Run:
    """One experiment. `finding` is its first violation, or else its first open question."""

    directory: Path
    seed: int
    verdict: Verdict
    finding: str
    settings: Mapping[str, str]
    figures: Mapping[str, float]
    faults: str
    longest_outage: Outage | None
    zones: Zones
    charts: Charts
    command: str
    was_overloaded: bool

    def is_distorted(self, figure: Figure) -> bool:
        """Return whether an overloaded host has decided a figure."""
        if figure in WAITS:
            return self.longest_outage is not None and self.longest_outage.cause is OutageCause.OVERLOAD
        return figure.is_latency and self.was_overloaded


def run_folder(number: int) -> str:
    return f"run-{number}"


def summarize_run(directory: Path, history: History, check: CheckResult) -> Run:
    """Raises msgspec.ValidationError if the history's options are not those of an experiment."""
    with counting_from(check.zero_s):
        faults = describe_faults(of_nodes(main_faults(history, check)))
    return Run(
        directory=directory,
        seed=history.header.seed,
        verdict=check.result.verdict,
        finding=next(iter([*check.violations, *check.undecided]), ""),
        settings=describe_settings(msgspec.convert(history.header.options, Options)),
        figures=measure(history, check),
        faults=faults,
        longest_outage=max(headline_outages(check.outages), key=attrgetter("duration_s"), default=None),
        zones=check.zones,
        charts=_draw(history, check),
        command=repeat_command(history.header),
        was_overloaded=check.overloaded_share >= DISTORTING_SHARE,
    )


def describe_settings(options: Options) -> dict[str, str]:
    """Return the text of each setting by its label. It is empty for a default that needs no mention."""
    topology = options.topology
    return {
        "nodes": str(options.nodes),
        "replicas": str(options.replicas),
        "shards": str(options.shards),
        "zones": ",".join(options.zones),
        "round trips": ", ".join(map(str, topology.round_trips)),
        "leaders": topology.leaders,
        "election timeout": f"{topology.election_timeout_s:g}s",
        "lock TTL": f"{options.lock_ttl_ms / 1000:g}s" if options.lock_ttl_ms else "",
        "sync time": f"{options.simulated_sync_ms:g}ms" if options.simulated_sync_ms else "",
        "fsync": "" if options.sync else "off",
        "fencing": "" if options.fencing else "off",
        "limits": "" if options.small_limits or options.is_variant else "shipped",
        "planted bug": options.bug,
        "workload": ",".join(map(shown_workload_name, options.workloads)),
        "rate": f"{options.rate}/s" if options.rate else "",
        "duration": f"{options.duration_s:g}s",
        "quick": "on" if options.is_quick else "",
        "rounds": str(options.rounds or ""),
        "faults": ",".join([*options.fixed_faults, *options.faults]),
        "timeline": "; ".join(map(_describe_entry, options.timeline if options.file else ())),
    }


def _describe_entry(entry: Entry) -> str:
    """Return a text such as `kill n1+n2 at 2s for 8s`, which ends with any further field that is set."""
    times = {"at": entry.at_s, "for": entry.for_s, "every": entry.every_s, "by": entry.amount_s}
    words = [entry.kind, "+".join(entry.targets)]
    words += [f"{word} {seconds:g}s" for word, seconds in times.items() if seconds is not None]
    described = ("kind", "target", "further_targets", "at_s", "for_s", "every_s", "amount_s")
    defaults = msgspec.to_builtins(Entry(entry.kind))
    for name, value in msgspec.to_builtins(entry).items():
        if name not in described and value != defaults[name]:
            shown = "+".join(value) if isinstance(value, list | tuple) else value
            words.append(name.replace("_", " ") if value is True else f"{name.replace('_', ' ')} {shown}")
    return " ".join(filter(None, words))


def _draw(history: History, check: CheckResult) -> Charts:
    requests = completed_requests(history)
    load = [request for request in requests if not request.final]
    zero_s = check.zero_s
    end_s = max((request.done_ns for request in load), default=history.end_ns) / 1e9

    def shift(series: Series) -> Series:
        points = [(round(time_s - zero_s, 3), value) for time_s, value in series.points if zero_s <= time_s <= end_s]
        return msgspec.structs.replace(series, points=points)

    throughput, latency, _ = client_series(history)
    faults = [
        Span(fault.start_ns / 1e9 - zero_s, fault.end_ns / 1e9 - zero_s, fault.label)
        for fault in merge_by_entry(main_faults(history, check))
    ]
    silent = _count_silent_shards(headline_outages(check.outages), end_s - zero_s)
    return Charts([silent], list(map(shift, throughput)), list(map(shift, latency)), faults, end_s - zero_s)


def _count_silent_shards(outages: Sequence[Outage], end_s: float) -> Series:
    """Return the number of shards that are in an outage, as a line of steps."""
    changes = sorted(
        (round(min(max(time_s, 0.0), end_s), 3), change)
        for outage in outages
        for time_s, change in ((outage.start_s, 1), (outage.start_s + outage.duration_s, -1))
    )
    points: list[tuple[float, float | None]] = [(0.0, 0)]
    count = 0
    for time_s, change in changes:
        points += [(time_s, count), (time_s, count + change)]
        count += change
    return Series("shards", [*points, (round(end_s, 3), 0)], "bad")


# -- kept runs ---------------------------------------------------------------------------------------------------------


def holds_experiments(path: Path) -> bool:
    """Return whether `path` is something that `chaos run` has left, rather than a benchmark."""
    return path.suffix == ".jsonl" or (path / HISTORY).exists() or bool(_run_folders(path) or _variant_folders(path))


def read_runs(path: Path) -> list[Run]:
    """Check the history of one run again, or those of a variant's runs. Raises InvalidArgument."""
    if path.suffix == ".jsonl":
        return [_read_run(path)]
    if (path / HISTORY).exists():
        return [_read_run(path / HISTORY)]
    if variants := _variant_folders(path):
        raise invalid(str(path), f"holds several variants; name one of them: {', '.join(map(str, variants))}")
    runs = [_read_run(folder / HISTORY) for folder in _run_folders(path)]
    settings = [{**run.settings, "timeline": ""} for run in runs]  # The seed may have drawn a part of the timeline.
    if any(own != settings[0] for own in settings):
        raise invalid(str(path), "holds runs with different settings; name one of them")
    return runs


def _run_folders(path: Path) -> Sequence[Path]:
    folders = (history.parent for history in path.glob(f"*/{HISTORY}"))
    numbered = {int(match[1]): folder for folder in folders if (match := RUN_FOLDER.fullmatch(folder.name))}
    return [numbered[number] for number in sorted(numbered)]


def _variant_folders(path: Path) -> Sequence[Path]:
    return sorted(history.parent.parent for history in path.glob(f"*/{run_folder(1)}/{HISTORY}"))


def _read_run(path: Path) -> Run:
    try:
        history = read_checkable_history(path)
        if GROUPS in history.header.options:
            raise invalid(str(path.parent), "is a run in groups; name the folder of one group")
        if history.header.is_of_watcher or not history.header.options.keys() >= REQUIRED_OPTIONS:
            raise invalid(str(path), "was not recorded by `tenfold chaos run`")
        return summarize_run(path.parent, history, check_history(history, path))
    except OSError as error:
        raise invalid(str(path), f"cannot be read: {error.strerror}") from None
    except (HistoryError, msgspec.ValidationError) as error:
        raise invalid(str(path), f"is not the history of an experiment: {error}") from None
