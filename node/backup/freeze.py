"""Freezes all data shards of a running cluster at one instant, so that a backup can copy a consistent state.

To *freeze* a shard is to keep a read-only view of its leader's state. The nodes *pause* only briefly to take these
views, and serve clients again while the backup reads them.

Every reachable node pauses its Raft ready loop, and none resumes before all have paused. A client sees a write only
after its leader has applied it, and nothing is applied during the pause. The leaders' states therefore hold everything
that anyone had seen at that instant, and nothing that depends on anything later. The same holds for the state that a
service outside the shards has at any moment of the pause.
"""

import asyncio
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import NamedTuple, cast

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.ports import Channel, ChannelBroken
from tenfold.node.backup.stalls import STALL_S, until_stalled
from tenfold.proto.gen import backup_pb2, node_pb2

PAUSES_S = (0.5, 0.5, 1.0, 1.0, 2.0, 2.0, 4.0, 4.0)
"""The longest pause of each attempt. The first ones are too short to cause an election."""
RETRY_DELAY_S = 1.0
CALL_TIMEOUT_S = 2.0
CALL_ERRORS = (ChannelBroken, TenfoldError, TimeoutError)

DuringPause = Callable[[], Awaitable[None]]
"""Runs while all nodes are paused, so it must be quick and cannot use the shards. It may raise one of CALL_ERRORS."""


class FrozenShard(NamedTuple):
    """A shard's leader at the instant of the freeze."""

    node: str
    replica: backup_pb2.FrozenReplica


class FrozenCluster(NamedTuple):
    """The frozen state of a cluster. `channels` has the connection to each node that took part, by its name."""

    backup_id: str
    shards: dict[int, FrozenShard]
    channels: Mapping[str, Channel]

    async def read_shard(self, shard: int) -> AsyncIterator[bytes]:
        """Yield a shard's keys and values, encoded as in a Raft snapshot. Raises Unavailable, naming the shard."""
        node = self.shards[shard].node
        request = backup_pb2.ReadShardRequest(id=self.backup_id, shard=shard)
        problem = "the stream ended early"
        try:
            async for chunk in until_stalled(self.channels[node].replies("Backup", "ReadShard", request), STALL_S):
                if chunk.last:
                    return
                yield chunk.pairs
        except CALL_ERRORS as error:
            problem = str(error)
        raise TenfoldError(Code.UNAVAILABLE, f"cannot read shard {shard} from {node}: {problem}; repeat the backup")


@asynccontextmanager
async def freeze(
    cluster_id: bytes,
    shard_count: int,
    channels: Mapping[str, Channel],
    on_retry: Callable[[str], None] = lambda problem: None,
    during_pause: DuringPause | None = None,
) -> AsyncIterator[FrozenCluster]:
    """Freeze the data shards, numbered 1 to `shard_count`, and keep them readable until the block ends.

    `channels` has the connection to each node, by its name. There is one attempt for each entry of PAUSES_S, among the
    nodes that respond at that time. `on_retry` receives the reason for each further attempt. The last call of
    `during_pause` is in the attempt that succeeds. Raises Unavailable if all attempts fail.
    """
    problem = ""
    for attempt, pause_s in enumerate(PAUSES_S):
        if attempt > 0:
            on_retry(problem)
            await asyncio.sleep(RETRY_DELAY_S)
        async with AsyncExitStack() as streams:
            try:
                responsive = await _find_responsive(channels)
                frozen = await _try_freeze(cluster_id, shard_count, responsive, pause_s, streams, during_pause)
            except CALL_ERRORS as error:
                problem = str(error) or "a node did not respond in time"
                continue
            yield frozen
            return
    raise TenfoldError(Code.UNAVAILABLE, f"cannot take a consistent backup: {problem}; see `tenfold status`")


async def _find_responsive(channels: Mapping[str, Channel]) -> dict[str, Channel]:
    """Return the channels of the nodes that respond and have no full disk. Connecting now keeps the pause short."""

    async def responds(channel: Channel) -> bool:
        """Return whether the node answers a status request and its disk is not full."""
        try:
            status = await channel.call("Node", "Status", node_pb2.StatusRequest(), timeout_s=CALL_TIMEOUT_S)
        except CALL_ERRORS:
            return False
        return not status.counters.get("disk_full")  # A full disk blocks the ready loop, and the node leads no shard.

    answers = await asyncio.gather(*map(responds, channels.values()))
    return {node: channel for (node, channel), answer in zip(channels.items(), answers, strict=True) if answer}


async def _try_freeze(
    cluster_id: bytes,
    shard_count: int,
    channels: Mapping[str, Channel],
    pause_s: float,
    streams: AsyncExitStack,
    during_pause: DuringPause | None,
) -> FrozenCluster:
    """Pause, freeze and resume all nodes once. A node keeps its frozen state until `streams` is closed.

    `pause_s` is the longest time for which a node stays paused. Raises one of CALL_ERRORS if a node fails, if the
    pauses did not all overlap, or if a shard has no current leader among the nodes.
    """
    request = backup_pb2.FreezeRequest(cluster_id=cluster_id, id=secrets.token_hex(8), pause_ms=round(pause_s * 1000))

    async def pause(channel: Channel) -> backup_pb2.FreezeReply:
        """Pause a node and return its frozen replicas. The stream is left open until `streams` is closed."""
        stream = channel.replies("Backup", "Freeze", request)
        streams.push_async_callback(stream.aclose)
        async with asyncio.timeout(pause_s):
            async for reply in stream:  # The node sends one reply, and stays frozen while the stream is open.
                return cast(backup_pb2.FreezeReply, reply)
        raise ChannelBroken("the stream ended early")

    async def resume(channel: Channel) -> bool:
        """End a node's pause. Return False if the pause had already run out."""
        resume_request = backup_pb2.ResumeRequest(id=request.id)
        reply = await channel.call("Backup", "Resume", resume_request, timeout_s=CALL_TIMEOUT_S)
        return bool(reply.was_paused)

    outcomes = await asyncio.gather(*map(pause, channels.values()), return_exceptions=True)
    replies = {}
    for node, outcome in zip(channels, outcomes, strict=True):
        if isinstance(outcome, CALL_ERRORS):
            raise TenfoldError(Code.UNAVAILABLE, f"{node} did not pause: {str(outcome) or 'it took too long'}")
        if isinstance(outcome, BaseException):
            raise outcome
        replies[node] = outcome
    if during_pause is not None:
        await during_pause()
    # The pauses overlapped if each node is still paused now that the last one has paused.
    were_still_paused = await asyncio.gather(*map(resume, channels.values()))
    if not all(were_still_paused):
        raise TenfoldError(Code.UNAVAILABLE, "the nodes did not pause at the same time")
    shards = {shard: find_current_leader(shard, replies) for shard in range(1, shard_count + 1)}
    return FrozenCluster(request.id, shards, channels)


def find_current_leader(shard: int, replies: Mapping[str, backup_pb2.FreezeReply]) -> FrozenShard:
    """Return the replica that has applied all acknowledged writes of `shard`. Raises Unavailable if none is known.

    That is a leader for which a majority of the voters is not in a later term. A later leader cannot exist then,
    because it would have needed the vote of one of them. A replica reports `leading` only once it has applied an entry
    of its own term, and thus all earlier ones.
    """
    replicas = [
        FrozenShard(node, replica)
        for node, reply in replies.items()
        for replica in reply.replicas
        if replica.shard == shard
    ]
    for candidate in replicas:
        leader = candidate.replica
        supporter_ids = {replica.replica for _, replica in replicas if replica.term <= leader.term}
        if leader.leading and has_quorum(supporter_ids, leader.voters, leader.outgoing):
            return candidate
    raise TenfoldError(Code.UNAVAILABLE, f"shard {shard} has no leader with a reachable majority")


def has_quorum(replicas: set[int], voters: Collection[int], outgoing: Collection[int]) -> bool:
    """Return whether the ids in `replicas` include a majority of `voters`, and of `outgoing` if that is not empty.

    `outgoing` has the old voters during a membership change by joint consensus.
    """
    voter_sets = [voters, outgoing] if outgoing else [voters]
    return all(2 * len(replicas.intersection(voter_set)) > len(voter_set) for voter_set in voter_sets)
