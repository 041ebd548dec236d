"""`tenfold bench growth`: what each service costs at one and at ten times the size, and whether deletes free the disk.

Each service has a cluster of one node to itself. They run side by side, since only CPU time and sizes are measured.
The shapes (shapes/catalog.py) need a quiet host, so they run one at a time, while those clusters wait for their disks.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from typing import Annotated

import typer

from tenfold.bench.harness.additions import from_extensions
from tenfold.bench.harness.load import ProcessUsage
from tenfold.bench.harness.points import Rows, every_field
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, OutOption, QuickOption, Report
from tenfold.bench.harness.targets import Target, describe_missed, render_targets
from tenfold.bench.internal.space import datasets
from tenfold.bench.internal.space.backup_memory import measure_backup_memory
from tenfold.bench.internal.space.datasets import Dataset, RedisKeys, Service
from tenfold.bench.internal.space.shapes.catalog import SHAPES
from tenfold.bench.internal.space.shapes.runner import GROWTH, ShapeResult, measure_shape, render_shapes
from tenfold.bench.internal.space.usage import MIB, disk_mib_by_folder
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note
from tenfold.client.client import Client
from tenfold.cluster.errors import invalid
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.service_names import respell
from tenfold.cluster.validation import require_in_range

app = typer.Typer()

KIB = 1024
BATCH_RECORDS = 250
MEASURED_WRITES_SHARE = 0.75
"""The number of writes that are measured at each size, as a share of the smaller size."""
READS = 300
QUICK_DIVISOR = 20
SETTLE_S = 120.0
"""The least time between the last delete and the measurement of the disk."""

CPU_RATIO_MAX = 1.5
DISK_AMPLIFICATION_MAX = 2
DISK_ALLOWANCE_MIB = 100.0
"""After the deletes, a node may use `DISK_AMPLIFICATION_MAX` times the size of the remaining records, plus this."""
BACKUP_MEMORY_MIB_MAX = 100.0

Measurement = Callable[[int, int], Awaitable[tuple[list[Target], list[dict[str, float]]]]]
"""Measures a service that fits no `Dataset`. It takes the growth and the divisor of all sizes.

It returns its own targets, and the microseconds of CPU of each operation at the smaller and at the larger size."""

SERVICES: dict[str, Service] = {
    "keys": Service(datasets.Keys, 15_000, KIB, is_backed_up=True),
    "messages": Service(datasets.Messages, 4000, KIB),
    "records": Service(datasets.StreamRecords, 10_000, KIB),
    "small-objects": Service(datasets.Objects, 600, 16 * KIB),
    "large-objects": Service(datasets.Objects, 40, 512 * KIB, is_backed_up=True),
    "redis": Service(RedisKeys, 4000, KIB),
    **from_extensions("space", "SERVICES"),
}
PROTOCOLS = list(dict.fromkeys(protocol for service in SERVICES.values() for protocol in service.kind.protocols))
MEASUREMENTS: dict[str, Measurement] = from_extensions("space", "MEASUREMENTS")
GROUPS = {"services": (*SERVICES, *MEASUREMENTS), "shapes": tuple(SHAPES)}
NAMES = (*GROUPS, *SERVICES, *MEASUREMENTS, *SHAPES)
NODES_MAX = 5


async def _in_batches(change: Callable[[int], Awaitable[None]], count: int) -> None:
    """Call `change` with batch sizes of at most BATCH_RECORDS that add up to `count`."""
    for done in range(0, count, BATCH_RECORDS):
        await change(min(BATCH_RECORDS, count - done))


async def _measure_cpu_us(dataset: Dataset, usage: ProcessUsage, writes: int, reads: int) -> dict[str, float]:
    """Return the node's microseconds of CPU per operation, under the keys "write" and "read".

    The dataset's further queries are under their own names. This adds `writes` records to the dataset,
    and runs each kind of query `reads` times.
    """

    async def cost_us(work: Awaitable[None], operations: int) -> float:
        before_s = usage.cpu_seconds()
        await work
        return (usage.cpu_seconds() - before_s) / operations * 1e6

    async def repeat_query(operation: Callable[[], Awaitable[object]]) -> None:
        for _ in range(reads):
            await operation()

    costs = {"write": await cost_us(_in_batches(dataset.add, writes), writes)}
    queries: dict[str, Callable[[], Awaitable[object]]] = {"read": lambda: dataset.read(random.choice(dataset.live))}
    queries |= dataset.further_queries()
    for name, query in queries.items():
        await query()  # The first call may load code or fill a cache.
        costs[name] = await cost_us(repeat_query(query), reads)
    return costs


async def _measure_sizes(cluster: LocalCluster, dataset: Dataset, service: Service, reads: int) -> list[Target]:
    """Grow the dataset to both sizes, and measure CPU per operation and the memory of a backup at each."""
    usage = ProcessUsage([status.pid for status in await cluster.status() if status.pid is not None])
    writes = int(service.records * MEASURED_WRITES_SHARE)
    targets = []
    costs = []
    for size in (service.records, GROWTH * service.records):
        # The measured writes are the last ones, which bring the dataset to `size`.
        await _in_batches(dataset.add, size - writes - len(dataset.live))
        costs.append(await _measure_cpu_us(dataset, usage, writes, reads))
        note(f"bench: {dataset.name} measured at {size:,}")
        if service.is_backed_up:
            targets += await _measure_backup(cluster, dataset.name)
    small_us, large_us = costs
    return targets + _cpu_growth_targets(dataset.name, small_us, large_us)


async def _measure_backup(cluster: LocalCluster, dataset_name: str) -> list[Target]:
    """Back up and restore the cluster, and return a target for the extra memory of each step."""
    mib = await measure_backup_memory(cluster)
    targets = []
    for step in ("backup", "restore"):
        name = f"{dataset_name}: {step} of {mib['file']:.0f} MiB"
        targets.append(Target(name, "MiB extra", BACKUP_MEMORY_MIB_MAX, at_least=False, figure=mib[step]))
    return targets


def _cpu_growth_targets(dataset_name: str, small_us: dict[str, float], large_us: dict[str, float]) -> list[Target]:
    """Return, for each operation, a target for its CPU time at the larger size divided by that at the smaller."""
    targets = []
    for operation in small_us:
        name = f"{dataset_name}: CPU per {operation}"
        figures = {"small_us": small_us[operation], "large_us": large_us[operation]}
        ratio = large_us[operation] / small_us[operation]
        targets.append(Target(name, "times", CPU_RATIO_MAX, at_least=False, figure=ratio, rounds=[figures]))
    return targets


async def measure_service(name: str, settle: Callable[[], Awaitable[None]], *, quick: bool) -> list[Target]:
    """Measure one service in a cluster of its own. Raises WrongDataError if it loses or changes a record.

    After measuring both sizes, this deletes down to the smaller one, awaits `settle`, and measures the disk. `quick`
    divides the sizes and the number of reads by `QUICK_DIVISOR`.
    """
    divisor = QUICK_DIVISOR if quick else 1
    if name in MEASUREMENTS:
        targets, costs_us = await MEASUREMENTS[name](GROWTH, divisor)
        await settle()
        return targets + _cpu_growth_targets(name, *costs_us)
    service = SERVICES[name]
    service = service._replace(records=service.records // divisor)
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(LocalCluster(nodes=1, shards=2, protocols=PROTOCOLS))
        client = Client.from_directory(cluster.layout.root, deadline_s=datasets.DEADLINE_S)
        await stack.enter_async_context(client)
        dataset = stack.enter_context(closing(service.kind.open(client, name, service.record_bytes, cluster.env())))
        await dataset.create()
        targets = await _measure_sizes(cluster, dataset, service, READS // divisor)
        await _in_batches(dataset.remove, len(dataset.live) - service.records)
        await settle()
        by_folder = disk_mib_by_folder(cluster, cluster.nodes[0])
        await dataset.verify()
    bound_mib = round(DISK_AMPLIFICATION_MAX * service.records * service.record_bytes / MIB + DISK_ALLOWANCE_MIB)
    disk_mib = sum(by_folder.values())
    disk = Target(f"{name}: disk after deletes", "MiB", bound_mib, at_least=False, figure=disk_mib, rounds=[by_folder])
    return [*targets, disk]


async def _measure_all(names: list[str], nodes: int, *, quick: bool) -> tuple[list[Target], list[ShapeResult]]:
    """Measure the services side by side, and the shapes while all services are idle."""
    services = [name for name in names if name not in SHAPES]
    all_idle = asyncio.Barrier(len(services) + 1)
    settled = asyncio.Event()

    async def settle() -> None:
        await all_idle.wait()
        await settled.wait()

    async def measure_shapes() -> list[ShapeResult]:
        await all_idle.wait()
        clock = asyncio.get_running_loop().time
        settled_at = clock() + (0 if quick or SERVICES.keys().isdisjoint(names) else SETTLE_S)
        results = []
        for name in filter(SHAPES.__contains__, names):
            shape = SHAPES[name]._replace(size=SHAPES[name].size // (QUICK_DIVISOR if quick else 1))
            results.append(await measure_shape(name, shape, nodes))
        await asyncio.sleep(settled_at - clock())
        settled.set()
        return results

    measuring_services = asyncio.gather(*(measure_service(name, settle, quick=quick) for name in services))
    by_service, shapes = await asyncio.gather(measuring_services, measure_shapes())
    return [target for targets in by_service for target in targets], shapes


def _select(only: str) -> list[str]:
    """Return the services and the shapes that the option `--only` names. Raises InvalidArgument."""
    selected: list[str] = []
    for name in [respell(name, NAMES) for name in only.split(",")] if only else GROUPS:
        if name not in NAMES:
            raise invalid("only", f"{name!r} is not one of {', '.join(NAMES)}")
        selected += GROUPS.get(name, [name])
    return list(dict.fromkeys(selected))


@command(app, interrupted=INTERRUPTED, hidden=True)
async def growth(
    output: Output,
    out: OutOption = DEFAULT_OUT,
    only: Annotated[
        str, typer.Option("--only", help=f"Measure only these, separated by commas: {', '.join(NAMES)}.")
    ] = "",
    quick: QuickOption = False,
    nodes: Annotated[int, typer.Option("--nodes", help="Run each shape on a cluster of this many nodes.")] = 3,
) -> None:
    """Measure what operations cost at one and ten times the size, and whether requests at the limits stall a node."""
    require_in_range("nodes", nodes, 1, NODES_MAX)
    service_targets, shapes = await _measure_all(_select(only), nodes, quick=quick)
    targets = service_targets + [target for shape in shapes for target in shape.targets()]
    document = {
        "quick": quick,
        "nodes": nodes,
        "findings": [target.to_document() for target in targets],
        "shapes": [shape.to_document() for shape in shapes],
    }
    failures = [shape.problem for shape in shapes]
    if not quick:  # A quick run is too small to judge.
        failures.append(describe_missed(targets))
    report = Report(
        "growth",
        document,
        [render_targets(service_targets) if service_targets else "", render_shapes(shapes) if shapes else ""],
        points=every_field(document, shapes=Rows(names=("$name",))),
        failure="; ".join(filter(None, failures)),
    )
    report.publish(output, out)
