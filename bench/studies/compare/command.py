"""`tenfold bench compare`: measure each service against a baseline that runs on the same host in the same minutes.

A baseline is another system that does the same work, such as etcd for keys. A machine's speed drifts, so Tenfold and
the baseline take turns. In each round, each system is measured for one window of a few seconds. The result is the
median of the rounds' ratios.

Each ratio has a guard against regression (see guards.py). The command consists of parts that can run separately. If a
median is beyond its bound, its part runs once more before the guards decide.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated

import typer

from tenfold.bench.harness.additions import from_extensions
from tenfold.bench.harness.host import BUSY_REASON, BUSY_SHARE, check_host
from tenfold.bench.harness.options import parse_names
from tenfold.bench.harness.peers.versions import describe_versions, read_versions
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, Document, OutOption, QuickOption, Report
from tenfold.bench.studies.compare import services
from tenfold.bench.studies.compare.bounds import read_bounds
from tenfold.bench.studies.compare.comparisons import (
    blob,
    cache,
    kafka,
    kv,
    lock,
    minio,
    queue,
    requests,
    resources,
    separate_clients,
    stream,
)
from tenfold.bench.studies.compare.guards import Comparison, Guard, Verdict
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note, render_table

app = typer.Typer()

ROUNDS = 5
QUICK_ROUNDS = 2
WINDOW_S = 4.0
QUICK_WINDOW_S = 1.0
DECIDING_ROUNDS_MIN = 9
"""The fewest rounds whose confidence interval leaves one out, so that a single lucky round hides no regression."""
FURTHER_ROUNDS_MIN = 3
OPEN_ADVICE = (
    "An open result has rounds on both sides of its guard, or a busy host. Raise --rounds, or use a quiet one."
)

Part = Callable[[int, float], Awaitable[list[Comparison]]]
"""Takes the number of rounds and the length of a measurement window in seconds."""

COMPARISONS: dict[str, Part] = {
    "batches": kv.compare_batches,
    "singles": kv.compare_with_plain_client,
    "blob": blob.compare_with_files_and_tcp,
    "minio": minio.compare_with_minio,
    "cache": cache.compare_with_redis,
    "etcd": kv.compare_with_etcd,
    "clients": separate_clients.compare_with_etcd,
    "lock": lock.compare_with_zookeeper,
    "queue": queue.compare_with_rabbitmq,
    "full": queue.compare_backlogs,
    "requests": requests.compare_single_requests,
    "stream": stream.compare_with_nats,
    "kafka": kafka.compare_with_kafka,
    **from_extensions("compare", "COMPARISONS"),
    "idle": resources.compare_idle_cpu,
}
PARTS = (*COMPARISONS, "memory")
"""The names that `--only` accepts. The part `memory` has no baseline and no rounds."""
SERVICES = "services"
"""In `--only`, this stands for the parts of the table of the six services."""


def render_results(entries: Sequence[Document]) -> str:
    """Return a table of the report's entries, each with the lowest and the highest round and with its guard."""
    rows = []
    for entry in entries:
        figure = "-" if entry["figure"] is None else f"{entry['figure']:.2f}"
        spread = "-" if entry["spread"] is None else " to ".join(f"{value:.2f}" for value in entry["spread"])
        guard = f"{'>=' if entry['bound_is'] == 'at least' else '<'} {entry['bound']:g}"
        verdict = f"skipped: {entry['skipped']}" if entry["skipped"] else entry["verdict"]
        if verdict == Verdict.REGRESSION:
            verdict = verdict.upper()
        if warning := entry.get("warning"):
            verdict += f" ({warning})"
        rows.append([entry["label"], figure, spread, entry["unit"], guard, verdict])
    table = render_table(("measurement", "result", "spread", "unit", "guard", "verdict"), rows)
    if any(entry["verdict"] == Verdict.OPEN for entry in entries):
        return f"{table}\n\n{OPEN_ADVICE}"
    return table


def describe_regressions(entries: Sequence[Document]) -> str:
    """Return a message naming the results that are worse than their guards, or "" if there are none."""
    names = [entry["label"] for entry in entries if entry["verdict"] == Verdict.REGRESSION]
    return f"worse than the guard against regression: {'; '.join(names)}" if names else ""


async def measure_guards(part: Part, rounds: int, window_s: float) -> list[Guard]:
    """Run a part, and run it again for further rounds if a median is beyond its bound.

    The second run has new processes, since all rounds of the first may share its bad luck. There is no third run:
    measuring until a guard fails would turn noise into regressions.
    """
    bounds = read_bounds()
    guards = [Guard(comparison, bounds[comparison.name]) for comparison in await part(rounds, window_s)]
    suspects = [guard.comparison.label for guard in guards if guard.is_suspect]
    if not suspects:
        return guards
    further_rounds = max(FURTHER_ROUNDS_MIN, DECIDING_ROUNDS_MIN - rounds)
    note(f"bench: {further_rounds} further rounds, since these are beyond their guards so far: {'; '.join(suspects)}")
    pairs = zip(guards, await part(further_rounds, window_s), strict=True)
    return [Guard(guard.comparison.joined_with(later), guard.bound) for guard, later in pairs]


async def _run_part(name: str, rounds: int, window_s: float) -> list[Document]:
    """Run one part of `--only`, and return its entries of the report."""
    if name == "memory":
        target = await resources.measure_memory()
        return [target.to_document() | {"verdict": (Verdict.OK if target.met else Verdict.REGRESSION).value}]
    guards = await measure_guards(COMPARISONS[name], rounds, window_s)
    return [entry for guard in guards for entry in guard.to_documents()]


def _leave_open(entry: Document) -> Document:
    """Withdraw the verdict on a figure that a busy host has distorted."""
    return entry if entry["skipped"] else {**entry, "met": None, "verdict": Verdict.OPEN.value, "warning": BUSY_REASON}


@command(app, interrupted=INTERRUPTED)
async def compare(
    output: Output,
    out: OutOption = DEFAULT_OUT,
    quick: QuickOption = False,
    memory: Annotated[
        bool, typer.Option("--memory", help="Also load a million keys and measure the nodes' memory use.")
    ] = False,
    only: Annotated[
        str,
        typer.Option(
            "--only",
            help=f"Run only these parts, separated by commas: {', '.join(PARTS)}; or {SERVICES}, for the table of the "
            "six core services.",
        ),
    ] = "",
    rounds: Annotated[
        int | None, typer.Option("--rounds", min=1, max=100, help="Alternate the systems this often. Default: 5.")
    ] = None,
    seconds: Annotated[
        int | None,
        typer.Option("--seconds", min=1, max=60, help="Measure for this many seconds at a time. Default: 4."),
    ] = None,
) -> None:
    """Compare Tenfold with etcd, Redis and other systems on this host.

    The report opens with the six core services beside etcd, ZooKeeper, RabbitMQ, Kafka, MinIO and Redis. Further
    baselines are the bare disk, NATS, Memcached, MongoDB, nginx, Postgres and a plain client. A baseline that is not
    installed is named, with how to install it.

    The baselines' runs alternate with Tenfold's. Each result is a ratio with its spread over the rounds. The command
    also measures idle CPU use. It fails if further rounds confirm that a ratio is beyond its guard against regression.
    If the rounds do not decide that, the result is open.
    """
    parts = list(PARTS)
    if only:
        names = parse_names("--only", only, (*PARTS, SERVICES))
        parts = [part for part in PARTS if part in names or (SERVICES in names and part in services.PARTS)]
        if "etcd" in parts and "clients" not in parts:  # Alone, the rows of one batching client flatter Tenfold.
            parts.insert(parts.index("etcd") + 1, "clients")
        if memory and "memory" not in parts:
            parts = [*parts, "memory"]
    elif not memory:
        parts.remove("memory")
    default_rounds = QUICK_ROUNDS if quick else ROUNDS
    default_window_s = QUICK_WINDOW_S if quick else WINDOW_S
    versions = read_versions()
    shares = [check_host()]
    entries: list[Document] = []
    for part in parts:
        own = await _run_part(part, rounds or default_rounds, seconds or default_window_s)
        shares.append(check_host())  # No process of the benchmark runs between two parts.
        entries += map(_leave_open, own) if part != "memory" and max(shares[-2:]) >= BUSY_SHARE else own
    document = {"findings": entries, "services": services.to_document(entries), "peers": versions}
    text = [*services.render_services(entries), render_results(entries), describe_versions(versions)]
    report = Report("compare", document, text, failure=describe_regressions(entries))
    report.publish(output, out, max(shares))
