"""An entry asks for one fault, with its target, its time and its parameters. Users write it, or a seed draws it."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import count
from typing import Self

from tenfold.cluster.faults.parameters import LIMIT, PERCENT, Direction

KILL_HOLDER = "kill-holder"
PAUSE_HOLDER = "pause-holder"


class NodeChoice(StrEnum):
    """A target that stands for a node, which is chosen when the fault starts."""

    RANDOM = "random"
    LEADER = "leader"
    """The node that leads the most shards, and not only the metadata shard."""
    BUSIEST = "busiest"
    """The node to which the user's commands have the most TCP connections. Without any, it is the leader."""


@dataclass(frozen=True)
class Entry:
    """An entry of `faults` or `timeline`. docs/reference/experiment-files.md describes the fields."""

    kind: str
    """The name of the fault."""
    target: str = ""
    """A node, a zone, a role or a `NodeChoice`. If empty, any node."""
    at_s: float = 0.0
    for_s: float | None = None
    """How long the fault lasts. With None, the seed decides, or a timeline entry lasts until the faults end."""
    every_s: float | None = None
    """The interval at which a timeline entry repeats, or None if it happens once."""
    peers: tuple[str, ...] = ()
    """The nodes on the other side of a network fault. If empty, all other nodes."""
    direction: Direction = Direction.BOTH
    amount_s: float | None = None
    """The delay, staleness, clock skew or lock-delay: a file's `by`, `skew` or `lock_delay`. None is the default."""
    jitter_s: float = 0.0
    clock_rate: float = 1.0
    further_targets: tuple[str, ...] = ()
    """The nodes, zones, roles or choices that the fault hits together with `target`."""
    inline: bool = False
    """Whether a sync that hangs blocks the node's event loop."""
    with_clients: bool = False
    """Whether a partition of zones also cuts their clients off."""
    suspend: bool = False
    """Whether a pause imitates a suspend of the node's host."""
    bytes_per_s: int = LIMIT.parse(LIMIT.typical)
    """The `limit` of a bandwidth fault."""
    percent: float = float(PERCENT.typical)
    optional: bool = False
    """Whether the run is conclusive even if this finds its holder without a lock. A file cannot set it."""

    @property
    def targets(self) -> tuple[str, ...]:
        return (self.target, *self.further_targets)

    @property
    def label(self) -> str:
        """The fault as `--faults` names it, such as `kill:leader`."""
        return f"{self.kind}:{'+'.join(self.targets)}" if self.target else self.kind

    @property
    def restarts_at_once(self) -> bool:
        """Whether this kills a process without keeping it down. A node always stays down until its fault ends."""
        return self.kind == KILL_HOLDER

    def aimed_at(self, targets: Sequence[str]) -> Self:
        return replace(self, target=targets[0], further_targets=tuple(targets[1:]))

    def times_s(self) -> Iterator[float]:
        """Yield the times at which a timeline entry is due. One that repeats has no last time."""
        return count(self.at_s, self.every_s) if self.every_s else iter([self.at_s])
