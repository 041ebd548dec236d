"""Compare the measurements of several sizes with the ideal, project their throughput, and name the first limit."""

from collections.abc import Sequence
from math import prod
from textwrap import fill

from tenfold.bench.harness.points import Rows
from tenfold.bench.harness.report import Document, Report
from tenfold.bench.harness.text import Column, render_rows
from tenfold.bench.studies.scale.measurement import CALLERS_PER_NODE, REPLICAS, Measurement
from tenfold.client.cli.layout import prose_width
from tenfold.cluster.limits import DEFAULT

LOSS_MIN = 1.25
"""A size has met a limit if it gets less than four fifths of the ideal gain. CPU times vary by about a tenth."""
TEXT_WIDTH = 110

SIZE = (Column("nodes", "nodes"), Column("shards", "shards"))
CPU = (
    Column("busiest: CPU us/write", "busiest_cpu_us", "d"),
    Column("of the first", "busiest_cpu_ratio", ".2f"),
    Column("ideal", "ideal_ratio", ".2f"),
    Column("all: CPU us/write", "total_cpu_us", "d"),
    Column("idle: % of a core", "idle_core_percent", ".1f"),
    Column("projected writes/s", "projected_writes_per_s", "d"),
)
MESSAGES = (
    Column("busiest: messages/write", "busiest_messages", ".3f"),
    Column("all: messages/write", "total_messages", ".2f"),
    Column("idle: frames/s", "idle_frames_per_s", ".0f"),
)
PLACEMENT = (
    Column("leaders: max/mean", "leader_imbalance", ".2f"),
    Column("data: max/mean", "data_imbalance", ".2f"),
    Column("moved by a join", "moved_share", ".1%"),
    Column("ideal", "ideal_moved_share", ".1%"),
)
METHOD = (
    f"Each cluster starts balanced. Each key has {REPLICAS} replicas, and one client runs {CALLERS_PER_NODE} "
    "callers for each node. Messages are Raft's, and one can carry many writes. A frame is one write to a peer's "
    "stream. The idle figures are per node. Throughput is projected, not measured: it assumes a core for each node, "
    "and no limit of the disk, the network or the clients."
)


def to_document(real: Sequence[Measurement], simulated: Sequence[Measurement]) -> Document:
    return {
        "real": [{**_describe(size), **_describe_cpu(size, real[0])} for size in real],
        "simulated": list(map(_describe, simulated)),
        "first_limit": name_first_limit(real, simulated),
    }


def build_report(real: Sequence[Measurement], simulated: Sequence[Measurement]) -> Report:
    document = to_document(real, simulated)
    parts: list[str] = []
    if real:
        parts += [f"Real nodes\n{render_rows((*SIZE, *CPU), document['real'])}"]
        parts += [render_rows((*SIZE, *MESSAGES, *PLACEMENT), document["real"])]
    if simulated:
        parts += [f"Simulated nodes\n{render_rows((*SIZE, *MESSAGES, *PLACEMENT), document['simulated'])}"]
    parts += [
        fill(METHOD, prose_width(TEXT_WIDTH)),
        fill(f"First limit: {document['first_limit']}", prose_width(TEXT_WIDTH)),
    ]
    by_size = Rows(settings=("nodes", "shards"))
    return Report("scale", document, parts, points={"real": by_size, "simulated": by_size})


def _describe(size: Measurement) -> Document:
    return {
        "nodes": size.nodes,
        "shards": size.shards,
        "busiest_messages": size.busiest.messages,
        "total_messages": size.total.messages,
        "idle_frames_per_s": size.idle.frames,
        "leader_imbalance": size.leader_imbalance,
        "data_imbalance": size.data_imbalance,
        "moved_share": size.moved_share,
        "ideal_moved_share": 1 / (size.nodes + 1),
    }


def _describe_cpu(size: Measurement, first: Measurement) -> Document:
    return {
        "busiest_cpu_us": size.busiest.cpu_s * 1e6,
        "busiest_cpu_ratio": size.busiest.cpu_s / first.busiest.cpu_s,
        "ideal_ratio": first.nodes / size.nodes,
        "total_cpu_us": size.total.cpu_s * 1e6,
        "idle_core_percent": size.idle.cpu_s * 100,
        "projected_writes_per_s": (1 - size.idle.cpu_s) / size.busiest.cpu_s,
    }


def name_first_limit(real: Sequence[Measurement], simulated: Sequence[Measurement]) -> str:
    """Name the largest loss at the smallest size whose busiest node falls short of the ideal."""
    for size in real[1:]:
        losses = _find_losses(size, real[0])
        if prod(factor for factor, _ in losses) >= LOSS_MIN:
            return f"at {size.nodes} nodes, {max(losses)[1]}"
    for size in simulated:
        if size.shards < size.nodes:
            return f"at {size.nodes} simulated nodes, {_describe_lack_of_shards(size)}"
        first = simulated[0]
        loss = size.busiest.messages * size.nodes / (first.busiest.messages * first.nodes)
        if loss >= LOSS_MIN:
            return f"at {size.nodes} simulated nodes, the busiest node handles {loss:.2f} times its ideal messages."
    if len(real) < 2 and len(simulated) < 2:
        return "none can be named, because that needs two sizes of real nodes or two of simulated ones."
    largest = max((*real, *simulated), key=lambda size: size.nodes)
    return (
        f"none was met by the writes. Every node sends heartbeats to every other: {largest.idle.frames:.0f} frames a "
        f"second at {largest.nodes} nodes. That cost grows with the cluster, which is limited to {DEFAULT.nodes_max} "
        "real nodes."
    )


def _find_losses(size: Measurement, first: Measurement) -> list[tuple[float, str]]:
    """Return the factors whose product is the ideal throughput divided by the projected one, each with its cause."""

    def skew(measurement: Measurement) -> float:
        return measurement.busiest.cpu_s * measurement.nodes / measurement.total.cpu_s

    growth = size.total.cpu_s / first.total.cpu_s
    uneven = f"the busiest node does {skew(size):.2f} times the mean work."
    return [
        (
            growth,
            f"a write costs the whole cluster {growth:.2f} times the CPU that it does at {first.nodes}. It takes "
            f"{size.total.frames:.2f} frames instead of {first.total.frames:.2f}, because fewer writes share one.",
        ),
        (skew(size) / skew(first), _describe_lack_of_shards(size) if size.shards < size.nodes else uneven),
        (
            (1 - first.idle.cpu_s) / (1 - size.idle.cpu_s),
            f"heartbeats and timers take {size.idle.cpu_s:.0%} of each node's core.",
        ),
    ]


def _describe_lack_of_shards(size: Measurement) -> str:
    return f"{size.shards} shards leave {size.nodes - size.shards} nodes without a shard to lead. Use more --shards."
