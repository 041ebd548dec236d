"""Explains which shards and keys each node has received, and why those.

The moves and their reasons come from the events that the placement driver logged when it started them. The keys are
counted now, in a replica's own state.
"""

import asyncio
from collections.abc import Iterable

import msgspec

from tenfold.cluster.explain.recording import Gap
from tenfold.cluster.explain.shard import Inspector, format_hash_range, require_shard_map
from tenfold.cluster.grouping import group_by_key
from tenfold.cluster.ports import Dial
from tenfold.cluster.ring.placement import MoveReason
from tenfold.cluster.telemetry.events import MOVE_STARTED, Event
from tenfold.cluster.telemetry.samples import Sample, ShardSample
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen.explain_pb2 import InspectRequest

REASONS: dict[str, str] = {
    MoveReason.REPAIR: "The shard lacked a replica, or had one on a node that stayed down.",
    MoveReason.REBUILD: "The replica had lost data, so it was copied again from the others.",
    MoveReason.DRAIN: "The replica's node was leaving the cluster.",
    MoveReason.META: "The metadata shard has five replicas from five nodes on, and is spread over the zones.",
}
"""The explanation of a move whose event has none of its own."""


class Keys(msgspec.Struct, frozen=True):
    """The keys of the key-value store in one shard. With `has_more`, `count` is a lower bound."""

    count: int
    has_more: bool
    first: list[str]


class ShardMove(msgspec.Struct, frozen=True, kw_only=True):
    """A replica that a node received. `source` is empty if it replaced none, and `keys` is None if none are known.

    `state` is "copying", "done", or "gone" if the node no longer has the replica. `epoch` is that of the shard map
    when the move began, and orders the moves of a shard.
    """

    shard: int
    epoch: int
    hashes: list[str]
    source: str
    reason: str
    why: str
    state: str
    keys: Keys | None


class Arrival(msgspec.Struct, frozen=True):
    """The replicas that one node received, in the order in which their moves began."""

    node: str
    summary: str
    moves: list[ShardMove]


async def explain_moves(sample: Sample, dial: Dial, events: Iterable[Event]) -> list[Arrival]:
    """Return the moves among `events` by their target, the latest target first. Raises TenfoldError."""
    require_shard_map(sample)
    # The epoch orders the moves, even if several nodes with different clocks have logged them.
    started = sorted(
        (event.fields for event in events if event.name == MOVE_STARTED), key=lambda move: int(move["epoch"])
    )
    latest = {(move["to"], int(move["shard"])): move for move in started}
    if not latest:
        return []
    async with Inspector(sample, dial) as inspector:
        keys = await asyncio.gather(*(_count_keys(inspector, shard) for shard in sample.shards))
    moves_by_node = group_by_key(
        (node, _describe_move(move, sample, keys[shard])) for (node, shard), move in latest.items()
    )
    nodes = dict.fromkeys(move["to"] for move in reversed(started))
    return [Arrival(node, _summarize(node, moves_by_node[node], sample, keys), moves_by_node[node]) for node in nodes]


async def _count_keys(inspector: Inspector, shard: ShardSample) -> Keys | None:
    """Ask the leader, or else the replica that has applied the most."""
    if shard.shard == META_SHARD:
        return None
    replica = max(shard.replicas, key=lambda replica: (replica.node == shard.leader, replica.applied_index))
    report = await inspector.inspect(replica.node, InspectRequest(shard=shard.shard, with_keys=True))
    return None if isinstance(report, Gap) else Keys(report.keys.count, report.keys.has_more, list(report.keys.first))


def _describe_move(move: dict[str, str], sample: Sample, keys: Keys | None) -> ShardMove:
    shard = int(move["shard"])
    stages = {replica.stage for replica in sample.shards[shard].replicas if replica.node == move["to"]}
    return ShardMove(
        shard=shard,
        epoch=int(move["epoch"]),
        hashes=format_hash_range(shard, len(sample.shards) - 1),
        source=move["source"],
        reason=move["reason"],
        why=move["why"] or REASONS.get(move["reason"], ""),
        state="copying" if "learner" in stages else "done" if stages else "gone",
        keys=keys,
    )


def _summarize(node: str, moves: list[ShardMove], sample: Sample, keys: list[Keys | None]) -> str:
    """Compare what a node has received with all that the cluster stores."""
    shards = [move.shard for move in moves if move.shard != META_SHARD]
    if not shards:
        return f"{node} received a replica of the metadata shard, which has no keys."
    data_shards = sample.shards[1:]
    replicas = sum(replica.stage != "leaving" for shard in data_shards for replica in shard.replicas)
    share = f"{len(shards)} of all {replicas} replicas ({len(shards) / max(1, replicas):.0%})"
    summary = f"{node} received a replica of {len(shards)} of the {len(data_shards)} shards. That is {share}."
    counts = [shard_keys.count for shard_keys in keys[1:] if shard_keys is not None and not shard_keys.has_more]
    if len(counts) == len(data_shards):
        moved = sum(counts[shard - 1] for shard in shards)
        summary += f" These shards now have {moved:,} of the {sum(counts):,} keys. Only one copy of each of them moved."
    return summary
