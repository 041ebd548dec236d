"""What a fault needs of a cluster.

`RealTarget` implements this for local and remote processes, and `SimulatedTarget` for the simulator.
"""

from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from random import Random
from typing import Protocol

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.faults.handles import Handle
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ring.ring import shard_of

KEYED_ROLES = ("key:", "lock:")
"""The roles that follow from the leaders alone. Looking them up needs no client, which would delay the fault."""


def leader_of_key(role: str, leaders: Mapping[int, str], shards: int) -> str:
    """Return the node that has one of the `KEYED_ROLES`. Raises a TenfoldError if its shard has no leader."""
    _, _, key = role.partition(":")
    if leader := leaders.get(shard_of(key.encode(), shards)):
        return leader
    raise TenfoldError(Code.UNAVAILABLE, f"no node led the shard of {role}")


def failover_unit_s(election_timeout_s: float) -> float:
    """Return the time in which promises about failovers are counted: the election timeout, but at least the default.

    A shorter election timeout does not shorten the timeouts of connections and clients.
    """
    return max(election_timeout_s, DEFAULT.tick_ms * DEFAULT.election_ticks_min / 1000)


class NotCaughtUp(RecoveryError):
    """A node did not catch up in time."""


class Target(Protocol):
    """A cluster under faults. An action raises TenfoldError if it is not possible now."""

    @property
    def nodes(self) -> list[str]:
        """The names of all nodes."""

    @property
    def zones(self) -> Mapping[str, str]:
        """The zone of each node, or ""."""

    @property
    def killed(self) -> Collection[str]:
        """The nodes whose processes a fault has ended."""

    @property
    def paused(self) -> Collection[str]:
        """The nodes whose processes a fault has frozen."""

    @property
    def failover_unit_s(self) -> float:
        """The result of `failover_unit_s` for this cluster."""

    @property
    def controls_clients(self) -> bool:
        """Whether `cut_clients` is possible."""

    def expand(self, names: Iterable[str]) -> list[str]:
        """Return the nodes that are named, directly or by zone."""

    async def leaders(self) -> dict[int, str]:
        """Return the leader of each shard that has one."""

    async def find_node(self, role: str) -> str:
        """Return the node that has a role, such as `key:x`."""

    async def kill(self, nodes: Sequence[str]) -> None:
        """End the nodes' processes without warning."""

    async def cut_power(self, nodes: Sequence[str]) -> None:
        """Kill the nodes, and discard what they had not synced."""

    async def wipe(self, nodes: Sequence[str]) -> None:
        """Kill the nodes, and delete their data."""

    async def corrupt(self, node: str, rng: Random) -> str:
        """Damage one file of a killed node's log or state, and return what was done."""

    def check_damage(self, nodes: Sequence[str]) -> None:
        """Raise a TenfoldError if the files of these nodes must not be damaged now."""

    async def start(self, nodes: Sequence[str]) -> None:
        """Start those of the nodes that are down."""

    async def pause(self, nodes: Sequence[str]) -> None:
        """Freeze the nodes' processes."""

    async def suspend(self, nodes: Sequence[str]) -> None:
        """Pause the nodes. Where that is possible, also stop their timers and their event loops' clocks."""

    async def resume(self, nodes: Sequence[str]) -> None:
        """Resume those of the nodes that are still paused."""

    def pause_client(self, draw: float) -> Callable[[], None]:
        """Freeze the client process that `draw`, in [0, 1), selects, if there is any. Return what resumes it."""

    async def add_rule(self, rule: Rule) -> Handle:
        """Enforce a fault of the network, a slow or full disk or a wrong clock, until the handle is removed."""

    def cut_clients(self, nodes: Sequence[str]) -> Handle:
        """Keep the native clients from reaching the nodes, until the handle is removed."""

    async def wait_until_caught_up(self, node: str, faulty_nodes: Container[str]) -> None:
        """Wait until the node's shards have leaders, and it has applied what they committed.

        Raises NotCaughtUp if that takes too long, and RecoveryError if a node outside `faulty_nodes` exits.
        """
