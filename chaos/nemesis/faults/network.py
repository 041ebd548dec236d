"""The faults of the network between nodes. Clients still reach every node."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations

from tenfold.chaos.nemesis.effects import Effect, Step
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.fault import DelayFault, NodeFault, RuleFault
from tenfold.chaos.nemesis.target import Target
from tenfold.cluster.faults.kinds import Direction, Kind


class Latency(DelayFault):
    kind = Kind.LATENCY


class Partition(RuleFault):
    kind = Kind.PARTITION
    effects = Effect.CUTS_LINKS
    noun = "partition"
    undo_step = "join"

    @classmethod
    def forms(cls) -> Sequence[Step]:
        return (*ISOLATIONS.values(), ONE_LINK)

    @classmethod
    def draw(cls, target: Target, node: str, form: Step, draw: float) -> NodeFault:
        if form is ONE_LINK:
            peers = sorted(set(target.nodes) - {node})
            return cls(target, [node], Entry(cls.name, peers=(peers[int(draw * len(peers))],), direction=Direction.OUT))
        direction = next(direction for direction, step in ISOLATIONS.items() if step is form)
        return cls(target, [node], Entry(cls.name, direction=direction))

    @property
    def step(self) -> Step:
        peers = self.entry.peers
        if len(self.nodes) == 1 and len(peers) in (0, len(self.target.nodes) - 1):
            return ISOLATIONS[self.entry.direction]
        return ONE_LINK if len(peers) == 1 and self.entry.direction is Direction.OUT else self.plain_step()

    @property
    def note(self) -> str:
        """The traffic that is blocked, as in `n1 > n2, n1 > n3`."""
        links = permutations(sorted(self.target.nodes), 2)
        return ", ".join(" > ".join(link) for link in links if self.rule.affects_link(*link))


def _isolation(name: str, meaning: str) -> Step:
    return Partition.plain_step()._replace(name=name, meaning=meaning, effects=Effect.ISOLATES, is_staged=True)


ISOLATIONS = {
    Direction.IN: _isolation(
        "partition-in", "The node received no messages from other nodes, but could still send them."
    ),
    Direction.OUT: _isolation(
        "partition-out", "The node's messages reached no other node, but it still received theirs."
    ),
    Direction.BOTH: _isolation("partition-both", Partition.meaning),
}
ONE_LINK = Partition.plain_step()._replace(
    name="partition-pair", meaning="The node's messages to one other node were lost."
)
