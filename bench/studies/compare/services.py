"""The table of the six core services beside their peers, with which the report and the manual's page open.

Its rows are a fixed choice among the comparisons, whatever their results. Every row has the same direction: its *speed*
is Tenfold's rate divided by the peer's, or for a time the peer's divided by Tenfold's. Below 1, Tenfold is slower.
A row also names the *limit* of each side, because a client that is too slow makes all servers look alike.
"""

from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

from tenfold.bench.harness.load import Figures
from tenfold.bench.harness.report import Document
from tenfold.bench.studies.compare.bounds import REFERENCE_ROUNDS_MIN
from tenfold.bench.studies.compare.comparisons import kafka, lock, minio, queue
from tenfold.chaos.base.report.markup import Block, table

PARTS = ("etcd", "clients", "lock", "queue", "kafka", "minio", "cache")
"""The parts that measure the rows, which `--only services` selects."""
COLUMNS = (
    "service",
    "peer",
    "load",
    "Tenfold",
    "the peer",
    "speed ÷ the peer's",
    "Tenfold is",
    "Tenfold's limit",
    "the peer's limit",
)
NOT_MEASURED = "not measured"
LEGEND = (
    "The figures are medians. A speed is followed by the lowest and the highest round. A limit is followed by the "
    "cores that the client and the servers used, and by how busy the host was."
)
BUSY_SHARE = 0.85
"""A client is saturated if it uses this share of a core, and so is a host with this share of its CPU time in use."""
COSTLY_CLIENT_CORES = 0.5
"""Such a client takes half of a single caller's time, or a quarter of a host with two cores."""
DURABILITY = {
    "Tenfold": "three nodes; a majority has synced each write, except in the in-memory cache",
    "etcd": "three nodes; a majority has synced each write",
    "ZooKeeper": "three servers; a majority has synced each write",
    "RabbitMQ": "a quorum queue on three servers; a majority has synced each message",
    "Kafka with fsync": "three brokers; all in-sync replicas have synced each batch",
    "Kafka without fsync": "three brokers; all in-sync replicas have written each batch, but not synced it",
    "MinIO": "one process with three drives; each has synced one of two data fragments or the parity",
    "Redis with fsync": "a primary that has synced each write, and a replica that has received it",
    "Redis in memory": "one process, without replicas or files",
}
"""How each system replicates and syncs before it acknowledges a write."""


class Row(NamedTuple):
    """A comparison in the table, by its `name`. `peer_key` names the peer in a round. `unit` follows both figures."""

    service: str
    peer: str
    load: str
    name: str
    peer_key: str
    unit: str = "/s"


def _list_stream_rows(load: kafka.Load) -> list[Row]:
    return [Row("streams", peer, load.description, load.name(key), key) for key, peer in load.baselines.items()]


ROWS = (
    Row("keys", "etcd", "latency of one caller's puts", "a put of a single caller, p50, against etcd's", "etcd", " ms"),
    Row("keys", "etcd", "puts by 64 separate clients", "single puts, 64 separate clients, against etcd", "etcd"),
    Row("keys", "etcd", "puts by 64 callers of one client", "single puts, 64 callers, against etcd", "etcd"),
    Row(
        "keys",
        "etcd",
        "the same, but etcd is called from C++",
        "single puts, 64 callers, against etcd from h2load",
        "etcd_native",
    ),
    Row("locks", "ZooKeeper", "acquire and release by 64 callers", lock.NAME, "zookeeper"),
    Row("queues", "RabbitMQ", "send, receive and acknowledge by 64 callers", queue.RABBITMQ_NAME, "rabbitmq"),
    *(row for load in (kafka.SINGLE, kafka.LARGE, kafka.CONSUMED) for row in _list_stream_rows(load)),
    *(
        Row("blobs", "MinIO", load.description, load.name, "minio")
        for load in (minio.SMALL_PUTS, minio.SMALL_GETS, minio.LARGE_PUTS, minio.LARGE_GETS)
    ),
    Row(
        "cache",
        "Redis in memory",
        "the servers' CPU time per GET",
        "cache, GET with -P 1, CPU against Redis",
        "redis",
        " µs",
    ),
    Row(
        "cache",
        "Redis with fsync",
        "durable SETs in pipelines of 100",
        "cache, SET on a majority of disks, against Redis with WAIT 1",
        "redis",
    ),
)


def _select(entries: Sequence[Document]) -> list[tuple[Row, Document]]:
    """Return the rows whose parts have run, each with its entry of the report."""
    by_name = {entry["name"]: entry for entry in entries}
    return [(row, by_name[row.name]) for row in ROWS if row.name in by_name]


def tabulate_services(entries: Sequence[Document]) -> list[list[str]]:
    return [[row.service, row.peer, row.load, *_format_result(row, entry)] for row, entry in _select(entries)]


def to_document(entries: Sequence[Document]) -> Document:
    """Return the table for the JSON report. It is complete if every row was measured."""
    selected = _select(entries)
    return {
        "columns": COLUMNS,
        "rows": tabulate_services(entries),
        "names": [row.name for row, _ in selected],
        "is_complete": sum(not entry["skipped"] for _, entry in selected) == len(ROWS),
    }


def render_services(entries: Sequence[Document]) -> list[str | Block]:
    """Return the table, what each system does for a write, and which peers are missing. Without rows, return []."""
    selected = _select(entries)
    if not selected:
        return []
    systems = {"Tenfold", *(row.peer for row, entry in selected if not entry["skipped"])}
    durability = [[system, text] for system, text in DURABILITY.items() if system in systems]
    missing = dict.fromkeys(f"Not measured: {entry['skipped']}." for _, entry in selected if entry["skipped"])
    setups = table(("system", "replication and syncing"), durability)
    return [table(COLUMNS, tabulate_services(entries)), LEGEND, "\n".join(missing), setups]


def _format_result(row: Row, entry: Document) -> list[str]:
    """Return the cells of a row that follow its load."""
    if entry["skipped"]:
        return ["-", "-", "-", NOT_MEASURED, "-", "-"]
    figures = [f"{_format_figure(entry['medians'][side])}{row.unit}" for side in ("tenfold", "baseline")]
    ratios = [entry["figure"], *entry["spread"]]
    speed, *ends = ratios if entry["bound_is"] == "at least" else [1 / ratio for ratio in ratios]
    low, high = sorted(ends)
    result = _describe_speed(speed, entry)
    if entry["warning"]:
        result += f" ({entry['warning']})"
    limits = [_describe_limit(entry["rounds"], system) for system in ("tenfold", row.peer_key)]
    return [*figures, f"{speed:.2f} ({low:.2f} to {high:.2f})", result, *limits]


def _describe_limit(rounds: Sequence[Figures], system: str) -> str:
    """Name what limited one side, with the CPU use that shows it. Waits for disks and replicas count as `servers`."""
    client, servers, host = (
        median(figures[f"{system}_{key}"] for figures in rounds)
        for key in ("client_cores", "nodes_cores", "host_share")
    )
    if client >= BUSY_SHARE:
        limit = "client"
    elif client >= COSTLY_CLIENT_CORES:
        limit = "partly the client"
    else:
        limit = "host" if host >= BUSY_SHARE else "servers"
    return f"{limit} ({client:.2f} + {servers:.2f}, {min(host, 1):.0%})"


def _describe_speed(speed: float, entry: Document) -> str:
    """Claim no difference within the noise. Between equal systems, a few pairs often agree."""
    if len(entry["rounds"]) < REFERENCE_ROUNDS_MIN:
        return "unknown: too few rounds"
    if not entry["differs"]:
        return "not clearly different"
    return "faster" if speed > 1 else "slower"


def _format_figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
