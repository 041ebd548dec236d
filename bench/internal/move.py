"""`tenfold bench move`: the cost of rebalancing when a fourth node joins three nodes under load.

One load runs through four phases, so that the figures being compared are taken within a minute: before the join, while
the node starts and joins, while replicas move, and afterwards. The load is paced, because any extra work shows up as
latency on a host whose cores are saturated. A delayed caller sends its next request at once, and that request's latency
counts from the moment it was due.
"""

import random
from dataclasses import dataclass

import typer

from tenfold.bench.harness.cluster import BenchCluster, Pair, RandomData
from tenfold.bench.harness.load import LoadGenerator, Operation, Phase
from tenfold.bench.harness.points import Rows, every_field
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, Document, OutOption, QuickOption, Report
from tenfold.bench.harness.targets import Target
from tenfold.bench.harness.text import Column, render_rows
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note
from tenfold.proto.gen import meta_pb2

app = typer.Typer()

PUT_SHARE = 0.5
P99_RATIO_MAX = 3.0
MOVED_SHARE_MAX = 0.334
"""A third of the replicas. The fourth node's fair share is a quarter."""
COLUMNS = (
    Column("phase", "phase"),
    Column("seconds", "seconds"),
    Column("operations/s", "operations_per_s", "d"),
    Column("p50 ms", "p50_ms", ".2f"),
    Column("p99 ms", "p99_ms", ".2f"),
    Column("max ms", "max_ms", ".2f"),
    Column("failed", "failures"),
)


@dataclass(frozen=True, slots=True)
class Plan:
    """The size of a run. `keys` are written beforehand, and the first and last phases take `seconds` each."""

    keys: int
    callers: int
    rate_per_s: int
    seconds: float


FULL = Plan(keys=200_000, callers=32, rate_per_s=1000, seconds=15.0)
QUICK = Plan(keys=5_000, callers=8, rate_per_s=400, seconds=2.0)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The results of a run, in which `moved` out of `replicas` replicas changed their node."""

    phases: list[Document]
    targets: list[Target]
    moved: int
    replicas: int


async def measure_join(plan: Plan) -> Outcome:
    """Add a node under load. Raises TenfoldError if the cluster does not start or rebalancing does not finish."""
    async with BenchCluster(nodes=3, replicas=3) as cluster:
        pairs = await cluster.fill(RandomData(seed=5), plan.keys)
        generator = LoadGenerator(_mixed_operation(cluster, pairs), plan.callers, cluster.usage(), plan.rate_per_s)
        try:
            before = await cluster.local.shard_map()
            await generator.start_phase("quiet", plan.seconds)
            await generator.start_phase("joining")
            (new_node,) = await cluster.local.add()
            await generator.start_phase("moving")
            await cluster.local.rebalance(lambda *progress: None)
            after = await cluster.local.shard_map()
            await generator.start_phase("after", plan.seconds)
        finally:
            await generator.stop()
    phases = [_phase_document(phase) for phase in generator.phases]
    moved, replicas = count_moved_replicas(before, after)
    on_new_node = [shard for shard, node in _replica_locations(after) if node == new_node]
    note(f"bench: {new_node} holds {len(on_new_node)} of {replicas} replicas")
    return Outcome(phases, build_targets(phases, moved / replicas), moved, replicas)


def _phase_document(phase: Phase) -> Document:
    """Return a phase's row of the report, with its maximum latency and its failures as a single count."""
    return {
        "phase": phase.name,
        **phase.to_document(),
        "max_ms": round(phase.latency_ms(1.0), 3),
        "failures": phase.failures.total(),
    }


def build_targets(phases: list[Document], moved_share: float) -> list[Target]:
    """Return the targets for the slowdown during rebalancing and for the share of replicas that moved."""
    p99 = {phase["phase"]: phase["p99_ms"] for phase in phases}
    slowdown = p99["moving"] / p99["quiet"] if p99["quiet"] else None
    return [
        Target("p99 while replicas move", "times the quiet p99", P99_RATIO_MAX, at_least=False, figure=slowdown),
        Target("replicas moved for a fourth node", "of all", MOVED_SHARE_MAX, False, moved_share, is_timed=False),
    ]


def count_moved_replicas(before: meta_pb2.ShardMap, after: meta_pb2.ShardMap) -> tuple[int, int]:
    """Return the number of replicas on a node that did not have their shard before, and the total before."""
    old_locations = _replica_locations(before)
    return len(_replica_locations(after) - old_locations), len(old_locations)


def _replica_locations(shard_map: meta_pb2.ShardMap) -> set[tuple[int, str]]:
    """Return the shard and the node of every replica."""
    return {(shard.id, replica.node) for shard in shard_map.shards for replica in shard.replicas}


def _mixed_operation(cluster: BenchCluster, pairs: list[Pair]) -> Operation:
    """Return an operation on an existing key: a put or a linearizable get, with equal probability."""
    rng = random.Random(6)
    kv = cluster.client.kv

    async def operation() -> int:
        """Write a random pair again, or read it and check its value."""
        key, value = rng.choice(pairs)
        if rng.random() < PUT_SHARE:
            await kv.put(key, value)
        else:
            entry = await kv.get(key)
            assert entry is not None and entry.value == value, "a loaded key is missing or has the wrong value"
        return 1

    return operation


@command(app, interrupted=INTERRUPTED, hidden=True)
async def move(output: Output, out: OutOption = DEFAULT_OUT, quick: QuickOption = False) -> None:
    """Measure how rebalancing affects p99 latency.

    A fourth node joins a three-node cluster under load. This takes one or two minutes.
    """
    plan = QUICK if quick else FULL
    outcome = await measure_join(plan)
    document = {
        "keys": plan.keys,
        "callers": plan.callers,
        "rate_per_s": plan.rate_per_s,
        "moved": outcome.moved,
        "replicas": outcome.replicas,
        "phases": outcome.phases,
    }
    failed = sum(phase["failures"] for phase in outcome.phases)
    report = Report(
        "move",
        document,
        [render_rows(COLUMNS, outcome.phases)],
        points=every_field(document, phases=Rows(names=("$phase",))),
        targets=outcome.targets,
        failure=f"{failed} operations failed" if failed else "",
    )
    report.publish(output, out)
