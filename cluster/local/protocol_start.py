"""Wait until nodes serve the protocols that are in use, and report those that have failed to start."""

import asyncio
from collections.abc import Collection, Iterable

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.grouping import group_by_key
from tenfold.cluster.handle import READY_TIMEOUT_S, ClusterHandle, NodeStatus, ready_poll_s
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.local.replica_troubles import find_possible_leaders
from tenfold.proto.gen.node_pb2 import StatusReply

ANSWER_PATIENCE_S = 5.0
"""A node that imports protocols on a busy host answers slowly."""
POLL_S = 0.1
FAILURE_ADVICE = "see `tenfold logs`, correct the cause, and run `tenfold restart --rolling`"


def describe_protocol_failures(replies: Iterable[StatusReply]) -> list[str]:
    """Return a clause for each protocol that has failed to start, with the nodes and the error."""
    nodes_by_failure = group_by_key(
        (failure, reply.node) for reply in replies for failure in sorted(reply.protocol_failures.items())
    )
    return [
        f"{protocol} failed to start on {join_names(nodes)} ({error})"
        for (protocol, error), nodes in nodes_by_failure.items()
    ]


async def wait_for_protocols(
    cluster: ClusterHandle, nodes: Collection[str], timeout_s: float = READY_TIMEOUT_S
) -> None:
    """Wait until `nodes` have started the protocols that are in use.

    Raises Unavailable if a protocol has failed on one of them or one has exited, and DeadlineExceeded after `timeout_s`
    seconds. A node that is paused or cut off cannot start any, and is not waited for.
    """
    now = asyncio.get_running_loop().time
    deadline_s = now() + timeout_s
    while nodes:
        statuses = [status for status in await cluster.status(ANSWER_PATIENCE_S) if status.node in nodes]
        exits = [_describe_exit(status) for status in statuses if status.condition is Condition.DOWN]
        if exits and cluster.is_local:  # Of a node on another host, only its silence is known.
            raise TenfoldError(Code.UNAVAILABLE, f"{'; '.join(exits)}; see `tenfold logs`")
        if failures := describe_protocol_failures(status.reply for status in statuses if status.reply is not None):
            raise TenfoldError(Code.UNAVAILABLE, "; ".join([*failures, FAILURE_ADVICE]))
        delays = list(filter(None, map(_describe_delay, statuses)))
        if not delays:
            return
        if now() >= deadline_s:
            raise TenfoldError(Code.DEADLINE_EXCEEDED, f"after {timeout_s:g} s {'; '.join(delays)}; see `tenfold logs`")
        await asyncio.sleep(max(POLL_S, ready_poll_s(len(cluster.nodes), cluster.settings.shards)))


async def wait_after_restart(cluster: ClusterHandle, nodes: Collection[str]) -> bool:
    """Run `wait_for_protocols` and return True, or return False at once if a shard lacks the majority they need."""
    # Broken links are ignored, because nodes that have just started may still be connecting.
    if not all(find_possible_leaders(await cluster.shard_map(), await cluster.status(ANSWER_PATIENCE_S)).values()):
        return False
    await wait_for_protocols(cluster, nodes)
    return True


def _describe_exit(status: NodeStatus) -> str:
    return f"{status.node} has exited" + (f" ({status.trouble})" if status.trouble else "")


def _describe_delay(status: NodeStatus) -> str:
    """Return why the node has to be waited for, or "". Silence does not show that its protocols have started."""
    if status.reply is None:
        return "" if status.condition is Condition.PAUSED else f"{status.node} does not answer"
    return f"{status.node} is still starting {join_names(status.reply.starting)}" if status.reply.starting else ""
