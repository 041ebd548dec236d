"""The target `leader`, which commands that disturb a node accept in place of its name, as experiment files do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING

from tenfold.client.cli.output import Exit, fail

if TYPE_CHECKING:
    from tenfold.cluster.handle import ClusterHandle

LEADER = "leader"


async def resolve_leader(cluster: ClusterHandle, names: Sequence[str]) -> list[str]:
    """Return the names with `leader` replaced by the node that leads the most shards, unless a node has that name."""
    if LEADER not in names or LEADER in cluster.nodes:
        return list(names)
    shards_led = Counter((await cluster.leaders()).values())
    if not shards_led:
        fail(Exit.FAILED, "no node leads a shard now; name a node from `tenfold status`")
    leader = max(sorted(shards_led), key=shards_led.__getitem__)
    return list(dict.fromkeys(leader if name == LEADER else name for name in names))
