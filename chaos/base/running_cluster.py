"""Prepare a cluster that is already running, usually on several hosts, for a chaos experiment.

A chaos experiment normally starts a temporary cluster of its own. An existing cluster has to be empty.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from tenfold.client.clusters import create_client
from tenfold.client.dump import find_data
from tenfold.cluster.errors import Code, TenfoldError, VersionMismatch
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.remote.balancer import behind_balancer, require_direct_reach
from tenfold.cluster.remote.remote_cluster import RemoteCluster
from tenfold.cluster.security.token import ADDRESS_VARIABLE

USED_MARK = "chaos/used"
"""A key that marks the cluster as used, even if the run's workloads store nothing."""


@asynccontextmanager
async def with_stable_endpoints(cluster: ClusterHandle) -> AsyncIterator[None]:
    """Keep the addresses that clients get from `cluster.env()` usable during the block, even if a node fails.

    For a remote cluster, this runs a load balancer in this process and points the addresses at it. The addresses of a
    local cluster already survive a failure, so nothing is done for it.
    """
    async with AsyncExitStack() as stack:
        if isinstance(cluster, RemoteCluster):
            await stack.enter_async_context(behind_balancer(cluster))
        yield


async def require_empty_cluster(cluster: ClusterHandle) -> None:
    """Raise InvalidArgument unless a cluster is surely empty. This changes nothing."""
    require_direct_reach(cluster)
    async with create_client(cluster) as client:
        try:
            kinds = await find_data(client)
        except TenfoldError as error:
            raise _refusal(f"it cannot tell whether the one {cluster.location} is: {error.message}") from None
    if kinds:
        raise _refusal(
            f"the one {cluster.location} has {', '.join(kinds)}; for a temporary cluster, run without --dir and "
            f"{ADDRESS_VARIABLE}, or else delete all data of this one with `tenfold reset`"
        )


async def claim_empty_cluster(cluster: ClusterHandle) -> None:
    """Mark a cluster as used by an experiment. Raises InvalidArgument, and changes nothing, unless it is surely empty.

    The workloads would overwrite data that has their names, and the checkers assume that they begin with nothing.
    """
    await require_empty_cluster(cluster)
    async with create_client(cluster) as client:
        try:
            await client.kv.put(USED_MARK, "", if_version=0)
        except VersionMismatch:
            raise _refusal(f"another experiment has just begun on the one {cluster.location}") from None


def _refusal(reason: str) -> TenfoldError:
    return TenfoldError(Code.INVALID_ARGUMENT, f"an experiment needs an empty cluster, and {reason}")
