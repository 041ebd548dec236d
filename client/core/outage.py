"""Says which replicas of a failing shard are down or cut off, from the attempts that the client has made anyway.

An *observation* is the result of the latest failed attempt on one node, for any shard. Either the node did not answer,
or it refused and named the peers that it has lost (cluster/membership/contact.py). Observations are numbered, so that a
request reports only those made since it began to fail. Nothing here sends a request or reads a clock.
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.counts import format_count, join_names
from tenfold.cluster.membership.contact import find_separated

CONNECTION_REFUSED = "connection refused"


class ReplicaCondition(StrEnum):
    """Why a replica's node is of no use to its shard."""

    DOWN = "down"  # Nothing listens at its address.
    UNREACHABLE = "unreachable"  # No connection could be made, for another reason.
    SILENT = "silent"  # It has not answered the client, or the other replicas.
    CUT_OFF = "cut off"  # It answers the client, but a partition separates it from other replicas.


class ReplicaTrouble(NamedTuple):
    """One replica's condition. `text` is a clause about it, such as "n4 is cut off from n1"."""

    node: str
    condition: ReplicaCondition
    text: str


class Outage(NamedTuple):
    """What a client knows of a shard whose requests keep failing. `troubles` may be empty, as during an election."""

    shard: int
    replicas: Sequence[str]
    troubles: Sequence[ReplicaTrouble]

    def describe(self) -> str:
        """Return a clause such as "of its 3 replicas, n3 is down and n4 is cut off from n1", or "" without troubles."""
        if not self.troubles:
            return ""
        clauses = join_names([trouble.text for trouble in self.troubles])
        return f"of its {format_count(len(self.replicas), 'replica')}, {clauses}"


class _Observation(NamedTuple):
    number: int
    failure: TenfoldError | None  # None if the node answered
    lost_peers: Sequence[str]


class Observations:
    """The latest observation of each node."""

    def __init__(self) -> None:
        self.latest_number = 0
        self._by_node: dict[str, _Observation] = {}

    def note_no_answer(self, node: str, failure: TenfoldError) -> None:
        """Record a call that has failed with UNREACHABLE or UNAVAILABLE."""
        self.latest_number += 1
        self._by_node[node] = _Observation(self.latest_number, failure, ())

    def note_refusal(self, node: str, lost_peers: Sequence[str]) -> None:
        """Record a reply with an error."""
        self.latest_number += 1
        self._by_node[node] = _Observation(self.latest_number, None, tuple(lost_peers))

    def explain(self, shard: int, replicas: Sequence[str], first_number: int) -> Outage:
        """Return what the observations from `first_number` on say about the nodes `replicas`."""
        recent = {node: latest for node, latest in sorted(self._by_node.items()) if latest.number >= first_number}
        lost_peers = {node: latest.lost_peers for node, latest in recent.items() if latest.failure is None}
        cut_off = find_separated(lost_peers)
        troubles = []
        for node in sorted(replicas):
            if node not in recent:
                if witnesses := [peer for peer in lost_peers if peer in replicas and node in lost_peers[peer]]:
                    text = f"{node} does not answer {join_names(witnesses)}"
                    troubles.append(ReplicaTrouble(node, ReplicaCondition.SILENT, text))
            elif (failure := recent[node].failure) is not None:
                troubles.append(_explain_failure(node, failure))
            elif beyond := [peer for peer in cut_off.get(node, ()) if peer in replicas]:
                text = f"{node} is cut off from {join_names(beyond)}"
                troubles.append(ReplicaTrouble(node, ReplicaCondition.CUT_OFF, text))
        return Outage(shard, sorted(replicas), troubles)


def _explain_failure(node: str, failure: TenfoldError) -> ReplicaTrouble:
    if failure.code is not Code.UNREACHABLE:
        return ReplicaTrouble(node, ReplicaCondition.SILENT, f"{node} does not answer")
    if failure.message == CONNECTION_REFUSED:
        return ReplicaTrouble(node, ReplicaCondition.DOWN, f"{node} is down")
    return ReplicaTrouble(node, ReplicaCondition.UNREACHABLE, f"{node} cannot be reached")
