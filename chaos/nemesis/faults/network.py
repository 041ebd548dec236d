"""The faults of the network. Clients still reach every node, except under `client-partition` or `with_clients`."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import permutations

from tenfold.chaos.nemesis.effects import Effect, Step
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.fault import DelayFault, NodeFault, RuleFault
from tenfold.chaos.nemesis.target import Target
from tenfold.cluster.errors import TenfoldError, invalid
from tenfold.cluster.faults.kinds import Direction, Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.faults.shaper import longest_delay_s
from tenfold.cluster.limits import KIB

FLAP_DOWN_TIMEOUTS = 2.5
"""How long the links of a flapping node fail each time: until it has lost its leaders, and has campaigned."""
FLAP_UP_TIMEOUTS = 1.0
TOPOLOGY_NODES_MIN = 3
LIMITS_KIB = (128, 256, 512, 1024, 2048)
LOSS_PERCENTS = (1, 2, 5, 10, 20)
"""The values from which a random schedule draws."""


class Latency(DelayFault):
    kind = Kind.LATENCY


class _ShapingFault(DelayFault):
    """Its delay depends on the traffic."""

    @property
    def longest_delay_ms(self) -> float:
        return 1000 * longest_delay_s(self.rule)


class Bandwidth(_ShapingFault):
    kind = Kind.BANDWIDTH

    @classmethod
    def draw(cls, target: Target, node: str, form: Step, draw: float) -> NodeFault:
        return cls(target, [node], Entry(cls.name, bytes_per_s=KIB * LIMITS_KIB[int(draw * len(LIMITS_KIB))]))


class Loss(_ShapingFault):
    kind = Kind.LOSS

    @classmethod
    def draw(cls, target: Target, node: str, form: Step, draw: float) -> NodeFault:
        return cls(target, [node], Entry(cls.name, percent=LOSS_PERCENTS[int(draw * len(LOSS_PERCENTS))]))


class Partition(RuleFault):
    kind = Kind.PARTITION
    effects = Effect.CUTS_LINKS
    noun = "partition"
    undo_step = "join"

    @classmethod
    def forms(cls) -> Sequence[Step]:
        return (*ISOLATIONS.values(), ONE_LINK)

    @classmethod
    def steps(cls) -> Sequence[Step]:
        return (*super().steps(), WITH_CLIENTS)

    @classmethod
    def draw(cls, target: Target, node: str, form: Step, draw: float) -> NodeFault:
        if form is ONE_LINK:
            peers = sorted(set(target.nodes) - {node})
            return cls(target, [node], Entry(cls.name, peers=(peers[int(draw * len(peers))],), direction=Direction.OUT))
        direction = next(direction for direction, step in ISOLATIONS.items() if step is form)
        return cls(target, [node], Entry(cls.name, direction=direction))

    @property
    def step(self) -> Step:
        if self.entry.with_clients:
            return WITH_CLIENTS
        peers = self.entry.peers
        if len(self.nodes) == 1 and len(peers) in (0, len(self.target.nodes) - 1):
            return ISOLATIONS[self.entry.direction]
        return ONE_LINK if len(peers) == 1 and self.entry.direction is Direction.OUT else self.plain_step()

    @property
    def note(self) -> str:
        """The traffic that is blocked, as in `n1 > n2, n1 > n3`."""
        return ", ".join(" > ".join(link) for link in self.cut_links)

    @property
    def cut_links(self) -> Sequence[tuple[str, str]]:
        return [link for link in permutations(sorted(self.target.nodes), 2) if self.rule.affects_link(*link)]

    @property
    def client_zones(self) -> Sequence[str]:
        zones = self.target.zones if self.entry.with_clients else {}
        return sorted({zones[node] for node in self.nodes if node in zones})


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
WITH_CLIENTS = Partition.plain_step()._replace(
    name="partition-zone",
    meaning="The node's zone was cut off together with its clients, and the clients of other zones could not reach it.",
    effects=Effect.CUTS_LINKS | Effect.CUTS_CLIENTS,
)


class Flapping(NodeFault):
    """Cut nodes off from the others and reconnect them, again and again."""

    name = "flapping"
    meaning = "The node's links to the other nodes failed and returned repeatedly."
    effects = Effect.ISOLATES
    noun = "flapping node"
    undo_step = "join"
    is_long = True
    _flapping: asyncio.Task[None] | None = None

    async def inject(self) -> None:
        await self._cut_off()
        self._flapping = asyncio.get_running_loop().create_task(self._flap(), name="flapping")

    async def _cut_off(self) -> None:
        await self.add_rule(Rule(Kind.PARTITION, self.nodes))

    async def _flap(self) -> None:
        while True:
            await asyncio.sleep(FLAP_DOWN_TIMEOUTS * self.target.failover_unit_s)
            await self.remove_rules()
            await asyncio.sleep(FLAP_UP_TIMEOUTS * self.target.failover_unit_s)
            with suppress(TenfoldError):  # A timeline may have stopped every node for the moment.
                await self._cut_off()

    async def undo(self) -> None:
        if self._flapping is not None:
            self._flapping.cancel()
            await asyncio.gather(self._flapping, return_exceptions=True)
        await super().undo()

    @classmethod
    def check(cls, entry: Entry, nodes: Sequence[str]) -> None:
        if len(entry.targets) >= len(nodes):
            raise invalid("fault", f"{cls.name} needs a node on each side, and the cluster has too few")


class _PartialPartition(NodeFault):
    """Keeps only some links of the whole cluster, arranged around one target. Its `nodes` are those that lose any."""

    effects = Effect.CUTS_LINKS | Effect.SPLITS
    noun = "partial partition"
    undo_step = "join"
    is_long = True

    def __init__(self, target: Target, nodes: Sequence[str], entry: Entry | None = None) -> None:
        self._order = [nodes[0], *(node for node in target.nodes if node != nodes[0])]
        super().__init__(target, list(dict.fromkeys(source for source, _ in self.cut_links)), entry)

    def keeps_link(self, position: int, other_position: int) -> bool:
        """Return whether the nodes at these positions still reach each other. The target is at position 0."""
        raise NotImplementedError

    @property
    def cut_links(self) -> Sequence[tuple[str, str]]:
        pairs = permutations(enumerate(self._order), 2)
        return [(node, peer) for (position, node), (other, peer) in pairs if not self.keeps_link(position, other)]

    async def inject(self) -> None:
        for node in self.nodes:
            if peers := tuple(peer for source, peer in self.cut_links if source == node and peer > node):
                await self.add_rule(Rule(Kind.PARTITION, (node,), peers))

    @classmethod
    def check(cls, entry: Entry, nodes: Sequence[str]) -> None:
        if len(nodes) < TOPOLOGY_NODES_MIN:
            raise invalid("fault", f"{cls.name} needs at least {TOPOLOGY_NODES_MIN} nodes")
        if len(entry.targets) > 1:
            raise invalid("target", f"{cls.name} takes one node, around which it arranges the others")


class Chain(_PartialPartition):
    """Arrange the nodes in a line that begins with the target, in which each reaches only its neighbours."""

    name = "chain"
    meaning = "The nodes formed a line, in which each reached only its neighbours."

    def keeps_link(self, position: int, other_position: int) -> bool:
        return abs(position - other_position) == 1

    @property
    def note(self) -> str:
        return " - ".join(self._order)


class Star(_PartialPartition):
    """Cut all links between nodes except those of the target."""

    name = "star"
    meaning = "One node reached all others, and those reached only that one."

    def keeps_link(self, position: int, other_position: int) -> bool:
        return 0 in (position, other_position)

    @property
    def note(self) -> str:
        return f"the hub is {self._order[0]}"


class ClientPartition(NodeFault):
    """Cut the experiment's native clients off from nodes that still reach their peers. `chaos test` lacks this."""

    name = "client-partition"
    meaning = "The native clients could not reach the node, while the other nodes could."
    effects = Effect.CUTS_CLIENTS
    noun = "client partition"
    undo_step = "join"
    is_long = True

    async def inject(self) -> None:
        self._rules.append(self.target.cut_clients(self.nodes))

    @classmethod
    def plain_step(cls) -> Step:
        return super().plain_step()._replace(aims_at_leader=True)
