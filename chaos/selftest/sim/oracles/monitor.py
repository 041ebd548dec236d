"""Connects all oracles to the running nodes, and checks the invariants that need no module of their own.

An oracle checks invariants during a simulated run. The whole cluster runs in one process, so the oracles read each
node's state directly. This module checks:

* Election safety: at most one replica sends as the leader of a shard in a term.
* State machine safety: all replicas apply the same entry at an index (Raft thesis, figure 3.2).
* Leader completeness: a leader's log contains the last entry that any replica applied in an earlier term.
* The commit index never decreases while a process runs, and only committed entries are applied.
* Replicas at the same applied index have the same state digest.
* No replica is quarantined, which means set aside as corrupt, unless its disk was damaged on purpose.
* The `check_invariants` methods of each Raft core and each applier, which holds the state machines of a shard.

A violation is recorded instead of raised, because production code might catch an exception. It then ends the run.
"""

import re
from typing import NamedTuple

import xxhash
from google.protobuf.message import Message

from tenfold.chaos.selftest.checkers.replicas import find_disagreements
from tenfold.chaos.selftest.sim.oracles.configurations import ConfigurationOracle
from tenfold.chaos.selftest.sim.oracles.durability import DurabilityOracle
from tenfold.chaos.selftest.sim.oracles.elections import ElectionOracle
from tenfold.chaos.selftest.sim.oracles.failures import Failure, FailureKind
from tenfold.chaos.selftest.sim.oracles.logs import LogOracle
from tenfold.chaos.selftest.sim.oracles.promises import PromiseOracle
from tenfold.chaos.selftest.sim.oracles.reads import ReadOracle
from tenfold.chaos.selftest.sim.oracles.refusals import RefusalOracle
from tenfold.cluster.raft.messages import Entry, MessageKind
from tenfold.node.app import Node
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.state_machine.sessions import Outcome
from tenfold.node.services.fingerprint import take_fingerprint
from tenfold.proto.gen import peer_pb2

LEADER_MESSAGES = frozenset((MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.TIMEOUT_NOW))
"""The messages that only a leader sends."""
PROMISE_MESSAGES = frozenset((MessageKind.VOTE, MessageKind.VOTE_REPLY, MessageKind.APPEND_REPLY))
"""The messages that carry a promise which the sender must keep across a crash: a vote or an acknowledgement."""
DIGESTS_MAX = 4096
"""This many state digests are remembered, and the oldest are forgotten first."""
VIOLATIONS_MAX = 20

SHARD_IN_TEXT = re.compile(r"\bshard (\d+)")
REPLICA_IN_TEXT = re.compile(r"\breplica (\d+)\b(?! of shard)")
"""Raft knows only the ids of replicas, so the oracles write "replica 3", which becomes the name of its node.

"replica 3 of shard 1" stays. It is for violations of the membership rules, which print configurations with ids."""


class _AppliedEntry(NamedTuple):
    """What must be equal in the entries that replicas apply at one index."""

    term: int
    content_hash: int


class Oracles:
    """The oracles of one run. `violations` holds each violated invariant."""

    def __init__(self) -> None:
        self.violations: list[Failure] = []
        self.broken_states: list[str] = []
        """The texts of those violations that a replica's own `check_invariants` has found."""
        self.nodes: dict[str, Node] = {}
        self.logs = LogOracle(self.report_violation)
        self.promises = PromiseOracle(self.report_violation)
        self.damaged_hosts: set[str] = set()
        """Hosts whose disks were damaged on purpose and are not repaired yet. They may quarantine replicas."""
        self.outdated_hosts: set[str] = set()
        """Hosts that have yet to notice their older folder. Their replicas are not watched, and must reach no peer."""
        self._watched: set[Replica] = set()
        self._node_names: dict[tuple[int, int], str] = {}  # (shard, replica) -> node, also after it has stopped
        self._leaders: dict[tuple[int, int], int] = {}  # (shard, term) -> replica
        self._applied: dict[tuple[int, int], _AppliedEntry] = {}  # (shard, index) -> the first entry applied
        self._highest_applied: dict[int, int] = {}  # shard -> highest index applied anywhere
        self._commit_indexes: dict[Replica, int] = {}  # replica -> its commit index at the last check
        self._reads = ReadOracle(self.report_violation, self._highest_applied)
        self._refusals = RefusalOracle(self.report_violation)
        self._durability = DurabilityOracle(self.report_violation)
        self._configurations = ConfigurationOracle(self.report_violation, self.logs.running_replica)
        self._election_oracle = ElectionOracle(self.report_violation, self._configurations.latest_change)
        self._digests: dict[tuple[int, int], tuple[int, str]] = {}  # (shard, index) -> digest, first node
        self._checked_leaders: set[tuple[int, int, str]] = set()  # (shard, term, node_name)
        self.applied_count = 0
        self.election_count = 0

    def report_violation(self, kind: FailureKind, text: str) -> None:
        """Record a violation. Only the first `VIOLATIONS_MAX` are kept."""
        if len(self.violations) < VIOLATIONS_MAX:
            self.violations.append(Failure(kind, self.with_node_names(text)))

    def has_newest_state(self, replica: Replica) -> bool:
        """Return whether a replica has applied every entry that any replica of its shard ever has."""
        return not replica.installing and replica.core.applied_index >= self._highest_applied.get(replica.shard, 0)

    def with_node_names(self, text: str) -> str:
        """Return the text of a violation with the name of its node in place of each replica's id."""
        shard = SHARD_IN_TEXT.search(text)
        if shard is None:
            return text
        return REPLICA_IN_TEXT.sub(lambda named: self._node_names.get((int(shard[1]), int(named[1])), named[0]), text)

    # -- events --------------------------------------------------------------------------------------------------------

    def on_node_started(self, node: Node) -> None:
        """Start watching a node and its replicas, before they apply anything."""
        if node.shards.lost:
            self.outdated_hosts.discard(node.config.node)
        if node.config.node in self.outdated_hosts:
            self._watch_once_rejoining(node)
            return
        self.nodes[node.config.node] = node
        self.promises.on_node_started(node)
        self._durability.watch(node)
        for replica in node.shards.replicas.values():
            self._watch(node, replica)
        node.shards.on_opened.append(lambda replica: self._watch(node, replica))
        node.shards.on_closed.append(lambda replica: self._on_replica_closed(node, replica))

    def _watch_once_rejoining(self, node: Node) -> None:
        """Start watching a node with an older folder when it has durably recorded its loss."""
        record_loss = node.loss.record_loss

        async def record_and_watch() -> None:
            await record_loss()
            self.on_node_started(node)

        node.loss.record_loss = record_and_watch  # type: ignore[method-assign]  # instruments this instance

    def on_node_stopped(self, node_name: str) -> None:
        """Record what the node had made durable, and stop watching it. Ignore a node that never served."""
        node = self.nodes.pop(node_name, None)
        if node is not None:
            self.promises.on_node_stopped(node)
            for replica in node.shards.replicas.values():
                self._on_replica_stopped(node_name, replica)

    def _on_replica_closed(self, node: Node, replica: Replica) -> None:
        if replica.shard not in node.shards.quarantined:
            self._configurations.check_dropped(replica)
        self._on_replica_stopped(node.config.node, replica)

    def _on_replica_stopped(self, node_name: str, replica: Replica) -> None:
        """Stop watching a replica whose process has ended or whose node has dropped it."""
        self.logs.on_replica_stopped(replica)
        self._configurations.on_replica_stopped(replica)
        self._refusals.on_replica_stopped(node_name, replica)
        self._watched.discard(replica)
        self._commit_indexes.pop(replica, None)

    def _watch(self, node: Node, replica: Replica) -> None:
        """Wrap a replica's methods so that the oracles see its applies, reads and votes.

        This happens before its first apply or, if it was added to a running node, when it is first seen.
        """
        self._watched.add(replica)
        apply = replica.applier.apply
        node_name = node.config.node
        self._node_names[replica.shard, replica.core.replica] = node_name
        self.logs.on_replica_started(replica)
        self._reads.watch(node_name, node, replica)
        self._refusals.watch(node_name, replica)
        self._election_oracle.watch(replica)

        def check_and_apply(entry: Entry, *, want_results: bool) -> list[Outcome] | None:
            self._check_apply(node_name, replica, entry)
            self._configurations.check_apply(node_name, replica, entry)
            return apply(entry, want_results=want_results)

        replica.applier.apply = check_and_apply  # type: ignore[method-assign]  # instruments this instance

    def on_stream_message(self, node_name: str, method: str, frame: Message) -> None:
        """Check the Raft messages in a frame that a node sends to a peer.

        `method` is the name of the streaming RPC. Only "Frames" carries Raft messages, so other streams are ignored, as
        are senders that are not serving nodes.
        """
        if node_name in self.outdated_hosts and isinstance(frame, peer_pb2.Frame) and frame.messages:
            self.report_violation(
                FailureKind.LOST_DURABLE_STATE, f"{node_name} takes part in Raft with an older folder"
            )
        node = self.nodes.get(node_name)
        if method != "Frames" or node is None:
            return
        assert isinstance(frame, peer_pb2.Frame)
        for message in frame.messages:
            if message.kind in LEADER_MESSAGES:
                self._check_leader(node_name, message.shard, message.term, message.sender)
                replica = node.shards.replicas.get(message.shard)
                if replica is not None:
                    self.logs.check_commit(node_name, replica)
            elif message.kind in PROMISE_MESSAGES:
                self._check_promise(node_name, node, message)

    def _check_promise(self, node_name: str, node: Node, message: peer_pb2.RaftMessage) -> None:
        """Check a vote request, a vote or an acknowledgement."""
        self.promises.on_message_sent(node, message)
        replica = node.shards.replicas.get(message.shard)
        if replica is None:
            return
        if message.kind == MessageKind.VOTE:
            self._election_oracle.check_vote_request(node_name, replica, message)
        elif message.kind == MessageKind.APPEND_REPLY and not message.reject:
            self.logs.check_acknowledgement(node_name, replica, message)

    def _check_leader(self, node_name: str, shard: int, term: int, replica_id: int) -> None:
        """Check election safety, and check a new leader when it sends its first message."""
        first_leader = self._leaders.setdefault((shard, term), replica_id)
        if first_leader != replica_id:
            self.report_violation(
                FailureKind.TWO_LEADERS,
                f"two leaders: replica {first_leader} and replica {replica_id} both lead shard {shard} in term {term}",
            )
        elif (shard, term, node_name) not in self._checked_leaders:
            self._checked_leaders.add((shard, term, node_name))
            self.election_count += 1
            self._reads.check_no_older_lease(node_name, shard, term, self.nodes.items())
            self._check_new_leader(node_name, shard, term)

    def _check_new_leader(self, node_name: str, shard: int, term: int) -> None:
        """Check a new leader's votes, and check its log against the last entry applied anywhere."""
        node = self.nodes.get(node_name)
        replica = node.shards.replicas.get(shard) if node is not None else None
        highest = self._highest_applied.get(shard, 0)
        if replica is None or replica.core.term != term:
            return
        self._election_oracle.check_elected(node_name, replica)
        if highest == 0:  # nothing has been applied yet
            return
        applied_term = self._applied[shard, highest].term
        log = replica.core.log
        leader_term = log.term_at(highest)
        is_compacted = highest <= log.base_index
        if applied_term < term and not is_compacted and leader_term != applied_term:
            entry = "no entry" if leader_term is None else f"an entry of term {leader_term}"
            self.report_violation(
                FailureKind.INCOMPLETE_LEADER,
                f"incomplete leader: {node_name} leads shard {shard} in term {term} with {entry} at index {highest}, "
                f"where one of term {applied_term} was applied; its log ends at {log.last_index}",
            )

    def _check_apply(self, node_name: str, replica: Replica, entry: Entry) -> None:
        """Check that the entry is committed, is next in order, and equals what other replicas applied at its index."""
        self.applied_count += 1
        shard = replica.shard
        core = replica.core
        if entry.index > core.commit_index:
            self.report_violation(
                FailureKind.WRONG_ENTRY_APPLIED,
                f"{node_name} applies entry {entry.index} of shard {shard}, committed is {core.commit_index}",
            )
        if entry.index != core.applied_index + 1:
            self.report_violation(
                FailureKind.WRONG_ENTRY_APPLIED,
                f"{node_name} applies entry {entry.index} of shard {shard} after {core.applied_index}",
            )
        fingerprint = _AppliedEntry(entry.term, xxhash.xxh3_64_intdigest(entry.payload, seed=entry.kind))
        expected = self._applied.setdefault((shard, entry.index), fingerprint)
        if fingerprint != expected:
            self.report_violation(
                FailureKind.WRONG_ENTRY_APPLIED,
                f"{node_name} applies entry {entry.index} of shard {shard} from term {entry.term}, "
                f"but another entry, from term {expected.term}, was applied there before",
            )
        if entry.index > self._highest_applied.get(shard, 0):
            self._highest_applied[shard] = entry.index

    # -- periodic checks -----------------------------------------------------------------------------------------------

    def check_all(self, *, thorough: bool) -> None:
        """Check every node. The caller runs between two callbacks of the event loop, when no update is half done.

        A `thorough` check also runs `check_invariants` and compares digests, which takes time proportional to the size
        of the state.
        """
        for node_name, node in self.nodes.items():
            self._durability.check(node)
            if node_name not in self.damaged_hosts:
                for shard, reason in node.shards.quarantined.items():
                    self.report_violation(
                        FailureKind.FALSE_QUARANTINE,
                        f"{node_name} has quarantined shard {shard} although nothing was damaged: {reason}",
                    )
            for replica in list(node.shards.replicas.values()):
                if replica not in self._watched:
                    self._watch(node, replica)
                self._check_replica(node_name, replica, thorough=thorough)

    def _check_replica(self, node_name: str, replica: Replica, *, thorough: bool) -> None:
        """Check a replica's commit index, acknowledgements and log. With `thorough`, check its state too."""
        core = replica.core
        if core.commit_index < self._commit_indexes.get(replica, 0):
            self.report_violation(
                FailureKind.COMMIT_INDEX_DECREASED,
                f"{node_name}: commit of shard {replica.shard} goes back to {core.commit_index}",
            )
        self._commit_indexes[replica] = core.commit_index
        self.promises.check_acknowledged(replica)
        self._refusals.check(node_name, replica)
        self.logs.check_new_entries(node_name, replica)
        if not thorough:
            return
        try:
            core.check_invariants()
            if not replica.installing:
                replica.applier.check_invariants()
        except AssertionError as error:
            self.broken_states.append(f"{node_name}: shard {replica.shard}: {error}")
            self.report_violation(FailureKind.INVARIANT, self.broken_states[-1])
        state_is_current = not replica.installing and core.applied_index == replica.state.applied_index
        if state_is_current:
            self._check_digest(node_name, replica)

    def _check_digest(self, node_name: str, replica: Replica) -> None:
        """Compare the replica's state digest with the first one seen at the same applied index."""
        index = replica.core.applied_index
        digest = replica.state.digest()
        first_digest, first_node = self._digests.setdefault((replica.shard, index), (digest, node_name))
        if digest != first_digest:
            self.report_violation(FailureKind.STATE_MISMATCH, self._describe_mismatch(node_name, first_node, replica))
        while len(self._digests) > DIGESTS_MAX:
            oldest = next(iter(self._digests))
            del self._digests[oldest]

    def _describe_mismatch(self, node_name: str, first_node: str, replica: Replica) -> str:
        """Name the service and the first key, unless all replicas with the other digest have moved on since."""
        shard, index = replica.shard, replica.state.applied_index
        peers = {name: node.shards.replicas.get(shard) for name, node in self.nodes.items()}
        fingerprints = {
            name: take_fingerprint(peer)
            for name, peer in peers.items()
            if peer is not None and peer.state.applied_index == index and not peer.installing
        }
        by_digest = f"{node_name} and {first_node} differ in shard {shard} at index {index}"
        return next(find_disagreements(shard, index, fingerprints), by_digest)
