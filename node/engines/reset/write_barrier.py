"""Keeps a node from acknowledging writes that a reset would delete.

A reset that has begun cannot be undone, so the cluster finishes it as soon as it can, even days later. Its caller may
be gone by then, and users may take the cluster for usable. The *barrier* therefore stands from before the reset begins
(see preparation.py) until it has finished. Meanwhile the node's shards refuse writes, and the clients of Postgres and
of the cache wait. That includes what the node proposes itself, as it does for Kafka's clients, unless the proposal is
marked as `needed_by_reset`.

A node learns of a barrier from the shard map, and from the *mark* in the log of each shard. Its map may be outdated,
but no replica is elected without the mark. Only a map ends a barrier. Services without a log also need a lease
(write_lease.py).

A shard that has been emptied still waits for the end of the reset. A new driver repeats the steps, and would take that
shard's new outbox entries for old ones. A restore would overwrite its new rows.
"""

import asyncio
from collections.abc import Iterator

from tenfold.cluster.access.keys import KEPT_KEY_PREFIXES
from tenfold.cluster.errors import Code
from tenfold.cluster.types import META_SHARD, EntryKind
from tenfold.node.engines.host import HostNode
from tenfold.node.replication.hook import ReplicaHook
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.state_machine.wipe import RESET_SERVICE, stored_barrier
from tenfold.node.replication.tickets import Proposal
from tenfold.proto.gen.entry_pb2 import EntryPayload, Request
from tenfold.proto.gen.reset_pb2 import BarrierMark, ShardWipe

REFUSAL = "an unfinished reset would delete this write (see `tenfold status`)"
ENCODED_SERVICE = Request(capability=RESET_SERVICE).SerializeToString()
"""Every log entry of a reset contains these bytes, so that the others need not be parsed."""


class WriteBarrier(ReplicaHook):
    """The barrier of one node. While it stands, it is a hook of every replica of a data shard."""

    _node: HostNode

    def __init__(self) -> None:
        self.lifted: asyncio.Future[None] | None = None
        """None while writes are accepted. Otherwise it is resolved when they are accepted again."""
        # The highest numbers that this node has seen outside its shard map.
        self._marked_barrier = 0
        self._begun_reset = 0

    def start(self, node: HostNode) -> None:
        """Attach the barrier to a node that has just started, and raise it if a reset may be unfinished."""
        self._node = node
        node.shards.on_opened.append(self._attach)
        for replica in node.shards.replicas.values():
            self._attach(replica)
        self.update()

    async def run(self) -> None:
        """Follow the shard map, forever."""
        while True:
            self.update()
            await self._node.map.changed()

    def note_begun(self, reset: int) -> None:
        """Raise the barrier for the reset with this number, unless it has finished."""
        self._begun_reset = max(self._begun_reset, reset)
        self.update()

    def update(self) -> None:
        """Raise or lift the barrier, according to what this node knows now."""
        shard_map = self._node.map.current
        is_prepared = max(self._marked_barrier, shard_map.barriers_raised) > shard_map.barriers_ended
        is_unfinished = max(self._begun_reset, shard_map.resets_begun) > shard_map.resets_finished
        if (is_prepared or is_unfinished) == (self.lifted is not None):
            return
        if self.lifted is None:
            self.lifted = asyncio.get_running_loop().create_future()
        else:
            self.lifted.set_result(None)
            self.lifted = None
        for replica in self._node.shards.replicas.values():
            self._update_replica(replica)

    def prepare_for(self, proposal: Proposal) -> str:
        if proposal.needed_by_reset or proposal.request.open_session:  # Sessions outlast a reset.
            return ""
        # Postgres must elect a primary, or it cannot be emptied.
        if proposal.writes and all(key.startswith(KEPT_KEY_PREFIXES) for key in proposal.writes):
            return ""
        return REFUSAL

    def _attach(self, replica: Replica) -> None:
        if replica.shard != META_SHARD:
            replica.on_elected.append(self._read_marks)
            self._update_replica(replica)
            if replica.leading:
                self._read_marks(replica)

    def _update_replica(self, replica: Replica) -> None:
        is_standing = self.lifted is not None
        if replica.shard == META_SHARD or replica.awaits_reset == is_standing:
            return
        replica.awaits_reset = is_standing
        if is_standing:
            replica.hooks.insert(0, self)  # The other hooks must queue nothing for a refused write.
        else:
            replica.hooks.remove(self)

    def _read_marks(self, replica: Replica) -> None:
        """Raise the barrier if a new leader has the mark of one that has not ended."""
        for mark in (stored_barrier(replica.state.view(RESET_SERVICE)), *_unapplied_marks(replica)):
            if mark.cluster_id == self._node.map.current.cluster_id:  # A restored backup has those of another cluster.
                self._marked_barrier = max(self._marked_barrier, mark.number)
        self.update()
        if replica.awaits_reset:
            replica.proposals.fail_queued(Code.NOT_LEADER)  # They were accepted since the election, and are retried.


def _unapplied_marks(replica: Replica) -> Iterator[BarrierMark]:
    """Yield the marks in the log. A new leader accepts writes before it has applied the entries of earlier terms."""
    log = replica.core.log
    for index in range(max(replica.core.applied_index, log.base_index) + 1, log.last_index + 1):
        entry = log.entry_at(index)
        if entry.kind == EntryKind.NORMAL and ENCODED_SERVICE in entry.payload:
            for request in EntryPayload.FromString(entry.payload).requests:
                if request.capability == RESET_SERVICE:
                    yield ShardWipe.FromString(request.body).barrier
