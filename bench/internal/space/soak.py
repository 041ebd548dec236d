"""`tenfold bench soak`: a long run of writes, deletes and faults, in which disk, memory and CPU use must level off.

Every service gets new records at a fixed rate and loses its oldest ones, so the live data stays the same size. Nodes
are killed, paused and partitioned in turn. The first node is never killed, because a restart would hide a memory leak.

The services take turns within a round, so the CPU time of the nodes during a turn is the cost of that service.
"""

import asyncio
import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from statistics import linear_regression, median, stdev
from typing import Annotated, NamedTuple

import typer

from tenfold.bench.harness.additions import from_extensions
from tenfold.bench.harness.drivers import WrongDataError
from tenfold.bench.harness.faults import injected
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, OutOption, Report
from tenfold.bench.harness.targets import Target
from tenfold.bench.internal.space import datasets
from tenfold.bench.internal.space.datasets import Dataset, RedisKeys
from tenfold.bench.internal.space.usage import MIB, cpu_seconds_by_pid, disk_mib_by_folder, memory_mib
from tenfold.chaos.base.report.plots import COLOURS, finish, pyplot
from tenfold.chaos.selftest.duration import parse_duration
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note
from tenfold.client.client import Client
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.local_cluster import LocalCluster

app = typer.Typer()

KIB = 1024
NODES = 3
SHARDS = 2
ROUND_S = 2.0
"""The time between two rounds. In a round, a dataset gets new records and loses as many old ones."""
LIFETIME_S = 60.0
"""How long a record lives."""
FAULT_INTERVAL_S = 90.0
PERIODS_PER_RUN_MIN = 4
"""In a short run, the lifetime and the interval between faults shrink until this many of each fit into the run."""
FAULT_S = 10.0
FAULT_LENGTHS_PER_INTERVAL_MIN = 3
"""In a short run, a fault shrinks to a third of the interval, which leaves the cluster time to recover."""
ALL_WORK = "all services, with background work"
SAMPLES = 180
SAMPLES_PER_PROGRESS_LINE = 6

JUDGED_DURATION_S_MIN = 15 * 60
"""A shorter run ends before the log has been recycled a few times and the caches have filled."""
TOO_SHORT = f"needs {JUDGED_DURATION_S_MIN // 60} minutes"
DISK_GROWTH_MAX = 1.2
MEMORY_GROWTH_MAX = 1.1
CPU_GROWTH_MAX = 1.25
"""The bounds for the median in the last third of the run, relative to the median in the middle third."""
DISK_PEAK_MIB_MAX = 250.0
MEMORY_PEAK_MIB_MAX = 500.0
"""The ceilings for any sample. A ratio of peaks would depend on how a fault coincides with a compaction."""
FINAL_MEMORY_GROWTH_MAX = 1.2
"""The bound for the lowest sample in the last fault interval, relative to the peak in the middle third."""
LEAK_MIB_PER_HOUR_MAX = 30.0
LEAK_BLOCKS = 10
"""The slope is fitted to the medians of this many blocks, because neighbouring samples are not independent."""
LEAK_STANDARD_ERRORS = 3

FURTHER_SERVICES = {
    name: service for name, service in from_extensions("space", "SERVICES").items() if service.soak_records_per_round
}
PROTOCOLS = ["redis", *(protocol for service in FURTHER_SERVICES.values() for protocol in service.kind.protocols)]

Points = Sequence[tuple[float, float]]
"""Seconds into the run, and a measurement."""


class Load(NamedTuple):
    """A dataset and the rate at which its records are replaced."""

    dataset: Dataset
    records_per_round: int


@dataclass(frozen=True, slots=True)
class Sample:
    """The disk and memory use of one node, `time_s` seconds into the run."""

    time_s: float
    node: str
    disk_mib: float
    memory_mib: float | None
    """None while the node is down."""
    disk_mib_by_folder: dict[str, float]


@dataclass(slots=True)
class Results:
    """What a run has recorded. Each field is a key of the JSON report."""

    samples: list[Sample] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    """Wrong data, and requests that failed although a majority was up."""
    written_mib: float = 0.0
    live_mib: float = 0.0
    cpu_us_per_record: dict[str, list[tuple[float, float]]] = field(default_factory=dict)
    """For each dataset and for `ALL_WORK`, the CPU time of all nodes for replacing one record, over the run."""


def _plan_loads(client: Client, variables: Mapping[str, str]) -> list[Load]:
    """Return a dataset for each service, with the number of records that it gets per round."""
    return [
        Load(datasets.Keys(client, "keys", KIB), 100),
        Load(datasets.Locks(client, "locks", KIB // 8), 20),
        Load(datasets.Messages(client, "messages", KIB), 50),
        Load(datasets.StreamRecords(client, "records", KIB), 100),
        Load(datasets.Objects(client, "small-objects", 8 * KIB), 6),
        Load(datasets.Objects(client, "large-objects", 512 * KIB), 1),
        Load(RedisKeys.open(client, "redis", KIB, variables), 50),
        *(
            Load(service.kind.open(client, name, service.record_bytes, variables), service.soak_records_per_round)
            for name, service in FURTHER_SERVICES.items()
        ),
    ]


class Soak:
    """One soak test of `duration_s` seconds on a running cluster."""

    def __init__(self, cluster: LocalCluster, duration_s: float) -> None:
        self._cluster = cluster
        self._duration_s = duration_s
        self._clock = asyncio.get_running_loop().time
        self._started_at = self._clock()
        self._results = Results()

    async def run(self, loads: Sequence[Load]) -> Results:
        """Run the loads and the faults for the whole duration while sampling the nodes, and return the results."""
        await asyncio.gather(*(load.dataset.create() for load in loads))
        self._started_at = self._clock()
        records_per_s = sum(load.records_per_round for load in loads) / ROUND_S
        writers = [self._write_and_verify(load, ROUND_S * turn / len(loads)) for turn, load in enumerate(loads)]
        await asyncio.gather(self._inject_faults(), self._sample_periodically(records_per_s), *writers)
        return self._results

    async def _sleep_until(self, time_s: float) -> None:
        """Sleep until `time_s` seconds after the start of the run."""
        await asyncio.sleep(self._started_at + time_s - self._clock())

    @contextmanager
    def _measuring_cpu(self, name: str, records: float) -> Iterator[None]:
        """Record the nodes' CPU time per record in the block, unless a node is down or restarts."""
        before = cpu_seconds_by_pid(self._cluster)
        yield
        after = cpu_seconds_by_pid(self._cluster)
        if len(before) == NODES and after.keys() == before.keys():
            cpu_us = (sum(after.values()) - sum(before.values())) / records * 1e6
            self._results.cpu_us_per_record.setdefault(name, []).append((self._clock() - self._started_at, cpu_us))

    async def _write_and_verify(self, load: Load, turn_s: float) -> None:
        """Add and remove records in a fixed number of rounds, then verify the data and record any problem.

        Its turn is `turn_s` into each round. Rounds that a fault has delayed run at once afterwards.
        """
        dataset, count = load
        lifetime_s = min(LIFETIME_S, self._duration_s / PERIODS_PER_RUN_MIN)
        live_count = count * math.ceil(lifetime_s / ROUND_S)
        try:
            for round_number in range(math.ceil(self._duration_s / ROUND_S)):
                await self._sleep_until(round_number * ROUND_S + turn_s)
                with self._measuring_cpu(dataset.name, count):
                    await dataset.add(count)
                    await dataset.read(dataset.live[-1])
                    for query in dataset.further_queries().values():
                        await query()
                    if len(dataset.live) > live_count:
                        await dataset.remove(count)
            await self._sleep_until(self._duration_s)
            written_records = dataset.live.stop  # Records are numbered from 0.
            self._results.written_mib += written_records * dataset.record_bytes / MIB
            self._results.live_mib += len(dataset.live) * dataset.record_bytes / MIB
            await dataset.verify()
        except (WrongDataError, TenfoldError, OSError) as error:
            problem = str(error) if isinstance(error, WrongDataError) else f"{dataset.name}: {error!r}"
            note(f"bench: {problem}")
            self._results.problems.append(problem)

    async def _inject_faults(self) -> None:
        """Kill, pause and partition one node at a time, in turn and at fixed intervals."""
        nodes = self._cluster.nodes
        interval_s = min(FAULT_INTERVAL_S, self._duration_s / PERIODS_PER_RUN_MIN)
        victims = {
            "kill": itertools.cycle(nodes[1:]),  # The first node is never killed.
            "pause": itertools.cycle(nodes),
            "partition": itertools.cycle(nodes[::-1]),
        }
        for number, fault in zip(range(1, round(self._duration_s / interval_s)), itertools.cycle(victims)):
            await self._sleep_until(number * interval_s)
            node = next(victims[fault])
            self._results.faults.append(f"{fault} {node}")
            async with injected(self._cluster, fault, node):
                await asyncio.sleep(min(FAULT_S, interval_s / FAULT_LENGTHS_PER_INTERVAL_MIN))

    async def _sample_periodically(self, records_per_s: float) -> None:
        """Record the nodes' disk, memory and CPU use at even intervals, and print the progress now and then."""
        count = min(SAMPLES, math.ceil(self._duration_s))
        for number in range(1, count + 1):
            time_s = self._duration_s * number / count
            with self._measuring_cpu(ALL_WORK, records_per_s * self._duration_s / count):
                await self._sleep_until(time_s)
            samples = await asyncio.to_thread(self._sample_nodes, time_s)
            self._results.samples += samples
            if number % SAMPLES_PER_PROGRESS_LINE == 0:
                usage = (f"{sample.node} {sample.disk_mib:.0f} and {sample.memory_mib or 0:.0f}" for sample in samples)
                note(f"bench: {time_s:.0f} s; MiB of disk and memory: {', '.join(usage)}")

    def _sample_nodes(self, time_s: float) -> list[Sample]:
        """Return the current disk and memory use of each node, labelled with `time_s`. This blocks while it reads."""
        samples = []
        for node in self._cluster.nodes:
            by_folder = disk_mib_by_folder(self._cluster, node)
            samples.append(Sample(time_s, node, sum(by_folder.values()), memory_mib(self._cluster, node), by_folder))
        return samples


def judge_levelling(samples: Sequence[Sample], duration_s: float) -> list[Target]:
    """Judge each node's medians and peaks, and the memory trend of the first node, which is never killed."""
    targets = []
    nodes = sorted({sample.node for sample in samples})
    for node in nodes:
        own_samples = [sample for sample in samples if sample.node == node]
        disk = [(sample.time_s, sample.disk_mib) for sample in own_samples]
        memory = [(sample.time_s, sample.memory_mib) for sample in own_samples if sample.memory_mib]
        targets.append(_growth_target(f"disk of {node}", disk, DISK_GROWTH_MAX, duration_s))
        targets.append(_growth_target(f"memory of {node}", memory, MEMORY_GROWTH_MAX, duration_s))
        for resource, points, ceiling in (("disk", disk, DISK_PEAK_MIB_MAX), ("memory", memory, MEMORY_PEAK_MIB_MAX)):
            peak_mib = max((mib for _, mib in points), default=None)
            targets.append(Target(f"peak {resource} of {node}", "MiB", ceiling, at_least=False, figure=peak_mib))
        targets.append(_final_memory_target(node, memory, duration_s))
        if node == nodes[0]:
            targets.append(_leak_target(node, memory, duration_s))
    return targets


def judge_costs(cpu_us_per_record: Mapping[str, Points], duration_s: float) -> list[Target]:
    """Judge whether each cost has stopped growing."""
    return [
        _growth_target(f"CPU per record of {name}", points, CPU_GROWTH_MAX, duration_s, unit="us")
        for name, points in cpu_us_per_record.items()
    ]


def _growth_target(resource: str, points: Points, bound: float, duration_s: float, unit: str = "mib") -> Target:
    """Compare the medians in the last and the middle third of the run. The first third is the warm-up."""
    name = f"median {resource}, last third over middle third"
    if duration_s < JUDGED_DURATION_S_MIN:
        return Target(name, "times", bound, at_least=False, skip_reason=TOO_SHORT)
    middle = [value for time_s, value in points if duration_s / 3 < time_s <= 2 * duration_s / 3]
    last = [value for time_s, value in points if time_s > 2 * duration_s / 3]
    if not middle or not last:  # The service or the node has failed.
        return Target(name, "times", bound, at_least=False)
    peaks = {f"middle_peak_{unit}": max(middle), f"last_peak_{unit}": max(last)}
    return Target(name, "times", bound, at_least=False, figure=median(last) / median(middle), rounds=[peaks])


def _final_memory_target(node: str, memory: Points, duration_s: float) -> Target:
    """Bound growth that starts too late to move a median, and that the fitted slope takes for noise."""
    target = Target(f"final memory of {node} over its earlier peak", "times", FINAL_MEMORY_GROWTH_MAX, at_least=False)
    if duration_s < JUDGED_DURATION_S_MIN:
        return replace(target, skip_reason=TOO_SHORT)
    end_s, _ = memory[-1]
    final_mib = min(mib for time_s, mib in memory if time_s >= end_s - FAULT_INTERVAL_S)
    peak_mib = max(mib for time_s, mib in memory if duration_s / 3 < time_s <= 2 * duration_s / 3)
    return replace(target, figure=final_mib / peak_mib)


def _leak_target(node: str, memory: Points, duration_s: float) -> Target:
    """Bound the least-squares slope of a node's memory after the warm-up, less the part that noise can explain."""
    target = Target(f"memory growth of {node} beyond noise", "MiB an hour", LEAK_MIB_PER_HOUR_MAX, at_least=False)
    if duration_s < JUDGED_DURATION_S_MIN:
        return replace(target, skip_reason=TOO_SHORT)
    points = [(time_s / 3600, mib) for time_s, mib in memory if time_s > duration_s / 3]
    size = math.ceil(len(points) / LEAK_BLOCKS)
    blocks = [points[start : start + size] for start in range(0, len(points), size)]
    hours = [median(hour for hour, _ in block) for block in blocks]
    sizes_mib = [median(mib for _, mib in block) for block in blocks]
    slope = linear_regression(hours, sizes_mib).slope
    residuals = [mib - slope * hour for hour, mib in zip(hours, sizes_mib, strict=True)]
    noise = LEAK_STANDARD_ERRORS * stdev(residuals) / stdev(hours) / math.sqrt(len(blocks) - 2)
    return replace(target, figure=max(0.0, slope - noise), rounds=[{"slope": slope, "noise": noise}])


def plot(path: Path, samples: Sequence[Sample]) -> bool:
    """Plot each node's disk and memory use over time. Return False if matplotlib is missing."""
    plt = pyplot()
    if plt is None:
        return False
    figure, (disk_panel, memory_panel) = plt.subplots(1, 2, figsize=(9.0, 3.2))
    for node, colour in zip(sorted({sample.node for sample in samples}), COLOURS, strict=False):
        points = [sample for sample in samples if sample.node == node]
        minutes = [sample.time_s / 60 for sample in points]
        disk_panel.plot(minutes, [sample.disk_mib for sample in points], color=colour, label=node, linewidth=1)
        memory_panel.plot(minutes, [sample.memory_mib or math.nan for sample in points], color=colour, linewidth=1)
    for panel, label in ((disk_panel, "disk (MiB)"), (memory_panel, "resident memory (MiB)")):
        panel.set(xlabel="minutes", ylabel=label)
        panel.set_ylim(bottom=0)
        panel.grid(True, linewidth=0.3)
    finish(plt, figure, disk_panel, path)
    return True


@command(app, interrupted=INTERRUPTED, hidden=True)
async def soak(
    output: Output,
    out: OutOption = DEFAULT_OUT,
    duration: Annotated[str, typer.Option("--duration", help="Run for this long, such as 90s or 2h.")] = "30m",
) -> None:
    """Write and delete in every service under faults, and check that disk, memory and CPU use level off."""
    duration_s = parse_duration(duration)
    async with (
        LocalCluster(nodes=NODES, shards=SHARDS, protocols=PROTOCOLS) as cluster,
        Client.from_directory(cluster.layout.root, deadline_s=datasets.DEADLINE_S) as client,
    ):
        loads = _plan_loads(client, cluster.env())
        try:
            results = await Soak(cluster, duration_s).run(loads)
        finally:
            for load in loads:
                load.dataset.close()
    targets = [replace(target, is_timed=False) for target in judge_levelling(results.samples, duration_s)]
    targets += judge_costs(results.cpu_us_per_record, duration_s)
    summary = (
        f"{results.written_mib:.0f} MiB written, {results.live_mib:.0f} MiB live, {len(results.faults)} faults; "
        f"{'; '.join(results.problems) or 'all data is correct'}"
    )
    report = Report(
        "soak",
        {"duration_s": duration_s, **asdict(results)},
        [summary],
        targets=targets,
        plots={"soak.svg": lambda path: plot(path, results.samples)},
        failure="; ".join(results.problems),
    )
    report.publish(output, out)
